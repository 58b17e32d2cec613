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
/// Probability, per million, that the second or third step of a transaction may get a condition.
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

        // The keys are a0, ab0, b0, a1, ab1, b1, and so on. They share prefixes, to test listings
        // and watches with a prefix.
        let mut keys = Vec::new();
        for n in 0..count {
            let prefix = ["a", "ab", "b"][(n % 3) as usize];
            let suffix = n / 3;
            keys.push(Key::new(&format!("{prefix}{suffix}")).expect("the key is valid"));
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
        &self.qualified[self.key_index(key_id)]
    }

    /// Returns a number below [`Keys::len`] that identifies a key across both keyspaces.
    pub fn key_index(&self, key_id: KeyId) -> usize {
        key_id.keyspace * self.keys.len() + key_id.key
    }

    /// Returns the number of keys in all keyspaces.
    pub fn len(&self) -> usize {
        self.qualified.len()
    }

    /// Looks up a key by name and returns its [`Keys::key_index`], or None if the key is unknown.
    pub fn find_key_index(&self, keyspace: usize, key: &Key) -> Option<usize> {
        let key = self.keys.iter().position(|other| other == key)?;
        Some(self.key_index(KeyId { keyspace, key }))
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
    /// Records a version of the key that the client has seen. Only the last two versions are kept.
    pub fn add(&mut self, version: Version) {
        if self.latest != Some(version) {
            self.previous = self.latest;
            self.latest = Some(version);
        }
    }
}

/// Kind of condition under which a write takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConditionKind {
    Unconditional,
    IfAbsent,
    /// The key must still have the version that the client saw last.
    IfLatestVersion,
    /// The write expects an older version of the key, so it must fail.
    IfOutdatedVersion,
    /// The write expects a version that seems to come from another cluster, so it must fail.
    IfVersionOfOtherCluster,
}

