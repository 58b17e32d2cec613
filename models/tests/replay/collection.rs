//! Walks through the model `collection`, with a real replica for each member.
//!
//! A walk also tries events that the model forbids, such as a message from an old incarnation. They must
//! leave the real replicas unchanged.
//!
//! The engine departs from the model in three ways:
//! 1. A real replica uses only the answer to its latest request. Any other sync counts as lost.
//! 2. A real replica sends no push and no digest before it has joined.
//! 3. If the server of an exchange has dropped a tombstone, the model's requester drops it too. A real one
//!    keeps it until its own reports allow the drop, unless it compares keys with the server. The walk then
//!    gives the tombstone back to the model, and checks the model's invariants in that state.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{self, Body, Entry, Envelope, ExchangeData, PushedWrite, WriteIdSet};
use plimsoll::entry::Ttl;
use plimsoll::value::{Encoded, Value};
use plimsoll_models::collection::TombstoneModel;
use plimsoll_models::collection::bounds::Bounds;
use plimsoll_models::collection::effects::state_after_event;
use plimsoll_models::collection::events::{Event, RestartData, add_possible_events};
use plimsoll_models::collection::mutants::Rules;
use plimsoll_models::collection::rule;
use plimsoll_models::collection::state::{State, WriteKind};
use plimsoll_models::collection::types::{KeyState, MemberList, Payload, Replica, Stamp};
use plimsoll_models::group::ModelGroup as _;
use plimsoll_models::lww_map::history::KEYS;
use stateright::{Expectation, Model as _};

use crate::node::{CLOCK_BOUND_MS, Node, START, converse, exchange, id};
use crate::{compare, describe_failure, draw};

const EVENTS_PER_WALK: usize = 70;

/// The bounds of the walks, which take turns. They are far wider than a search can afford.
const BOUNDS: &[&str] = &[
    "puts=2,deletes=3,durable=1,empty=2",
    "puts=2,deletes=3,empty=2,older=2",
    "first=1,puts=2,deletes=2,durable=1,empty=5,older=1",
    "puts=1,leases=1,deletes=1,durable=1,empty=1,older=1",
    "puts=2,deletes=3,durable=1,empty=2,removals=2",
    "members=2,puts=2,deletes=3,empty=2,older=1,additions=1,removals=1",
    "first=1,puts=1,deletes=2,empty=4,additions=1,removals=1",
];

/// A write chooses its wall time within this range, so that writes can get any order.
const CLOCK_JITTER_MS: u64 = 100;
const TTL_MS: u64 = 1_000;
const PAST_DEADLINE: UnixMillis = START.after(2 * TTL_MS);

/// What a member shows, in the terms of the model.
#[derive(Debug, PartialEq)]
struct View {
    entry: Option<Stamp>,
    received_writes: Vec<Stamp>,
    /// The result of a read, or None if the member serves no clients.
    read: Option<Option<Stamp>>,
    epoch: u64,
    /// The newest known incarnation of each listed member.
    incarnations: Vec<usize>,
    has_exchanged_with_all: bool,
    members_to_ask: Vec<crdt::MemberId>,
    /// The writes that the member would drop if it stored them as tombstones.
    known_to_all: Vec<Stamp>,
}

/// A real write, with the push that its author has sent under each member list.
struct Write {
    entry: Entry,
    pushes: Vec<Envelope>,
}

/// The real counterpart of the model's delayed message.
struct Delayed {
    /// The sender at the time of sending. It also answers the later requests of the exchange.
    sender: Node,
    answer: Option<Envelope>,
    /// The requester, as long as it waits for `answer`.
    waiting: Option<usize>,
}

struct Walk {
    rng: fastrand::Rng,
    state: State,
    nodes: Vec<Node>,
    is_durable: bool,
    /// All writes, in the order of their stamps.
    writes: Vec<Write>,
    delayed: Option<Delayed>,
    snapshot: Option<crdt::SavedState>,
}

/// Performs the events that a seed selects. The error shows them, and the first difference.
pub fn walk(seed: u64) -> Result<(), String> {
    let bounds: Bounds = BOUNDS[seed as usize % BOUNDS.len()].parse().unwrap();
    let mut walk = Walk::new(seed, &bounds);
    let mut events = Vec::new();
    for _ in 0..EVENTS_PER_WALK {
        let result = walk.step(&mut events);
        result.map_err(|difference| describe_failure(&events, &difference))?;
    }
    Ok(())
}

