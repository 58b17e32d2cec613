//! Generates the random operations of simulated clients.
//!
//! Many clients use few keys, so that their operations conflict. Every put has a unique value, so that a
//! read shows which write it returns.
//!
//! Each write is generated in two equivalent forms: a [`Request`], which the history records, and
//! an [`Action`], which the cluster executes. No action evicts other entries (`make_room`).

use plimsoll::check::history::Request;
use plimsoll::entry::{Condition, Key, ListQuery, Operation, PutOptions, Ttl, Version};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{Action, Increment, QualifiedKey, Write};
use plimsoll::value::{Encoded, Value};

use crate::coverage::table::{CoverageCategory, Method, Variant};
use crate::rng::Rng;
use crate::scenario::Plan;

/// Percentage of single-key writes that are deletes.
const DELETE_PERCENT: u64 = 25;
/// Probability, per million, that an operation uses the second of the two keyspaces.
const SECOND_KEYSPACE_PER_MILLION: u32 = 300_000;
/// Probability, per million, that a transaction step after the first may have a condition.
const LATER_STEP_CONDITION_CHANCE_PER_MILLION: u32 = 300_000;
/// Probability, per million, that a client writes a number instead of a long string.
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
    /// Every key combined with every keyspace, ordered by keyspace.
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

    /// Looks up a key by its id, and returns the bare key, such as `a0`.
    pub fn key(&self, key_id: KeyId) -> &Key {
        &self.keys[key_id.key]
    }

    pub fn key_with_keyspace(&self, key_id: KeyId) -> &QualifiedKey {
        &self.qualified[self.key_index(key_id)]
    }

    /// Converts a key's id (keyspace and key) to a single array index below [`Keys::len`].
    pub fn key_index(&self, key_id: KeyId) -> usize {
        key_id.keyspace * self.keys.len() + key_id.key
    }

    /// Returns the number of keys in all keyspaces.
    pub fn len(&self) -> usize {
        self.qualified.len()
    }

    /// Looks up a key by name and returns its [`Keys::key_index`], or None if the key is unknown.
    pub fn find_key_index(&self, keyspace: &Keyspace, key: &Key) -> Option<usize> {
        let keyspace = self.keyspaces.iter().position(|other| other == keyspace)?;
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

/// Last two versions of a key that a client has seen, for use in its compare-and-swap writes.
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
    /// The write succeeds only if the key still has the version that the client saw last.
    IfLastSeenVersion,
    /// The write expects a version that the client knows is outdated, and so must fail.
    IfOldVersion,
    /// The write expects a version from a different cluster, and so must fail.
    IfVersionOfOtherCluster,
}

/// Random client operation, ready to be recorded and sent.
#[derive(Debug)]
pub(crate) struct GeneratedOperation {
    pub coverage_category: CoverageCategory,
    pub keyspace_index: usize,
    /// The client's request, as it is recorded for the linearizability check.
    pub request: Request,
    /// Action that the cluster executes if this operation is a write; None for a read.
    pub write_action: Option<Action>,
}

/// Generates random operations for one client.
pub(crate) struct OperationGenerator<'a> {
    pub plan: &'a Plan,
    pub keys: &'a Keys,
    /// For each key, the last versions that the client has seen. Indexed by [`Keys::key_index`].
    pub known_versions: &'a [KnownVersions],
    /// Pagination cursor for a request that lists keys; empty to list the first page.
    pub list_cursor: &'a str,
    /// Unique number of the operation to generate. A write derives its value from this number.
    pub operation_number: i64,
}

