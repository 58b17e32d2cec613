//! Derives the settings of a run from its seed.

use crate::faults::Rates;
use crate::production::membership::MembershipRules;
use crate::rng::Rng;
use crate::scenario::{Plan, Scenario};

/// Constant that is mixed into the simulation's seed, so that the random choice of remote clients
/// is independent of all other choices.
const REMOTE_CLIENTS_SEED_SALT: u64 = 0x6361_6c6c;
/// Constant that is mixed into the simulation's seed, so that the random settings, such as the
/// cluster size, are independent of all other choices.
const SETTINGS_SEED_SALT: u64 = 0x6d61_6473;
/// Constant that is mixed into the simulation's seed, so that the size of the memory is independent
/// of all other choices.
const MEMORY_SEED_SALT: u64 = 0x6d65_6d6f;

/// Picks random settings for a simulation, and returns them as a `Plan`.
///
/// Also returns [`MembershipRules`] if the leader is to replace failed voters automatically.
pub(super) fn draw_settings(seed: u64) -> (Plan, Option<MembershipRules>) {
    // Start with the default settings (the "plan") of a scenario without faults. This simulator
    // draws its faults separately.
    let (name, description) = ("production", "the production node");
    let scenario = Scenario::custom(name, description, Rates::none());
    let requested_node_count = None;
    let mut plan = scenario.plan(seed, requested_node_count);

    // Three out of five clusters start with three nodes. Spare hosts can join later.
    let mut rng = Rng::for_purpose(seed, SETTINGS_SEED_SALT);
    plan.nodes = rng.pick(&[3, 3, 3, 5, 1]);
    plan.spares = rng.pick(&[0, 1, 1, 2]);

    // Keep bursts of client operations small, because connections are slow to simulate.
    plan.burst_max = 6;
    plan.delete_percent = 30;

    // In a third of the runs, the CRDT replicas soon reach their tombstone limit.
    plan.tombstones_max = rng.pick(&[1_000_000, 1_000_000, 4]);

    // Keep the CRDT logs small, so that even short runs take snapshots.
    plan.record_bytes_max = rng.pick(&[4 * 1024, 32 * 1024]);

    // In some runs, the leader automatically replaces failed voters, which needs spare hosts.
    let mut membership_rules = None;
    if MembershipRules::should_enable(&plan, &mut rng) {
        plan.spares = 2;
        membership_rules = Some(MembershipRules::random(&mut rng));
    }
    (plan, membership_rules)
}

/// Picks the memory of the nodes in bytes, or None for no limit, as in two thirds of the runs.
///
/// The sizes leave room for the data of the clients, but make snapshots early and let writes wait.
pub(super) fn draw_memory_bytes(seed: u64) -> Option<u64> {
    let mut rng = Rng::for_purpose(seed, MEMORY_SEED_SALT);
    let bytes = rng.pick(&[100_000, 150_000, 400_000]);
    (rng.below(3) == 0).then_some(bytes)
}

/// Returns true if the leader replaces failed voters automatically in the simulation with this
/// seed.
pub(crate) fn has_automatic_membership(seed: u64) -> bool {
    let (_, membership_rules) = draw_settings(seed);
    membership_rules.is_some()
}

/// Picks the *remote* clients at random: those that reach the nodes over the simulated network. All
/// other clients call the nodes directly.
///
/// In a quarter of the runs no client is remote, in a quarter all are, and otherwise about half.
pub(super) fn draw_remote_clients(plan: &Plan, seed: u64) -> Vec<u8> {
    let mut rng = Rng::for_purpose(seed, REMOTE_CLIENTS_SEED_SALT);
    let percent = rng.pick(&[0, 50, 50, 100]);
    let clients = 0..u8::try_from(plan.clients).expect("a run has few clients");
    clients.filter(|_| rng.below(100) < percent).collect()
}
