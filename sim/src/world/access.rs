//! Read access to a simulated cluster and to the results of its run.

use super::{Host, World};
use crate::choices::Schedule;
use crate::coverage::Coverage;
use crate::names::MemberName;
use crate::trace::{Payload, SimTime, Trace};

impl World {
    /// Returns the current simulated time and the number of the current step.
    #[must_use]
    pub const fn time(&self) -> SimTime {
        self.run.time()
    }

    /// Returns the data needed to replay this simulation: its settings and all faults so far.
    #[must_use]
    pub fn schedule(&self) -> Schedule {
        self.run.schedule()
    }

    /// Returns the number of faults that were skipped, for example because their node was down.
    #[must_use]
    pub fn skipped(&self) -> usize {
        self.run.choices.skipped()
    }

    /// Returns a hash of all simulated events so far.
    ///
    /// Two simulations with the same seed must have the same hash.
    #[must_use]
    pub const fn hash(&self) -> u64 {
        self.run.hash
    }

    /// Returns the number of events processed so far.
    #[must_use]
    pub const fn steps(&self) -> u64 {
        self.run.steps
    }

    /// Returns the simulated time in microseconds.
    #[must_use]
    pub const fn now_us(&self) -> u64 {
        self.run.now_us
    }

    /// Returns all simulated computers, including those whose node is not running.
    #[must_use]
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Returns how often each kind of fault and each rare case has occurred in this simulation.
    #[must_use]
    pub const fn coverage(&self) -> &Coverage {
        &self.run.coverage
    }

    /// Returns the list of recent events, for failure reports.
    #[must_use]
    pub const fn trace(&self) -> &Trace {
        &self.run.trace
    }

    /// Returns true once the simulation has processed its last event.
    pub(crate) const fn is_over(&self) -> bool {
        self.run.is_over()
    }

    /// Describes a client request or a logged command for the trace, or returns None.
    pub(crate) fn describe(&self, payload: Payload) -> Option<String> {
        let replica_request = self.replicas.clients.describe_payload(payload);
        replica_request.or_else(|| self.raft.describe(&self.hosts, payload))
    }

    /// Describes the state of each node, for failure reports.
    #[must_use]
    pub fn overview(&self) -> String {
        let member_list =
            self.run.plan.has_replicas().then(|| self.replicas.describe_member_list());
        let hosts = self.hosts.iter().map(|host| host.describe(self.run.now_us));
        member_list.into_iter().chain(hosts).collect::<Vec<_>>().join("\n")
    }
}

impl Host {
    /// Describes the node for failure reports: one line for Raft, and one for each CRDT replica.
    pub(super) fn describe(&self, now_us: u64) -> String {
        let process_state = if self.is_running() { "up" } else { "down" };
        let mut text = self.describe_raft(now_us).unwrap_or_else(|| process_state.to_owned());
        if self.is_paused() {
            text += ", paused";
        }
        let clock_error_ms = self.clock.error_ms(now_us);
        if clock_error_ms != 0 {
            text += &format!(", wall clock wrong by {clock_error_ms} ms");
        }
        format!("{}: {text}{}", MemberName(self.id.0), self.describe_replicas())
    }
}
