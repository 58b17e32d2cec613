//! Builder for configurations in Rust.
//!
//! The builder writes each entry as YAML nodes and passes them to the reader of YAML files. The position in an error
//! message is that of the Rust call that added the entry.
//!
//! The builder does not replace variables: `${env:NAME}` in a string stays as it is.

use std::cell::RefCell;
use std::panic::Location;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::cluster::{self, ClusterOptions};
use super::crdt_store::{self, CrdtStoreOptions};
use super::entry::{self, Parsed};
use super::entry_id::{self, EntryId};
use super::fields::{Context, Fields};
use super::kv;
use super::load::Config;
use super::nodes::YamlMapping;
use super::policy;
#[cfg(feature = "postgres")]
use super::postgres;
use super::problem::{FieldPath, Origin, Problem};
use super::raft_store::{self, RaftStoreOptions};
use super::source;
#[cfg(feature = "sql")]
use super::sql;
use super::suggest::did_you_mean;
#[cfg(feature = "postgres")]
use crate::adapters::sql::PostgresOptions;
#[cfg(feature = "sql")]
use crate::adapters::sql::{Identifier, SqliteOptions};
use crate::core::policy::Policy;
use crate::core::types::error::Result;
use crate::stores::store::MemoryOptions;
#[cfg(feature = "sql")]
use crate::stores::store::SqlOptions;

/// Builder for a [`Config`]; [`Config::builder`] creates one. Ids have the form `namespace:name`.
///
/// [`ConfigBuilder::build`] checks the entries; the other methods check nothing.
///
/// ```
/// # #[cfg(feature = "sql")] {
/// use plimsoll::Config;
/// use plimsoll::sql::{Identifier, SqliteFile, SqliteOptions};
/// use plimsoll::store::{MemoryOptions, SqlOptions};
///
/// let table = SqlOptions { create_table: true, ..SqlOptions::new(Identifier::new("records")?) };
/// let config = Config::builder()
///     .folder("/srv/app")
///     .memory("app:cache", MemoryOptions { max_size: 1_000, ..Default::default() })
///     .sqlite("app:database", SqliteOptions::new(SqliteFile::Path("records.db".into())))
///     .sql_store("app:records", "app:database", table)
///     .auto_start("app:records")
///     .build()?;
/// assert_eq!(config.entries().len(), 3);
///
/// let wrong = Config::builder().kv("app:kv", "app:cash").build().unwrap_err();
/// assert!(wrong.message().ends_with("entries[0].store: there is no entry app:cash (it has to be a store)"));
/// # }
/// # Ok::<(), plimsoll::error::Error>(())
/// ```
#[derive(Clone, Debug)]
#[must_use = "a builder makes nothing before build"]
pub struct ConfigBuilder {
    folder: PathBuf,
    entries: Vec<NewEntry>,
    clusters: Vec<(ClusterOptions, CallSite)>,
    auto_starts: Vec<(String, CallSite)>,
}

/// Position of a call to a method of the builder.
type CallSite = &'static Location<'static>;

/// Entry as passed to the builder, not checked yet.
#[derive(Clone, Debug)]
struct NewEntry {
    id: String,
    kind: Kind,
    call_site: CallSite,
}

#[derive(Clone, Debug)]
enum Kind {
    Memory(MemoryOptions),
    Policy(Policy),
    Kv {
        store: String,
    },
    RaftStore(RaftStoreOptions),
    CrdtStore(CrdtStoreOptions),
    #[cfg(feature = "sql")]
    Sqlite(SqliteOptions),
    #[cfg(feature = "sql")]
    SqlStore {
        database: String,
        options: SqlOptions,
        version_column: Option<Identifier>,
    },
    #[cfg(feature = "postgres")]
    Postgres(Box<PostgresOptions>),
}

impl Config {
    /// Returns a builder for a configuration in Rust. It has the same checks as YAML text.
    pub fn builder() -> ConfigBuilder {
        ConfigBuilder {
            folder: PathBuf::new(),
            entries: Vec::new(),
            clusters: Vec::new(),
            auto_starts: Vec::new(),
        }
    }
}

impl ConfigBuilder {
    /// Sets the base folder for relative paths. The default is the working directory.
    pub fn folder(mut self, folder: impl AsRef<Path>) -> Self {
        folder.as_ref().clone_into(&mut self.folder);
        self
    }

    /// Makes this process a node of a cluster, like the section `cluster` with `enabled: true`.
    #[track_caller]
    pub fn cluster(mut self, options: ClusterOptions) -> Self {
        self.clusters.push((options, Location::caller()));
        self
    }

    /// Adds a `store.memory`, which keeps its data in the memory of the process.
    #[track_caller]
    pub fn memory(self, id: &str, options: MemoryOptions) -> Self {
        self.add(id, Kind::Memory(options))
    }

