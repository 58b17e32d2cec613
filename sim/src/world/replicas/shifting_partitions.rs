//! Shifting partitions: runs that change every few seconds which nodes can reach each other.
//!
//! A bug in the rules for dropping tombstones may need several steps in a certain order. For
//! example, one member learns of a delete and another does not; the first restarts and learns the
//! old value from the second; a member that knows of the restart ends before it can report it.
//! Random faults at random times rarely produce such an order.
//!
//! These runs therefore consist of [rounds](super::rounds). In a round with partitions, each member
//! can reach only one other member, its *partner*. Partitions, restarts and membership changes
//! happen at the beginning of a round. In all other slots, only *background faults* begin, which
//! leave the partitions and the set of running nodes unchanged.

use std::collections::{BTreeMap, BTreeSet};

use super::ReplicaPart;
use super::members::MEMBERS_MIN;
use super::random_faults::{RESTART_KINDS, draw_raft_cluster_fault, randomize_clock_step};
use super::rounds::{ROUNDS_PER_CYCLE, RoundTime};
use super::scripted_faults::{SCRIPT_MEMBERS_MIN, Script};
use crate::choices::Subject;
use crate::faults::links::link;
use crate::faults::{Fault, FaultKind, Rates};
use crate::rng::Rng;
use crate::world::node_set::NodeSet;

/// Faults that may begin at any time, because they do not disturb the planned partitions.
const BACKGROUND_KINDS: [FaultKind; 5] = [
    FaultKind::Pause,
    FaultKind::SlowLink,
    FaultKind::SlowDisk,
    FaultKind::DiskFull,
    FaultKind::ClockDrift,
];
/// Chance per million that a node restarts, in each round of the network's cycle.
///
/// The network is connected in round 0, and partitioned differently in each of rounds 1 to 3.
const RESTART_CHANCE_BY_ROUND: [u32; ROUNDS_PER_CYCLE] = [0, 0, 900_000, 500_000];
/// Chance per million that a node's messages arrive late, in each round of the network's cycle.
///
/// The network is connected in round 0, and partitioned differently in each of rounds 1 to 3.
const LATE_MESSAGES_PER_MILLION: [u32; ROUNDS_PER_CYCLE] = [0, 600_000, 200_000, 200_000];
/// Downtimes of a restarting node in milliseconds. 50 is listed twice, to be picked twice as often.
const DOWNTIMES_MS: [u64; 4] = [20, 50, 50, 300];
/// Shortest period during which the simulator withholds a node's messages, in milliseconds.
const LATE_MESSAGES_MS_MIN: u64 = 300;
/// Chance per million that the simulator adds or removes a member. It decides every few seconds.
const MEMBERSHIP_CHANGE_PER_MILLION: u32 = 250_000;
/// Chance per million that a membership change removes a member instead of adding one.
const REMOVAL_SHARE_PER_MILLION: u32 = 500_000;
/// Value mixed into the random seed when we pick a predefined sequence of faults (a script).
///
/// It makes this choice independent of other random choices.
const SCRIPT_SALT: u64 = 0x57a6e << 32;

// At most one fault begins in a slot, so each kind of fault has its own slot within a round.
const PARTITION_SLOT: u64 = 0;
const RESTART_SLOT: u64 = 1;
const LATE_MESSAGES_SLOT: u64 = 2;
const MEMBERSHIP_CHANGE_SLOT: u64 = 3;

impl ReplicaPart<'_> {
    /// Chooses the next fault, if any, for a simulation whose network partitions keep changing.
    pub(super) fn choose_fault_with_shifting_partitions(
        &mut self,
        time_slot_id: Subject,
    ) -> Option<Fault> {
        let time = RoundTime::new(&self.run.plan, self.run.slots);
        if time.is_start_of_partitions() {
            // Mix the round into the seed, so that a run does not draw the same script each time.
            let salt = SCRIPT_SALT ^ time.round as u64;
            let mut rng = Rng::for_purpose(self.run.plan.fault_free_seed(), salt);
            self.replicas.fault_script = Script::draw(&self.replicas.member_hosts, &mut rng);
        }

        let chooser = FaultChooser {
            time,
            round_duration_ms: self.run.plan.shift_ms,
            rates: &self.run.rates,
            script: self.replicas.fault_script.as_ref(),
            member_hosts: &self.replicas.member_hosts,
            host_count: self.hosts.count(),
        };
        self.run.choices.choose_fault(time_slot_id, |rng| chooser.draw(rng))
    }
}

