//! Random choices of a run, as data that can be recorded and replayed.
//!
//! Each choice has a [`Subject`], such as the fifth message from node 1 to node 2 or the third
//! operation of client 4. There are two kinds of choices:
//! - Faults, such as a lost message or a crash. They are drawn from the run's seed and fault rates,
//!   or read from a recorded [`Schedule`].
//! - All other choices, such as the usual delay of a message or the key that a client writes. Each
//!   depends only on the plan's seed and the subject, not on earlier choices.
//!
//! A schedule consists of the plan and the faults of a run. It remains usable after unrelated code
//! changes: the simulator skips and counts each fault whose subject never occurs or that can no
//! longer occur. Tools that shrink, fuzz or enumerate runs only need to write schedules.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use crate::faults::Fault;
use crate::names::{NodeName, parse_node};
use crate::rng::{Rng, mix};
use crate::scenario::Plan;

/// First line of a schedule file. The number is the version of the file format.
const FILE_HEADER: &str = "plimsoll schedule 1";

/// Identifies one simulated event, such as a message or the start of a node.
///
/// The simulator makes separate random choices for each event, for example whether a fault hits it.
///
/// Nodes and clients are numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    /// A message on the link from one node to another.
    Message {
        /// Node that sends the message.
        from: u8,
        /// Node that receives the message.
        to: u8,
        /// Sequence number of the message on this link.
        n: u32,
    },
    /// An operation of a client.
    Operation {
        /// Client that performs the operation.
        client: u8,
        /// Sequence number of the client's operation.
        n: u32,
    },
    /// A file operation, such as a write or a sync, on the disk of a simulated node.
    File {
        /// Node that owns the disk.
        node: u8,
        /// Sequence number of this file operation among all operations on the node's disk.
        n: u32,
    },
    /// The first start or a restart of a node.
    Start {
        /// Index of the simulated node that starts or restarts.
        node: u8,
        /// Boot counter of the node, which grows with each restart.
        n: u32,
    },
    /// A time slot: 100 ms of simulated time, in which the simulator may inject one fault.
    Slot {
        /// Index of a 100 ms interval of simulated time, counted from the start of the simulation.
        n: u32,
    },
    /// A membership change in a Raft or CRDT cluster, named after Raft's joint consensus.
    Joint {
        /// Sequence number of the membership change, counted from the start of the simulation.
        n: u32,
    },
}

impl Subject {
    /// Returns a unique number for this event, which seeds the event's random choices.
    #[must_use]
    pub const fn id(self) -> u64 {
        // Describe every kind of event by the same four numbers, padding with zeros.
        let (kind, node_or_client, receiver, sequence_number) = match self {
            Self::Message { from, to, n } => (1, from, to, n),
            Self::Operation { client, n } => (2, client, 0, n),
            Self::File { node, n } => (3, node, 0, n),
            Self::Start { node, n } => (4, node, 0, n),
            Self::Slot { n } => (5, 0, 0, n), // A 100 ms time slot.
            Self::Joint { n } => (6, 0, 0, n), // A membership change.
        };

        // Pack the four numbers into separate bits of the id.
        ((kind as u64) << 56)
            | ((node_or_client as u64) << 48)
            | ((receiver as u64) << 40)
            | sequence_number as u64
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Name a simulated event: `message n0>n2 17` is message 17 from node 0 to node 2.
        match self {
            Self::Message { from, to, n } => {
                write!(f, "message {}>{} {n}", NodeName(*from), NodeName(*to))
            }
            Self::Operation { client, n } => write!(f, "operation {client} {n}"),
            Self::File { node, n } => write!(f, "file {} {n}", NodeName(*node)),
            Self::Start { node, n } => write!(f, "start {} {n}", NodeName(*node)),
            Self::Slot { n } => write!(f, "slot {n}"), // A 100 ms time slot.
            Self::Joint { n } => write!(f, "joint {n}"), // A membership change.
        }
    }
}

impl FromStr for Subject {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("{text:?} is not a fault target, such as `message n0>n2 17`");
        let node_index = |word: &str| parse_node(word).map_err(|_| invalid());

        // The text names an event: `message n0>n2 17` is message 17 from node 0 to node 2.
        let mut words: Vec<_> = text.split_whitespace().collect();
        let n = words.pop().and_then(|word| word.parse().ok()).ok_or_else(invalid)?;
        match words[..] {
            ["message", link] => {
                let (from, to) = link.split_once('>').ok_or_else(invalid)?;
                Ok(Self::Message { from: node_index(from)?, to: node_index(to)?, n })
            }
            ["operation", client] => {
                Ok(Self::Operation { client: client.parse().map_err(|_| invalid())?, n })
            }
            // The n-th file operation or start of a node.
            ["file", node] => Ok(Self::File { node: node_index(node)?, n }),
            ["start", node] => Ok(Self::Start { node: node_index(node)?, n }),
            ["slot"] => Ok(Self::Slot { n }), // The n-th 100 ms time slot.
            ["joint"] => Ok(Self::Joint { n }), // The n-th membership change.
            _ => Err(invalid()),
        }
    }
}