impl Walk {
    fn new(seed: u64, bounds: &Bounds) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let is_durable = rng.u8(..4) == 0;
        let state = State::new(bounds);
        let list = state.latest_list();
        let new_node = |member| Node::new(member, real_list(list), is_durable);
        let mut nodes: Vec<_> = list.members.iter().map(new_node).collect();
        if !bounds.is_new_cluster() {
            // The first member joins in its second round, and then all others join by copying it.
            for requester in [0].into_iter().chain(list.members.iter()) {
                for server in list.members.iter().filter(|server| *server != requester) {
                    let [requester, server] = nodes.get_disjoint_mut([requester, server]).unwrap();
                    exchange(requester, server);
                }
            }
        }
        Self { rng, state, nodes, is_durable, writes: Vec::new(), delayed: None, snapshot: None }
    }

    fn step(&mut self, events: &mut Vec<Event>) -> Result<(), String> {
        // A new delayed message replaces the previous one, which is lost.
        self.state.remaining_budget.delayed_messages = 1;
        let mut allowed = Vec::new();
        add_possible_events(&self.state, &mut allowed);
        let mut event = self.draw_event(&allowed);
        events.push(event);
        if let Event::Write { member, kind, stamp } = &mut event {
            // The real clock selects the stamp, and the model must allow it.
            *stamp = self.write(*member, *kind)?;
            *events.last_mut().unwrap() = event;
            compare("a stamp's validity", &allowed.contains(&event), &true)?;
        }
        if allowed.contains(&event) && !self.is_lost(event) {
            if matches!(event, Event::DelaySync { .. } | Event::DelayAnswer { .. }) {
                self.state.delayed_messages[0] = None;
            }
            self.state = state_after_event(&self.state, event);
            self.perform(event);
            self.keep_tombstone(event)?;
        } else {
            self.perform(event);
        }

        for member in 0..self.nodes.len() {
            compare(("member", member), &self.model_view(member), &self.real_view(member))?;
        }
        Ok(())
    }

    fn draw_event(&mut self, allowed: &[Event]) -> Event {
        let mut candidates = self.conceivable_events();
        candidates.retain(|event| !allowed.contains(event));
        candidates.extend(allowed);

        // While a requester waits for a delayed answer, it rarely gives up, and its server often restarts.
        let awaited = self
            .delayed
            .as_ref()
            .and_then(|delayed| Some((delayed.waiting?, delayed.sender.replica.author())));
        let weight = |event: &Event| match (*event, awaited) {
            (Event::Exchange { to, .. }, Some((requester, _))) if to == requester => 1,
            (Event::Restart { member, .. }, Some((_, server)))
                if self.nodes[member].replica.author() == server =>
            {
                12
            }
            _ => weight(event),
        };

        // Most candidates change nothing in the model. Prefer the others, so that the walk gets somewhere.
        loop {
            let event = draw(&mut self.rng, &candidates, weight);
            let is_wanted = match (event, allowed.contains(&event)) {
                (Event::DelaySync { .. } | Event::DelayAnswer { .. }, _) => true,
                (Event::ReceiveDelayed { .. }, false) => true,
                (_, is_allowed) => {
                    is_allowed && state_after_event(&self.state, event) != self.state
                }
            };
            if is_wanted || self.rng.u8(..6) == 0 {
                return event;
            }
        }
    }

    /// Returns the messages and drops that one can try on real replicas, whatever the model says.
    fn conceivable_events(&self) -> Vec<Event> {
        let mut events = Vec::new();
        for to in 0..self.nodes.len() {
            events.push(Event::DropTombstone { member: to });
            let writes = self.state.stamped_writes().filter(|(_, write)| write.author() != to);
            events.extend(writes.map(|(stamp, _)| Event::Push { stamp, to }));
            for from in (0..self.nodes.len()).filter(|from| *from != to) {
                events.extend([Event::Exchange { from, to }, Event::Digest { from, to }]);
            }
            if let Some(message) = self.state.delayed_messages[0]
                && message.answered_request.is_none_or(|request| usize::from(request.member) == to)
            {
                let payloads = [Payload::Push, Payload::Digest, Payload::Sync];
                events.extend(payloads.map(|payload| Event::ReceiveDelayed {
                    slot: 0,
                    to,
                    payload,
                }));
            }
        }
        events
    }

    /// Returns true for a delayed message that a real replica ignores, or would not have sent.
    fn is_lost(&self, event: Event) -> bool {
        let Event::ReceiveDelayed { to, payload, .. } = event else { return false };
        let delayed = self.delayed.as_ref().unwrap();
        match payload {
            Payload::Sync => delayed.waiting != Some(to),
            Payload::Push | Payload::Digest => !delayed.sender.replica.has_joined(),
        }
    }

    /// Makes a real write, and returns its rank among all writes.
    fn write(&mut self, member: usize, kind: WriteKind) -> Result<Stamp, String> {
        let jitter_ms = self.rng.u64(..CLOCK_JITTER_MS);
        let node = &mut self.nodes[member];
        // A delayed message shows a clock from before the last jump, which would stop the write.
        node.set_clock(node.now.wall);
        let value = Encoded::new(&Value::from(1_i64)).unwrap();
        let ttl = Ttl::from_ms(TTL_MS).unwrap().filter(|_| kind == WriteKind::ExpiringPut);
        let result = node.change(|replica, mut now| {
            now.wall = now.wall.after(jitter_ms);
            match kind {
                WriteKind::Delete => replica.delete(&KEYS[0], now),
                _ => replica.put(&KEYS[0], value, ttl, now),
            }
        });
        result.map_err(|rejection| format!("the replica rejects the write: {rejection:?}"))?;

        let entry = node.replica.map().entry(&KEYS[0]).unwrap().clone();
        let index = self.writes.partition_point(|write| write.entry.stamp() < entry.stamp());
        let pushes = vec![push(node, Some(&entry))];
        self.writes.insert(index, Write { entry, pushes });
        Ok(Stamp(index as u8 + 1))
    }

    /// Performs an event on the real replicas.
    fn perform(&mut self, event: Event) {
        match event {
            // `step` makes the writes.
            Event::Write { .. } | Event::DeleteExpired { .. } | Event::RemoveMember { .. } => {}
            Event::Push { stamp, to } => {
                let pushes = &self.writes[stamp.index()].pushes;
                let epoch = self.nodes[to].replica.epoch();
                let push = pushes
                    .iter()
                    .find(|push| push.member_list_version == epoch)
                    .unwrap_or(&pushes[0]);
                self.nodes[to].receive(Envelope { to: id(to), ..push.clone() });
            }
            Event::Relay { from, to } => self.send_now(from, to, Payload::Push),
            Event::Digest { from, to } => self.send_now(from, to, Payload::Digest),
            Event::Exchange { from, to } => {
                self.abandon_exchange(to);
                let [requester, server] = self.nodes.get_disjoint_mut([to, from]).unwrap();
                exchange(requester, server);
            }
            Event::PartialExchange { from, to } => self.exchange_partially(from, to),
            Event::DelaySync { from } => {
                let sender = self.nodes[from].clone();
                self.delayed = Some(Delayed { sender, answer: None, waiting: None });
            }
            Event::DelayAnswer { from, to } => {
                let answer = self.first_answer(from, to);
                let sender = self.nodes[from].clone();
                self.delayed = Some(Delayed { sender, answer, waiting: Some(to) });
            }
            Event::ReceiveDelayed { to, payload, .. } => self.receive_delayed(to, payload),
            Event::DropTombstone { member } => {
                self.nodes[member].change(|replica, now| replica.drop_tombstones(1, now));
            }
            Event::PassExpiryDeadline { member } => {
                self.nodes[member].set_clock(PAST_DEADLINE);
                // A real replica knows only after the clock bound that all clocks have passed.
                if self.state.members_past_deadline == self.state.all_members() {
                    let later = PAST_DEADLINE.after(CLOCK_BOUND_MS);
                    self.nodes.iter_mut().for_each(|node| node.set_clock(later));
                }
            }
            Event::TakeSnapshot { member } => {
                self.snapshot = Some(self.nodes[member].saved_state())
            }
            Event::Restart { member, data } => {
                self.abandon_exchange(member);
                match data {
                    RestartData::Latest => self.nodes[member].resume(),
                    RestartData::Nothing => self.nodes[member].begin(None),
                    RestartData::Snapshot => self.nodes[member].begin(self.snapshot.clone()),
                }
            }
            Event::AddMember { member } => {
                let list = real_list(self.state.latest_list());
                self.nodes.push(Node::new(member, list, self.is_durable));
            }
            Event::AdoptMemberList { member, epoch } => {
                self.abandon_exchange(member);
                let node = &mut self.nodes[member];
                node.set_list(real_list(self.state.list_of(epoch)));
                for write in &mut self.writes {
                    if write.entry.stamp().author == node.replica.author() {
                        write.pushes.push(push(node, Some(&write.entry)));
                    }
                }
            }
        }
    }

    fn send_now(&mut self, from: usize, to: usize, payload: Payload) {
        let [sender, receiver] = self.nodes.get_disjoint_mut([from, to]).unwrap();
        send(sender, receiver, payload, self.rng.bool());
    }

    fn receive_delayed(&mut self, to: usize, payload: Payload) {
        let delayed = self.delayed.as_mut().unwrap();
        let (sender, receiver) = (&mut delayed.sender.clone(), &mut self.nodes[to]);
        if payload == Payload::Sync {
            converse(sender, receiver, delayed.answer.clone());
            delayed.waiting = None;
        } else {
            send(sender, receiver, payload, self.rng.bool());
        }
    }

    /// Starts an exchange, and returns the first answer of the server `from`.
    fn first_answer(&mut self, from: usize, to: usize) -> Option<Envelope> {
        self.abandon_exchange(to);
        let request = self.nodes[to].change(|replica, now| replica.start_exchange(id(from), now));
        self.nodes[from].receive(request)
    }

    /// Delivers the first chunk of an exchange as if more keys followed, and loses the rest.
    fn exchange_partially(&mut self, from: usize, to: usize) {
        let Some(mut answer) = self.first_answer(from, to) else { return };
        if let Body::Answer(response) = &mut answer.body
            && let ExchangeData::Entries { is_last, .. } = &mut response.requested_data
        {
            *is_last = false;
        }
        self.nodes[to].receive(answer);
        // The requester gives up by starting another exchange, whose request is lost.
        self.nodes[to].change(|replica, now| replica.start_exchange(id(from), now));
    }

    /// Notes that a member no longer waits for the delayed answer.
    fn abandon_exchange(&mut self, member: usize) {
        if let Some(delayed) = &mut self.delayed {
            delayed.waiting.take_if(|waiting| *waiting == member);
        }
    }

    /// Gives a tombstone back to the model if only the model has dropped it in a sync.
    ///
    /// No search visits the resulting state, so this function checks the invariants in it.
    fn keep_tombstone(&mut self, event: Event) -> Result<(), String> {
        let (Event::Exchange { to, .. } | Event::ReceiveDelayed { to, payload: Payload::Sync, .. }) =
            event
        else {
            return Ok(());
        };
        let real_entry = self.rank(self.nodes[to].replica.map().entry(&KEYS[0]));
        let is_tombstone = real_entry.is_some_and(|entry| self.state.is_tombstone(entry));
        if !is_tombstone || self.state.replicas[to].entry.is_some() {
            return Ok(());
        }
        self.state.replicas[to].entry = real_entry;

        let model = TombstoneModel::new(Rules::CORRECT, self.state.remaining_budget).for_browser();
        for property in model.properties() {
            let is_invariant = property.expectation == Expectation::Always;
            if is_invariant && !(property.condition)(&model, &self.state) {
                return Err(format!("a kept tombstone violates {:?}", property.name));
            }
        }
        Ok(())
    }

    fn model_view(&self, member: usize) -> View {
        let replica = &self.state.replicas[member];
        let is_live = |entry: &Stamp| self.state.key_state(member, *entry) == KeyState::Live;
        let would_drop = |write: &Stamp| {
            let replica = Replica { entry: Some(*write), ..*replica };
            rule::may_drop_tombstone(&replica, member, KeyState::Tombstone)
        };
        let asked = match replica.has_joined {
            true => replica.exchanged_with,
            false => replica.confirmed_unjoined_peers,
        };
        let listed = || replica.list.members.iter();
        let members_to_ask = listed().filter(|peer| *peer != member && !asked.contains(*peer));
        View {
            entry: replica.entry,
            received_writes: replica.received_writes.iter().collect(),
            read: replica.has_joined.then(|| replica.entry.filter(is_live)),
            epoch: replica.list.epoch.into(),
            incarnations: listed().map(|peer| replica.incarnations[peer].0.into()).collect(),
            has_exchanged_with_all: rule::has_exchanged_with_all(replica, member),
            members_to_ask: members_to_ask.map(id).collect(),
            known_to_all: replica.received_writes.iter().filter(would_drop).collect(),
        }
    }

    fn real_view(&self, member: usize) -> View {
        let Node { replica, now, .. } = &self.nodes[member];
        let ended_incarnations = |peer: usize| {
            self.nodes[peer].identities.iter().filter(|old| replica.is_outdated(**old)).count()
        };
        let listed = self.state.replicas[member].list.members.iter();
        View {
            entry: self.rank(replica.map().entry(&KEYS[0])),
            received_writes: self.ranks(replica.received_writes()),
            read: replica.get(&KEYS[0], now.wall).ok().map(|entry| self.rank(entry)),
            epoch: replica.epoch(),
            incarnations: listed.map(ended_incarnations).collect(),
            has_exchanged_with_all: replica.quick_status().is_whole,
            members_to_ask: replica.members_to_ask().collect(),
            known_to_all: self.ranks(&replica.known_to_all()),
        }
    }

    /// Returns the model's stamp for a real entry, or stamp 0 if no client has written the entry.
    fn rank(&self, entry: Option<&Entry>) -> Option<Stamp> {
        let stamp = entry?.stamp();
        let index = self.writes.iter().position(|write| write.entry.stamp() == stamp);
        Some(Stamp(index.map_or(0, |index| index as u8 + 1)))
    }

    fn ranks(&self, ids: &WriteIdSet) -> Vec<Stamp> {
        let writes = self.writes.iter().zip(1..);
        let contained = writes.filter(|(write, _)| ids.contains(write.entry.write_id()));
        contained.map(|(_, rank)| Stamp(rank)).collect()
    }
}

