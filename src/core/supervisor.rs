//! Decides whether this process runs the node of a data folder, or is a client of another process.
//!
//! Each process that uses the folder has a [`Supervisor`]. They exchange no messages: each one looks
//! at the folder now and then, and the folder's lock admits one of them.
//!
//! ```text
//! Client <-> Absent -> Starting -> Running -> HandingOver -> Absent
//!              ^          |                        |
//!              +------- Failed <-------------------+
//! ```
//!
//! 1. If another process serves the folder, this one is its client.
//! 2. Otherwise it starts the node when its [`Role`] needs one.
//! 3. A node that fails gives up the folder. Its process tries again after a backoff. If the node
//!    has broken an invariant, each such start fails before it takes the lock.
//! 4. A process that has written never starts a node in a folder that has replaced its own.
//! 5. A server comes first. Others hand the folder over, and its clients wait while it restarts.

/// Time to wait for each process that holds the folder without serving it, in milliseconds.
pub const PATIENCE_MS: u64 = 5_000;
/// The same for a holder that stays. Its line in the lock file may be that of its predecessor.
const SHORT_PATIENCE_MS: u64 = 300;
/// Maximum number of holders for which a call waits.
const HOLDERS_MAX: u8 = 12;
/// Time that running calls get before the node is handed over, in milliseconds.
const DRAIN_MS: u64 = 1_000;
/// First pause after a failure, in milliseconds. It doubles until a node has run for the longest pause.
const BACKOFF_MS_MIN: u64 = 50;
const BACKOFF_MS_MAX: u64 = 3_200;

/// How much a call or process needs the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Needs the node for a moment, but writes nothing. The process keeps no role from such a call.
    Reader,
    /// Runs the node only during its own calls, so that it blocks nobody if it is paused.
    Guest,
    /// Keeps the node running, and takes over when another process ends.
    Keeper,
    /// Needs the node in its own process, and hands it over to nobody.
    Host,
    /// A host that claims the folder, and ends when its node fails.
    Server,
}

/// State of a [`Supervisor`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Phase {
    /// The process reaches no node. Reads use the files.
    #[default]
    Absent,
    /// Calls go to another process.
    Client,
    /// Calls wait for the node of this process.
    Starting,
    /// Calls go to the node of this process.
    Running,
    /// The node stops. New calls wait for the next one.
    HandingOver,
    /// The node or its start has failed, or the folder is lost.
    Failed,
}

/// Process that has the lock of the folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Holder {
    /// Number that differs between processes.
    pub id: u64,
    /// True if it accepts this process as a client.
    pub serves: bool,
    /// True if waiting for it is pointless.
    pub stays: bool,
}

/// Result of a look at the folder. It may be out of date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Sight {
    /// Holder of the lock, if there is one.
    pub holder: Option<Holder>,
    /// True if a server has the folder or waits for it.
    pub is_claimed: bool,
    /// True if a server has had the folder last.
    pub is_reserved: bool,
    /// True if the folder that this process has last seen in use is removed, emptied or replaced.
    pub is_lost: bool,
}

/// Unfinished calls that need a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Calls {
    /// Greatest role among the calls that wait for a node.
    pub waiting: Option<Role>,
    /// True if a call has been passed to a node or client.
    pub are_running: bool,
}

/// Work that the caller does before the next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Lock the folder and start the node.
    Start {
        /// True if a held lock is a failure.
        is_last_try: bool,
        /// True if the caller must check under the lock that the folder is not lost.
        needs_known_folder: bool,
    },
    /// Stop the node and unlock the folder.
    Stop,
}

/// What has become of the node of this process since the last step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Report {
    /// It has started.
    Started,
    /// It has failed, and still has the folder.
    Broken,
    /// It has stopped on request, or another process was faster at the start.
    Left,
    /// It could not start, or has stopped after a failure.
    Failed,
}

/// The decisions of one process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Supervisor {
    phase: Phase,
    /// Greatest role among the calls that have reached a node.
    role: Option<Role>,
    is_lost: bool,
    /// Time left to wait for a holder, to run without a failure, or to drain, in milliseconds.
    timer_ms: u64,
    /// Id of the holder for which the process waits, and the number of those before it.
    awaited: Option<(u64, u8)>,
    backoff_ms: u64,
    backoff_left_ms: u64,
}

impl Supervisor {
    /// Returns the state.
    #[must_use]
    pub const fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns the role of the process, or None if it has only read.
    #[must_use]
    pub const fn role(&self) -> Option<Role> {
        self.role
    }