/// Settings and injected faults of a simulation: everything needed to replay it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// Settings of the simulated run.
    pub plan: Plan,
    /// Injected faults, keyed by the message, operation or time slot that each fault hit.
    pub deviations: BTreeMap<Subject, Fault>,
}

impl Schedule {
    const fn new(plan: Plan, faults: BTreeMap<Subject, Fault>) -> Self {
        Self { plan, deviations: faults }
    }

    /// Returns the faults that were injected in the recorded run.
    pub(crate) const fn faults(&self) -> &BTreeMap<Subject, Fault> {
        &self.deviations
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{FILE_HEADER}")?;
        write!(f, "{}", self.plan)?;
        for (subject, fault) in self.faults() {
            writeln!(f, "{subject}: {fault}")?;
        }
        Ok(())
    }
}

impl FromStr for Schedule {
    type Err = String;

    /// Parses a schedule file, ignoring empty lines and `#` comments.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut lines =
            text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        if lines.next() != Some(FILE_HEADER) {
            return Err(format!("a schedule file must begin with `{FILE_HEADER}`"));
        }

        let mut setting_lines = Vec::new();
        let mut faults = BTreeMap::new();
        for line in lines {
            // A fault looks like `message n0>n2 17: drop`: the event that it hits, and its kind.
            // A setting looks like `nodes 3`.
            if let Some((subject, fault)) = line.split_once(": ") {
                faults.insert(subject.parse()?, fault.parse()?);
            } else {
                setting_lines.push(line);
            }
        }
        Ok(Self::new(Plan::parse(&setting_lines)?, faults))
    }
}

/// Whether a run draws its faults at random or replays recorded ones.
#[derive(Clone, Debug)]
enum FaultMode {
    /// Faults are drawn at random from this seed.
    Random { seed: u64 },
    /// Faults come from a recorded run. `remaining` holds those that are still to be replayed.
    Replay { remaining: BTreeMap<Subject, Fault> },
}

/// Makes the random decisions of one simulation, such as which messages are lost or delayed.
///
/// It records each injected fault, so that the simulation can be replayed.
#[derive(Clone, Debug)]
pub struct Choices {
    /// Seed for ordinary random choices, such as message delays. Faults have their own seed.
    seed: u64,
    fault_mode: FaultMode,
    /// Faults injected so far. The key is the event that the fault hit, such as one message.
    faults: BTreeMap<Subject, Fault>,
    /// Number of chosen faults that could not occur, for example because their node was down.
    skipped: u32,
}

impl Choices {
    /// Creates the random choices for a new simulation.
    ///
    /// `fault_seed` decides which faults occur. `seed` decides the rest, such as message delays.
    #[must_use]
    pub const fn random(seed: u64, fault_seed: u64) -> Self {
        Self {
            seed,
            fault_mode: FaultMode::Random { seed: fault_seed },
            faults: BTreeMap::new(),
            skipped: 0,
        }
    }

    /// Prepares the replay of a recorded simulation: the same faults will hit the same events.
    #[must_use]
    pub fn replay(schedule: &Schedule) -> Self {
        Self {
            seed: schedule.plan.fault_free_seed(),
            fault_mode: FaultMode::Replay { remaining: schedule.faults().clone() },
            faults: BTreeMap::new(),
            skipped: 0,
        }
    }

    /// Returns the random number generator for one simulated event, such as a message.
    ///
    /// It decides ordinary details, such as the message's delay. The same seed and event always
    /// give the same generator, regardless of faults.
    #[must_use]
    pub const fn rng_for(&self, subject: Subject) -> Rng {
        Rng::for_purpose(self.seed, subject.id())
    }

    /// Decides whether to inject a fault into one simulated event, such as a message.
    ///
    /// The fault is recorded, so that the simulation can be replayed.
    pub fn choose_fault(
        &mut self,
        subject: Subject,
        draw_random_fault: impl FnOnce(&mut Rng) -> Option<Fault>,
    ) -> Option<Fault> {
        // The subject is the event that a fault may hit, such as one message or disk operation.
        let fault = match &mut self.fault_mode {
            FaultMode::Random { seed } => draw_random_fault(&mut fault_rng(*seed, subject)),
            FaultMode::Replay { remaining } => remaining.remove(&subject),
        };

        // If there is a fault, record it, so that this run can be replayed.
        if let Some(fault) = fault {
            self.faults.insert(subject, fault);
        }
        fault
    }

    /// Cancels the fault that was chosen for an event, and counts it as skipped.
    ///
    /// The simulator skips a fault that is impossible, such as a crash of a node that is down.
    pub fn skip(&mut self, subject: Subject) {
        self.faults.remove(&subject);
        self.skipped += 1;
    }

    /// Returns the faults injected so far.
    #[must_use]
    pub const fn faults(&self) -> &BTreeMap<Subject, Fault> {
        &self.faults
    }

