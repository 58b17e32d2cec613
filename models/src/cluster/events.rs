//! The events that can happen in a state.
//!
//! An event is one input of one node, and two choices: whether the resulting disk write is synced,
//! lost in a crash or left unsynced, and which messages the network keeps.
//!
//! The network holds a limited number of messages, and delivers each of them at any time and any
//! number of times. If there are too many, it loses some, and the search tries every choice.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use super::bounds::{Bounds, Setup};
use super::entry::node_index;
use super::input::{ClientRequest, Input, Message};
use super::member::{Member, Step, StepCache};
use super::state::{Cluster, EventCounts, State};

/// A transition between two states of a cluster model.
#[derive(Clone)]
pub struct Event {
    pub(super) effect: Arc<Effect>,
    /// One bit for each of `effect.messages`. The network loses the messages whose bit is 0.
    kept: u32,
}

/// The result of an input, before the network loses messages.
pub struct Effect {
    /// The step for the input, and then the sync or the crash that ends its disk write, if any.
    pub steps: Vec<Arc<Step>>,
    pub cluster: Arc<Cluster>,
    /// The old and the new messages, sorted by fingerprint.
    messages: Vec<Arc<Message>>,
}

/// Returns the state in which the search starts, and the events that have led to it.
pub fn start(cache: &StepCache) -> (State, Vec<Event>) {
    let bounds = &cache.setup.bounds;
    let mut state = State { cluster: Arc::new(Cluster::new(cache)), network: Vec::new() };
    let election = (bounds.leader > 0).then_some(Input::Timeout);
    let demotion = (bounds.promotions > 0).then_some(Input::Request(ClientRequest::Demote));

    // Deliver all messages in order, and sync each write at once.
    let mut events = Vec::new();
    for input in election.into_iter().chain(demotion) {
        let mut queue = VecDeque::from([(0, input)]);
        while let Some((node, input)) = queue.pop_front() {
            let mut steps = vec![cache.step(&state.cluster.members[usize::from(node)], input)];
            if steps[0].after.has_unsynced_writes {
                steps.push(cache.step(&steps[0].after, Input::Sync));
            }
            while let Some(last) = steps.last().filter(|last| last.after.has_snapshot_to_save) {
                steps.push(cache.step(&last.after, Input::SaveSnapshot));
            }
            let effect = Effect::new(cache, &state, steps);
            let sent = effect.steps.iter().flat_map(|step| &step.output.sent);
            queue.extend(sent.map(|it| (it.receiver(), Input::Receive(Arc::clone(it)))));
            let event = Event { effect: Arc::new(effect), kept: 0 };
            state = event.next_state();
            events.push(event);
        }
    }
    Arc::make_mut(&mut state.cluster).counts = EventCounts::default();
    (state, events)
}

pub fn add_possible_events(cache: &StepCache, state: &State, events: &mut Vec<Event>) {
    let bounds = &cache.setup.bounds;
    let counts = state.cluster.counts;
    let mut add = |steps| add_each_loss(Effect::new(cache, state, steps), bounds, events);
    for member in state.cluster.members.iter().filter(|member| member.failure.is_none()) {
        let joins = requests_for_joins(&cache.setup, counts, member);
        for input in possible_inputs(bounds, state, member).chain(joins) {
            let step = cache.step(member, input);
            if !step.has_effect() || has_too_many_puts(bounds, &state.cluster, &step.after) {
                continue;
            }
            if !step.starts_disk_write() {
                add(vec![step]);
                continue;
            }

            // The write is synced at once, or lost in a crash, or stays unsynced for now.
            add(vec![Arc::clone(&step), cache.step(&step.after, Input::Sync)]);
            if counts.crashes < bounds.crashes && step.input != Input::Crash {
                add(vec![Arc::clone(&step), cache.step(&step.after, Input::Crash)]);
            }
            if counts.slow_syncs < bounds.slow_syncs {
                add(vec![step]);
            }
        }
    }
}

/// Returns true if a member's log, including its compacted part, has more puts than the bounds allow.
///
/// The network can repeat a forwarded put forever, and the leader appends it each time. To keep the
/// search finite, `forwards=1` allows only one such repetition.
fn has_too_many_puts(bounds: &Bounds, cluster: &Cluster, member: &Member) -> bool {
    let committed = cluster.history.committed.iter().map(|commit| &commit.entry);
    let compacted = committed.take_while(|entry| entry.index < member.status.first_index);
    let put_count = compacted.chain(&member.log).filter(|entry| entry.is_put()).count();
    put_count > usize::from(bounds.puts + bounds.forwards)
}

