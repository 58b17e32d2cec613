//! Tests `store.kv.crdt` on a cluster of five real processes, created with `plimsoll init`.
//!
//! The test kills nodes and restarts them with and without their disks. It partitions the network
//! while both sides write, and closes connections within a frame. It also removes a member and adds
//! another one. At the end, all five nodes must be equal, and each key must have the greatest of
//! its surviving writes.
//!
//! `PLIMSOLL_PROCESSES_SECONDS` sets a duration longer than one round of faults.
//! `PLIMSOLL_PROCESSES_SEED` selects other random choices.
#![cfg(unix)]

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::helpers::book::{Ask, Book, Item, Promise, Shown, Told};
use crate::helpers::residents::{Notes, Resident, Residents, SPACES};
use crate::support::processes::links::{CLIENTS, Links};
use crate::support::processes::{Draw, Processes};
use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Author, Incarnation, MemberId, Stamp};
use plimsoll::gossip::ReplicaKind;
use plimsoll::hlc::HybridTime;
use plimsoll::value::{Table, Value};
use tokio::runtime::Runtime;

/// Fault that the test injects, one at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// A process is killed, and started again.
    Kill,
    /// That happens to one again and again, as soon as it has taken a write.
    KillRepeatedly,
    /// A process is killed and its disk is lost: a node with an empty one takes its place.
    LoseDisk,
    /// Links are cut so that there are two sides, and a process of one of them is killed and started again.
    Part,
    /// Connections of a node to members and clients are reset in the middle of a frame.
    Tear,
    /// A member is removed, and another node joins.
    Exchange,
}

const FAULTS: [Fault; 6] = [
    Fault::Kill,
    Fault::KillRepeatedly,
    Fault::LoseDisk,
    Fault::Part,
    Fault::Tear,
    Fault::Exchange,
];

/// A cluster, and what its clients have noted.
struct Cluster {
    runtime: Runtime,
    processes: Processes,
    links: Links,
    notes: Notes,
    draw: Draw,
    /// Indexes of the nodes that are members. One index is unused.
    members: BTreeSet<usize>,
    /// Number of writes that the test has made directly.
    written: u32,
}

impl Cluster {
    fn founded(seed: u64) -> Self {
        let runtime = Runtime::new().unwrap();
        let mut processes = Processes::places(MEMBERS + 1, MEMBERS);
        let links = processes.link(runtime.handle());
        let members: BTreeSet<_> = (0..MEMBERS).collect();
        members.iter().for_each(|node| processes.run(*node));
        let (notes, draw) = (Notes::new(), Draw::new(seed));
        let cluster = Self { runtime, processes, links, notes, draw, members, written: 0 };
        cluster.is_complete();
        cluster
    }

    fn resident(&self, node: usize) -> Resident {
        Resident::new(node, self.processes.client_options_of(node), self.notes.clone())
    }

    /// Draws some members.
    fn some(&mut self, count: usize) -> BTreeSet<usize> {
        let mut drawn = BTreeSet::new();
        while drawn.len() < count {
            let place = self.draw.below(self.members.len() as u64);
            drawn.extend(self.members.iter().nth(place as usize));
        }
        drawn
    }

    fn happen(&mut self, fault: Fault) {
        let victim = *self.some(1).first().unwrap();
        match fault {
            Fault::Kill => self.restart(victim),
            Fault::KillRepeatedly => {
                for _ in 0..LIVES {
                    self.restart(victim);
                    // The node still has its data on disk, so it accepts writes without the other
                    // members.
                    self.writes(victim, ReplicaKind::Durable);
                }
            }
            Fault::LoseDisk => {
                self.is_complete();
                self.end(victim, false);
                self.processes.give_up(victim);
                self.processes.run(victim);
            }
            Fault::Part => {
                let count = 1 + self.draw.below(2) as usize;
                let side = self.some(count);
                let others: Vec<_> = self.members.difference(&side).copied().collect();
                let links = side.iter().flat_map(|one| others.iter().map(|other| (*one, *other)));
                self.links.cut(links);
                std::thread::sleep(PARTED / 2);
                self.restart(victim);
                std::thread::sleep(PARTED / 2);
                self.links.heal();
            }
            Fault::Tear => {
                let others = self.members.iter().copied().filter(|node| *node != victim);
                for (number, other) in others.chain([CLIENTS]).enumerate() {
                    self.links.tear((victim, other), 37 + 101 * number);
                    self.links.tear((other, victim), 53 + 101 * number);
                }
                std::thread::sleep(TORN);
                self.links.heal();
            }
            Fault::Exchange => self.exchange(victim),
        }
    }

    /// Kills a process, and starts it again.
    fn restart(&mut self, node: usize) {
        self.end(node, true);
        self.processes.run(node);
    }

