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

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::str::FromStr;

use crate::faults::{Fault, FaultKind};
use crate::names::{NodeName, parse_node};
use crate::rng::{Rng, mix};
use crate::scenario::Plan;

/// First line of a schedule file. The number is the version of the file format.
const FILE_HEADER: &str = "plimsoll schedule 1";
/// The same for a schedule of `cargo madsim`.
pub(crate) const MADSIM_HEADER: &str = "plimsoll madsim schedule 1";
/// Stands in a schedule for an operation that its client leaves out. It counts as no fault.
pub(crate) const OMITTED: Fault = Fault::new(FaultKind::Drop);
/// Largest number of faults and omitted operations in a schedule. A run has some thousands.
const DEVIATIONS_MAX: usize = 1_000_000;

/// Time of an event in microseconds, and the number of earlier events of its series at that time.
pub(crate) type Moment = (u64, u32);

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
    /// Returns the id of the event's series, such as all messages on its link.
    const fn series(self) -> u64 {
        self.id() >> u32::BITS
    }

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
    pub faults: BTreeMap<Subject, Fault>,
}

impl Schedule {
    const fn new(plan: Plan, faults: BTreeMap<Subject, Fault>) -> Self {
        Self { plan, faults }
    }

    /// Returns the number of faults, without the omitted operations.
    pub(crate) fn fault_count(&self) -> usize {
        self.faults.keys().filter(|it| !matches!(it, Subject::Operation { .. })).count()
    }

    /// Adds a line such as `message n0>n2 17: drop`, or `operation 2 1-40: drop` for several events.
    pub(crate) fn add_line(&mut self, line: &str) -> Result<(), String> {
        let invalid = || format!("{line:?} is not a fault, such as `message n0>n2 17: drop`");
        let (subject, fault) = line.split_once(": ").ok_or_else(invalid)?;
        let fault = fault.parse()?;
        let Some((first, last)) = subject.split_once('-') else {
            self.faults.insert(subject.parse()?, fault);
            return Ok(());
        };
        let Subject::Operation { client, n: first } = first.parse()? else { return Err(invalid()) };
        let last: u32 = last.parse().ok().filter(|last| *last >= first).ok_or_else(invalid)?;
        if self.faults.len().saturating_add((last - first) as usize) >= DEVIATIONS_MAX {
            return Err(format!(
                "{line:?}: a schedule can omit at most {DEVIATIONS_MAX} operations"
            ));
        }
        self.faults.extend((first..=last).map(|n| (Subject::Operation { client, n }, fault)));
        Ok(())
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{FILE_HEADER}")?;
        write!(f, "{}", self.plan)?;
        let all: Vec<_> = self.faults.iter().collect();
        let ranges = all.chunk_by(|(a, a_fault), (b, b_fault)| {
            matches!(a, Subject::Operation { .. }) && a.id() + 1 == b.id() && a_fault == b_fault
        });
        for range in ranges {
            let (subject, fault) = range[0];
            match range[1..].last() {
                Some((Subject::Operation { n, .. }, _)) => writeln!(f, "{subject}-{n}: {fault}")?,
                _ => writeln!(f, "{subject}: {fault}")?,
            }
        }
        Ok(())
    }
}

impl FromStr for Schedule {
    type Err = String;

    /// Parses a schedule file, ignoring empty lines and `#` comments.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut lines = content_lines(text);
        match lines.next() {
            Some(FILE_HEADER) => {}
            Some(MADSIM_HEADER) => {
                return Err("this schedule needs `cargo madsim --replay`".to_owned());
            }
            _ => return Err(format!("a schedule file must begin with `{FILE_HEADER}`")),
        }

        // A fault looks like `message n0>n2 17: drop`, and a setting like `nodes 3`.
        let (faults, settings): (Vec<_>, Vec<_>) = lines.partition(|line| line.contains(": "));
        let mut schedule = Self::new(Plan::parse(&settings)?, BTreeMap::new());
        faults.into_iter().try_for_each(|line| schedule.add_line(line))?;
        Ok(schedule)
    }
}

/// Returns the lines of a schedule, without empty ones, comments and a byte order mark.
pub(crate) fn content_lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.trim_start_matches('\u{feff}').split(['\n', '\r']).map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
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
    /// Simulated time in microseconds.
    pub(crate) now_us: u64,
    /// None unless the run is a trial of the shrinker.
    trial: Option<Trial>,
}

