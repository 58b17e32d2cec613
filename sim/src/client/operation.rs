//! Generates the random operations of simulated clients.
//!
//! Many clients use few keys, so that their operations conflict. Every value is unique, so that a
//! read shows which write it returns.
//!
//! Each write is generated in two equivalent forms: a [`Request`], which the history records, and
//! an [`Action`], which the cluster executes. No action evicts other entries (`make_room`).

use plimsoll::check::history::Request;
use plimsoll::entry::{Condition, Key, ListQuery, Operation, PutOptions, Ttl, Version};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{Action, QualifiedKey, Write};
use plimsoll::value::{Encoded, Value};

use super::table::{Method, Variant};
use crate::rng::Rng;
use crate::scenario::Plan;

/// Percentage of single-key writes that are deletes.
const DELETE_PERCENT: u64 = 25;
/// Probability, per million, that an operation uses the second of the two keyspaces.
const SECOND_KEYSPACE_PER_MILLION: u32 = 300_000;
/// Probability, per million, of drawing a condition for a transaction's second or third operation.
const FURTHER_CONDITIONS_PER_MILLION: u32 = 300_000;
/// Probability, per million, that a written value is only a number, without padding.
const SHORT_VALUES_PER_MILLION: u32 = 900_000;
/// Upper limit for the number of padding characters in a written value.
const PADDING_MAX: u64 = 400;
/// Upper limit for the number of writes in an operation.
const WRITES_MAX: i64 = 4;

/// Keys that the clients use. Each key exists in two keyspaces.
#[derive(Debug)]
pub(crate) struct Keys {
    pub keyspaces: [Keyspace; 2],
    keys: Vec<Key>,
    /// All keys of the first keyspace, followed by all keys of the second keyspace.
    qualified: Vec<QualifiedKey>,
}

impl Keys {
    /// Creates `count` keys in each keyspace.
    pub fn new(count: u64) -> Self {
        let keyspaces =
            ["left", "right"].map(|name| Keyspace::new(name).expect("the keyspace name is valid"));

        // Some keys are prefixes of others, for listings and watches with a prefix.
        let mut keys = Vec::new();
        for n in 0..count {
            let prefix = ["a", "ab", "b"][(n % 3) as usize];
            keys.push(Key::new(&format!("{prefix}{}", n / 3)).expect("the key is valid"));
        }
        let mut qualified = Vec::new();
        for keyspace in &keyspaces {
            qualified.extend(keys.iter().map(|key| QualifiedKey::new(keyspace, key)));
        }
        Self { keyspaces, keys, qualified }
    }

    /// Returns a key without its keyspace.
    pub fn key(&self, key_id: KeyId) -> &Key {
        &self.keys[key_id.key]
    }

    /// Returns a key with its keyspace.
    pub fn qualified(&self, key_id: KeyId) -> &QualifiedKey {
        &self.qualified[self.flat_index(key_id)]
    }

    /// Returns a number below [`Keys::len`] that identifies a key across both keyspaces.
    pub fn flat_index(&self, key_id: KeyId) -> usize {
        key_id.keyspace * self.keys.len() + key_id.key
    }

    /// Returns the number of keys in all keyspaces.
    pub fn len(&self) -> usize {
        self.qualified.len()
    }

    /// Looks up a key by name and returns its [`Keys::flat_index`], or None if the key is unknown.
    pub fn find_flat_index(&self, keyspace: usize, key: &Key) -> Option<usize> {
        let key = self.keys.iter().position(|other| other == key)?;
        Some(self.flat_index(KeyId { keyspace, key }))
    }
}

/// Identifies a key by the index of its keyspace and its index within that keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyId {
    pub keyspace: usize,
    pub key: usize,
}

/// Last two versions of a key that a client has seen. The client uses them as conditions of later
/// writes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KnownVersions {
    latest: Option<Version>,
    previous: Option<Version>,
}

impl KnownVersions {
    /// Records a version that the client has seen. A new version displaces `latest` to `previous`.
    pub fn add(&mut self, version: Version) {
        if self.latest != Some(version) {
            self.previous = self.latest;
            self.latest = Some(version);
        }
    }
}

/// Random client operation, ready to be recorded and sent.
#[derive(Debug)]
pub(crate) struct GeneratedOperation {
    pub method: Method,
    pub variant: Variant,
    /// Index of the keyspace.
    pub keyspace: usize,
    /// Operation in the form that the linearizability checker reads.
    pub request: Request,
    /// Command of a write; None for a read.
    pub action: Option<Action>,
}

/// Generates random operations for one client.
pub(crate) struct OperationGenerator<'a> {
    pub plan: &'a Plan,
    pub keys: &'a Keys,
    /// Versions that the client has seen of each key, indexed by [`Keys::flat_index`].
    pub known_versions: &'a [KnownVersions],
    /// Cursor after which a list request continues; empty to start with the first key.
    pub list_cursor: &'a str,
    /// Number that is unique to this operation. The written values are derived from it.
    pub operation_id: i64,
}

