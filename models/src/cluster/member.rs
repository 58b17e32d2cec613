//! The states of a single host, and a cache of the steps between them.
//!
//! A [`Member`] contains no node. It contains the facts that the invariants need, and the inputs
//! from which [`StepCache`] rebuilds the node for a step that it has not run yet.

use std::cell::Cell;
use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::panic::{self, AssertUnwindSafe};
use std::sync::{Arc, Mutex, Once};

use plimsoll::kv::Digest;
use plimsoll::raft::{Role, Status};
use plimsoll::storage::{HardState, StoredEntry};
use raft_rs::eraftpb::EntryType;

use super::abstraction::{AbstractSteps, Abstraction, AbstractionCache};
use super::bounds::Setup;
use super::entry::{Entry, NodeIndex, node_index};
use super::host::{Host, RemovalNotice};
use super::input::{Input, Output, hash_of};
use crate::engine_bug::EngineBug;

/// One state of a node and its disk.
#[derive(Debug)]
pub struct Member {
    pub index: NodeIndex,
    pub status: Status,
    /// The entries in memory. A snapshot covers all earlier ones.
    pub log: Vec<Entry>,
    /// Hash of the state machine.
    pub digest: Digest,
    pub durable: DurableState,
    pub has_unsynced_writes: bool,
    pub has_snapshot_to_save: bool,
    pub has_restarted: bool,
    pub removal_notice: RemovalNotice,
    /// Reason why the node has stopped or panicked, or None while it runs.
    pub failure: Option<String>,
    pub(super) fingerprint: u64,
    /// Inputs that lead to this state.
    pub(super) inputs: Vec<Input>,
}

/// The part of a member that survives a crash.
#[derive(Debug)]
pub struct DurableState {
    pub hard_state: HardState,
    pub snapshot_index: u64,
    pub log: Vec<Entry>,
}

/// The reaction of a member to an input.
#[derive(Debug)]
pub struct Step {
    pub before: Arc<Member>,
    pub input: Input,
    pub output: Output,
    pub abstract_steps: AbstractSteps,
    pub after: Arc<Member>,
}

/// The member states and steps that a search has computed so far.
#[derive(Debug)]
pub struct StepCache {
    pub setup: Setup,
    bug: Option<EngineBug>,
    members: Mutex<HashMap<u64, Arc<Member>>>,
    /// Steps by the fingerprint of the member before the step, and by the input.
    steps: Mutex<HashMap<(u64, Input), Arc<Step>>>,
    /// None if the search does not check the abstract model.
    abstractions: Option<AbstractionCache>,
}

impl StepCache {
    pub fn new(setup: Setup, bug: Option<EngineBug>, has_abstraction: bool) -> Self {
        let abstractions = has_abstraction.then(AbstractionCache::default);
        Self { setup, bug, members: Mutex::default(), steps: Mutex::default(), abstractions }
    }

    /// Returns a member of a new cluster, and the abstract steps of its start.
    pub fn first_member(&self, index: NodeIndex) -> (Arc<Member>, AbstractSteps) {
        EngineBug::activate(self.bug);
        let (host, output) = Host::new(index, self.setup);
        (self.member_for(&host, Vec::new()), AbstractSteps::new(output.abstract_steps))
    }

    /// Advances the abstract state of the cluster. Does nothing unless the search checks "allowed steps".
    pub fn take_abstract_steps(&self, abstraction: &mut Arc<Abstraction>, steps: &AbstractSteps) {
        if let Some(cache) = &self.abstractions {
            *abstraction = cache.after(abstraction, steps);
        }
    }

    /// Returns the reaction of a member to an input.
    pub fn step(&self, member: &Arc<Member>, input: Input) -> Arc<Step> {
        let key = (member.fingerprint, input);
        if let Some(step) = self.steps.lock().expect("no thread panics with the lock").get(&key) {
            return Arc::clone(step);
        }
        let step = Arc::new(self.run(member, key.1.clone()));
        self.steps.lock().expect("no thread panics with the lock").insert(key, Arc::clone(&step));
        step
    }

