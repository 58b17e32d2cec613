//! Entries of a configuration: an id, a kind with its options, and a position in a file.
//!
//! To add a kind, add a variant to [`EntryKind`], a function that reads its fields, one that writes them, a case in
//! [`read_kind`], and a method to the builder. If entries of the kind refer to other entries, extend
//! `RegistryEntry::reference`.

use super::crdt_store::{self, CrdtStoreOptions};
use super::entry_id::{self, EntryId, Reference};
use super::fields::{Example, FieldValue, Fields};
use super::kv::{self, KvEntry};
use super::nodes::YamlMapping;
use super::policy;
#[cfg(feature = "postgres")]
use super::postgres;
use super::problem::Origin;
use super::raft_store::{self, RaftStoreOptions};
#[cfg(feature = "sql")]
use super::sql::{self, SqlStoreEntry};
use super::suggest::{did_you_mean, nearest};
#[cfg(feature = "postgres")]
use crate::adapters::sql::PostgresOptions;
#[cfg(feature = "sql")]
use crate::adapters::sql::{SqlClock, SqliteOptions};
use crate::core::policy::Policy;
use crate::core::types::error::Error;
use crate::stores::store::MemoryOptions;

/// Validated entry of a configuration, such as a store, a database or a policy.
#[derive(Clone, Debug)]
pub struct RegistryEntry {
    id: EntryId,
    kind: EntryKind,
    auto_start: bool,
    origin: Origin,
}

/// Kind of an entry, with its options.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum EntryKind {
    /// `store.memory`: a store in the memory of the process.
    MemoryStore(MemoryOptions),
    /// `security.policy`: permissions on stores.
    Policy(Policy),
    /// `store.sql`: a store in a database table.
    #[cfg(feature = "sql")]
    SqlStore(SqlStoreEntry),
    /// `db.sql.sqlite`: an SQLite database.
    #[cfg(feature = "sql")]
    SqliteDatabase(SqliteOptions),
    /// `db.sql.postgres`: a PostgreSQL database.
    #[cfg(feature = "postgres")]
    PostgresDatabase(PostgresOptions),
    /// `kv`: selects the store in which the Lua `KV` API keeps its data.
    Kv(KvEntry),
    /// `store.kv.raft`: a store that the cluster replicates with Raft.
    RaftStore(RaftStoreOptions),
    /// `store.kv.crdt`: a replicated store in which every node accepts writes on its own.
    CrdtStore(CrdtStoreOptions),
}

impl EntryKind {
    /// Returns the name of the kind in a configuration, such as `store.memory`.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::MemoryStore(_) => STORE_MEMORY,
            Self::Policy(_) => SECURITY_POLICY,
            #[cfg(feature = "sql")]
            Self::SqlStore(_) => STORE_SQL,
            #[cfg(feature = "sql")]
            Self::SqliteDatabase(_) => DB_SQL_SQLITE,
            #[cfg(feature = "postgres")]
            Self::PostgresDatabase(_) => DB_SQL_POSTGRES,
            Self::Kv(_) => KV,
            Self::RaftStore(_) => STORE_KV_RAFT,
            Self::CrdtStore(_) => STORE_KV_CRDT,
        }
    }

    /// Returns true if the entry is a store. Databases, policies and `kv` entries are not.
    #[must_use]
    pub const fn is_store(&self) -> bool {
        match self {
            Self::MemoryStore(_) | Self::RaftStore(_) | Self::CrdtStore(_) => true,
            #[cfg(feature = "sql")]
            Self::SqlStore(_) => true,
            _ => false,
        }
    }

    /// Returns true for an SQLite or PostgreSQL database.
    #[cfg(feature = "sql")]
    #[must_use]
    pub const fn is_database(&self) -> bool {
        match self {
            Self::SqliteDatabase(_) => true,
            #[cfg(feature = "postgres")]
            Self::PostgresDatabase(_) => true,
            _ => false,
        }
    }
}

impl RegistryEntry {
    /// Returns the id.
    #[must_use]
    pub fn id(&self) -> &EntryId {
        &self.id
    }

    /// Returns what the entry configures, such as a memory store, together with its options.
    #[must_use]
    pub fn kind(&self) -> &EntryKind {
        &self.kind
    }

    /// Returns true if the entry opens when the engine starts, and false if it opens at its first use.
    #[must_use]
    pub fn auto_start(&self) -> bool {
        self.auto_start
    }