    /// Returns the number of skipped faults, such as crashes of nodes that were already down.
    ///
    /// When a recorded simulation is replayed, each fault that has not occurred yet also counts.
    #[must_use]
    pub fn skipped(&self) -> usize {
        // After a code change, a replay may never reach some of the recorded faults.
        let unreached = match &self.fault_mode {
            FaultMode::Random { .. } => 0,
            FaultMode::Replay { remaining } => remaining.len(),
        };
        self.skipped as usize + unreached
    }
}

/// Returns the random number generator that picks the fault for one event, such as a message.
///
/// Each event has its own generator, so the order of the events does not change their faults.
const fn fault_rng(fault_seed: u64, subject: Subject) -> Rng {
    let hashed_seed = mix(fault_seed);
    Rng::for_purpose(hashed_seed, subject.id())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::FaultKind;
    use crate::scenario::Scenario;

    const fn time_slot(number: u32) -> Subject {
        Subject::Slot { n: number }
    }

    /// Returns the settings and five faults of a made-up simulation.
    fn sample_schedule() -> Schedule {
        let plan = Scenario::named("elections").unwrap().plan_for_seed(7);

        // The numbers are arbitrary. One is negative, to test the parsing of a minus sign.
        let lost = Fault::new(FaultKind::Drop);
        let sync_error = Fault { node: 1, ..Fault::new(FaultKind::SyncError) };
        let pause = Fault { for_ms: 5, ..Fault::new(FaultKind::Pause) };
        let crash = Fault { node: 2, for_ms: 300, amount: -3, ..Fault::new(FaultKind::Crash) };

        // Pair each fault with the event that it hits, such as message 17 from node 0 to node 2.
        let faults = [
            (Subject::Message { from: 0, to: 2, n: 17 }, lost),
            (Subject::Operation { client: 3, n: 4 }, lost),
            (Subject::File { node: 1, n: 9 }, sync_error),
            (Subject::Start { node: 1, n: 2 }, pause),
            (time_slot(30), crash),
        ];
        Schedule::new(plan, faults.into())
    }

    #[test]
    fn schedule_round_trips_through_text() {
        let schedule = sample_schedule();
        let text = schedule.to_string();
        assert_eq!(text.parse(), Ok(schedule.clone()));

        let with_comment = format!("# A comment.\n\n{text}\n");
        assert_eq!(with_comment.parse(), Ok(schedule.clone()));

        // Older files name a node `2` instead of `n2`.
        let old_text = text.replace("message n0>n2", "message 0>2").replace("node=n", "node=");
        assert_eq!(old_text.parse(), Ok(schedule));
    }

    #[test]
    fn malformed_schedule_is_rejected() {
        let unknown_version = "plimsoll schedule 9";
        let link_without_receiver = format!("{}message 1 2: drop node=0\n", sample_schedule());
        for text in ["", unknown_version, &link_without_receiver] {
            assert!(text.parse::<Schedule>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn recorded_fault_is_replayed_and_unused_ones_are_counted() {
        // The schedule records five faults, including a crash in time slot 30.
        let schedule = sample_schedule();
        assert_eq!(schedule.faults().len(), 5);
        let recorded_crash = schedule.faults()[&time_slot(30)];
        let mut choices = Choices::replay(&schedule);
        let never_draw = |_: &mut Rng| panic!("a replay draws no random faults");

        // The replay injects the recorded crash in slot 30, and nothing in slot 31.
        assert_eq!(choices.choose_fault(time_slot(30), never_draw), Some(recorded_crash));
        assert_eq!(choices.choose_fault(time_slot(31), never_draw), None);

        // A recorded fault counts as skipped until the replay injects it.
        assert_eq!(choices.faults().len(), 1, "only the crash is injected");
        assert_eq!(choices.skipped(), 4);

        // Cancelling the crash makes it count as skipped again.
        choices.skip(time_slot(30));
        assert_eq!(choices.faults().len(), 0, "no fault is injected");
        assert_eq!(choices.skipped(), 5);
    }

    #[test]
    fn random_choices_do_not_depend_on_their_order() {
        let (seed, fault_seed) = (5, 6);
        let mut forwards = Choices::random(seed, fault_seed);
        let mut backwards = Choices::random(seed, fault_seed);
        let draw_pause = |rng: &mut Rng| {
            let random_ms = rng.between(1, 1_000_000);
            Some(Fault::new(FaultKind::Pause).lasting(random_ms))
        };

        // Two time slots get different faults.
        let first_fault = forwards.choose_fault(time_slot(1), draw_pause);
        let second_fault = forwards.choose_fault(time_slot(2), draw_pause);
        assert_ne!(first_fault, second_fault);

        // In the opposite order, each time slot gets the same fault as before.
        assert_eq!(backwards.choose_fault(time_slot(2), draw_pause), second_fault);
        assert_eq!(backwards.choose_fault(time_slot(1), draw_pause), first_fault);

        // The slot's generator for other choices, such as delays, is in the same state too.
        assert_eq!(forwards.rng_for(time_slot(1)), backwards.rng_for(time_slot(1)));
    }
}