/// Picks a random fault for one 100 ms time slot, based on the current state of the cluster.
struct FaultChooser<'a> {
    time: RoundTime,
    /// Length of a round in milliseconds. The network partitions change after each round.
    round_duration_ms: u64,
    rates: &'a Rates,
    script: Option<&'a Script>,
    member_hosts: &'a BTreeSet<u8>,
    /// Number of simulated computers, including the spare ones that are kept for future members.
    host_count: u8,
}

impl FaultChooser<'_> {
    fn draw(&self, rng: &mut Rng) -> Option<Fault> {
        self.draw_round_fault(rng).or_else(|| self.draw_background_fault(rng))
    }

    /// Picks the fault that is scheduled for this point in the current round, or None.
    ///
    /// A round lasts a few seconds. It may bring a partition, a restart, delayed messages and a
    /// membership change.
    fn draw_round_fault(&self, rng: &mut Rng) -> Option<Fault> {
        let is_partitioned = self.time.is_in_partitioned_round();
        if is_partitioned && let Some(script) = self.script {
            return script.fault_at(self.time, rng);
        }

        // A script needs a minimum number of members. Add one while the network is connected.
        let has_too_few_members = self.member_hosts.len() < SCRIPT_MEMBERS_MIN;
        if !is_partitioned && has_too_few_members && self.time.slot == MEMBERSHIP_CHANGE_SLOT {
            return self.draw_addition(rng);
        }
        self.draw_fault_for_current_slot(rng)
    }

    fn draw_fault_for_current_slot(&self, rng: &mut Rng) -> Option<Fault> {
        let members: Vec<_> = self.member_hosts.iter().copied().collect();
        let random_member = rng.pick(&members);

        match self.time.slot {
            PARTITION_SLOT if self.time.is_in_partitioned_round() => {
                let cut_links = links_to_cut(&members, self.time.round);
                let partition = Fault::new(FaultKind::Partition).with_links(cut_links);
                Some(partition.lasting(self.round_duration_ms))
            }
            RESTART_SLOT => self.draw_restart(&members, random_member, rng),
            LATE_MESSAGES_SLOT => self.draw_message_delay(random_member, rng),
            MEMBERSHIP_CHANGE_SLOT => self.draw_membership_change(random_member, rng),
            _ => None,
        }
    }

    /// Picks a random fault that leaves the partitions intact, such as a slow disk, or None.
    fn draw_background_fault(&self, rng: &mut Rng) -> Option<Fault> {
        let fault = draw_raft_cluster_fault(self.rates, self.host_count, rng)?;
        match fault.kind {
            FaultKind::ClockStep => Some(randomize_clock_step(fault, rng)),
            kind if BACKGROUND_KINDS.contains(&kind) => Some(fault),
            _ => None,
        }
    }

    /// Decides at random whether a member restarts now, and returns the fault that restarts it.
    fn draw_restart(&self, members: &[u8], random_member: u8, rng: &mut Rng) -> Option<Fault> {
        let should_restart = rng.chance(RESTART_CHANCE_BY_ROUND[self.time.round_in_cycle()]);
        if !should_restart {
            return None;
        }
        let kind = rng.pick(&RESTART_KINDS);
        let down_ms = rng.pick(&DOWNTIMES_MS);
        let member = pick_member_to_restart(members, self.time.round, random_member)?;

        let crash_seed = rng.next();
        Some(Fault::new(kind).at(member).with_crash_seed(crash_seed).lasting(down_ms))
    }

    /// Decides at random whether to hold back a node's messages until their receivers restart.
    fn draw_message_delay(&self, sender: u8, rng: &mut Rng) -> Option<Fault> {
        let should_delay = rng.chance(LATE_MESSAGES_PER_MILLION[self.time.round_in_cycle()]);
        if !should_delay {
            return None;
        }

        let duration_ms = rng.between(LATE_MESSAGES_MS_MIN, self.round_duration_ms);
        Some(Fault::new(FaultKind::Straggle).at(sender).lasting(duration_ms))
    }

    /// Decides at random whether to remove `member`, add a new member, or do neither.
    fn draw_membership_change(&self, member: u8, rng: &mut Rng) -> Option<Fault> {
        if !rng.chance(MEMBERSHIP_CHANGE_PER_MILLION) {
            return None;
        }
        let should_remove =
            self.member_hosts.len() > MEMBERS_MIN && rng.chance(REMOVAL_SHARE_PER_MILLION);
        if should_remove {
            return Some(Fault::new(FaultKind::Remove).at(member));
        }
        self.draw_addition(rng)
    }

    /// Returns a fault that adds a member on a random spare host, or None if all hosts are in use.
    fn draw_addition(&self, rng: &mut Rng) -> Option<Fault> {
        let is_spare = |host_index: &u8| !self.member_hosts.contains(host_index);
        let spare_hosts: Vec<_> = (0..self.host_count).filter(is_spare).collect();
        if spare_hosts.is_empty() {
            return None;
        }
        Some(Fault::new(FaultKind::Add).at(rng.pick(&spare_hosts)))
    }
}