fn possible_inputs(bounds: &Bounds, state: &State, member: &Member) -> impl Iterator<Item = Input> {
    let counts = state.cluster.counts;
    let takes_writes = member.is_leader() || bounds.forwards > 0;
    let may_change = bounds.has_membership_change() && counts.changes == 0;
    let local_inputs = [
        (Input::Timeout, counts.timeouts < bounds.timeouts),
        (Input::Tick, member.is_leader() || member.status.waiting > 0),
        (
            Input::Request(ClientRequest::Put(counts.puts + 1)),
            takes_writes && counts.puts < bounds.puts,
        ),
        (Input::Request(ClientRequest::Read(counts.reads + 1)), counts.reads < bounds.reads),
        (Input::Request(ClientRequest::Change), takes_writes && may_change),
        (Input::SaveSnapshot, member.has_snapshot_to_save && !member.has_unsynced_writes),
        (Input::Sync, member.has_unsynced_writes),
        (Input::Crash, counts.crashes < bounds.crashes),
    ];
    let arriving = state.network.iter().filter(|message| message.receiver() == member.index);
    let deliveries = arriving.cloned().map(Input::Receive);
    deliveries.chain(local_inputs.into_iter().filter_map(|(input, may)| may.then_some(input)))
}

/// Returns the requests by which a leader adds the next node, or promotes one of its learners.
fn requests_for_joins(setup: &Setup, counts: EventCounts, member: &Member) -> Vec<Input> {
    let mut requests = Vec::new();
    if !member.is_leader() {
        return requests;
    }
    if counts.joins < setup.joins {
        requests.push(Input::Request(ClientRequest::Add(setup.founder_count() + counts.joins)));
    }
    if counts.promotions_after_join < setup.promotions_after_join {
        for learner in &member.status.learners {
            requests.push(Input::Request(ClientRequest::Promote(node_index(*learner))));
        }
    }
    requests
}

/// Adds one event for each choice of the messages that fit into the network.
fn add_each_loss(effect: Effect, bounds: &Bounds, events: &mut Vec<Event>) {
    let message_count = effect.messages.len() as u32;
    let kept_count = message_count.min(bounds.messages.into());
    let effect = Arc::new(effect);
    let choices = (0..1_u32 << message_count).filter(|kept| kept.count_ones() == kept_count);
    events.extend(choices.map(|kept| Event { effect: Arc::clone(&effect), kept }));
}

/// Returns true if the steps of an event start a disk write, and leave it unsynced.
pub fn is_slow_sync(steps: &[Arc<Step>]) -> bool {
    matches!(steps, [only] if only.starts_disk_write())
}

impl Effect {
    fn new(cache: &StepCache, state: &State, steps: Vec<Arc<Step>>) -> Self {
        let mut cluster = Cluster::clone(&state.cluster);
        cluster.counts.slow_syncs += u8::from(is_slow_sync(&steps));
        let mut messages = state.network.clone();
        for step in &steps {
            cluster.take(cache, step);
            messages.extend_from_slice(&step.output.sent);
        }
        messages.sort_by_key(|message| message.fingerprint);
        messages.dedup();
        Self { steps, cluster: Arc::new(cluster), messages }
    }
}

impl Event {
    pub(super) fn next_state(&self) -> State {
        let network = self.kept_messages().cloned().collect();
        State { cluster: Arc::clone(&self.effect.cluster), network }
    }

    fn kept_messages(&self) -> impl Iterator<Item = &Arc<Message>> {
        let numbered = self.effect.messages.iter().enumerate();
        numbered.filter(|(position, _)| self.kept >> position & 1 == 1).map(|(_, message)| message)
    }
}

impl PartialEq for Event {
    fn eq(&self, other: &Self) -> bool {
        self.next_state() == other.next_state()
    }
}

/// The label of the event in the explorer.
impl fmt::Debug for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let inputs: Vec<_> = self.effect.steps.iter().map(|step| step.input.to_string()).collect();
        let kept: Vec<_> = self.kept_messages().map(ToString::to_string).collect();
        let node = self.effect.steps[0].after.index;
        write!(f, "n{node} {}; the network keeps: {}", inputs.join(" and "), kept.join(", "))
    }
}