impl OperationGenerator<'_> {
    /// Generates a random operation of a simulated client.
    pub fn generate(&self, rng: &mut Rng) -> GeneratedOperation {
        let key_id = self.draw_key(rng);
        if percent_chance(rng, self.plan.read_percent) {
            if percent_chance(rng, self.plan.list_percent) {
                return self.list(key_id.keyspace, rng);
            }
            return self.read(key_id, rng);
        }
        if percent_chance(rng, self.plan.transact_percent) {
            return self.transact(key_id, rng);
        }

        // A write may have a condition, for example that the key has a certain version.
        let condition_kind = self.draw_condition_kind(rng);
        if percent_chance(rng, DELETE_PERCENT) {
            // A delete cannot require that the key is absent.
            let condition_kind =
                if condition_kind == Variant::IfAbsent { Variant::Plain } else { condition_kind };
            return self.delete(key_id, condition_kind);
        }
        self.put(key_id, condition_kind, rng)
    }

    fn draw_key(&self, rng: &mut Rng) -> KeyId {
        let key = usize::try_from(rng.below(self.plan.keys)).expect("the key count fits in usize");
        KeyId { keyspace: usize::from(rng.chance(SECOND_KEYSPACE_PER_MILLION)), key }
    }

    fn read(&self, key_id: KeyId, rng: &mut Rng) -> GeneratedOperation {
        let key = self.keys.key(key_id).clone();
        let (method, request) = match rng.below(3) {
            0 => (Method::Get, Request::Get(key)),
            1 => (Method::Entry, Request::Entry(key)),
            _ => (Method::Has, Request::Has(key)),
        };
        let keyspace = key_id.keyspace;
        GeneratedOperation { method, variant: Variant::Plain, keyspace, request, action: None }
    }

    /// Generates a request that lists one page of keys.
    fn list(&self, keyspace: usize, rng: &mut Rng) -> GeneratedOperation {
        // Most pages are small, so that a listing needs several requests.
        let prefix = rng.pick(&["", "", "a", "ab", "b"]);
        let limit = rng.pick(&[1, 2, 3, 100]);
        let query = ListQuery::new().prefix(prefix).limit(limit).after(self.list_cursor);
        let variant = if self.list_cursor.is_empty() { Variant::Plain } else { Variant::After };
        let request = Request::list(query);
        GeneratedOperation { method: Method::List, variant, keyspace, request, action: None }
    }

    fn put(&self, key_id: KeyId, condition_kind: Variant, rng: &mut Rng) -> GeneratedOperation {
        let ttl = self.draw_ttl(rng);
        let value = draw_value(self.first_value_id(), rng);
        let condition = self.condition(key_id, condition_kind);

        // Build the action that the cluster executes, and the equivalent request for the checker.
        let action = Some(write_action(Write::Put {
            key: self.keys.qualified(key_id).clone(),
            value: Encoded::new(&value).expect("the value is small enough"),
            ttl,
            condition,
        }));
        let request =
            Request::put(self.keys.key(key_id).clone(), value, PutOptions { ttl, condition });

        // The coverage statistics count an unconditional write as `set`, and a conditional one as
        // `put`.
        let (method, variant) = match condition_kind {
            Variant::Plain if ttl.is_some() => (Method::Set, Variant::Ttl),
            Variant::Plain => (Method::Set, Variant::Plain),
            _ => (Method::Put, condition_kind),
        };
        GeneratedOperation { method, variant, keyspace: key_id.keyspace, request, action }
    }

    fn delete(&self, key_id: KeyId, condition_kind: Variant) -> GeneratedOperation {
        let if_version = required_version(self.condition(key_id, condition_kind));
        let write = Write::Delete { key: self.keys.qualified(key_id).clone(), if_version };
        GeneratedOperation {
            method: Method::Delete,
            variant: condition_kind,
            keyspace: key_id.keyspace,
            request: Request::delete(self.keys.key(key_id).clone(), if_version),
            action: Some(write_action(write)),
        }
    }

    /// Generates a transaction of two or three operations on different keys.
    fn transact(&self, first_key: KeyId, rng: &mut Rng) -> GeneratedOperation {
        let first_condition_kind = self.draw_condition_kind(rng);
        let operation_count = self.plan.keys.min(rng.between(2, 3));
        let key_count = usize::try_from(self.plan.keys).expect("the key count fits in usize");

        // The checker reads `operations`, and the cluster executes the equivalent `writes`.
        let mut operations = Vec::new();
        let mut writes = Vec::new();
        for index in 0..operation_count {
            let may_have_condition = rng.chance(FURTHER_CONDITIONS_PER_MILLION);
            let drawn_kind =
                if may_have_condition { self.draw_condition_kind(rng) } else { Variant::Plain };
            let condition_kind = if index == 0 { first_condition_kind } else { drawn_kind };

            // Use consecutive keys, so that no key occurs twice.
            let offset = usize::try_from(index).expect("a transaction is short");
            let key_id = KeyId { key: (first_key.key + offset) % key_count, ..first_key };
            let value_id = self.first_value_id() + index.cast_signed();
            let (operation, write) = self.transaction_step(key_id, condition_kind, value_id, rng);
            operations.push(operation);
            writes.push(write);
        }

        GeneratedOperation {
            method: Method::Transact,
            variant: first_condition_kind,
            keyspace: first_key.keyspace,
            request: Request::transact(operations),
            action: Some(Action::Transact { writes, make_room: false }),
        }
    }

    /// Generates one step of a transaction: a check, a delete or a put.
    ///
    /// Returns the step twice: as an `Operation` for the checker, and as a `Write` for the cluster.
    fn transaction_step(
        &self,
        key_id: KeyId,
        condition_kind: Variant,
        value_id: i64,
        rng: &mut Rng,
    ) -> (Operation, Write) {
        let key = self.keys.key(key_id).clone();
        let qualified = self.keys.qualified(key_id).clone();
        let condition = self.condition(key_id, condition_kind);

        match (rng.below(4), condition) {
            // One in four is a check, provided that there is a condition to check.
            (0, Condition::Absent | Condition::Version(_)) => {
                (Operation::Check { key, condition }, Write::Check { key: qualified, condition })
            }
            // One in four is a delete, unless the key must be absent.
            (1, Condition::None | Condition::Version(_)) => {
                let if_version = required_version(condition);
                (
                    Operation::Delete { key, if_version },
                    Write::Delete { key: qualified, if_version },
                )
            }
            // Everything else is a put.
            _ => {
                let ttl = self.draw_ttl(rng);
                let value = draw_value(value_id, rng);
                let encoded = Encoded::new(&value).expect("the value is small enough");
                let options = PutOptions { ttl, condition };
                (
                    Operation::Put { key, value, options },
                    Write::Put { key: qualified, value: encoded, ttl, condition },
                )
            }
        }
    }

    /// Draws the kind of condition for a write. [`Variant::Plain`] means no condition.
    fn draw_condition_kind(&self, rng: &mut Rng) -> Variant {
        if !percent_chance(rng, self.plan.condition_percent) {
            return Variant::Plain;
        }
        // `LastVersion` is listed twice to double its probability.
        rng.pick(&[
            Variant::IfAbsent,
            Variant::LastVersion,
            Variant::LastVersion,
            Variant::OldVersion,
            Variant::ForeignVersion,
        ])
    }

    /// Builds a write condition of the given kind, from the key's versions that the client has
    /// seen.
    fn condition(&self, key_id: KeyId, condition_kind: Variant) -> Condition {
        // Stands in for a version that the client has not seen yet.
        const DUMMY_VERSION: Version = Version::Numbered { epoch: 1, revision: 1 };

        let known = self.known_versions[self.keys.flat_index(key_id)];
        match condition_kind {
            Variant::IfAbsent => Condition::Absent,
            Variant::LastVersion => Condition::Version(known.latest.unwrap_or(DUMMY_VERSION)),
            Variant::OldVersion => Condition::Version(known.previous.unwrap_or(DUMMY_VERSION)),
            Variant::ForeignVersion => match known.latest {
                // Flip a bit of the epoch, so that the version seems to come from another cluster.
                Some(Version::Numbered { epoch, revision }) => {
                    Condition::Version(Version::Numbered { epoch: epoch ^ 1, revision })
                }
                _ => Condition::Version(DUMMY_VERSION),
            },
            // These variants are not conditions.
            Variant::Plain | Variant::Ttl | Variant::After => Condition::None,
        }
    }

    fn draw_ttl(&self, rng: &mut Rng) -> Option<Ttl> {
        if !percent_chance(rng, self.plan.ttl_percent) {
            return None;
        }
        let ttl_ms = rng.between(1, self.plan.ttl_ms_max);
        Ttl::from_ms(ttl_ms).expect("the time to live is in range")
    }

    /// Returns the first of the [`WRITES_MAX`] value ids that are reserved for this operation.
    const fn first_value_id(&self) -> i64 {
        self.operation_id * WRITES_MAX
    }
}

/// Returns a value that consists of `value_id`, and sometimes of padding with a random length.
fn draw_value(value_id: i64, rng: &mut Rng) -> Value {
    if rng.chance(SHORT_VALUES_PER_MILLION) {
        return Value::from(value_id);
    }
    let padding_len = usize::try_from(rng.below(PADDING_MAX)).expect("the padding is short");
    Value::from(format!("{value_id} {}", "x".repeat(padding_len)))
}

/// Returns true with a probability of `percent` in 100.
fn percent_chance(rng: &mut Rng, percent: u64) -> bool {
    rng.below(100) < percent
}

/// Returns the action for a single write that evicts no other entries.
const fn write_action(write: Write) -> Action {
    Action::Write { write, make_room: false }
}

/// Returns the version that a condition requires, or None.
const fn required_version(condition: Condition) -> Option<Version> {
    match condition {
        Condition::Version(version) => Some(version),
        Condition::None | Condition::Absent => None,
    }
}
