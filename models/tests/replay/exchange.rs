//! Walks through the model `exchange`, with a real requester and a real server.
//!
//! The model has no other replicas: any write can arrive, and any tombstone can be dropped. The walk therefore
//! makes up the pushes and reports that cause this, in the name of the only other member.
//!
//! The model compares one key in each message, and the engine both keys in one. One real answer then stands
//! for two answers of the model.

use plimsoll::crdt::{
    self, Author, Body, Entry, Envelope, ExchangeData, ExchangeQuery, ExchangeResponse,
    Incarnation, MemberList, PushedWrite, ReplicaReport, WriteIdSet,
};
use plimsoll::hlc::HybridTime;
use plimsoll::value::{Encoded, Value};
use plimsoll_models::collection::types::{Stamp, WriteSet};
use plimsoll_models::exchange::bounds::Bounds;
use plimsoll_models::exchange::events::{Event, add_possible_events, state_after_event};
use plimsoll_models::exchange::mutants::Rules;
use plimsoll_models::exchange::rule::{Map, Reply, Request};
use plimsoll_models::exchange::state::{History, Server, State};
use plimsoll_models::lww_map::history::KEYS;

use crate::node::{Node, START, exchange, id};
use crate::{compare, describe_failure, draw};

const EVENTS_PER_WALK: usize = 40;
const BOUNDS: &str = "puts=3,deletes=2,authors=2,snapshots=1,anew=1";

const REQUESTER: usize = 0;
const SERVER: usize = 1;

/// The next request of an exchange.
#[derive(Debug, PartialEq)]
enum Query {
    Entries { known_writes: WriteSet, last_key: Option<usize> },
    Keys,
}

struct Walk {
    rng: fastrand::Rng,
    rules: Rules,
    state: State,
    nodes: [Node; 2],
    /// The real entry of each write, in the order of the stamps.
    entries: Vec<Entry>,
    in_transit: Option<Envelope>,
    /// The answers that have arrived, or whose request was abandoned.
    old_answers: Vec<Envelope>,
}

/// Performs the events that a seed selects. The error shows them, and the first difference.
pub fn walk(seed: u64, rules: Rules) -> Result<(), String> {
    let mut walk = Walk::new(seed, rules);
    let mut events = Vec::new();
    for _ in 0..EVENTS_PER_WALK {
        let event = walk.draw_event();
        events.push(event);
        walk.step(event).map_err(|difference| {
            format!("{:?}\n{}", walk.state.history, describe_failure(&events, &difference))
        })?;
    }
    Ok(())
}

impl Walk {
    fn new(seed: u64, rules: Rules) -> Self {
        thread_local! {
            static HISTORIES: Vec<History> = History::all(&BOUNDS.parse().unwrap());
        }
        let mut rng = fastrand::Rng::with_seed(seed);
        let history = HISTORIES.with(|histories| histories[rng.usize(..histories.len())]);
        let bounds: Bounds = BOUNDS.parse().unwrap();

        let list = MemberList { epoch: 0, members: [id(REQUESTER), id(SERVER)].into() };
        let [mut requester, mut server] =
            [REQUESTER, SERVER].map(|member| Node::new(member, list.clone(), false));
        exchange(&mut requester, &mut server);
        exchange(&mut server, &mut requester);
        Self {
            rng,
            rules,
            state: State::new(history, &bounds),
            nodes: [requester, server],
            entries: history.writes().map(|write| real_entry(&history, write)).collect(),
            in_transit: None,
            old_answers: Vec::new(),
        }
    }

    fn possible_events(&self) -> Vec<Event> {
        let mut events = Vec::new();
        self.rules.with_injected_bug_if_any(|| add_possible_events(&self.state, &mut events));
        events
    }

    fn draw_event(&mut self) -> Event {
        let mut events = self.possible_events();
        if !self.old_answers.is_empty() {
            events.push(Event::ReceiveStaleAnswer);
        }
        let is_exchanging = self.state.requester.exchange.is_some();
        draw(&mut self.rng, &events, |event| match event {
            Event::Answer { .. } | Event::ReceiveAnswer => 16,
            Event::StartExchange if !is_exchanging => 12,
            Event::ServerReceivesWrite { .. } | Event::RequesterDropsTombstone { .. } => 4,
            Event::ServerDropsTombstone { .. } => 3,
            _ => 1,
        })
    }

