//! Tests of hosts that run both a Raft member and replicas.

use std::ops::Range;

use plimsoll::storage::{Disk, MemDisk};

use super::disk_faults::{POWER_FAILURE_SEED, arm_disk_fault};
use super::events::{ProcessEvent, RaftProcessEvent};
use super::run::{Injection, raft_rng_for};
use super::*;
use crate::choices::Subject;
use crate::clients::Clients;
use crate::faults::{Fault, FaultKind, Rates};
use crate::scenario::{Plan, Scenario};

const SECOND_US: u64 = 1_000_000;
/// Random seeds with which a crash kills only the process, unless a failed disk forces a reboot.
const PROCESS_CRASH_SEEDS: Range<u64> = u64::MAX - 20..u64::MAX;

/// Returns three nodes without random faults, one second after their start.
fn running_world() -> World {
    let mut plan = Scenario::named("whole-node").unwrap().plan(1, Some(3));
    plan.founding = 0;
    plan.duration_ms = 4_000;
    start_world(plan, Rates::none())
}

/// Starts a cluster, and runs it for one second.
fn start_world(plan: Plan, rates: Rates) -> World {
    let clients = Box::new(Clients::new(&plan));
    let mut world = World::new(plan, FaultSource::Drawn(1, rates), clients, None).unwrap();
    run_for(&mut world, SECOND_US);
    world
}

fn run_for(world: &mut World, duration_us: u64) {
    let end_us = world.now_us() + duration_us;
    while world.now_us() < end_us && world.step().unwrap() {}
}

/// Returns the Raft folder and the replicas' folder of a host, and closes their storages.
fn folders(host: &mut Host) -> [&mut MemDisk; 2] {
    [host.raft.close_storage(), host.replicas.disk.close()]
}

#[test]
fn clocks_jump_only_after_the_last_check_of_raft() {
    let mut world = running_world();
    let is_raft_finished = |world: &World| world.run.unfinished_parts < 2;
    while !is_raft_finished(&world) {
        assert!(world.hosts.iter().all(|host| host.clock.error_ms(world.now_us()) == 0));
        world.step().unwrap();
    }
    assert!(world.hosts.iter().all(|host| host.clock.error_ms(world.now_us()) > 0));
    world.run().unwrap();
}

/// Crashes a host, and returns true if the unsynced file in one of its folders survives.
fn keeps_unsynced_file(host: &mut Host, folder: usize, crash_seed: u64) -> bool {
    folders(host)[folder].write("unsynced", 0, b"data").unwrap();
    host.crash_disk(crash_seed);
    folders(host)[folder].read("unsynced").is_ok()
}

#[test]
fn reboot_for_one_folder_cuts_the_power_of_the_other() {
    // A host has two folders on one disk: Raft's folder (0) and that of the CRDT replicas (1).
    for (failing_folder, other_folder) in [(0, 1), (1, 0)] {
        // Crashes a new host, and returns true if the other folder keeps its unsynced data.
        let survives = |crash_seed, must_reboot| {
            let host = &mut Hosts::new(1)[0];
            if must_reboot {
                // A failed directory sync turns the next crash into a reboot.
                folders(host)[failing_folder].fail_next_sync();
                folders(host)[failing_folder].sync_names().unwrap_err();
            }
            keeps_unsynced_file(host, other_folder, crash_seed)
        };
        assert!(PROCESS_CRASH_SEEDS.into_iter().all(|seed| survives(seed, false)));
        assert!(PROCESS_CRASH_SEEDS.into_iter().any(|seed| !survives(seed, true)));
    }
}

#[test]
fn armed_power_failure_ends_with_all_other_faults() {
    let mut world = running_world();
    for storage in world.hosts[0].open_storages() {
        arm_disk_fault(storage.disk_mut(), Fault::new(FaultKind::CrashInWrite));
    }
    let process = world.run.current_process(0);
    world.heal().unwrap();
    run_for(&mut world, SECOND_US);
    assert_eq!(world.run.current_process(0), process);
}

#[test]
fn pause_of_any_length_leaves_one_raft_tick_scheduled() {
    for pause_us in [1, SECOND_US] {
        let mut world = running_world();
        world.pause(0, pause_us, 0);
        run_for(&mut world, 2 * SECOND_US);

        let process = world.run.current_process(0);
        let is_tick = |(_, event): &(u64, Event)| match event {
            Event::Process(id, ProcessEvent::Raft(RaftProcessEvent::Tick)) => *id == process,
            _ => false,
        };
        assert_eq!(std::iter::from_fn(|| world.run.queue.pop()).filter(is_tick).count(), 1);
    }
}

#[test]
fn removed_node_stays_down_despite_a_pending_restart() {
    let mut plan = Scenario::named("whole-node").unwrap().plan(1, Some(4));
    plan.founding = 0;
    let mut world = start_world(plan, Rates::none());
    let removal = Fault { node: 3, ..Fault::new(FaultKind::Remove) };
    assert!(matches!(world.raft_part().inject_raft_fault(removal), Ok(Injection::Done)));

    // The operator empties the disk 8 s after the removal, while the node is down.
    run_for(&mut world, 7 * SECOND_US);
    world.raft_part().crash_and_restart(3, POWER_FAILURE_SEED, 3 * SECOND_US).unwrap();
    run_for(&mut world, 4 * SECOND_US);
    assert!(world.hosts[3].has_replacement_disk());
    assert!(!world.hosts[3].is_running());
}

#[test]
fn misdirected_write_counts_as_one_fault() {
    let mut plan = Scenario::named("whole-node").unwrap().plan(1, Some(3));
    plan.founding = 0;
    let mut world = start_world(plan, Rates::none().with(FaultKind::Misdirection, 500_000));
    run_for(&mut world, 3 * SECOND_US);
    assert!(world.hosts.iter().any(|host| host.last_crash_or_pause_us > 0));
    let injected = world.schedule().faults.len() as u64;
    assert_eq!(world.coverage().fault_count(FaultKind::Misdirection), injected);
}

#[test]
fn raft_and_replicas_draw_different_numbers() {
    let run = running_world().run;
    let start = Subject::Start { node: 0, n: 1 };
    assert_ne!(raft_rng_for(start, &run.choices, &run.plan), run.rng_for(start));
}

#[test]
fn weak_part_is_not_hidden_by_the_other() {
    let weak = Summary { operations: 10, definite: 4 };
    let strong = Summary { operations: 100, definite: 100 };
    assert_eq!(weak.combine(strong), weak);
    assert_eq!(strong.combine(weak), weak);
    assert_eq!(strong.combine(strong), Summary { operations: 200, definite: 200 });
}
