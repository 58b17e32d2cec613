//! What a replica has heard from the other members since it started.
//!
//! `copying` decides from it when the node is ready, `departure` when the node may stop, and `quota`
//! how much data is on its way. The safety of the replica depends on none of them.
//!
//! Time is counted in gossip rounds, so that a pause of this process is not taken for the silence
//! of the others.

use std::collections::BTreeMap;

use crate::core::crdt::{
    Author, Body, Envelope, ExchangeData, ExchangeId, MemberId, Replica, WriteIdSet,
};

/// Silence after which even a member that seemed to run counts as absent, in milliseconds.
pub(super) const ABSENT_AFTER_MS: u64 = 15_000;
/// Size of the entries from which an answer is worth waiting for, in bytes.
const LONG_ANSWER_BYTES: usize = 32 << 10;
/// Time within which a member notices that a long answer is arriving, also on a new connection.
const FIRST_BYTES_MS: u64 = 1_600;

#[derive(Debug, Default)]
pub(super) struct Contacts {
    /// Total length of the gossip rounds so far, in milliseconds.
    pub age_ms: u64,
    /// Number of requests so far with which other members have continued to copy this replica.
    pub chunks_served: u64,
    /// `age_ms` at the first message after a time of isolation, or 0.
    pub connected_ms: u64,
    /// `age_ms` at the last message of any member.
    heard_ms: Option<u64>,
    by_member: BTreeMap<MemberId, Contact>,
    /// Writes that others have announced or reported, and that may not have arrived.
    pub announced: WriteIdSet,
}

/// Knowledge about one incarnation of a member.
#[derive(Debug)]
pub(super) struct Contact {
    author: Author,
    /// [`Contacts::age_ms`] at the last message.
    pub heard_ms: u64,
    /// None until a message shows whether the member has joined.
    pub has_joined: Option<bool>,
    pub is_leaving: bool,
    /// The writes in the first report after the member had joined.
    pub first_writes: Option<WriteIdSet>,
    /// The writes in all such reports.
    pub writes: WriteIdSet,
    /// True if the member has sent any message since [`Contacts::start_roll_call`].
    pub has_spoken: bool,
    /// True if it has sent a report since then.
    pub has_reported: bool,
    last_request: Option<(ExchangeId, u64)>,
    /// The last request that got a long answer, and [`Contacts::age_ms`] at that time.
    long_answer: Option<((ExchangeId, u64), u64)>,
}

impl Contacts {
    /// Returns None if the newest known incarnation of the member has sent nothing.
    pub fn of(&self, member: MemberId, replica: &Replica) -> Option<&Contact> {
        self.by_member.get(&member).filter(|contact| !replica.is_outdated(contact.author))
    }

    pub const fn has_heard_anyone(&self) -> bool {
        self.heard_ms.is_some()
    }

    pub fn is_isolated(&self) -> bool {
        self.heard_ms.is_none_or(|heard_ms| self.age_ms - heard_ms >= ABSENT_AFTER_MS)
    }

    pub fn record_message(&mut self, envelope: &Envelope) {
        if self.is_isolated() {
            self.connected_ms = self.age_ms;
        }
        self.heard_ms = Some(self.age_ms);
        let sender = envelope.from;
        let contact = self.by_member.entry(sender.member).or_insert_with(|| Contact::new(sender));
        if sender.incarnation < contact.author.incarnation {
            return;
        }
        if sender != contact.author {
            *contact = Contact::new(sender);
        }
        (contact.heard_ms, contact.has_spoken) = (self.age_ms, true);
        match &envelope.body {
            Body::Ask(request) => {
                let position = Some((request.exchange, request.step));
                // Any step but the first proves that an answer has arrived.
                if request.step > 0 && position > contact.last_request {
                    contact.last_request = position;
                    self.chunks_served += 1;
                }
            }
            Body::Answer(answer) if answer.server_report.has_joined => {
                self.record_writes(sender, &answer.server_report.received_writes);
            }
            Body::Answer(_) => _ = contact.has_joined.get_or_insert(false),
            // Only a replica that has joined sends the other kinds.
            Body::Push(_) | Body::WantDigest => contact.has_joined = Some(true),
            Body::Summary(_) => (contact.has_joined, contact.is_leaving) = (Some(true), false),
            Body::Digest(report) => {
                (contact.has_joined, contact.is_leaving) = (Some(true), !report.has_joined);
            }
        }
    }

    /// Records a reply, and returns true if it is a copy of a long answer that has only just left.
    pub fn repeats_long_answer(&mut self, reply: &Envelope) -> bool {
        if let Body::Answer(answer) = &reply.body
            && let ExchangeData::Entries { entries, .. } = &answer.requested_data
            && entries.iter().map(|it| it.size()).sum::<usize>() >= LONG_ANSWER_BYTES
            && let Some(contact) = self.by_member.get_mut(&reply.to)
        {
            let request = (answer.exchange, answer.step);
            let is_copy =
                |(last, sent_ms)| last == request && self.age_ms <= sent_ms + FIRST_BYTES_MS;
            if contact.long_answer.is_some_and(is_copy) {
                return true;
            }
            contact.long_answer = Some((request, self.age_ms));
        }
        false
    }

    /// Records a report of a member that has joined.
    pub fn record_writes(&mut self, sender: Author, writes: &WriteIdSet) {
        let contact = self.by_member.get_mut(&sender.member);
        let Some(contact) = contact.filter(|contact| contact.author == sender) else { return };
        (contact.has_joined, contact.has_reported) = (Some(true), true);
        contact.first_writes.get_or_insert_with(|| writes.clone());
        contact.writes.insert_all(writes);
        self.announced.insert_all(writes);
    }

    /// Estimates how many entries the others have admitted without knowing of this replica's writes.
    ///
    /// Missing writes alone may all replace one key, so they count only while own writes cross them.
    pub fn count_crossing_writes(&mut self, replica: &Replica) -> u64 {
        self.announced = self.announced.difference(replica.received_writes());
        if self.announced.is_empty() {
            return 0;
        }
        let own = replica.received_writes().of_author(replica.author());
        let present =
            self.by_member.values().filter(|it| self.age_ms - it.heard_ms < ABSENT_AFTER_MS);
        let unconfirmed =
            |it: &Contact| own.difference(&it.writes).len().min(replica.map().len() as u64);
        let count = self.announced.len().min(present.map(unconfirmed).sum());
        if count == 0 {
            // Writes that were lost with their node never arrive.
            self.announced = WriteIdSet::default();
        }
        count
    }

    /// Begins to find out which members still run.
    pub fn start_roll_call(&mut self) {
        for contact in self.by_member.values_mut() {
            (contact.has_spoken, contact.has_reported) = (false, false);
        }
    }

    pub fn retain(&mut self, is_member: impl Fn(&MemberId) -> bool) {
        self.by_member.retain(|member, _| is_member(member));
    }
}

impl Contact {
    fn new(author: Author) -> Self {
        Self {
            author,
            heard_ms: 0,
            has_joined: None,
            is_leaving: false,
            first_writes: None,
            writes: WriteIdSet::default(),
            has_spoken: false,
            has_reported: false,
            last_request: None,
            long_answer: None,
        }
    }
}