    fn end(&mut self, node: usize, has_disk: bool) {
        self.processes.kill(node);
        self.notes.book.lock().unwrap().end(node, has_disk);
        if !has_disk {
            let data = format!("c/n{}/data", node + 1);
            fs::remove_dir_all(self.processes.folder.path().join(data)).unwrap();
        }
    }

    /// A member is removed, and a node joins at the free place.
    fn exchange(&mut self, leaves: usize) {
        self.is_complete();
        let joins = (0..=MEMBERS).find(|node| !self.members.contains(node)).unwrap();
        let name = format!("n{}", leaves + 1);
        // Without a leader, or a majority that follows, it is refused.
        self.processes.wait(PATIENCE, || {
            let asked = self.members.iter().copied();
            let (is_done, text) = self.processes.cli_at(asked, &["member", "remove", &name]);
            if is_done || text.contains("there is no member") { Ok(()) } else { Err(text) }
        });
        self.members.remove(&leaves);
        self.members.insert(joins);
        self.processes.run(joins);
        self.end(leaves, false);
    }

    /// Waits until all members are voters, and their replicas serve. So no majority loses its disks.
    fn is_complete(&self) {
        self.becomes("complete", |nodes| {
            nodes.iter().all(|node| {
                let members = node.get("members").and_then(Value::as_table);
                let members = (1_i64..).map_while(|place| members?.get(place)?.as_table());
                let votes = members.map(|member| member.get("votes") == Some(&Value::from(true)));
                let serves = |space| is(node, space, "joined", true);
                votes.collect::<Vec<_>>() == [true; MEMBERS] && SPACES.into_iter().all(serves)
            })
        });
    }

    /// Waits until all members report the same digest and no tombstones, then checks that their
    /// error counters are zero.
    ///
    /// Members drop tombstones at different times, so their states can differ until all are
    /// dropped.
    fn is_equal(&self) {
        self.becomes("equal", |nodes| {
            SPACES.into_iter().all(|space| {
                let digest = replica_field(&nodes[0], space, "digest");
                digest.is_some()
                    && nodes.iter().all(|node| {
                        replica_field(node, space, "digest") == digest
                            && is(node, space, "tombstones", 0)
                    })
            })
        });
        let (nodes, text) = self.processes.status_of(self.members.iter().copied());
        for (node, space) in nodes.iter().flat_map(|node| SPACES.map(|space| (node, space))) {
            let is_quiet = |alarm| is(node, space, alarm, 0);
            assert!(["faults", "divergences", "from_future"].into_iter().all(is_quiet), "{text}");
        }
    }

    /// Waits until the status reports of all members satisfy `is_so`.
    fn becomes(&self, what: &str, is_so: impl Fn(&[Table]) -> bool) {
        self.processes.wait(PATIENCE, || {
            let (nodes, text) = self.processes.status_of(self.members.iter().copied());
            let is_so = nodes.len() == self.members.len() && is_so(&nodes);
            if is_so { Ok(()) } else { Err(format!("not {what}\n{text}")) }
        });
    }

    /// Waits until a member takes a write.
    fn writes(&mut self, node: usize, space: ReplicaKind) {
        let (resident, key) = (self.resident(node), format!("n{node}"));
        self.processes.wait(PATIENCE, || {
            self.written += 1;
            let value = format!("of {node}: {}", self.written);
            let is_taken = self.runtime.block_on(resident.put(space, &key, value, None));
            if is_taken { Ok(()) } else { Err(format!("{key} takes no writes")) }
        });
    }

    /// Lists the entries of each member through a separate client.
    fn shown(&self) -> Vec<Shown> {
        let list = |node| {
            let resident = self.resident(node);
            SPACES.map(|space| self.runtime.block_on(resident.list(space)).expect("it serves"))
        };
        let all: Vec<_> = self.members.iter().map(|node| list(*node)).collect();
        assert!(all.iter().all(|shown| *shown == all[0]), "members show other things: {all:#?}");
        all[0].to_vec()
    }
}

/// Returns a field of a replica from the status of a node.
fn replica_field<'a>(node: &'a Table, space: ReplicaKind, field: &str) -> Option<&'a Value> {
    node.get("replicas")?.as_table()?.get(space.as_str())?.as_table()?.get(field)
}