/// Sends the stored entry or a report. A summary must have the same effect as a digest.
fn send(sender: &mut Node, receiver: &mut Node, payload: Payload, prefers_summary: bool) {
    let (replica, to) = (&sender.replica, receiver.replica.author().member);
    let message = match payload {
        Payload::Push => {
            let push = push(sender, replica.map().entry(&KEYS[0]));
            replica.has_joined().then_some(Envelope { to, ..push })
        }
        _ if prefers_summary => replica.summary(to, sender.now),
        _ => replica.digest(to, sender.now),
    };
    converse(sender, receiver, message);
}

/// Returns the push of an entry. The caller sets its receiver.
fn push(sender: &Node, entry: Option<&Entry>) -> Envelope {
    let write = entry.map(|entry| PushedWrite { entry: entry.clone(), superseded: Vec::new() });
    sender.replica.push(id(0), write.into_iter().collect(), sender.now)
}

fn real_list(list: MemberList) -> crdt::MemberList {
    crdt::MemberList { epoch: list.epoch.into(), members: list.members.iter().map(id).collect() }
}

/// Spreads the writes and faults over a walk, and leaves enough exchanges for tombstones to be dropped.
fn weight(event: &Event) -> u32 {
    match event {
        Event::Exchange { .. } => 16,
        Event::DropTombstone { .. } | Event::AdoptMemberList { .. } => 12,
        Event::PassExpiryDeadline { .. } | Event::TakeSnapshot { .. } => 8,
        Event::ReceiveDelayed { .. } | Event::Digest { .. } => 5,
        Event::Write { .. } | Event::Push { .. } | Event::AddMember { .. } => 3,
        Event::DelaySync { .. } | Event::DelayAnswer { .. } | Event::RemoveMember { .. } => 1,
        _ => 2,
    }
}
