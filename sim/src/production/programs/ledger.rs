//! The changes that the nodes have applied, as the measure for what programs see.
//!
//! A `StoreHandle` reveals no log index, so the checkers of the history can judge neither watches nor
//! expiry. Times are in milliseconds of [true time](super::computers::Computers::true_ms).

use std::collections::{BTreeMap, VecDeque};

use plimsoll::entry::{Change, Entry, Event, EventKind, Version};
use plimsoll::kv::RevisionChange;
use plimsoll::value::Value;
use xxhash_rust::xxh3::xxh3_128;

use crate::promises::{
    EXECUTED_ONCE, NOT_EARLY, NOT_LATE, POSITION_IS_RIGHT, RELEASE_SPARES_OTHERS,
    SCAN_IS_ONE_MOMENT, Violation, WATCH_MISSES_NOTHING,
};

/// Error of a deadline: the skew of the clocks, and the second that a leader does not record.
pub(super) const DEADLINE_ERROR_MS: u64 = 1_500;
/// Value with which a program takes the key of a lock from its holder. It is left to expire.
pub(super) const RIVAL: &str = "rival";
/// Prefix of the entries that fill the quota.
pub(super) const BALLAST: &str = "ballast/";

#[derive(Default)]
pub(super) struct Ledger {
    /// Time and events of each revision. Each event has its keyspace.
    revisions: BTreeMap<u64, (u64, Vec<(String, Event)>)>,
    /// For each keyspace and key, its entry after each revision that has changed it.
    keys: BTreeMap<(String, String), BTreeMap<u64, Option<Entry>>>,
    /// The puts by the hashes of their values, which are unique.
    puts: BTreeMap<PutId, Put>,
    /// A reader of the files can see a change before any node applies it, so its check may have to wait.
    pub reads: Vec<PositionedRead>,
    pub scans: Vec<ScanRecord>,
    pub watches: Vec<WatchRecord>,
    /// True once a clock has been wrong. Entries may then expire late, but still not early.
    pub had_wrong_clock: bool,
    /// Newest log time that a node has applied.
    pub log_time: Option<plimsoll::clock::UnixMillis>,
    /// Last time at which a disk has hung.
    pub hung_ms: Option<u64>,
    /// First revision with exact deadlines. A cluster lacks them until a leader has met all members.
    pub exact_from: Option<u64>,
}

/// Hash of the value of a put.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PutId(u128);

impl PutId {
    /// Ignores the nulls of a table, which an update takes over from the old value.
    pub fn of(value: &Value) -> Self {
        let members = value.as_table().map(|table| Vec::from_iter(table.non_array_pairs()));
        let text = members.map_or_else(|| format!("{value:?}"), |members| format!("{members:?}"));
        Self(xxh3_128(text.as_bytes()))
    }
}

#[derive(Clone, Copy, Default)]
pub(super) struct Put {
    pub request: u64,
    pub called_ms: u64,
    pub ttl_ms: Option<u64>,
    /// True if the put has an exact deadline, which is `ttl_ms` after the call.
    pub is_dated: bool,
    pub applied_ms: Option<u64>,
    pub has_failed: bool,
}

pub(super) struct PositionedRead {
    pub request: u64,
    pub key: (String, String),
    pub found: Option<Version>,
    pub position: u64,
    pub returned_ms: u64,
}

/// A scan that has reached its end.
pub(super) struct ScanRecord {
    pub request: u64,
    pub keyspace: String,
    pub prefix: &'static str,
    /// Revision that its first page names.
    pub position: u64,
    pub found: Vec<(String, Version)>,
    /// Time at which the scan had taken its moment.
    pub started_ms: u64,
}

pub(super) struct WatchRecord {
    pub keyspace: String,
    pub prefix: String,
    /// Revision up to which the deliveries are checked.
    pub position: u64,
    /// The deliveries after it, each with its step.
    pub deliveries: VecDeque<(u64, Change)>,
}

pub(super) const fn revision(version: Option<Version>) -> u64 {
    match version {
        Some(Version::Numbered { revision, .. }) => revision,
        _ => 0,
    }
}

impl Ledger {
    pub fn put(&mut self, value: &Value) -> &mut Put {
        self.puts.entry(PutId::of(value)).or_default()
    }

    /// Records and checks the certain result of a put.
    pub fn settle(&mut self, value: &Value, has_failed: bool) -> Result<(), Violation> {
        let put = self.put(value);
        put.has_failed = has_failed;
        let contradiction = match (has_failed, put.applied_ms) {
            (true, Some(_)) => "has failed for certain, but a node has",
            (false, None) => "has succeeded, but no node has",
            _ => return Ok(()),
        };
        Err(EXECUTED_ONCE.broken(format!("request {} {contradiction} executed it", put.request)))
    }

    pub fn ballast(&self) -> impl Iterator<Item = &Entry> {
        let keys = self.keys.range(("locks".to_owned(), BALLAST.to_owned())..).map(|it| it.0);
        keys.take_while(|it| it.1.starts_with(BALLAST)).filter_map(|it| self.entry_at(it, u64::MAX))
    }

