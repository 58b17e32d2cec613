//! Cases for [`MemberMonitor`]: for how long a leader considers another member unreachable.

use crate::core::raft::{MemberActivity, RaftId};
use crate::network::node::membership::monitor::MemberMonitor;
use crate::network::node::metadata::{GossipPeer, GossipView};

/// Result of the monitor after a scenario, and the expected result.
///
/// Both are the time for which the member has been unreachable, in milliseconds, or None if it is
/// reachable.
pub struct MonitorCase {
    pub description: &'static str,
    pub unreachable_ms: Option<u64>,
    pub expected: Option<u64>,
}

/// Leader that observes one other member.
struct Observation {
    monitor: MemberMonitor,
    /// View of gossip on the leader. None while gossip does not run.
    gossip: Option<GossipView>,
    now_ms: u64,
    term: u64,
}

const OTHER_MEMBER: RaftId = RaftId(2);
const UPDATE_INTERVAL_MS: u64 = 500;

impl Observation {
    /// Starts with a new leader. Its gossip has considered the other member down for a long time.
    fn new() -> Self {
        let (monitor, now_ms) = (MemberMonitor::default(), 10_000_000);
        let mut observation = Self { monitor, gossip: None, now_ms, term: 1 };
        observation.set_gossip_status(false, 1_000);
        observation
    }

    /// Sets whether gossip reaches the other member, and since when.
    fn set_gossip_status(&mut self, is_up: bool, since_ms: u64) {
        let status = GossipPeer { address: "".into(), is_up, since_ms, metadata: None };
        self.gossip = Some(GossipView { since_ms: 500, nodes: [(OTHER_MEMBER, status)].into() });
    }

    /// Lets time pass while the other member responds to the leader, or does not.
    fn observe(&mut self, duration_ms: u64, is_responding: bool) {
        let progress = MemberActivity { is_active: is_responding, is_caught_up: is_responding };
        let progress = [(OTHER_MEMBER, progress)].into();
        for _ in 0..duration_ms / UPDATE_INTERVAL_MS {
            self.now_ms += UPDATE_INTERVAL_MS;
            self.monitor.observe_members(self.term, &progress, self.now_ms);
        }
    }
}

/// Runs a scenario that starts with a new leader.
fn case(
    description: &'static str,
    expected: Option<u64>,
    scenario: impl FnOnce(&mut Observation),
) -> MonitorCase {
    let mut observation = Observation::new();
    scenario(&mut observation);
    let Observation { monitor, gossip, now_ms, .. } = observation;
    let reachability = monitor.reachability(gossip.as_ref(), now_ms);
    let unreachable_ms = reachability[&OTHER_MEMBER].unreachable_ms;
    MonitorCase { description, unreachable_ms, expected }
}

pub fn monitor_cases() -> Vec<MonitorCase> {
    let mut cases = leader_cases();
    cases.extend(gossip_cases());
    cases
}

/// The leader counts only silence that it has observed itself. The first update starts the count.
fn leader_cases() -> Vec<MonitorCase> {
    vec![
        case("time before the election does not count", Some(9_500), |leader| {
            leader.observe(10_000, false);
        }),
        case("member that responds is reachable", None, |leader| leader.observe(10_000, true)),
        case("short silence does not count", None, |leader| {
            leader.observe(10_000, true);
            leader.observe(3_000, false);
        }),
        case("time in an earlier term does not count", Some(9_500), |leader| {
            leader.observe(600_000, false);
            leader.term += 1;
            leader.observe(10_000, false);
        }),
        case("time before a pause of the leader does not count", Some(9_500), |leader| {
            leader.observe(10_000, false);
            leader.now_ms += 600_000;
            leader.observe(10_000, false);
        }),
    ]
}

/// A member is unreachable only if gossip does not reach it either.
fn gossip_cases() -> Vec<MonitorCase> {
    vec![
        case("member that gossip reaches is reachable", None, |leader| {
            leader.set_gossip_status(true, 1_000);
            leader.observe(600_000, false);
        }),
        case("time counts from the moment when gossip loses the member", Some(10_000), |leader| {
            leader.observe(100_000, false);
            leader.set_gossip_status(false, leader.now_ms);
            leader.observe(10_000, false);
        }),
        case("unknown member counts as down since gossip started", Some(10_000), |leader| {
            leader.observe(100_000, false);
            let since_ms = leader.now_ms;
            leader.gossip = Some(GossipView { since_ms, ..GossipView::default() });
            leader.observe(10_000, false);
        }),
        case("without gossip, no member is unreachable", None, |leader| {
            leader.gossip = None;
            leader.observe(600_000, false);
        }),
    ]
}

#[test]
fn member_that_responds_but_gets_no_entries_is_not_caught_up() {
    for (confirmed_index, is_caught_up) in [(7, false), (8, true)] {
        let mut observation = Observation::new();
        for _ in 0..10 {
            observation.observe(UPDATE_INTERVAL_MS, true);
            let confirmed = [(OTHER_MEMBER, confirmed_index)].into();
            observation.monitor.observe_log(8, confirmed, observation.now_ms);
        }
        let reachability = observation.monitor.reachability(None, observation.now_ms);
        assert_eq!(reachability[&OTHER_MEMBER].is_caught_up, is_caught_up);
    }
}