/// Picks a member to restart, among those that the partitions have just paired with a new peer.
///
/// Returns None if there is no such member.
fn pick_member_to_restart(members: &[u8], round: usize, random_member: u8) -> Option<u8> {
    // The network is split into pairs of partners. A member that restarts with a new partner can
    // forget a delete and fetch the old value again, which is what we want to test.
    let candidates = members_with_new_partners(members, round);

    // Choose one of the first two candidates. `random_member` serves as the coin toss, because a
    // new random draw would change the faults of existing seeds.
    let prefers_second = random_member % 2 == 1;
    match candidates[..] {
        [] => None,
        [_, second, ..] if prefers_second => Some(second),
        [first, ..] => Some(first),
    }
}

/// Returns the members that are paired with a peer both in this round and in the previous one.
///
/// In each round, the network partitions let a member reach only one peer, its partner.
fn members_with_new_partners(members: &[u8], round: usize) -> Vec<u8> {
    // If the number of members is odd, one member has no partner in each round.
    let previous = partners(members, round - 1);
    let current = partners(members, round);
    let has_partner_in_both =
        |member: &u8| previous.contains_key(member) && current.contains_key(member);
    members.iter().copied().filter(has_partner_in_both).collect()
}

/// Returns the network links to cut, so that each member can reach at most one other member.
///
/// Each value of `round` pairs the members differently. The links are returned as a bit set.
fn links_to_cut(members: &[u8], round: usize) -> u64 {
    let mut links_within_pairs = 0;
    for (member, partner) in partners(members, round) {
        links_within_pairs |= link(member, partner);
    }
    let all_members: NodeSet = members.iter().copied().collect();
    all_members.links_to(all_members) & !links_within_pairs
}

/// Pairs the members like one round of a round-robin tournament. Returns each member's partner.
fn partners(members: &[u8], round: usize) -> BTreeMap<u8, u8> {
    // Seat the members at a table. With an odd number of members, one seat is empty.
    let seat_count = members.len().next_multiple_of(2);
    let mut seats: Vec<_> = (0..seat_count).map(|seat| members.get(seat).copied()).collect();

    // The first member keeps its seat, and all other members move on by one seat in each round.
    let moving_seats = &mut seats[1..];
    moving_seats.rotate_left(round % moving_seats.len());

    // Members in opposite seats are partners.
    let mut partners = BTreeMap::new();
    for seat in 0..seat_count / 2 {
        let opposite_seat = seat_count - 1 - seat;
        if let (Some(one), Some(other)) = (seats[seat], seats[opposite_seat]) {
            partners.insert(one, other);
            partners.insert(other, one);
        }
    }
    partners
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the other members to which a member can send messages in this round.
    fn reachable_members(member: u8, members: &[u8], round: usize) -> Vec<u8> {
        let cut_links = links_to_cut(members, round);
        let is_reachable = |other: &u8| *other != member && cut_links & link(member, *other) == 0;
        members.iter().copied().filter(is_reachable).collect()
    }

    #[test]
    fn every_pair_of_members_is_connected_in_turn() {
        // As in a round-robin tournament, each round splits the members into pairs, and a member
        // can reach only its partner.
        for members in [vec![0, 1, 2], vec![0, 2, 3, 5], vec![1, 4], vec![0, 1, 2, 3, 4]] {
            // A member needs one round for each other member. If the number of members is odd, it
            // also sits out one round without a partner.
            let other_member_count = members.len() - 1;
            let is_odd = members.len() % 2 == 1;
            let round_count = if is_odd { other_member_count + 1 } else { other_member_count };

            for member in &members {
                let mut all_partners = BTreeSet::new();
                for round in 0..round_count {
                    let partners = reachable_members(*member, &members, round);
                    assert!(partners.len() <= 1, "at most one partner in a round");
                    all_partners.extend(partners);
                }
                assert_eq!(all_partners.len(), other_member_count, "each other member once");
            }
        }
    }
}