/// The times of the faults, by which the shrinker keeps them in place while the run changes.
#[derive(Clone, Debug, Default)]
struct Trial {
    /// For each series, the faults that hit its first event from their moment on.
    aimed: BTreeMap<u64, VecDeque<(Moment, Fault)>>,
    /// Moment of the latest event of each series.
    latest: BTreeMap<u64, Moment>,
    faults: Vec<(Moment, Subject)>,
    operations: Vec<Subject>,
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
            now_us: 0,
            trial: None,
        }
    }

    /// Prepares the replay of a recorded simulation: the same faults will hit the same events.
    #[must_use]
    pub fn replay(schedule: &Schedule) -> Self {
        Self {
            seed: schedule.plan.fault_free_seed(),
            fault_mode: FaultMode::Replay { remaining: schedule.faults.clone() },
            faults: BTreeMap::new(),
            skipped: 0,
            now_us: 0,
            trial: None,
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
        let mut fault = match &mut self.fault_mode {
            FaultMode::Random { seed } => draw_random_fault(&mut fault_rng(*seed, subject)),
            FaultMode::Replay { remaining } => remaining.remove(&subject),
        };

        if let Some(trial) = &mut self.trial {
            let moment = trial.latest.entry(subject.series()).or_default();
            *moment = (self.now_us, if moment.0 == self.now_us { moment.1 + 1 } else { 0 });
            if let Some(aimed) = trial.aimed.get_mut(&subject.series()) {
                fault = aimed.pop_front_if(|(due, _)| due <= moment).map(|(_, fault)| fault);
            }
            trial.faults.extend(fault.map(|_| (*moment, subject)));
        }

        // If there is a fault, record it, so that this run can be replayed.
        if let Some(fault) = fault {
            self.faults.insert(subject, fault);
        }
        fault
    }

    /// Returns true if the schedule omits an operation. Random runs omit none.
    ///
    /// A client of Raft and a client of the replicas with the same number get the same answer.
    pub(crate) fn omits(&mut self, operation: Subject) -> bool {
        let FaultMode::Replay { remaining } = &mut self.fault_mode else { return false };
        self.faults.extend(remaining.remove_entry(&operation));
        let is_omitted = self.faults.contains_key(&operation);
        if let Some(trial) = self.trial.as_mut().filter(|_| !is_omitted) {
            trial.operations.push(operation);
        }
        is_omitted
    }

    /// Makes a replay a trial, in which these faults occur at their moments, whatever the number
    /// of the event is by then.
    pub(crate) fn aim_at(&mut self, moments: &[(Moment, Subject)]) {
        let FaultMode::Replay { remaining } = &mut self.fault_mode else { return };
        let trial = self.trial.insert(Trial::default());
        // Membership changes are so rare that their numbers say more than their times.
        for (moment, subject) in moments.iter().filter(|it| !matches!(it.1, Subject::Joint { .. }))
        {
            let fault = remaining.remove(subject).map(|fault| (*moment, fault));
            trial.aimed.entry(subject.series()).or_default().extend(fault);
        }
    }

    /// Ends a trial, and returns its faults and its operations in the order in which they occurred.
    pub(crate) fn take_order(&mut self) -> (Vec<(Moment, Subject)>, Vec<Subject>) {
        let Trial { mut faults, operations, .. } = self.trial.take().unwrap_or_default();
        faults.retain(|(_, subject)| self.faults.contains_key(subject));
        (faults, operations)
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
    fn omitted_operations_share_a_line_and_are_no_faults() {
        let text = format!("\u{feff}{}operation 3 5-9: drop\n", sample_schedule());
        let schedule: Schedule = text.replace('\n', "\r\n").parse().unwrap();
        assert!(schedule.to_string().contains("\noperation 3 4-9: drop\n"));
        assert_eq!(schedule.fault_count(), 4);
        for range in ["9-5", "1-4000000000", "1-"] {
            assert!(text.replace("5-9", range).parse::<Schedule>().is_err(), "{range}");
        }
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
        assert_eq!(schedule.faults.len(), 5);
        let recorded_crash = schedule.faults[&time_slot(30)];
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