    pub fn last_revision(&self) -> u64 {
        self.revisions.last_key_value().map_or(0, |it| *it.0)
    }

    /// Returns the entry of a key after a revision.
    pub fn entry_at(&self, key: &(String, String), revision: u64) -> Option<&Entry> {
        self.keys.get(key)?.range(..=revision).next_back()?.1.as_ref()
    }

    /// Returns all entries that a key has had, in order.
    pub fn entries_of(&self, key: &(String, String)) -> Vec<Entry> {
        self.keys.get(key).into_iter().flat_map(|it| it.values().flatten().cloned()).collect()
    }

    /// Returns the time of the last change of a key.
    pub fn changed_ms(&self, key: &(String, String)) -> u64 {
        let last = self.keys.get(key).and_then(BTreeMap::last_key_value);
        last.map_or(0, |(revision, _)| self.revisions[revision].0)
    }

    /// Returns how often in a row a key was written with its current value.
    pub fn repeats(&self, key: &(String, String)) -> usize {
        let current = self.entry_at(key, u64::MAX).map(|it| &it.value);
        let entries = self.keys.get(key).into_iter().flat_map(|it| it.values().rev());
        entries.take_while(|it| it.as_ref().map(|it| &it.value) == current).count()
    }

    /// Adds a revision. Its leader has known all members since `met_all_ms`.
    pub fn add(
        &mut self,
        index: u64,
        change: &RevisionChange,
        met_all_ms: Option<u64>,
        now_ms: u64,
    ) -> Result<(), Violation> {
        let events = Vec::from_iter(
            change.events.iter().map(|it| (it.key.keyspace().to_owned(), it.to_event())),
        );
        self.revisions.insert(change.revision, (now_ms, events.clone()));
        for (keyspace, Event { key, kind, entry }) in events {
            let key = (keyspace, key.to_string());
            let old = self.entry_at(&key, u64::MAX).and_then(|it| it.value.as_str());
            if (kind, old) == (EventKind::Delete, Some(RIVAL)) {
                let details =
                    format!("the command at index {index} deletes the next owner of {}", key.1);
                return Err(RELEASE_SPARES_OTHERS.broken(details));
            }
            // A counter or an entry of the engine itself can have the value of a put.
            let has_puts = ["left", "right", "own"].contains(&key.0.as_str());
            if has_puts
                && let (EventKind::Expire, Some(old)) = (kind, self.entry_at(&key, u64::MAX))
            {
                self.check_may_be_gone(old, &format!("the command at index {index}"), now_ms)?;
            }
            if has_puts
                && let Some(put) =
                    entry.as_ref().and_then(|entry| self.puts.get_mut(&PutId::of(&entry.value)))
            {
                if put.is_dated && met_all_ms.is_some_and(|it| it < put.called_ms) {
                    self.exact_from.get_or_insert(change.revision);
                }
                put.is_dated &= self.exact_from.is_some();
                if put.applied_ms.replace(now_ms).is_some() || put.has_failed {
                    let earlier =
                        if put.has_failed { "has failed for certain" } else { "was executed" };
                    let details = format!(
                        "request {} {earlier}, and takes effect at index {index}",
                        put.request
                    );
                    return Err(EXECUTED_ONCE.broken(details));
                }
            }
            self.keys.entry(key).or_default().insert(change.revision, entry);
        }
        Ok(())
    }

    fn check_may_be_gone(
        &self,
        entry: &Entry,
        observer: &str,
        now_ms: u64,
    ) -> Result<(), Violation> {
        let Some(&Put { request, called_ms, ttl_ms, .. }) = self.puts.get(&PutId::of(&entry.value))
        else {
            return Ok(());
        };
        let (age_ms, ttl_ms) = (now_ms - called_ms, ttl_ms.unwrap_or(u64::MAX));
        if age_ms + DEADLINE_ERROR_MS >= ttl_ms {
            return Ok(());
        }
        Err(NOT_EARLY.broken(format!(
            "for {observer}, the entry of request {request} is gone after {age_ms} of {ttl_ms} ms"
        )))
    }

    /// Returns the earliest and the latest true time for the deadline of an entry.
    pub fn deadline_ms(&self, id: PutId, now_ms: u64) -> Option<[u64; 2]> {
        let put = self.puts.get(&id)?;
        let (earliest, applied_ms) =
            (put.called_ms + put.ttl_ms?, put.applied_ms.unwrap_or(now_ms));
        let latest = match put.is_dated {
            _ if self.had_wrong_clock => u64::MAX,
            true => earliest.max(applied_ms),
            false => applied_ms + put.ttl_ms?,
        };
        Some([earliest.saturating_sub(DEADLINE_ERROR_MS), latest.saturating_add(DEADLINE_ERROR_MS)])
    }

    /// Returns true if a Raft store may show expired entries, because it can't commit their expiry.
    pub fn may_be_late(&self, at_ms: u64) -> bool {
        self.hung_ms.is_some_and(|it| at_ms <= it + DEADLINE_ERROR_MS)
    }