impl ConditionKind {
    /// Returns the category in which the test coverage report counts a write with this condition.
    const fn coverage_variant(self) -> Variant {
        match self {
            Self::Unconditional => Variant::Plain,
            Self::IfAbsent => Variant::IfAbsent,
            Self::IfLatestVersion => Variant::LastVersion,
            Self::IfOutdatedVersion => Variant::OldVersion,
            Self::IfVersionOfOtherCluster => Variant::ForeignVersion,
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
    /// Versions that the client has seen of each key, indexed by [`Keys::key_index`].
    pub known_versions: &'a [KnownVersions],
    /// Cursor after which a list request continues; empty to start with the first key.
    pub list_cursor: &'a str,
    /// Number that is unique to this operation. The written values are derived from it.
    pub operation_number: i64,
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
            let condition_kind = if condition_kind == ConditionKind::IfAbsent {
                ConditionKind::Unconditional
            } else {
                condition_kind
            };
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

    fn put(
        &self,
        key_id: KeyId,
        condition_kind: ConditionKind,
        rng: &mut Rng,
    ) -> GeneratedOperation {
        let ttl = self.draw_ttl(rng);
        let value = draw_value(self.unique_number(), rng);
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
            ConditionKind::Unconditional if ttl.is_some() => (Method::Set, Variant::Ttl),
            ConditionKind::Unconditional => (Method::Set, Variant::Plain),
            _ => (Method::Put, condition_kind.coverage_variant()),
        };
        GeneratedOperation { method, variant, keyspace: key_id.keyspace, request, action }
    }

    fn delete(&self, key_id: KeyId, condition_kind: ConditionKind) -> GeneratedOperation {
        let if_version = required_version(self.condition(key_id, condition_kind));

        // Build the action that the cluster executes, and the equivalent request for the checker.
        let write = Write::Delete { key: self.keys.qualified(key_id).clone(), if_version };
        let action = Some(write_action(write));
        let request = Request::delete(self.keys.key(key_id).clone(), if_version);

        let variant = condition_kind.coverage_variant();
        GeneratedOperation {
            method: Method::Delete,
            variant,
            keyspace: key_id.keyspace,
            request,
            action,
        }
    }

    /// Generates a transaction of two or three steps on different keys.
    fn transact(&self, first_key: KeyId, rng: &mut Rng) -> GeneratedOperation {
        let first_condition_kind = self.draw_condition_kind(rng);
        let step_count = self.plan.keys.min(rng.between(2, 3));
        let key_count = usize::try_from(self.plan.keys).expect("the key count fits in usize");

        // Build the same transaction twice: for the linearizability checker, and for the cluster.
        let mut checker_steps = Vec::new();
        let mut cluster_writes = Vec::new();
        for index in 0..step_count {
            // Only the first step is likely to have a condition.
            let mut condition_kind = self.draw_mostly_unconditional_kind(rng);
            if index == 0 {
                // Override the draw instead of skipping it, so that known seeds keep their runs.
                condition_kind = first_condition_kind;
            }

            // Use consecutive keys, so that no key occurs twice.
            let offset = usize::try_from(index).expect("a transaction is short");
            let key_id = KeyId { key: (first_key.key + offset) % key_count, ..first_key };

            // Each step writes a unique value, so that a read shows which write it returns.
            let unique_number = self.unique_number() + index.cast_signed();
            let step = self.draw_transaction_step(key_id, condition_kind, unique_number, rng);
            cluster_writes.push(to_write(&step, self.keys.qualified(key_id).clone()));
            checker_steps.push(step);
        }

        GeneratedOperation {
            method: Method::Transact,
            variant: first_condition_kind.coverage_variant(),
            keyspace: first_key.keyspace,
            request: Request::transact(checker_steps),
            action: Some(transaction_action(cluster_writes)),
        }
    }

    /// Draws one step of a transaction: a check, a delete or a put.
    fn draw_transaction_step(
        &self,
        key_id: KeyId,
        condition_kind: ConditionKind,
        unique_number: i64,
        rng: &mut Rng,
    ) -> Operation {
        let key = self.keys.key(key_id).clone();
        let condition = self.condition(key_id, condition_kind);

        match (rng.below(4), condition) {
            // One in four is a check, provided that there is a condition to check.
            (0, Condition::Absent | Condition::Version(_)) => Operation::Check { key, condition },
            // One in four is a delete, unless the key must be absent.
            (1, Condition::None | Condition::Version(_)) => {
                Operation::Delete { key, if_version: required_version(condition) }
            }
            // Everything else is a put.
            _ => {
                let ttl = self.draw_ttl(rng);
                let value = draw_value(unique_number, rng);
                Operation::Put { key, value, options: PutOptions { ttl, condition } }
            }
        }
    }

    fn draw_condition_kind(&self, rng: &mut Rng) -> ConditionKind {
        if !percent_chance(rng, self.plan.condition_percent) {
            return ConditionKind::Unconditional;
        }
        // `IfLatestVersion` is listed twice to double its probability.
        rng.pick(&[
            ConditionKind::IfAbsent,
            ConditionKind::IfLatestVersion,
            ConditionKind::IfLatestVersion,
            ConditionKind::IfOutdatedVersion,
            ConditionKind::IfVersionOfOtherCluster,
        ])
    }

    /// Draws the kind of condition for a later step of a transaction. Most have no condition.
    fn draw_mostly_unconditional_kind(&self, rng: &mut Rng) -> ConditionKind {
        if !rng.chance(FURTHER_CONDITIONS_PER_MILLION) {
            return ConditionKind::Unconditional;
        }
        self.draw_condition_kind(rng)
    }

    /// Builds the condition for a write, such as "the key still has the version that the client saw last".
    fn condition(&self, key_id: KeyId, condition_kind: ConditionKind) -> Condition {
        // Stands in for a version that the client has not seen yet.
        const DUMMY_VERSION: Version = Version::Numbered { epoch: 1, revision: 1 };

        let known = self.known_versions[self.keys.key_index(key_id)];
        match condition_kind {
            ConditionKind::Unconditional => Condition::None,
            ConditionKind::IfAbsent => Condition::Absent,
            ConditionKind::IfLatestVersion => {
                Condition::Version(known.latest.unwrap_or(DUMMY_VERSION))
            }
            ConditionKind::IfOutdatedVersion => {
                Condition::Version(known.previous.unwrap_or(DUMMY_VERSION))
            }
            ConditionKind::IfVersionOfOtherCluster => match known.latest {
                // Flip a bit of the epoch, so that the version seems to come from another cluster.
                Some(Version::Numbered { epoch, revision }) => {
                    Condition::Version(Version::Numbered { epoch: epoch ^ 1, revision })
                }
                _ => Condition::Version(DUMMY_VERSION),
            },
        }
    }

    fn draw_ttl(&self, rng: &mut Rng) -> Option<Ttl> {
        if !percent_chance(rng, self.plan.ttl_percent) {
            return None;
        }
        let ttl_ms = rng.between(1, self.plan.ttl_ms_max);
        Ttl::from_ms(ttl_ms).expect("the time to live is in range")
    }

    /// Returns a number that makes the value of this write differ from all other written values.
    ///
    /// A transaction also uses the next numbers, at most [`WRITES_MAX`] in total.
    const fn unique_number(&self) -> i64 {
        self.operation_number * WRITES_MAX
    }
}

/// Generates a value to write: `unique_number`, sometimes followed by padding of random length.
fn draw_value(unique_number: i64, rng: &mut Rng) -> Value {
    if rng.chance(SHORT_VALUES_PER_MILLION) {
        return Value::from(unique_number);
    }
    let padding_len = usize::try_from(rng.below(PADDING_MAX)).expect("the padding is short");
    Value::from(format!("{unique_number} {}", "x".repeat(padding_len)))
}

/// Returns true with a probability of `percent` in 100.
fn percent_chance(rng: &mut Rng, percent: u64) -> bool {
    rng.below(100) < percent
}

/// Returns the action for a single write that evicts no other entries.
const fn write_action(write: Write) -> Action {
    Action::Write { write, make_room: false }
}

/// Returns the action for a transaction that evicts no other entries.
const fn transaction_action(writes: Vec<Write>) -> Action {
    // The transaction must not evict other entries to make room for its own.
    Action::Transact { writes, make_room: false }
}

/// Converts a step of a transaction to the write that the cluster executes.
fn to_write(step: &Operation, key: QualifiedKey) -> Write {
    match step {
        Operation::Check { condition, .. } => Write::Check { key, condition: *condition },
        Operation::Delete { if_version, .. } => Write::Delete { key, if_version: *if_version },
        Operation::Put { value, options, .. } => {
            let value = Encoded::new(value).expect("the value is small enough");
            Write::Put { key, value, ttl: options.ttl, condition: options.condition }
        }
    }
}

/// Returns the version that a condition requires, or None.
const fn required_version(condition: Condition) -> Option<Version> {
    match condition {
        Condition::Version(version) => Some(version),
        Condition::None | Condition::Absent => None,
    }
}
