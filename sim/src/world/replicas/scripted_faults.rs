//! Scripted orders of faults for runs without Raft.
//!
//! Some bugs appear only after several faults in a certain order, each at the right member. Random
//! faults rarely produce more than the first few. A *script* therefore defines the faults of up to
//! three successive rounds: which member is isolated, which members restart, whose messages arrive
//! late, and which member is removed. After the script's last round, all members are connected.
//!
//! Everything else remains random: which member plays which role in the script, the exact times,
//! the clients' writes, and further faults of links, disks and clocks. The schedule of a run lists
//! each step as a separate fault.

use std::collections::BTreeSet;

use super::random_faults::{RESTART_KINDS, with_same_member_id};
use super::rounds::RoundTime;
use crate::faults::{Fault, FaultKind};
use crate::rng::Rng;
use crate::world::node_set::NodeSet;
use Role::{A, B, C};

/// Smallest cluster in which a predefined sequence of faults (a script) can run.
pub(super) const SCRIPT_MEMBERS_MIN: usize = 3;
/// Chance of using a predefined sequence of faults instead of random ones, in parts per million.
const SCRIPT_PER_MILLION: u32 = 500_000;
/// Delay until the last nodes learn that a member was removed, in rounds of a few seconds each.
const NOTIFICATION_DELAY_ROUNDS: u64 = 2;
/// Possible downtimes of a restarting member, in milliseconds.
const DOWNTIMES_MS: [u64; 3] = [20, 50, OVERLAPPING_DOWNTIME_MS];
/// Downtime in milliseconds that is long enough for several nodes to be down at the same time.
const OVERLAPPING_DOWNTIME_MS: u64 = 300;

// At most one fault begins in a slot, so each kind of fault has its own slot within a round.
const ISOLATION_SLOT: u64 = 0;
const MESSAGE_REPLAY_SLOT: u64 = 1;
const FIRST_RESTART_SLOT: u64 = 2;

/// Placeholder for a cluster member in a script (a predefined sequence of faults).
///
/// Each time that a script runs, a random member plays each role.
#[derive(Clone, Copy, Debug)]
enum Role {
    A,
    B,
    C,
}

/// Faults that a predefined script injects during one round, which lasts a few seconds.
#[derive(Debug)]
struct ScriptedRound {
    /// Member that gets disconnected from all other members.
    isolated: Role,
    /// Members that restart, in order.
    restarting: &'static [Role],
    /// Member whose messages are delivered twice, if any.
    ///
    /// The second copy arrives once the receiver has restarted or changed its member list.
    sender_to_replay: Option<Role>,
    removal: Option<Removal>,
}

impl ScriptedRound {
    fn member_restarting_in(&self, slot: u64) -> Option<Role> {
        let position = usize::try_from(slot - FIRST_RESTART_SLOT).expect("fits in usize");
        self.restarting.get(position).copied()
    }
}

/// Planned removal of a cluster member. A `Role` is a placeholder for a member chosen at random.
#[derive(Debug)]
struct Removal {
    removed: Role,
    /// Members that learn of the removal at once. All other members learn of it much later.
    informed_at_once: &'static [Role],
}

/// Returns a step of a fault script that disconnects one member, and does nothing else.
const fn isolate(role: Role) -> ScriptedRound {
    ScriptedRound { isolated: role, restarting: &[], sender_to_replay: None, removal: None }
}

/// Predefined sequences of faults. Each sequence begins with a fully connected network.
const SCRIPTS: &[&[ScriptedRound]] = &[
    // B restarts and learns from A, which was isolated. Then A restarts, learns from C, and
    // receives messages that B sent before its restart.
    &[
        ScriptedRound { sender_to_replay: Some(B), ..isolate(A) },
        ScriptedRound { restarting: &[B], ..isolate(C) },
        ScriptedRound { restarting: &[A], ..isolate(B) },
    ],
    // A and B restart at once and find each other. A restarts again and learns from C, which is
    // then removed.
    &[
        ScriptedRound { restarting: &[A, B], ..isolate(C) },
        ScriptedRound {
            restarting: &[A],
            removal: Some(Removal { removed: C, informed_at_once: &[B] }),
            ..isolate(B)
        },
    ],
    // A is removed. B learns of the removal, and then receives earlier messages of C. C does not
    // learn of the removal, restarts, and connects to A.
    &[
        ScriptedRound {
            sender_to_replay: Some(C),
            removal: Some(Removal { removed: A, informed_at_once: &[B] }),
            ..isolate(A)
        },
        ScriptedRound { restarting: &[C], ..isolate(B) },
    ],
    // C is removed and does not learn of the removal. All remaining members restart at once.
    &[
        ScriptedRound {
            removal: Some(Removal { removed: C, informed_at_once: &[A, B] }),
            ..isolate(C)
        },
        ScriptedRound { restarting: &[A, B], ..isolate(C) },
    ],
];

/// Predefined sequence of faults, with the members that it affects.
#[derive(Debug)]
pub(super) struct Script {
    rounds: &'static [ScriptedRound],
    /// Host indexes of all members in random order. The first three play the roles A, B and C.
    shuffled_members: Vec<u8>,
}

impl Script {
    /// Picks a random predefined sequence of faults, and the members that it affects.
    ///
    /// Returns None in half of all cases, and always if the cluster has too few members.
    pub fn draw(member_hosts: &BTreeSet<u8>, rng: &mut Rng) -> Option<Self> {
        let use_script = member_hosts.len() >= SCRIPT_MEMBERS_MIN && rng.chance(SCRIPT_PER_MILLION);
        if !use_script {
            return None;
        }
        let rounds = rng.pick(SCRIPTS);
        Some(Self { rounds, shuffled_members: shuffle(member_hosts, rng) })
    }