    /// Adds a `db.sql.sqlite`, an SQLite database for [`ConfigBuilder::sql_store`].
    #[cfg(feature = "sql")]
    #[track_caller]
    pub fn sqlite(self, id: &str, options: SqliteOptions) -> Self {
        self.add(id, Kind::Sqlite(options))
    }

    /// Adds a `db.sql.postgres`, a PostgreSQL database for [`ConfigBuilder::sql_store`].
    #[cfg(feature = "postgres")]
    #[track_caller]
    pub fn postgres(self, id: &str, options: PostgresOptions) -> Self {
        self.add(id, Kind::Postgres(Box::new(options)))
    }

    /// Adds a `store.sql`. `database` is the id of the database entry that has its table.
    #[cfg(feature = "sql")]
    #[track_caller]
    pub fn sql_store(self, id: &str, database: &str, options: SqlOptions) -> Self {
        self.add(
            id,
            Kind::SqlStore { database: database.to_owned(), options, version_column: None },
        )
    }

    /// Adds a `store.sql` with a `version_column_name`, for conditional writes, transactions and locks.
    #[cfg(feature = "sql")]
    #[track_caller]
    pub fn versioned_sql_store(
        self,
        id: &str,
        database: &str,
        options: SqlOptions,
        version_column: Identifier,
    ) -> Self {
        let version_column = Some(version_column);
        self.add(id, Kind::SqlStore { database: database.to_owned(), options, version_column })
    }

    /// Adds a store that is replicated with Raft (`store.kv.raft`). Requires [`ConfigBuilder::cluster`].
    #[track_caller]
    pub fn raft_store(self, id: &str, options: RaftStoreOptions) -> Self {
        self.add(id, Kind::RaftStore(options))
    }

    /// Adds a store that is replicated as a CRDT (`store.kv.crdt`). Requires [`ConfigBuilder::cluster`].
    #[track_caller]
    pub fn crdt_store(self, id: &str, options: CrdtStoreOptions) -> Self {
        self.add(id, Kind::CrdtStore(options))
    }

    /// Selects the store that holds the data of the `KV` API. `store` is the id of that store.
    #[track_caller]
    pub fn kv(self, id: &str, store: &str) -> Self {
        self.add(id, Kind::Kv { store: store.to_owned() })
    }

    /// Adds a `security.policy`. As soon as there is a policy, actions that no policy allows are denied.
    #[track_caller]
    pub fn policy(self, id: &str, policy: Policy) -> Self {
        self.add(id, Kind::Policy(policy))
    }

    /// Makes the engine open the store or database with this id at startup, instead of at its first use.
    #[track_caller]
    pub fn auto_start(mut self, id: &str) -> Self {
        self.auto_starts.push((id.to_owned(), Location::caller()));
        self
    }

    /// Checks the entries and returns the configuration.
    ///
    /// # Errors
    /// `INVALID` with every problem, as for [`Config::load`]. The position of a problem is that of the call that added
    /// the entry.
    pub fn build(self) -> Result<Config> {
        // Entries and cluster options are written as YAML and read back, so that Rust and YAML have the same checks.
        let mut config = Config::default();
        let mut problems = Vec::new();
        let folder = source::absolute(&self.folder);
        for (index, entry) in self.entries.iter().enumerate() {
            let path = FieldPath::default().field("entries").item(index);
            let auto_start = self.auto_starts.iter().any(|(id, _)| *id == entry.id);
            config.add(entry.read(&folder, path, auto_start, &mut problems));
        }
        for (options, call_site) in &self.clusters {
            let origin = origin(call_site, FieldPath::default().field("cluster"));
            let mut yaml = YamlMapping::new((*call_site).into());
            cluster::write(options, &mut yaml);
            read_yaml(yaml, &origin, &folder, &mut problems, |fields| config.read_cluster(fields));
        }
        for (id, call_site) in &self.auto_starts {
            problems.extend(self.check_auto_start(id, call_site));
        }
        config.checked(problems)
    }

    #[track_caller]
    fn add(mut self, id: &str, kind: Kind) -> Self {
        self.entries.push(NewEntry { id: id.to_owned(), kind, call_site: Location::caller() });
        self
    }

    /// Returns a problem if `auto_start` was called with an id that no entry has.
    fn check_auto_start(&self, id: &str, call_site: CallSite) -> Option<Problem> {
        if self.entries.iter().any(|entry| entry.id == id) {
            return None;
        }
        let suggestion = did_you_mean(id, self.entries.iter().map(|entry| entry.id.as_str()));
        let path = FieldPath::default().field("auto_start");
        Some(Problem::new(origin(call_site, path), format!("there is no entry {id}{suggestion}")))
    }
}

