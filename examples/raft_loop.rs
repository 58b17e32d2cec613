//! Drives three Raft nodes with a loop of its own, without sockets, files or threads.
//! `cargo run --example raft_loop`
//!
//! The numbers in the comments are the duties of a driver, which `plimsoll::raft` lists.
use std::error::Error;
use std::io::{Write, stdout};

use plimsoll::clock::UnixMillis;
use plimsoll::kv::{self, Action, Command, CommandResult, QualifiedKey};
use plimsoll::raft::{self, ClusterId, Envelope, Identity, Member, Node, Now, Options, RaftId};
use plimsoll::raft::{Request, RequestId, SavedSnapshot, Success};
use plimsoll::storage::{MemDisk, Storage, StorageOptions};
use plimsoll::{Condition, Key, keyspace::Keyspace, value::Encoded};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

struct Host {
    node: Node,
    storage: Storage<MemDisk>,
}

/// Starts a founder of a new cluster. A real program draws the ids, the epoch and the seed at random.
fn start_founder(id: RaftId, founders: &[Member], now: Now) -> Result<Host> {
    let (meta, bytes) = raft::first_snapshot(ClusterId(1), 1, now.wall, founders);
    let identity = Identity { cluster: Some(ClusterId(1)), start: 1, ..Identity::new(id) };
    let (mut storage, _) = Storage::open(MemDisk::new(), StorageOptions::default())?;
    storage.save_snapshot(meta, &bytes)?;
    storage.save_identity(&identity.encode())?; // 1: durable before `Node::new`.

    // A node starts from what its disk holds. A restart also decodes the identity from `recovered`,
    // adds 1 to its `start`, and saves it again (1).
    let (storage, recovered) = Storage::open(storage.into_disk(), StorageOptions::default())?;
    Ok(Host { node: Node::new(&identity, Options::default(), recovered, id.0, now)?, storage })
}

/// Carries out what a node has asked for (2). An error of the disk ends the program (6).
fn poll(Host { node, storage }: &mut Host, network: &mut Vec<Envelope>, now: Now) -> Result<()> {
    loop {
        if let Some(write) = node.poll_disk_write() {
            if let Some((meta, bytes)) = &write.snapshot {
                storage.save_snapshot(*meta, bytes)?;
            }
            storage.write(&write.batch)?;
            storage.sync()?;
            node.handle_persisted(write.number, now); // 5: only after the sync.
        } else if let Some(job) = node.poll_snapshot() {
            let bytes = job.encode();
            storage.save_snapshot(job.meta(), &bytes)?;
            let saved =
                SavedSnapshot { meta: job.meta(), length: job.encoded_len(), bytes: Some(bytes) };
            if let Some(index) = node.handle_snapshot_saved(saved, now) {
                storage.compact(index)?; // 7: the node says how far.
            }
        } else if let Some(envelope) = node.poll_transmit() {
            network.push(envelope); // 4: a message may leave at any time.
        } else if node.poll_state_change().is_none() {
            // This example reads the state machine, and needs no reports of its changes.
            return Ok(());
        }
    }
}

/// Sends a request to the first host, and lets time pass until it responds. Later messages get lost.
fn call(hosts: &mut [Host], id: RequestId, request: Request, now: &mut Now) -> Result<Success> {
    hosts[0].node.handle_request(id, request, now.monotonic_ms + 60_000, *now);
    let mut network = Vec::new();
    loop {
        poll(&mut hosts[0], &mut network, *now)?;
        if let Some(response) = hosts[0].node.poll_response() {
            return Ok(response.result.map_err(|failure| failure.to_error())?);
        }

        // Each message takes one tick. Those to a host that has crashed get lost.
        now.monotonic_ms += Options::default().tick_ms;
        now.wall = now.wall.after(Options::default().tick_ms);
        let mut arriving = std::mem::take(&mut network);
        for host in hosts.iter_mut() {
            let own_id = host.node.id();
            for envelope in arriving.extract_if(.., |envelope| envelope.to == own_id) {
                host.node.handle_message(envelope, *now);
                poll(host, &mut network, *now)?;
            }
            host.node.handle_tick(*now); // 3: once in every `tick_ms`.
            poll(host, &mut network, *now)?;
        }
    }
}

/// Runs the example and prints its results to `out`.
pub fn run(out: &mut impl Write) -> Result<()> {
    let mut now = Now { monotonic_ms: 0, wall: UnixMillis(1_700_000_000_000) };
    let member = |id| Member { id: RaftId(id), name: format!("n{id}"), address: String::new() };
    let founders = [1, 2, 3].map(member);
    let hosts = founders.iter().map(|founder| start_founder(founder.id, &founders, now));
    let mut hosts = hosts.collect::<Result<Vec<_>>>()?;

    // The write waits for an election. Without a `raft::ClientSession`, it may be applied twice.
    let keyspace = Keyspace::new("app")?;
    let key = Key::new("owner")?;
    let value = Encoded::new(&"Alice".into())?;
    let qualified = QualifiedKey::new(&keyspace, &key);
    let write = kv::Write::Put {
        key: qualified,
        value: value.clone(),
        ttl: None,
        condition: Condition::None,
    };
    let command = Command::new(Action::Write { write, make_room: false });
    let success = call(&mut hosts, RequestId(1), Request::Write(command), &mut now)?;
    // A write whose condition fails is applied too, and only its reply says that it was refused.
    assert!(matches!(success, Success::Applied { reply: CommandResult::Written(_), .. }));

    let leader = hosts[0].node.leader_id().ok_or("a leader has committed the write")?;
    hosts.retain(|host| host.node.id() != leader);
    writeln!(out, "the write is committed, and the leader crashes")?;

    // Once the read is confirmed, the node's state machine has every acknowledged write (8).
    call(&mut hosts, RequestId(2), Request::Read, &mut now)?;
    let machine = hosts[0].node.machine();
    let record = machine.record(kv::KeyRef::new(&keyspace, &key), machine.log_time());
    assert_eq!(record.ok_or("the write is lost")?.value, value);
    assert_ne!(hosts[0].node.leader_id(), Some(leader));
    writeln!(out, "the other two elect a new leader, and still have the write")?;
    Ok(())
}

fn main() -> Result<()> {
    run(&mut stdout())
}