    fn step(&mut self, event: Event) -> Result<(), String> {
        let before = self.state;
        self.perform(event);
        if event != Event::ReceiveStaleAnswer || before.stale_answer.is_some() {
            self.advance_model(event);
        }
        let is_comparison = |reply| matches!(reply, Reply::ComparedKey { .. });
        if event == Event::ReceiveAnswer && is_comparison(before.answer.unwrap().reply) {
            let other_key = self.possible_events().into_iter().find(
                |event| matches!(event, Event::Answer { answer } if is_comparison(answer.reply)),
            );
            if let Some(answer) = other_key {
                self.advance_model(answer);
                self.advance_model(Event::ReceiveAnswer);
            }
        }

        let State { requester: asker, server, .. } = self.state;
        compare("the server", &server.map, &self.real_map(SERVER))?;
        compare("the requester", &asker.map, &self.real_map(REQUESTER))?;
        compare("has joined", &asker.has_joined, &self.nodes[REQUESTER].replica.has_joined())?;
        let query =
            asker.exchange.map(|exchange| match exchange.possible_requests(&asker.map)[0] {
                Request::NextEntry { known_writes, last_key } => {
                    Query::Entries { known_writes, last_key }
                }
                Request::CompareKey { .. } => Query::Keys,
            });
        compare("the next request", &query, &self.real_query())
    }

    fn advance_model(&mut self, event: Event) {
        self.state = self.rules.with_injected_bug_if_any(|| state_after_event(&self.state, event));
    }

    /// Performs an event on the real replicas, while the model is still in the state before it.
    fn perform(&mut self, event: Event) {
        let [requester, server] = &mut self.nodes;
        match event {
            Event::RequesterReceivesWrite { write, lists_older_writes } => {
                self.push(REQUESTER, write, lists_older_writes);
            }
            Event::ServerReceivesWrite { write } => self.push(SERVER, write, false),
            Event::RequesterDropsTombstone { key } => {
                self.drop_tombstone(REQUESTER, self.state.requester.map.entries[key].unwrap());
            }
            Event::ServerDropsTombstone { tombstone } => {
                let stored = self.state.server.map.entries[self.state.history.key_of(tombstone)];
                if stored.is_some_and(|stored| stored <= tombstone) {
                    self.push(SERVER, tombstone, true);
                    self.drop_tombstone(SERVER, tombstone);
                } else {
                    self.let_server_copy_a_peer(Some(tombstone));
                }
            }
            Event::StartExchange => {
                requester.replica.start_exchange(id(SERVER), requester.now);
                self.old_answers.extend(self.in_transit.take());
            }
            Event::Answer { .. } => {
                let request = requester.replica.repeat_request(requester.now).unwrap();
                self.in_transit = server.receive(request);
                // Only the made-up reports may let the requester drop a tombstone.
                if let Some(Envelope { body: Body::Answer(response), .. }) = &mut self.in_transit {
                    response.server_report.has_exchanged_with_all = false;
                }
            }
            Event::ReceiveAnswer => {
                let Some(answer) = self.in_transit.take() else { return };
                requester.receive(answer.clone());
                self.old_answers.push(answer);
            }
            Event::ReceiveStaleAnswer => {
                if let Some(answer) = self.rng.choice(&self.old_answers) {
                    requester.receive(answer.clone());
                }
            }
            Event::RestartRequesterFromSnapshot => {
                requester.begin(Some(requester.saved_state()));
                self.old_answers.extend(self.in_transit.take());
            }
            Event::RestartServerWithoutData => {
                server.begin(None);
                self.let_server_copy_a_peer(None);
            }
        }
    }

    fn push(&mut self, to: usize, write: Stamp, lists_older_writes: bool) {
        let overwritten = self.state.history.write_and_overwritten_writes(write);
        let listed = overwritten.iter().filter(|older| lists_older_writes && *older != write);
        let superseded = listed.map(|older| self.entries[older.index()].write_id()).collect();
        let entry = self.entries[write.index()].clone();
        self.deliver(to, Body::Push(vec![PushedWrite { entry, superseded }]));
    }

    /// Tells a replica that its peer has a tombstone, and lets it drop that one.
    fn drop_tombstone(&mut self, member: usize, tombstone: Stamp) {
        let report = self.report_to(member, WriteSet::single(tombstone));
        self.deliver(
            member,
            Body::Digest(Box::new(ReplicaReport { has_exchanged_with_all: true, ..report })),
        );
        self.nodes[member].change(|replica, now| replica.drop_tombstones(KEYS.len(), now));
    }