impl NewEntry {
    /// Converts the builder's entry to YAML nodes and validates them. Returns None after adding to `problems`.
    fn read(
        &self,
        folder: &Path,
        path: FieldPath,
        auto_start: bool,
        problems: &mut Vec<Problem>,
    ) -> Option<Parsed> {
        let origin = origin(self.call_site, path);
        let (namespace, name) = self.split_id(&origin, problems);

        // Write the entry as YAML and read it back, so that Rust and YAML share their checks.
        let yaml = self.to_yaml(name, auto_start);
        let parsed = read_yaml(yaml, &origin, folder, problems, |fields| {
            entry::read(fields, namespace, entry::Skip::None)
        });
        // YAML can't express the clock of a `store.sql`.
        parsed.map(|parsed| self.with_clock(parsed))
    }

    /// Splits the id into namespace and name. Returns None for a missing or invalid namespace, and reports it.
    fn split_id(&self, origin: &Origin, problems: &mut Vec<Problem>) -> (Option<&str>, &str) {
        let mut report = |field: &str, error| {
            let origin = Origin { path: origin.path.field(field), ..origin.clone() };
            problems.push(Problem { origin, error });
        };
        let Some((namespace, name)) = self.id.split_once(':') else {
            report("id", EntryId::parse(&self.id).expect_err("an id needs a colon"));
            // Continue with a placeholder name, to report the problems of the other fields too.
            return (None, "unnamed");
        };
        if let Err(error) = entry_id::check_part("namespace", namespace) {
            report("namespace", error);
            return (None, name);
        }
        (Some(namespace), name)
    }

    fn to_yaml(&self, name: &str, auto_start: bool) -> YamlMapping {
        let mut yaml = YamlMapping::new(self.call_site.into());
        yaml.add_text("name", name);
        yaml.add_text("kind", self.kind.name());
        let mut lifecycle = yaml.new_section();
        lifecycle.add_unquoted("auto_start", auto_start);
        yaml.add_mapping("lifecycle", lifecycle);
        self.kind.write_options(&mut yaml);
        yaml
    }

    fn with_clock(&self, parsed: Parsed) -> Parsed {
        match (parsed, &self.kind) {
            #[cfg(feature = "sql")]
            (Parsed::Entry(mut entry), Kind::SqlStore { options, .. }) => {
                entry.set_clock(options.clock.clone());
                Parsed::Entry(entry)
            }
            (parsed, _) => parsed,
        }
    }
}

impl Kind {
    const fn name(&self) -> &'static str {
        match self {
            Self::Memory(_) => entry::STORE_MEMORY,
            Self::Policy(_) => entry::SECURITY_POLICY,
            Self::Kv { .. } => entry::KV,
            Self::RaftStore(_) => entry::STORE_KV_RAFT,
            Self::CrdtStore(_) => entry::STORE_KV_CRDT,
            #[cfg(feature = "sql")]
            Self::Sqlite(_) => entry::DB_SQL_SQLITE,
            #[cfg(feature = "sql")]
            Self::SqlStore { .. } => entry::STORE_SQL,
            #[cfg(feature = "postgres")]
            Self::Postgres(_) => entry::DB_SQL_POSTGRES,
        }
    }

    fn write_options(&self, yaml: &mut YamlMapping) {
        match self {
            Self::Memory(options) => entry::write_memory(options, yaml),
            Self::Policy(policy) => policy::write(policy, yaml),
            Self::Kv { store } => kv::write(store, yaml),
            Self::RaftStore(options) => raft_store::write(options, yaml),
            Self::CrdtStore(options) => crdt_store::write(options, yaml),
            #[cfg(feature = "sql")]
            Self::Sqlite(options) => sql::write_sqlite(options, yaml),
            #[cfg(feature = "sql")]
            Self::SqlStore { database, options, version_column } => {
                sql::write_store(database, options, version_column.as_ref(), yaml)
            }
            #[cfg(feature = "postgres")]
            Self::Postgres(options) => postgres::write(options, yaml),
        }
    }
}

/// Passes a mapping that the builder has generated to `read_fields`, and collects the reported problems.
fn read_yaml<T>(
    yaml: YamlMapping,
    origin: &Origin,
    folder: &Path,
    problems: &mut Vec<Problem>,
    read_fields: impl FnOnce(Fields<'_>) -> T,
) -> T {
    // YAML is text, so report file paths that are not UTF-8 separately.
    for dotted_name in &yaml.fields_with_non_utf8_path {
        let field_path =
            dotted_name.split('.').fold(origin.path.clone(), |path, name| path.field(name));
        let origin = Origin { path: field_path, ..origin.clone() };
        problems.push(Problem::new(origin, "the path is not UTF-8; rename it"));
    }
    let node = yaml.finish();
    let context = Context {
        file: &origin.file,
        folder,
        // Strings from Rust are used as they are: `${env:NAME}` is no variable in them.
        environment: None,
        problems: RefCell::default(),
    };
    let fields = Fields::new(&context, &node, origin.path.clone()).expect("the node is a mapping");
    let value = read_fields(fields);
    problems.extend(context.problems.into_inner());
    value
}

fn origin(call_site: CallSite, path: FieldPath) -> Origin {
    let file: Arc<str> = call_site.file().into();
    Origin { file, position: Some(call_site.into()), path }
}
