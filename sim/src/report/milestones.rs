//! The events that bind a node, such as a sync, and the invariants that rest on them.
//!
//! The simulators share only the texts of their events, so a milestone is known by its first words.

use plimsoll::explain::Event;

pub(super) struct Milestone {
    first_words: &'static [&'static str],
    /// What follows from the event, after the name of its node.
    consequence: &'static str,
}

const SYNC: Milestone = Milestone {
    first_words: &["has synced"],
    consequence: "takes what it has written as durable, so that must survive any crash",
};
const FAILED_SYNC: Milestone = Milestone {
    first_words: &["fault: the next sync fails"],
    consequence: "meets a sync that fails, after which no later sync makes that data durable",
};
const SNAPSHOT: Milestone = Milestone {
    first_words: &["has saved a snapshot"],
    consequence: "saves a snapshot, which must hold its whole state and survive any crash",
};
const WRITE: Milestone = Milestone {
    first_words: &["writes batch"],
    consequence: "writes a batch, which a crash can lose or tear until it is synced",
};
const CRASH: Milestone = Milestone {
    first_words: &["loses power", "is killed", "crashes", "ends, and"],
    consequence: "crashes, which may cost its memory and its unsynced writes, and nothing else",
};
const START: Milestone = Milestone {
    first_words: &["starts ("],
    consequence: "starts, and relies on all that it finds on its disk",
};
const ELECTION: Milestone = Milestone {
    first_words: &["becomes the leader", "is the leader"],
    consequence: "leads, so a majority must have voted for it, and it must have all committed entries",
};
const INSTALL: Milestone = Milestone {
    first_words: &["installs a snapshot"],
    consequence: "takes its state from a snapshot, which must equal the result of the log",
};
const APPLY: Milestone = Milestone {
    first_words: &["applies index"],
    consequence: "applies an entry, which is final, and must have the same effect on every node",
};
impl Milestone {
    pub fn matches(&self, text: &str) -> bool {
        self.first_words.iter().any(|words| text.starts_with(words))
    }
}

pub(super) fn is_fault(text: &str) -> bool {
    text.starts_with("fault: ") || CRASH.matches(text)
}

pub(super) fn concerns_storage(invariant: &str) -> bool {
    of_invariant(invariant).iter().any(|milestone| milestone.first_words == SYNC.first_words)
}

/// Returns the milestones whose last occurrence explains a violation, the most telling first.
pub(super) fn of_violation(invariant: &str, headline: &str) -> &'static [Milestone] {
    match invariant {
        "storage opens" | "node lives" if headline.contains("snapshot") => &[SNAPSHOT, CRASH],
        _ => of_invariant(invariant),
    }
}

fn of_invariant(name: &str) -> &'static [Milestone] {
    match name {
        "nothing forgotten"
        | "nothing invented"
        | "storage opens"
        | "damage is refused"
        | "acknowledged is kept" => &[CRASH, FAILED_SYNC, SYNC, START],
        "durable before sent" | "durable before visible" | "pledge is durable before sent" => {
            &[SYNC, WRITE]
        }
        "one leader" | "leader completeness" | "log matching" | "committed once" => {
            &[ELECTION, ELECTION]
        }
        "log time grows" | "correct timestamps" | "not early" | "not late" => &[ELECTION],
        "equal digests" | "equal configurations" | "converged after healing" => &[INSTALL, START],
        "term grows" | "pledged once" | "stamps grow" => &[START, CRASH],
        _ => &[],
    }
}

/// Returns a sentence on what an event means, with what it has changed.
pub(super) fn consequence(event: &Event) -> String {
    let Event { lane, text, changes, .. } = event;
    let keys = changes.iter().filter(|(_, name, _)| name.contains('/'));
    let keys = Vec::from_iter(keys.map(|(node, key, value)| match value.as_str() {
        "" => format!("{node} no longer has {key}"),
        _ => format!("{key} on {node} becomes {value}"),
    }));
    let mut known =
        [SYNC, FAILED_SYNC, SNAPSHOT, WRITE, CRASH, START, ELECTION, INSTALL, APPLY].into_iter();
    match (known.find(|it| it.matches(text)), text.strip_prefix("fault: ")) {
        _ if !keys.is_empty() => keys.join("; "),
        (Some(milestone), _) => format!("{lane} {}", milestone.consequence),
        (None, Some(fault)) => format!("the cluster meets a fault that it must tolerate: {fault}"),
        (None, None) => format!("{lane} {text}").trim_start().to_owned(),
    }
}