    /// Completes an exchange of the server with a peer that has no entries, and may have dropped a tombstone.
    fn let_server_copy_a_peer(&mut self, dropped: Option<Stamp>) {
        let history = self.state.history;
        let writes = dropped.map(|tombstone| history.write_and_overwritten_writes(tombstone));
        let dropped = dropped.map(|tombstone| self.entries[tombstone.index()].write_id());

        let mut request =
            Some(self.nodes[SERVER].change(|it, now| it.start_exchange(id(REQUESTER), now)));
        while let Some(Envelope { from, body: Body::Ask(ask), .. }) = request {
            let response = ExchangeResponse {
                asked_by: from,
                exchange: ask.exchange,
                step: ask.step,
                server_report: self.report_to(SERVER, writes.unwrap_or_default()),
                server_clock_time: HybridTime::default(),
                collected: dropped.iter().map(|id| (id.author, id.counter)).collect(),
                dropped: 0,
                requested_data: match ask.query {
                    ExchangeQuery::Entries { .. } => {
                        ExchangeData::Entries { entries: Vec::new(), is_last: true }
                    }
                    ExchangeQuery::Nodes(_) => ExchangeData::Nodes(Vec::new()),
                },
            };
            request = self.deliver(SERVER, Body::Answer(Box::new(response)));
        }
    }

    fn report_to(&self, receiver: usize, writes: WriteSet) -> ReplicaReport {
        ReplicaReport {
            from: self.nodes[1 - receiver].replica.author(),
            received_writes: writes
                .iter()
                .map(|write| self.entries[write.index()].write_id())
                .collect(),
            incarnations: Default::default(),
            has_joined: true,
            has_exchanged_with_all: false,
            permanent_values_hash: 0,
        }
    }

    /// Delivers a message in the name of the other member, and returns the reply.
    fn deliver(&mut self, to: usize, body: Body) -> Option<Envelope> {
        let from = self.nodes[1 - to].replica.author();
        self.nodes[to].receive(Envelope {
            from,
            member_list_version: 0,
            to: id(to),
            sender_wall_clock: START,
            body,
        })
    }

    fn real_map(&self, member: usize) -> Map {
        let replica = &self.nodes[member].replica;
        // `real_entry` uses the model's stamp as the logical time.
        let stored = |key| Some(Stamp(replica.map().entry(key)?.stamp().time.logical as u8));
        let coverage = self.write_set(replica.received_writes());
        Map { entries: KEYS.each_ref().map(stored), received_writes: coverage }
    }

    fn real_query(&self) -> Option<Query> {
        let Node { replica, now, .. } = &self.nodes[REQUESTER];
        let Body::Ask(request) = replica.repeat_request(*now)?.body else { return None };
        Some(match request.query {
            ExchangeQuery::Entries { known, after } => Query::Entries {
                known_writes: self.write_set(&known),
                last_key: KEYS.iter().position(|key| Some(key) == after.as_ref()),
            },
            ExchangeQuery::Nodes(_) => Query::Keys,
        })
    }

    fn write_set(&self, ids: &WriteIdSet) -> WriteSet {
        let writes = self.state.history.writes();
        let contained = writes.filter(|write| ids.contains(self.entries[write.index()].write_id()));
        contained.map(WriteSet::single).fold(WriteSet::default(), WriteSet::union)
    }
}

fn real_entry(history: &History, write: Stamp) -> Entry {
    // A server that has dropped only this write reports all writes of its author up to it.
    let server = Server { dropped_tombstones: WriteSet::single(write), ..Server::default() };
    let authors_writes: Vec<_> = server.status(history).maybe_dropped.iter().collect();
    let member = id(SERVER + usize::from(authors_writes[0].0));
    let counter = authors_writes.len() as u64;

    let time = HybridTime { wall: START, logical: write.0.into() };
    let stamp = crdt::Stamp { time, author: Author { member, incarnation: Incarnation(1) } };
    let key = &KEYS[history.key_of(write)];
    if history.deletes.contains(write) {
        return Entry::delete(key, stamp, counter);
    }
    Entry::put(key, stamp, counter, &Encoded::new(&Value::from(1_i64)).unwrap(), None)
}