    pub fn check_may_exist(
        &self,
        entry: &Entry,
        observer: &str,
        at_ms: u64,
    ) -> Result<(), Violation> {
        let id = PutId::of(&entry.value);
        match self.deadline_ms(id, at_ms).zip(self.puts.get(&id)) {
            Some(([_, latest], put)) if latest < at_ms && !self.may_be_late(at_ms) => Err(NOT_LATE
                .broken(format!(
                    "for {observer}, the entry of request {} exists {} ms after its time to live",
                    put.request,
                    at_ms - latest + DEADLINE_ERROR_MS
                ))),
            _ => Ok(()),
        }
    }

    /// Checks the reads, scans and deliveries whose revisions are at most `known`.
    pub fn check_up_to(&mut self, known: u64) -> Result<(), Violation> {
        for read in Vec::from_iter(self.reads.extract_if(.., |it| it.position <= known)) {
            let PositionedRead { request, position, found, .. } = read;
            match (self.entry_at(&read.key, position), found) {
                (Some(entry), None) if entry.expires_at.is_some() => {
                    self.check_may_be_gone(entry, &format!("request {request}"), read.returned_ms)?;
                }
                (entry, _) if entry.map(|it| it.version) == found => {}
                (entry, _) => {
                    let entry = entry.map(|it| it.version);
                    return Err(POSITION_IS_RIGHT.broken(format!(
                        "request {request} finds {found:?} at revision {position}, when the key had {entry:?}"
                    )));
                }
            }
        }
        for scan in Vec::from_iter(self.scans.extract_if(.., |scan| scan.position <= known)) {
            self.check_scan(&scan)?;
        }
        for id in 0..self.watches.len() {
            let is_known = |it: &mut (u64, Change)| revision(Some(it.1.revision)) <= known;
            while let Some((step, change)) = self.watches[id].deliveries.pop_front_if(is_known) {
                let delivered = (revision(Some(change.revision)), describe(&change.events));
                let expected =
                    self.next_change(&self.watches[id]).map(|(revision, _, text)| (revision, text));
                if expected.as_ref() != Some(&delivered) {
                    let [delivered, expected] = [Some(delivered), expected].map(|change| {
                        change.map_or("none".to_owned(), |(revision, text)| {
                            format!("revision {revision} ({text})")
                        })
                    });
                    return Err(WATCH_MISSES_NOTHING.broken(format!(
                        "in step {step}, watch {id} delivers {delivered}, but its next change is {expected}"
                    )));
                }
                self.watches[id].position = delivered.0;
            }
        }
        Ok(())
    }

    /// Checks that a scan has found exactly the entries of its revision, in order.
    fn check_scan(&self, scan: &ScanRecord) -> Result<(), Violation> {
        let ScanRecord { request, position, found, .. } = scan;
        let mut expected = Vec::new();
        for key in self.keys.keys() {
            let is_selected = key.0 == scan.keyspace && key.1.starts_with(scan.prefix);
            let Some(entry) = self.entry_at(key, *position).filter(|_| is_selected) else {
                continue;
            };
            // An entry expires before a revision removes it.
            if entry.expires_at.is_some() && found.iter().all(|(name, _)| *name != key.1) {
                self.check_may_be_gone(entry, &format!("request {request}"), scan.started_ms)?;
            } else {
                expected.push((key.1.clone(), entry.version));
            }
        }
        if *found == expected {
            return Ok(());
        }
        Err(SCAN_IS_ONE_MOMENT.broken(format!(
            "request {request} scans {found:?}, but revision {position} had {expected:?}"
        )))
    }

    /// Returns the revision, the time and the events of the first change that a watch owes.
    pub fn next_change(&self, watch: &WatchRecord) -> Option<(u64, u64, String)> {
        self.revisions.range(watch.position + 1..).find_map(|(revision, (at_ms, events))| {
            let mut watched = events
                .iter()
                .filter(|(keyspace, event)| watch.covers(keyspace, event.key.as_str()))
                .peekable();
            // Most revisions concern other keys, and need no text.
            watched.peek()?;
            Some((*revision, *at_ms, describe(watched.map(|(_, event)| event))))
        })
    }

    pub fn watched_entries(&self, watch: &WatchRecord) -> impl Iterator<Item = &Entry> {
        let keys = self.keys.keys().filter(|(keyspace, key)| watch.covers(keyspace, key));
        keys.filter_map(|key| self.entry_at(key, u64::MAX))
    }
}

impl WatchRecord {
    fn covers(&self, keyspace: &str, key: &str) -> bool {
        self.keyspace == keyspace && key.starts_with(&self.prefix)
    }
}

/// Leaves out the deadlines: the log has them in log time, and a program gets the time of day.
fn describe<'a>(events: impl IntoIterator<Item = &'a Event>) -> String {
    let texts = events.into_iter().map(|Event { kind, key, entry }| match entry {
        Some(entry) => format!("{} {key} = {:?} as {}", kind.as_str(), entry.value, entry.version),
        None => format!("{} {key}", kind.as_str()),
    });
    Vec::from_iter(texts).join(", ")
}