    /// Returns the position of the entry as `file:line:column`.
    #[must_use]
    pub fn location(&self) -> String {
        self.origin.to_string()
    }

    pub(super) fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Sets the clock by which an SQL store expires rows. Only the Rust builder has this option.
    #[cfg(feature = "sql")]
    pub(super) fn set_clock(&mut self, clock: SqlClock) {
        if let EntryKind::SqlStore(store) = &mut self.kind {
            store.options.clock = clock;
        }
    }

    /// Returns this entry's reference to another entry, such as that of an SQL store to its database.
    pub(super) fn reference(&self) -> Option<&Reference> {
        match &self.kind {
            #[cfg(feature = "sql")]
            EntryKind::SqlStore(entry) => Some(&entry.database),
            EntryKind::Kv(entry) => Some(&entry.store),
            _ => None,
        }
    }
}

/// Entry that was skipped because its kind belongs to another program.
#[derive(Clone, Debug)]
pub struct SkippedEntry {
    id: String,
    kind: String,
    origin: Origin,
}

impl SkippedEntry {
    /// Returns the id of the skipped entry, which is not validated.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the `kind` field of the skipped entry, as written in the file.
    #[must_use]
    pub fn kind(&self) -> &str {
        &self.kind
    }

    /// Returns the position of the entry as `file:line:column`.
    #[must_use]
    pub fn location(&self) -> String {
        self.origin.to_string()
    }

    pub(super) fn origin(&self) -> &Origin {
        &self.origin
    }
}

/// Result of reading an entry.
pub(super) enum Parsed {
    Entry(RegistryEntry),
    Skipped(SkippedEntry),
}

/// Which entries of an unknown kind are left out. The others are problems.
#[derive(Clone, Copy)]
pub(super) enum Skip {
    None,
    /// Entries that certainly belong to another program.
    Foreign,
    All,
}

impl Skip {
    fn covers(self, kind: &str) -> bool {
        match self {
            _ if KINDS.contains(&kind) => false,
            Self::None => false,
            Self::Foreign => !may_be_ours(kind),
            Self::All => true,
        }
    }
}

/// Reads a configuration entry and reports its problems. Returns None if the entry is unusable.
///
/// If the file has no valid namespace, pass None: the entry is then only checked.
pub(super) fn read(mut fields: Fields<'_>, namespace: Option<&str>, skip: Skip) -> Option<Parsed> {
    let origin = fields.origin.clone();
    let text = |value: &FieldValue<'_>| value.text().map(str::to_owned);
    let name = fields.required("name", Example("cache"), text);
    let kind_name = fields.required("kind", Example(STORE_MEMORY), text);
    // A file may have entries of other programs, whose kinds Plimsoll does not know.
    if kind_name.as_ref().is_some_and(|kind| skip.covers(kind)) {
        // Other programs have other rules for names.
        let id = format!("{}:{}", namespace?, name?);
        return Some(Parsed::Skipped(SkippedEntry { id, kind: kind_name?, origin }));
    }
    if let Some(name) = &name
        && let Err(error) = entry_id::check_part("name", name)
    {
        fields.report("name", error);
    }
    // `meta` has data for other programs.
    fields.optional("meta", |value| value.mapping());
    let auto_start = fields.nested("lifecycle", |lifecycle| {
        lifecycle.optional("auto_start", |value| value.boolean()).unwrap_or(false)
    });

    // Give up on invalid fields only now, so that all problems are reported in one run.
    let kind = read_kind(&mut fields, &kind_name?)?;
    let id = EntryId::new(namespace?, &name?).ok()?;
    Some(Parsed::Entry(RegistryEntry { id, kind, auto_start, origin }))
}