impl OperationGenerator<'_> {
    /// Generates a random operation of a simulated client.
    pub fn generate(&self, rng: &mut Rng) -> GeneratedOperation {
        let key_id = self.random_key(rng);
        if percent_chance(rng, self.plan.read_percent) {
            if percent_chance(rng, self.plan.list_percent) {
                return self.generate_list(key_id.keyspace, rng);
            }
            return self.generate_read(key_id, rng);
        }
        if percent_chance(rng, self.plan.transact_percent) {
            return self.generate_transaction(key_id, rng);
        }

        // A write may have a condition, for example that the key has a certain version.
        let mut condition_kind = self.random_condition_kind(rng);
        if percent_chance(rng, DELETE_PERCENT) {
            // A delete cannot require that the key is absent.
            if condition_kind == ConditionKind::IfAbsent {
                condition_kind = ConditionKind::Unconditional;
            }
            return self.generate_delete(key_id, condition_kind);
        }
        self.generate_put(key_id, condition_kind, rng)
    }

    fn random_key(&self, rng: &mut Rng) -> KeyId {
        let key = usize::try_from(rng.below(self.plan.keys)).expect("the key count fits in usize");
        KeyId { keyspace: usize::from(rng.chance(SECOND_KEYSPACE_PER_MILLION)), key }
    }

    fn generate_read(&self, key_id: KeyId, rng: &mut Rng) -> GeneratedOperation {
        // Pick one of the three ways to read a key: `Get` returns the value, `Entry` returns the
        // value with its version, and `Has` returns whether the key exists.
        let key = self.keys.key(key_id).clone();
        let (method, request) = match rng.below(3) {
            0 => (Method::Get, Request::Get(key)),
            1 => (Method::Entry, Request::Entry(key)),
            _ => (Method::Has, Request::Has(key)),
        };
        GeneratedOperation {
            coverage_category: CoverageCategory::plain(method),
            keyspace_index: key_id.keyspace,
            request,
            write_action: None,
        }
    }

    /// Generates a request that lists one page of keys.
    fn generate_list(&self, keyspace_index: usize, rng: &mut Rng) -> GeneratedOperation {
        // Pick a key prefix. The empty prefix matches all keys, and we pick it twice as often.
        let prefix = rng.pick(&["", "", "a", "ab", "b"]);

        // Most pages are small, so that listing all keys takes several requests.
        let page_size = rng.pick(&[1, 2, 3, 100]);

        // The cursor marks where the client's previous page ended. It is empty for a first page.
        let query = ListQuery::new().prefix(prefix).limit(page_size).after(self.list_cursor);

        // The test coverage report counts first pages separately from pages after a cursor.
        let is_first_page = self.list_cursor.is_empty();
        let variant = if is_first_page { Variant::Plain } else { Variant::After };
        GeneratedOperation {
            coverage_category: CoverageCategory { method: Method::List, variant },
            keyspace_index,
            request: Request::list(query),
            write_action: None,
        }
    }

    fn generate_put(
        &self,
        key_id: KeyId,
        condition_kind: ConditionKind,
        rng: &mut Rng,
    ) -> GeneratedOperation {
        let ttl = self.random_ttl(rng);
        let mut value = self.random_value_containing(self.unique_write_id(), rng);
        let mut condition = self.build_condition(key_id, condition_kind);
        if self.plan.has_increments() && condition == Condition::None && percent_chance(rng, 30) {
            value = rng.pick(&[1, -1, self.unique_write_id(), i64::MAX, i64::MIN]).into();
            condition = Increment::condition(percent_chance(rng, 70));
        }

        // We need the put in two forms. The first is the write that the cluster executes.
        let cluster_write = Write::Put {
            key: self.keys.key_with_keyspace(key_id).clone(),
            value: Encoded::new(&value).expect("the value is small enough"),
            ttl,
            condition,
        };

        // The second is the request that the linearizability checker reads after the run.
        let key = self.keys.key(key_id).clone();
        let request = Request::put(key, value, PutOptions { ttl, condition });

        GeneratedOperation {
            coverage_category: categorize_set_or_put(condition_kind, ttl),
            keyspace_index: key_id.keyspace,
            request,
            write_action: Some(single_write_action(cluster_write)),
        }
    }

    fn generate_delete(&self, key_id: KeyId, condition_kind: ConditionKind) -> GeneratedOperation {
        // A delete can require that the key has a certain version.
        let condition = self.build_condition(key_id, condition_kind);
        let if_version = required_version(condition);

        // The cluster executes the write. The test history records the same delete as a request.
        let key_with_keyspace = self.keys.key_with_keyspace(key_id).clone();
        let cluster_write = Write::Delete { key: key_with_keyspace, if_version };
        let request = Request::delete(self.keys.key(key_id).clone(), if_version);

        GeneratedOperation {
            coverage_category: categorize_write(Method::Delete, condition_kind),
            keyspace_index: key_id.keyspace,
            request,
            write_action: Some(single_write_action(cluster_write)),
        }
    }

    fn generate_transaction(&self, first_key: KeyId, rng: &mut Rng) -> GeneratedOperation {
        // For test coverage, only the condition of the first step counts.
        let first_condition_kind = self.random_condition_kind(rng);
        let coverage_category = categorize_write(Method::Transact, first_condition_kind);

        // Use two or three steps, each with a different key.
        let step_count = rng.between(2, 3).min(self.keys_per_keyspace());

        // Build each step twice: for the test history to record, and for the cluster to execute.
        let mut recorded_steps = Vec::new();
        let mut cluster_writes = Vec::new();
        for step_index in 0..step_count {
            let key_id = self.key_for_step(step_index, first_key);
            let condition_kind =
                self.condition_kind_for_step(step_index, first_condition_kind, rng);
            let write_id = self.unique_write_id_for_step(step_index);
            let step = self.random_transaction_step(key_id, condition_kind, write_id, rng);

            let key = self.keys.key_with_keyspace(key_id).clone();
            cluster_writes.push(to_cluster_write(&step, key));
            recorded_steps.push(step);
        }

        GeneratedOperation {
            coverage_category,
            keyspace_index: first_key.keyspace,
            request: Request::transact(recorded_steps),
            write_action: Some(transaction_action(cluster_writes)),
        }
    }

    const fn keys_per_keyspace(&self) -> u64 {
        self.plan.keys
    }

    fn key_for_step(&self, step_index: u64, first_key: KeyId) -> KeyId {
        // The steps of a transaction use consecutive keys, so that no key occurs twice. After the
        // last key of the keyspace, we wrap around to key 0.
        let key_count =
            usize::try_from(self.keys_per_keyspace()).expect("the key count fits in usize");
        let offset = usize::try_from(step_index).expect("a transaction is short");
        KeyId { key: (first_key.key + offset) % key_count, ..first_key }
    }

    fn condition_kind_for_step(
        &self,
        step_index: u64,
        first_condition_kind: ConditionKind,
        rng: &mut Rng,
    ) -> ConditionKind {
        // The caller has chosen the condition of a transaction's first step. Later steps get a
        // random one. We draw even for the first step, so that known seeds keep their runs.
        let random_kind = if rng.chance(LATER_STEP_CONDITION_CHANCE_PER_MILLION) {
            self.random_condition_kind(rng)
        } else {
            ConditionKind::Unconditional
        };
        if step_index == 0 { first_condition_kind } else { random_kind }
    }

    fn random_transaction_step(
        &self,
        key_id: KeyId,
        condition_kind: ConditionKind,
        write_id: i64,
        rng: &mut Rng,
    ) -> Operation {
        let key = self.keys.key(key_id).clone();
        let condition = self.build_condition(key_id, condition_kind);

        match (rng.below(4), condition) {
            // One step in four is a check, provided that there is a condition to check.
            (0, Condition::Absent | Condition::Version(_)) => Operation::Check { key, condition },
            // One step in four is a delete, unless the condition requires the key to be absent.
            (1, Condition::None | Condition::Version(_)) => {
                Operation::Delete { key, if_version: required_version(condition) }
            }
            // All other steps are puts. The value contains the write's id, so that a later read
            // shows which write it has seen.
            _ => {
                let ttl = self.random_ttl(rng);
                let value = self.random_value_containing(write_id, rng);
                Operation::Put { key, value, options: PutOptions { ttl, condition } }
            }
        }
    }

    fn random_condition_kind(&self, rng: &mut Rng) -> ConditionKind {
        if !percent_chance(rng, self.plan.condition_percent) {
            return ConditionKind::Unconditional;
        }
        // We list `IfLastSeenVersion` twice to double its probability. The last two conditions are
        // meant to fail, which tests that the cluster rejects such writes.
        rng.pick(&[
            ConditionKind::IfAbsent,
            ConditionKind::IfLastSeenVersion,
            ConditionKind::IfLastSeenVersion,
            ConditionKind::IfOldVersion,
            ConditionKind::IfVersionOfOtherCluster,
        ])
    }

    /// Builds a write condition of the given kind, from the key versions that the client has seen.
    fn build_condition(&self, key_id: KeyId, condition_kind: ConditionKind) -> Condition {
        // If the client hasn't seen a suitable version of the key yet, we use a dummy version. The
        // write will then normally fail its condition, which is a valid test too.
        const DUMMY_VERSION: Version = Version::Numbered { epoch: 1, revision: 1 };

        let seen_versions = self.known_versions[self.keys.key_index(key_id)];
        match condition_kind {
            ConditionKind::Unconditional => Condition::None,
            ConditionKind::IfAbsent => Condition::Absent,
            ConditionKind::IfLastSeenVersion => {
                Condition::Version(seen_versions.latest.unwrap_or(DUMMY_VERSION))
            }
            ConditionKind::IfOldVersion => {
                Condition::Version(seen_versions.previous.unwrap_or(DUMMY_VERSION))
            }
            ConditionKind::IfVersionOfOtherCluster => match seen_versions.latest {
                // Each cluster puts its own random number, the epoch, into its versions. Flip one
                // bit of the epoch, so that the version seems to come from another cluster.
                Some(Version::Numbered { epoch, revision }) => {
                    Condition::Version(Version::Numbered { epoch: epoch ^ 1, revision })
                }
                _ => Condition::Version(DUMMY_VERSION),
            },
        }
    }

    fn random_ttl(&self, rng: &mut Rng) -> Option<Ttl> {
        if !percent_chance(rng, self.plan.ttl_percent) {
            return None;
        }
        let ttl_ms = rng.between(1, self.plan.ttl_ms_max);
        // The scenario `upgrade` turns the shortest time to live into a deadline.
        let ttl_ms = if self.plan.is_upgrade() && ttl_ms.is_multiple_of(4) { 1 } else { ttl_ms };
        Ttl::from_ms(ttl_ms).expect("the time to live is in range")
    }

    /// Generates a value to write: `write_id`, sometimes followed by padding of random length.
    fn random_value_containing(&self, write_id: i64, rng: &mut Rng) -> Value {
        if rng.chance(SHORT_VALUES_PER_MILLION) {
            return Value::from(write_id);
        }
        let padding_len = usize::try_from(rng.below(PADDING_MAX)).expect("the padding is short");
        let text = format!("{write_id} {}", "x".repeat(padding_len));
        // The first format version has no shapes.
        if self.plan.is_upgrade() { Value::Bytes(text.into()) } else { Value::from(text) }
    }

    /// Returns a unique id for a write. Its value contains the id, so that no two values are equal.
    const fn unique_write_id(&self) -> i64 {
        self.operation_number * WRITES_MAX
    }

    const fn unique_write_id_for_step(&self, step_index: u64) -> i64 {
        // Each operation owns `WRITES_MAX` consecutive ids, enough for the steps of a transaction.
        // The ids are signed because we store them as integer values, which are `i64`.
        self.unique_write_id() + step_index.cast_signed()
    }
}

