//! Each step of a Raft node is one that the rules in `plimsoll::raft::steps` allow.
//!
//! A forbidden step does harm only under further faults, which few runs have. This check needs no
//! harm. Both simulators check every input of a node. The run continues after a forbidden step, and reports
//! the step at its end: if the step does harm, another invariant shows that harm first.

use std::collections::BTreeMap;

use plimsoll::raft::steps::{Event, Observer, RaftSpec};
use plimsoll::raft::{ClusterId, Node, RaftId};

use super::{Promise, Violation};
use crate::names::MemberName;
use crate::trace::{Seconds, SimTime};

pub(crate) const ALLOWED_STEPS: Promise = Promise {
    name: "allowed steps",
    sentence: "each step of a Raft node is one that the abstract model of Raft allows",
};

/// Checks the steps of all nodes, up to the first forbidden step.
#[derive(Debug, Default)]
pub(crate) struct StepChecker {
    /// Abstract state of each cluster. A forced recovery starts a new cluster.
    clusters: BTreeMap<ClusterId, RaftSpec>,
    violation: Option<Violation>,
    /// All events until a second cluster starts, or None if nobody will export them.
    pub recorded: Option<Vec<Event>>,
}

impl StepChecker {
    /// Checks the steps that a node has taken for its last input.
    pub fn check(&mut self, node: &Node, observer: &mut Observer, time: SimTime) {
        let events = observer.events(node);
        if let Some(recorded) = &mut self.recorded
            && self.clusters.keys().all(|cluster| *cluster == node.cluster())
        {
            recorded.extend_from_slice(&events);
        }
        self.check_events(node.cluster(), &events, time, |id| MemberName(id.0).to_string());
    }

    /// Checks the events of one input of a node. A violation calls each node by its `name`.
    pub fn check_events(
        &mut self,
        cluster: ClusterId,
        events: &[Event],
        time: SimTime,
        name: fn(RaftId) -> String,
    ) {
        if self.violation.is_some() {
            return;
        }
        // The past of a run grows with each read, and is no leak of a node.
        #[cfg(madsim)]
        let _no_leak = crate::heap::for_recording();
        let spec = self.clusters.entry(cluster).or_default();
        self.violation = events.iter().find_map(|event| {
            let rule = spec.take_event(event).err()?;
            let action = event.describe(name);
            let (at, number) = (Seconds(time.at_us), time.step);
            Some(ALLOWED_STEPS.broken(format!("at {at} (step {number}), {action}\nrule: {rule}")))
        });
    }

    /// Returns the first forbidden step of the run as an error.
    pub fn finish(&mut self) -> Result<(), Violation> {
        self.violation.take().map_or(Ok(()), Err)
    }
}