    /// Returns true if the process has written to a folder that is gone. Then reads fail too.
    #[must_use]
    pub const fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Returns true if new calls fail at once. Otherwise they cause another start.
    #[must_use]
    pub fn rejects_calls(&self) -> bool {
        self.phase == Phase::Failed && (self.is_lost || self.role >= Some(Role::Keeper))
    }

    /// Records that a call goes to the node or client.
    pub fn admit(&mut self, role: Role) {
        let role = if self.phase == Phase::Running { role } else { role.min(Role::Keeper) };
        self.role = self.role.max(Some(role).filter(|role| *role != Role::Reader));
    }

    /// Records that a read has found the folder served.
    pub fn join(&mut self) {
        if matches!(self.phase, Phase::Absent | Phase::Failed) && !self.rejects_calls() {
            self.phase = Phase::Client;
        }
    }

    /// Lets time pass.
    pub const fn advance(&mut self, elapsed_ms: u64) {
        self.timer_ms = self.timer_ms.saturating_sub(elapsed_ms);
        self.backoff_left_ms = self.backoff_left_ms.saturating_sub(elapsed_ms);
    }

    /// Returns what to do next. The step after an action needs its report.
    pub fn step(&mut self, report: Option<Report>, calls: Calls, sight: Sight) -> Option<Action> {
        match report {
            None => {}
            Some(Report::Started) => (self.phase, self.timer_ms) = (Phase::Running, BACKOFF_MS_MAX),
            Some(Report::Broken) => (self.phase, self.timer_ms) = (Phase::HandingOver, 0),
            Some(Report::Left) => self.phase = Phase::Absent,
            Some(Report::Failed) => {
                self.backoff_ms = (2 * self.backoff_ms).clamp(BACKOFF_MS_MIN, BACKOFF_MS_MAX);
                (self.phase, self.backoff_left_ms) = (Phase::Failed, self.backoff_ms);
                self.is_lost = sight.is_lost && self.role.is_some();
                return None;
            }
        }

        let role = self.role.max(calls.waiting);
        let needs_node = role >= Some(Role::Keeper) || calls != Calls::default();
        if self.phase == Phase::Running {
            if self.timer_ms == 0 {
                self.backoff_ms = 0;
            }
            if !needs_node || (sight.is_claimed && role < Some(Role::Host)) {
                (self.phase, self.timer_ms) = (Phase::HandingOver, DRAIN_MS);
            }
        }
        match self.phase {
            Phase::Starting | Phase::Running => None,
            Phase::HandingOver => {
                (!calls.are_running || self.timer_ms == 0).then_some(Action::Stop)
            }
            Phase::Failed if self.role == Some(Role::Server) => None,
            Phase::Absent | Phase::Client | Phase::Failed => {
                self.phase = self.phase_without_node(needs_node, calls, sight);
                (self.phase == Phase::Starting).then_some(Action::Start {
                    is_last_try: sight.holder.is_some(),
                    needs_known_folder: self.role.is_some(),
                })
            }
        }
    }

    fn phase_without_node(&mut self, needs_node: bool, calls: Calls, sight: Sight) -> Phase {
        let awaited = self.awaited.take();
        self.is_lost = sight.is_lost && self.role.is_some();
        if self.is_lost {
            return Phase::Failed;
        }

        let was_client = self.phase == Phase::Client;
        let keeps = self.role >= Some(Role::Keeper);
        let insists = calls.waiting >= Some(Role::Host) && !keeps;
        let expects_server = sight.is_claimed || (sight.is_reserved && was_client && keeps);
        let is_served = sight.holder.map_or(expects_server, |holder| holder.serves);
        if is_served && !insists && (needs_node || was_client) {
            return Phase::Client;
        }
        if !needs_node {
            return Phase::Absent;
        }
        if self.backoff_left_ms > 0 && (keeps || calls.waiting.is_none()) {
            return Phase::Failed;
        }

        let Some(holder) = sight.holder else { return Phase::Starting };
        let is_new = awaited.is_none_or(|(id, _)| id != holder.id);
        let earlier = awaited.map_or(0, |(_, earlier)| earlier + u8::from(is_new));
        if is_new {
            self.timer_ms = if holder.stays && !insists { SHORT_PATIENCE_MS } else { PATIENCE_MS };
        }
        if self.timer_ms == 0 || earlier == HOLDERS_MAX {
            return Phase::Starting;
        }
        self.awaited = Some((holder.id, earlier));
        Phase::Absent
    }
}