const fn categorize_set_or_put(
    condition_kind: ConditionKind,
    ttl: Option<Ttl>,
) -> CoverageCategory {
    // The client calls `set` to store a value without a condition, and `put` otherwise.
    match (condition_kind, ttl) {
        (ConditionKind::Unconditional, None) => CoverageCategory::plain(Method::Set),
        (ConditionKind::Unconditional, Some(_)) => {
            CoverageCategory { method: Method::Set, variant: Variant::Ttl }
        }
        _ => categorize_write(Method::Put, condition_kind),
    }
}

const fn categorize_write(method: Method, condition_kind: ConditionKind) -> CoverageCategory {
    // The test coverage report has one category for each method and kind of condition.
    let variant = match condition_kind {
        ConditionKind::Unconditional => Variant::Plain,
        ConditionKind::IfAbsent => Variant::IfAbsent,
        ConditionKind::IfLastSeenVersion => Variant::LastVersion,
        ConditionKind::IfOldVersion => Variant::OldVersion,
        ConditionKind::IfVersionOfOtherCluster => Variant::ForeignVersion,
    };
    CoverageCategory { method, variant }
}

/// Returns true with a probability of `percent` in 100.
fn percent_chance(rng: &mut Rng, percent: u64) -> bool {
    rng.below(100) < percent
}

/// Wraps a single write in an `Action`, which the cluster can execute.
pub(super) const fn single_write_action(write: Write) -> Action {
    // If the store is full, the write must not evict other entries to make room.
    Action::Write { write, make_room: false }
}

/// Wraps the writes of a transaction in an `Action`, which the cluster can execute.
pub(super) const fn transaction_action(writes: Vec<Write>) -> Action {
    // If the store is full, the transaction must not evict other entries to make room.
    Action::Transact { writes, make_room: false }
}

/// Converts one `Operation` of a client's transaction to the `Write` that the cluster executes.
pub(super) fn to_cluster_write(step: &Operation, key: QualifiedKey) -> Write {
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