    fn run(&self, before: &Arc<Member>, input: Input) -> Step {
        let mut host = self.rebuild(before.index, &before.inputs);
        let inputs = before.inputs.iter().chain([&input]).cloned().collect();
        let (mut output, after) = match catch_panic(|| host.handle(&input)) {
            Ok(output) => (output, self.member_for(&host, inputs)),
            Err(message) => {
                // The panic may have left the node in any state, so record the state before the input.
                let unchanged = Member::new(&self.rebuild(before.index, &before.inputs), inputs);
                let (fingerprint, failure) = (hash_of(&(before, &message)), Some(message));
                (Output::default(), Arc::new(Member { fingerprint, failure, ..unchanged }))
            }
        };
        let abstract_steps = AbstractSteps::new(std::mem::take(&mut output.abstract_steps));
        Step { before: Arc::clone(before), input, output, abstract_steps, after }
    }

    /// Returns a running host that has handled the inputs.
    pub fn rebuild(&self, index: NodeIndex, inputs: &[Input]) -> Host {
        EngineBug::activate(self.bug);
        let (mut host, _) = Host::new(index, self.setup);
        inputs.iter().for_each(|input| drop(host.handle(input)));
        host
    }

    /// Returns the member for the state of a host.
    ///
    /// If the cache knows the state, it drops `inputs` and keeps those that reached the state first.
    fn member_for(&self, host: &Host, inputs: Vec<Input>) -> Arc<Member> {
        let fingerprint = host.fingerprint();
        let mut members = self.members.lock().expect("no thread panics with the lock");
        let new_member = || Arc::new(Member { fingerprint, ..Member::new(host, inputs) });
        Arc::clone(members.entry(fingerprint).or_insert_with(new_member))
    }
}

impl Member {
    /// Copies the facts that the invariants need from a host. The caller sets the fingerprint.
    fn new(host: &Host, inputs: Vec<Input>) -> Self {
        let Host { node, durable, .. } = host;
        let status = node.status();
        let entries = (status.first_index..=status.last_index).filter_map(|i| node.log().entry(i));
        let log: Vec<_> = entries
            .map(|entry| {
                let is_change = entry.entry_type != EntryType::EntryNormal;
                Entry::decode(entry.index, entry.term, is_change, &entry.data)
            })
            .collect();
        let decode_stored = |entry: &StoredEntry| {
            let is_change = entry.kind != EntryType::EntryNormal as u8;
            Entry::decode(entry.index, entry.term, is_change, &entry.data)
        };
        Self {
            index: node_index(node.id()),
            status,
            log,
            digest: node.machine().digest(),
            durable: DurableState {
                hard_state: durable.hard_state,
                snapshot_index: durable.snapshot.as_ref().map_or(0, |(meta, _)| meta.index),
                log: durable.entries.iter().map(decode_stored).collect(),
            },
            has_unsynced_writes: !host.unsynced.is_empty(),
            has_snapshot_to_save: host.snapshot_job.is_some(),
            has_restarted: host.identity.start > 1,
            removal_notice: host.removal_notice,
            failure: node.stopped().map(str::to_owned),
            fingerprint: 0,
            inputs,
        }
    }

    pub fn is_leader(&self) -> bool {
        self.status.role == Role::Leader
    }

    /// Returns true if the log in memory contains the entry, or starts after it.
    pub fn has(&self, entry: &Entry) -> bool {
        entry.index < self.status.first_index || self.log.contains(entry)
    }
}

impl DurableState {
    /// Returns true if the log on disk contains the entry, or the snapshot covers it.
    pub fn has(&self, entry: &Entry) -> bool {
        entry.index <= self.snapshot_index || self.log.contains(entry)
    }
}

impl Step {
    /// Returns true if the disk was idle before the step, and has a write to sync after it.
    pub fn starts_disk_write(&self) -> bool {
        let is_running = self.after.failure.is_none();
        is_running && self.after.has_unsynced_writes && !self.before.has_unsynced_writes
    }

    pub fn has_effect(&self) -> bool {
        self.after != self.before || !self.output.sent.is_empty()
    }
}

impl PartialEq for Member {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl Eq for Member {}

impl Hash for Member {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.fingerprint.hash(hasher);
    }
}

/// Calls a function, and returns the message of its panic instead of printing it.
pub fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    thread_local! {
        static IS_SILENT: Cell<bool> = const { Cell::new(false) };
    }
    static INSTALL_HOOK: Once = Once::new();
    INSTALL_HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !IS_SILENT.get() {
                print(info)
            }
        }));
    });

    IS_SILENT.set(true);
    let result = panic::catch_unwind(AssertUnwindSafe(run));
    IS_SILENT.set(false);
    result.map_err(|payload| {
        let text = payload.downcast_ref::<&str>().map(ToString::to_string);
        text.or_else(|| payload.downcast_ref::<String>().cloned()).unwrap_or_default()
    })
}