/// Reads the options that belong to an entry's `kind`, such as `store.memory`. Returns None if they are unusable.
fn read_kind(fields: &mut Fields<'_>, kind: &str) -> Option<EntryKind> {
    let parsed = match kind {
        STORE_MEMORY => Some(EntryKind::MemoryStore(read_memory(fields))),
        SECURITY_POLICY => policy::read(fields).map(EntryKind::Policy),
        #[cfg(feature = "sql")]
        STORE_SQL => sql::read_store(fields).map(EntryKind::SqlStore),
        #[cfg(feature = "sql")]
        DB_SQL_SQLITE => sql::read_sqlite(fields).map(EntryKind::SqliteDatabase),
        #[cfg(feature = "postgres")]
        DB_SQL_POSTGRES => postgres::read(fields).map(EntryKind::PostgresDatabase),
        KV => kv::read(fields).map(EntryKind::Kv),
        STORE_KV_RAFT => raft_store::read(fields).map(EntryKind::RaftStore),
        STORE_KV_CRDT => crdt_store::read(fields).map(EntryKind::CrdtStore),
        _ => {
            // Reporting the remaining fields as unknown would not help: their kind is unknown.
            fields.report("kind", Error::invalid(unsupported_kind_message(kind)));
            return None;
        }
    };
    fields.report_unknown_fields();
    parsed
}

/// Writes the fields of a `store.memory`.
pub(super) fn write_memory(options: &MemoryOptions, yaml: &mut YamlMapping) {
    yaml.add_unquoted("max_size", options.max_size);
    yaml.add_interval("cleanup_interval", options.cleanup_interval);
}

fn read_memory(fields: &mut Fields<'_>) -> MemoryOptions {
    let mut options = MemoryOptions::default();
    fields.read_into("max_size", &mut options.max_size, |value| value.whole_number());
    fields.read_into("cleanup_interval", &mut options.cleanup_interval, |value| value.interval());
    options
}

/// Returns the error message for an entry whose `kind` is unknown, or missing from this build.
fn unsupported_kind_message(kind: &str) -> String {
    if let Some(feature) = missing_feature(kind) {
        return format!(
            "{kind} needs the feature {feature}, which this build lacks; add it to the build"
        );
    }
    let suggestion = did_you_mean(kind, KINDS);
    let is_supported = |kind: &&str| missing_feature(kind).is_none();
    let supported: Vec<_> = KINDS.into_iter().filter(is_supported).collect();
    let advice = if may_be_ours(kind) {
        "it may be a policy or a misspelled kind, so only check-config leaves it out with --skip-foreign-kinds"
    } else {
        "--skip-foreign-kinds leaves out the entries of other programs"
    };
    format!(
        "{kind:?} is not a kind of entry{suggestion} (expected one of {}); {advice}",
        supported.join(", ")
    )
}

/// Returns true if an unknown kind may be a policy, or a misspelling of one of our kinds.
///
/// No command may run without such an entry: a configuration without policies allows everything.
fn may_be_ours(kind: &str) -> bool {
    let kind = kind.trim().to_ascii_lowercase();
    if kind.starts_with(SECURITY_POLICY) {
        return true;
    }
    match nearest(&kind, KINDS) {
        Some(SECURITY_POLICY) => true,
        // A long name may differ in many characters, so the likeness has to be mutual. Otherwise
        // `env.storage.memory` would count as `store.memory`.
        Some(ours) => nearest(ours, [kind.as_str()]).is_some(),
        None => false,
    }
}

/// Returns the Cargo feature that this build lacks for an entry kind such as `store.sql`, or None.
fn missing_feature(kind: &str) -> Option<&'static str> {
    match kind {
        STORE_SQL | DB_SQL_SQLITE if cfg!(not(feature = "sql")) => Some("sql"),
        DB_SQL_POSTGRES if cfg!(not(feature = "postgres")) => Some("postgres"),
        _ => None,
    }
}

pub(super) const STORE_MEMORY: &str = "store.memory";
pub(super) const SECURITY_POLICY: &str = "security.policy";
pub(super) const STORE_SQL: &str = "store.sql";
pub(super) const STORE_KV_RAFT: &str = "store.kv.raft";
pub(super) const STORE_KV_CRDT: &str = "store.kv.crdt";
pub(super) const DB_SQL_SQLITE: &str = "db.sql.sqlite";
pub(super) const DB_SQL_POSTGRES: &str = "db.sql.postgres";
pub(super) const KV: &str = "kv";

/// All values of an entry's `kind` field that Plimsoll defines.
///
/// Kinds that this build lacks are included, so that their entries are never skipped as foreign.
const KINDS: [&str; 8] = [
    STORE_MEMORY,
    STORE_SQL,
    STORE_KV_RAFT,
    STORE_KV_CRDT,
    DB_SQL_SQLITE,
    DB_SQL_POSTGRES,
    KV,
    SECURITY_POLICY,
];