    /// Returns the fault that this predefined sequence injects at `time`, if any.
    pub fn fault_at(&self, time: RoundTime, rng: &mut Rng) -> Option<Fault> {
        let round = self.rounds.get(time.rounds_since_partitions_began()?)?;
        let duration_ms = time.round_duration_ms();

        let removal_slot = time.slots_per_round / 2;
        match time.slot {
            ISOLATION_SLOT => Some(self.isolation_fault(round.isolated, duration_ms)),
            MESSAGE_REPLAY_SLOT => {
                let sender = self.host_with_role(round.sender_to_replay?);
                let replay = Fault::new(FaultKind::Straggle).at(sender).lasting(duration_ms);
                Some(replay.with_held_copies())
            }
            slot if slot == removal_slot => {
                round.removal.as_ref().map(|removal| self.removal_fault(removal, duration_ms))
            }
            slot => {
                let host_index = self.host_with_role(round.member_restarting_in(slot)?);
                Some(restart_fault(host_index, round, rng))
            }
        }
    }

    fn host_with_role(&self, role: Role) -> u8 {
        self.shuffled_members[role as usize]
    }

    /// Returns a fault that disconnects the member with this role from all other members.
    fn isolation_fault(&self, role: Role, duration_ms: u64) -> Fault {
        let isolated = NodeSet::from_iter([self.host_with_role(role)]);
        let others = NodeSet::from_iter(self.shuffled_members.iter().copied()).without(isolated);
        let cut_links = isolated.links_to(others) | others.links_to(isolated);
        Fault::new(FaultKind::Partition).with_links(cut_links).lasting(duration_ms)
    }

    /// Returns a fault that removes a member. Some nodes learn of the removal only much later.
    fn removal_fault(&self, removal: &Removal, round_duration_ms: u64) -> Fault {
        let removed_host = self.host_with_role(removal.removed);
        let hosts_informed_at_once: NodeSet =
            removal.informed_at_once.iter().map(|role| self.host_with_role(*role)).collect();

        // The other hosts learn of the removal only when the fault ends.
        let notification_delay_ms = NOTIFICATION_DELAY_ROUNDS * round_duration_ms;
        Fault::new(FaultKind::Remove)
            .at(removed_host)
            .with_informed_nodes(hosts_informed_at_once.bits)
            .lasting(notification_delay_ms)
    }
}

fn restart_fault(host_index: u8, round: &ScriptedRound, rng: &mut Rng) -> Fault {
    // If several members restart, they stay down long enough to be down at the same time.
    let must_overlap = round.restarting.len() > 1;
    let down_ms = if must_overlap { OVERLAPPING_DOWNTIME_MS } else { rng.pick(&DOWNTIMES_MS) };

    let kind = rng.pick(&RESTART_KINDS);
    let restart = Fault::new(kind).at(host_index).with_crash_seed(rng.next()).lasting(down_ms);

    // Later faults may target this member, so it must keep its id even if it loses its disk.
    with_same_member_id(restart)
}

fn shuffle(host_indexes: &BTreeSet<u8>, rng: &mut Rng) -> Vec<u8> {
    let mut remaining: Vec<_> = host_indexes.iter().copied().collect();
    let mut shuffled = Vec::new();
    while !remaining.is_empty() {
        let position = usize::try_from(rng.below(remaining.len() as u64)).expect("fits in usize");
        shuffled.push(remaining.swap_remove(position));
    }
    shuffled
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBERS: [u8; 4] = [1, 3, 4, 6];
    const DRAWS: usize = 100;

    /// Tries `DRAWS` times to pick a predefined fault sequence, and returns all that were picked.
    fn draw_scripts(members: &[u8]) -> Vec<Script> {
        let members = members.iter().copied().collect();
        let mut rng = Rng::new(1);
        (0..DRAWS).filter_map(|_| Script::draw(&members, &mut rng)).collect()
    }

    #[test]
    fn draws_choose_every_script_and_sometimes_no_script() {
        let scripts = draw_scripts(&MEMBERS);

        let distinct_scripts: BTreeSet<_> =
            scripts.iter().map(|script| format!("{:?}", script.rounds)).collect();
        assert_eq!(distinct_scripts.len(), SCRIPTS.len());
        assert!(scripts.len() < DRAWS, "some draws choose no script");
    }

    #[test]
    fn every_member_sometimes_plays_the_first_role() {
        let all_members = BTreeSet::from(MEMBERS);
        let mut members_in_first_role = BTreeSet::new();
        for script in draw_scripts(&MEMBERS) {
            members_in_first_role.insert(script.host_with_role(Role::A));
            assert_eq!(BTreeSet::from_iter(script.shuffled_members), all_members);
        }
        assert_eq!(members_in_first_role, all_members);
    }

    #[test]
    fn every_script_begins_by_isolating_one_member() {
        let script_start = RoundTime { round: 1, slot: ISOLATION_SLOT, slots_per_round: 30 };
        let other_member_count = MEMBERS.len() as u32 - 1;
        for script in draw_scripts(&MEMBERS) {
            let fault = script.fault_at(script_start, &mut Rng::new(1));

            let cut_link_bits = fault.expect("the script begins with a fault").links();
            assert_eq!(cut_link_bits.count_ones(), 2 * other_member_count, "both directions");
        }
    }

    #[test]
    fn two_members_are_too_few_for_a_script() {
        let two_members = [1, 3];
        assert!(draw_scripts(&two_members).is_empty());
    }
}