fn is(node: &Table, space: ReplicaKind, field: &str, value: impl Into<Value>) -> bool {
    replica_field(node, space, field) == Some(&value.into())
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc/net/tcp")]
fn replicas_converge_after_kills_partitions_and_replacements() {
    let from_environment = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seconds = from_environment("PLIMSOLL_PROCESSES_SECONDS").unwrap_or(0);
    let seed = from_environment("PLIMSOLL_PROCESSES_SEED").unwrap_or(1);
    println!(
        "again: PLIMSOLL_PROCESSES_SECONDS={seconds} PLIMSOLL_PROCESSES_SEED={seed} cargo test --test node \
         processes_crdt"
    );
    let began = Instant::now();
    let mut cluster = Cluster::founded(seed);
    // At the free place, too: it will be taken.
    let places = (0..=MEMBERS).flat_map(|node| [node; CLIENTS_OF_A_NODE]);
    let residents = places.map(|node| cluster.resident(node));
    let load = Residents::start(cluster.runtime.handle(), seed, residents);
    let until = Instant::now() + Duration::from_secs(seconds);
    loop {
        let mut faults = FAULTS.to_vec();
        while !faults.is_empty() {
            let fault = faults.swap_remove(cluster.draw.below(faults.len() as u64) as usize);
            println!("after {:?}: {fault:?}", began.elapsed());
            cluster.happen(fault);
            std::thread::sleep(PAUSE);
        }
        if Instant::now() >= until {
            break;
        }
    }
    load.finish(cluster.runtime.handle());
    cluster.is_complete();
    println!("after {:?}: everything is whole", began.elapsed());
    for node in cluster.members.clone() {
        SPACES.into_iter().for_each(|space| cluster.writes(node, space));
    }
    cluster.is_equal();
    let keys: usize = cluster.shown().iter().map(Shown::len).sum();
    println!("after {:?}: all hold the same {keys} keys", began.elapsed());
    let book = cluster.notes.book.lock().unwrap();
    let judged = book.judge().unwrap_or_else(|violation| {
        panic!("{violation:?}\n{}{}", book.story(&violation.key), cluster.processes.logs())
    });
    let counts = cluster.links.counts();
    println!("{judged:?}, {counts:?}");
    for (what, count) in [("parted", &counts.cut), ("torn", &counts.torn)] {
        assert!(count.load(Ordering::Relaxed) > 0, "nothing was {what}");
    }
    assert!(judged.acknowledged > 200 && judged.compared > 200 && judged.gone > 50, "{judged:?}");
}

/// Hand-written history of one key in the durable space, with one response per second.
#[derive(Default)]
struct Story {
    book: Book,
    now_ms: u64,
}

impl Story {
    fn asks(&mut self, node: usize, ask: Ask) -> usize {
        self.now_ms += 1_000;
        self.book.ask(node, ReplicaKind::Durable, ask, UnixMillis(self.now_ms))
    }

    fn hears(mut self, node: usize, ask: Ask, told: Told) -> Self {
        let call = self.asks(node, ask);
        self.book.tell(call, told, UnixMillis(self.now_ms));
        self
    }

    /// A value, or without one a delete; with its stamp, if it is acknowledged.
    fn writes(self, node: usize, value: &str, stamp: impl Into<Option<u64>>) -> Self {
        let told = stamp.into().map_or(Told::Unknown, |at| Told::Written(stamp_of(at), None));
        self.hears(node, write(value), told)
    }

    /// Records that a node lists the key with this value and stamp. An empty value means absent.
    fn shows(self, node: usize, value: &str, stamp: u64) -> Self {
        let item = Item { value: value.to_owned(), stamp: stamp_of(stamp), deadline: None };
        let shown = [("k".to_owned(), item)].into_iter().filter(|_| !value.is_empty());
        self.hears(node, Ask::List, Told::Shown(shown.collect()))
    }

    fn ends(mut self, node: usize, has_disk: bool) -> Self {
        self.book.end(node, has_disk);
        self
    }

    fn breaks(&self) -> Option<Promise> {
        self.book.judge().err().map(|violation| violation.promise)
    }
}

fn write(value: &str) -> Ask {
    let value = Some(value.to_owned()).filter(|value| !value.is_empty());
    Ask::Write { key: "k".to_owned(), value, ttl_ms: None }
}

fn stamp_of(ms: u64) -> Stamp {
    let author = Author { member: MemberId(1), incarnation: Incarnation(1) };
    Stamp { time: HybridTime { wall: UnixMillis(ms), logical: 0 }, author }
}

#[test]
fn checker_rejects_a_lost_write_unless_its_disk_was_lost() {
    let told = || Story::default().writes(0, "a", 1);
    assert_eq!(told().shows(0, "", 0).breaks(), Some(Promise::ReadsOwnWrites));
    assert_eq!(told().ends(0, true).shows(0, "", 0).breaks(), Some(Promise::ReadsOwnWrites));
    assert_eq!(told().ends(0, false).shows(0, "", 0).breaks(), None);
    // Another one has shown it, and has its state.
    let seen = told().shows(1, "a", 1).ends(0, false).shows(1, "", 0);
    assert_eq!(seen.breaks(), Some(Promise::ReadsOwnWrites));
}

#[test]
fn checker_rejects_stale_reads_and_wrong_merge_winners() {
    let told = || Story::default().writes(0, "a", 1).writes(0, "b", 2);
    assert_eq!(told().shows(0, "b", 2).breaks(), None);
    assert_eq!(told().shows(0, "a", 1).breaks(), Some(Promise::ReadsOwnWrites));
    assert_eq!(told().shows(1, "a", 1).breaks(), None, "another one may be behind");
    // Both sides of a cut write, and in the end both show the same.
    let parted = || Story::default().writes(0, "a", 5).writes(1, "b", 4);
    assert_eq!(parted().shows(0, "a", 5).shows(1, "a", 5).breaks(), None);
    let wins = parted().shows(0, "b", 4).shows(1, "b", 4).breaks();
    assert_eq!(wins, Some(Promise::ReadsOwnWrites));
}

#[test]
fn checker_rejects_the_return_of_deleted_or_expired_values() {
    let deleted = || Story::default().writes(0, "a", 1).writes(0, "", 2);
    assert_eq!(deleted().shows(0, "", 0).breaks(), None);
    assert_eq!(deleted().shows(0, "a", 1).breaks(), Some(Promise::NothingComesBack));
    // A node that has listed the key as absent has seen the delete.
    let seen = deleted().shows(1, "a", 1).shows(1, "", 0);
    assert_eq!(seen.breaks(), None);
    assert_eq!(seen.shows(1, "a", 1).breaks(), Some(Promise::NothingComesBack));

    let deadline = Some(UnixMillis(2_500));
    let written = Told::Written(stamp_of(1), deadline);
    let brief = || Story::default().hears(0, write("a"), written.clone());
    let item = Item { value: "a".to_owned(), stamp: stamp_of(1), deadline };
    let shown = || Told::Shown([("k".to_owned(), item.clone())].into());
    let lives = brief().hears(0, Ask::List, shown());
    assert_eq!(lives.breaks(), None);
    assert_eq!(brief().shows(0, "", 0).breaks(), Some(Promise::ReadsOwnWrites), "too early");
    assert_eq!(lives.shows(0, "", 0).breaks(), None);
    let late = brief().shows(1, "", 0).hears(0, Ask::List, shown());
    assert_eq!(late.breaks(), Some(Promise::NothingComesBack));
}

#[test]
fn checker_rejects_only_values_that_no_client_can_have_written() {
    let shows = |story: Story| story.shows(1, "a", 7).breaks();
    assert_eq!(shows(Story::default()), Some(Promise::ReadsWhatWasWritten));
    assert_eq!(shows(Story::default().writes(0, "a", 6)), Some(Promise::ReadsWhatWasWritten));
    let refused = Story::default().hears(0, write("a"), Told::Refused);
    assert_eq!(shows(refused), Some(Promise::ReadsWhatWasWritten));
    assert_eq!(shows(Story::default().writes(0, "a", None)), None);
    let early = Story::default().shows(1, "a", 7).writes(0, "a", 7);
    assert_eq!(early.breaks(), Some(Promise::ReadsWhatWasWritten));

    // A delete of unknown outcome explains that nothing is there, if it may have been the later one.
    let deleted = |at| Story::default().writes(0, "", None).writes(1, "a", at).shows(1, "", 0);
    assert_eq!(deleted(1_500).breaks(), None);
    assert_eq!(deleted(60_000).breaks(), Some(Promise::ReadsOwnWrites));
}

#[test]
fn checker_rejects_stale_timestamps_and_unfinished_calls() {
    let told = || Story::default().writes(0, "a", 5);
    assert_eq!(told().writes(1, "b", 4).breaks(), None);
    assert_eq!(told().writes(1, "b", 5).breaks(), Some(Promise::StampsGrow), "it is taken");
    assert_eq!(told().writes(0, "b", 4).breaks(), Some(Promise::StampsGrow));
    assert_eq!(told().ends(0, true).writes(0, "b", 4).breaks(), Some(Promise::StampsGrow));
    assert_eq!(told().shows(1, "a", 5).writes(1, "b", 4).breaks(), Some(Promise::StampsGrow));
    let mut open = told();
    open.asks(0, Ask::List);
    assert_eq!(open.breaks(), Some(Promise::OperationEnds));
}

/// Number of members.
const MEMBERS: usize = 5;
const CLIENTS_OF_A_NODE: usize = 2;
/// Number of times in a row that a node is killed.
const LIVES: u32 = 4;
const PARTED: Duration = Duration::from_millis(1_200);
const TORN: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(200);
/// Within which time the cluster is complete and holds the same, once nothing is wrong any more.
const PATIENCE: Duration = Duration::from_secs(30);
