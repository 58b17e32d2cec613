//! A checked configuration, ready to be opened.
//!
//! Invariant: in every [`Config`], the ids are unique, each reference leads to an entry of the right kind, and no entry
//! refers to itself through others. At most one entry is a `kv`, and `store.kv.crdt` entries with the same namespace
//! have the same `durable`. Checking this opens no store.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;

use super::cluster::{self, ClusterOptions, GrpcOptions};
use super::crdt_store::CrdtStoreOptions;
use super::entry::{self, EntryKind, Parsed, RegistryEntry, Skip, SkippedEntry};
use super::entry_id::{self, EntryId};
use super::environment::Environment;
use super::fields::{Context, Example, Fields};
use super::kv::KvEntry;
use super::problem::{self, FieldPath, Origin, Problem};
use super::references;
use super::source::{self, Source};
use super::yaml;
use crate::core::types::error::{Error, Result};

/// Options for reading a configuration.
#[derive(Clone, Debug, Default)]
pub struct LoadOptions {
    /// True to skip entries with an unknown `kind` instead of rejecting them, for files shared with other programs.
    ///
    /// This also skips a policy whose kind is unknown or misspelled, and a configuration without policies allows
    /// everything. Check [`Config::skipped`] before you open the configuration.
    pub skip_foreign_kinds: bool,
    /// Source of the variables in `${env:NAME}`.
    pub environment: Environment,
}

impl LoadOptions {
    const fn skip(&self) -> Skip {
        if self.skip_foreign_kinds { Skip::All } else { Skip::None }
    }
}

/// Validated configuration: its stores, databases and policies, and the options of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Config {
    entries: Vec<RegistryEntry>,
    /// Index in `entries` for each id.
    positions: BTreeMap<EntryId, usize>,
    skipped: Vec<SkippedEntry>,
    cluster: Option<ClusterOptions>,
    grpc: Option<GrpcOptions>,
    /// `cluster.raft.quota` in bytes: None for `auto`, and the greatest number for `off`.
    pub(crate) quota: Option<u64>,
    /// True if each valid namespace is the id of a Raft store.
    #[cfg(feature = "node")]
    pub(crate) has_any_store: bool,
    /// File and line of the `cluster` section, even if the cluster is disabled.
    cluster_origin: Option<Origin>,
}

impl Config {
    /// Reads a configuration from a YAML file, or from all `_index.yaml` files in a folder and its subfolders.
    ///
    /// # Errors
    /// `INVALID` with a list of the problems, each with its file, line, column, field and fix. The error details
    /// `file`, `line`, `column` and `field` describe the first problem.
    pub fn load(path: impl AsRef<Path>, options: LoadOptions) -> Result<Self> {
        let sources = source::read(path.as_ref()).map_err(problem::into_error)?;
        Self::from_sources(&sources, &options.environment, options.skip())
    }

    /// Reads a configuration that other programs share, and leaves out their entries.
    ///
    /// Unlike [`LoadOptions::skip_foreign_kinds`], this rejects a kind that may be a policy or a misspelling.
    #[allow(dead_code, reason = "only the command line and the server need it")]
    pub(crate) fn load_shared(path: &Path) -> Result<Self> {
        let sources = source::read(path).map_err(problem::into_error)?;
        Self::from_sources(&sources, &Environment::default(), Skip::Foreign)
    }

    /// Reads a configuration from YAML text. Relative paths in the text start at `folder`. `file_name` is the name of
    /// the text in error messages.
    ///
    /// # Errors
    /// `INVALID`, as for [`Config::load`].
    pub fn parse(
        text: &str,
        folder: impl AsRef<Path>,
        file_name: &str,
        options: LoadOptions,
    ) -> Result<Self> {
        let source = Source::new(file_name.into(), folder.as_ref(), text.to_owned());
        Self::from_sources(&[source], &options.environment, options.skip())
    }

    /// Returns the configuration that Plimsoll uses if there is no other.
    ///
    /// | id | kind | needs the feature `sql` |
    /// |---|---|---|
    /// | `app:cache` | `store.memory` | no |
    /// | `app:records` | `store.sql` | yes |
    /// | `app:deployments` | `store.kv.raft` | yes |
    /// | `app:sessions` | `store.kv.crdt` | yes |
    ///
    /// The last three keep their data in `folder/.plimsoll`. The replicated stores use a cluster of one node.
    #[must_use]
    pub fn builtin(folder: impl AsRef<Path>) -> Self {
        Self::parse(BUILTIN, folder, "built-in configuration", LoadOptions::default())
            .expect("the built-in configuration is tested")
    }

    /// Returns the built-in configuration with its SQLite file in a data folder of any name.
    #[cfg(all(feature = "node", feature = "sql"))]
    pub(crate) fn builtin_records_in(data_dir: &Path) -> Self {
        let text = BUILTIN.replace(".plimsoll/", "");
        Self::parse(&text, data_dir, "built-in configuration", LoadOptions::default())
            .expect("the built-in configuration is tested")
    }

    /// Returns the entries in the order of the files, and of their lines.
    #[must_use]
    pub fn entries(&self) -> &[RegistryEntry] {
        &self.entries
    }

    /// Returns the entry with this id, or None.
    #[must_use]
    pub fn entry(&self, id: &str) -> Option<&RegistryEntry> {
        self.positions.get(id).map(|position| &self.entries[*position])
    }

    /// Returns the configuration entry that selects the store for the Lua `KV` API, or None.
    #[must_use]
    pub fn kv(&self) -> Option<&KvEntry> {
        self.entries.iter().find_map(|entry| match entry.kind() {
            EntryKind::Kv(kv) => Some(kv),
            _ => None,
        })
    }

    /// Returns the options of the cluster, or None if the section `cluster` is missing or not enabled.
    #[must_use]
    pub fn cluster(&self) -> Option<&ClusterOptions> {
        self.cluster.as_ref()
    }

    /// Returns the section `cluster.grpc`, or None if it has no address or no cluster is enabled.
    #[must_use]
    pub fn grpc(&self) -> Option<&GrpcOptions> {
        self.grpc.as_ref()
    }

    /// Returns the entries with an unknown `kind` that [`LoadOptions::skip_foreign_kinds`] has left out.
    #[must_use]
    pub fn skipped(&self) -> &[SkippedEntry] {
        &self.skipped
    }

    #[cfg(feature = "node")]
    pub(super) fn with_any_store(cluster: ClusterOptions) -> Self {
        Self { cluster: Some(cluster), has_any_store: true, ..Self::default() }
    }

    fn from_sources(sources: &[Source], environment: &Environment, skip: Skip) -> Result<Self> {
        let mut config = Self::default();
        let mut problems = Vec::new();
        for source in sources {
            config.add_file(source, environment, skip, &mut problems);
        }
        config.checked(problems)
    }

    /// Checks for duplicates, conflicts and broken references. Returns the configuration if it has no problems.
    pub(super) fn checked(self, mut problems: Vec<Problem>) -> Result<Self> {
        problems.extend(self.duplicate_ids());
        problems.extend(self.duplicate_kv_entries());
        problems.extend(self.durability_conflicts());
        // If an entry could not be read, every reference to it would look wrong.
        if problems.is_empty() {
            problems = references::check(&self.entries, &self.skipped);
        }
        if problems.is_empty() { Ok(self) } else { Err(problem::into_error(problems)) }
    }

    pub(super) fn add(&mut self, parsed: Option<Parsed>) {
        match parsed {
            Some(Parsed::Entry(entry)) => {
                self.positions.insert(entry.id().clone(), self.entries.len());
                self.entries.push(entry);
            }
            Some(Parsed::Skipped(entry)) => self.skipped.push(entry),
            None => {}
        }
    }

    /// Adds the entries and the cluster options of a file.
    fn add_file(
        &mut self,
        source: &Source,
        environment: &Environment,
        skip: Skip,
        problems: &mut Vec<Problem>,
    ) {
        let root = match yaml::parse(&source.file, &source.text, problems) {
            Ok(Some(root)) => root,
            Ok(None) => {
                let message = "the file is empty; it needs version: \"1.0\", namespace and entries";
                return problems.push(Problem::new(Origin::for_file(&source.file), message));
            }
            Err(problem) => return problems.push(problem),
        };
        let context = Context {
            file: &source.file,
            folder: &source.folder,
            environment: Some(environment),
            problems: RefCell::default(),
        };
        if let Some(fields) = Fields::new(&context, &root, FieldPath::default()) {
            self.add_fields(fields, skip);
        }
        problems.extend(context.problems.into_inner());
    }

    fn add_fields(&mut self, mut fields: Fields<'_>, skip: Skip) {
        fields.required("version", Example("\"1.0\""), |value| match value.text()? {
            "1.0" => Ok(()),
            other => {
                Err(Error::invalid(format!("the version {other:?} is unknown; write \"1.0\"")))
            }
        });
        let namespace = fields.required("namespace", Example("app"), |value| {
            let namespace = value.text()?;
            entry_id::check_part("namespace", namespace).map(|()| namespace.to_owned())
        });
        if let Some(cluster) = fields.mapping("cluster") {
            self.read_cluster(cluster);
        }
        fields.report_if_missing("entries", Example("[]"));
        for entry in fields.mappings("entries", Example("[]")) {
            self.add(entry::read(entry, namespace.as_deref(), skip));
        }
        fields.report_unknown_fields();
    }

    /// Reads the `cluster` section. Reports a problem if the configuration already has such a section.
    pub(super) fn read_cluster(&mut self, fields: Fields<'_>) {
        match &self.cluster_origin {
            Some(first) => {
                let message = format!(
                    "this is a second section cluster, the first stands at {first}; a process is one \
                     node, so remove one of them"
                );
                fields.context.report(fields.origin.clone(), Error::invalid(message));
            }
            None => self.cluster_origin = Some(fields.origin.clone()),
        }
        (self.cluster, self.grpc, self.quota) = match cluster::read(fields) {
            Some((cluster, grpc, quota)) => (Some(cluster), grpc, quota),
            None => (None, None, None),
        };
    }

    /// Returns a problem for each entry with the id of an earlier entry.
    fn duplicate_ids(&self) -> Vec<Problem> {
        let mut first_origins: BTreeMap<&str, &Origin> = BTreeMap::new();
        let entries = self.entries.iter().map(|entry| (entry.id().as_str(), entry.origin()));
        let skipped = self.skipped.iter().map(|entry| (entry.id(), entry.origin()));
        let mut problems = Vec::new();
        for (id, origin) in entries.chain(skipped) {
            if let Some(first) = first_origins.insert(id, origin) {
                let message = format!("{id} is already defined at {first}; rename one of them");
                problems.push(Problem::new(origin.clone(), message));
            }
        }
        problems
    }

    /// Returns a problem for each `kv` entry after the first.
    fn duplicate_kv_entries(&self) -> Vec<Problem> {
        let is_kv = |entry: &&RegistryEntry| matches!(entry.kind(), EntryKind::Kv(_));
        let mut all = self.entries.iter().filter(is_kv);
        let Some(first) = all.next() else {
            return Vec::new();
        };
        let problem = |entry: &RegistryEntry| {
            let (id, origin) = (entry.id(), first.origin());
            let message = format!(
                "{id} is a second entry of kind kv, the first stands at {origin}; KV has one \
                 store, so remove one of them"
            );
            Problem::new(entry.origin().clone(), message)
        };
        all.map(problem).collect()
    }

    /// Returns a problem for each CRDT store that disagrees on `durable` with the first store of the same keyspace.
    fn durability_conflicts(&self) -> Vec<Problem> {
        let mut first_store_by_keyspace = BTreeMap::new();
        let stores = self.entries.iter().filter_map(|entry| match entry.kind() {
            EntryKind::CrdtStore(options) => Some((entry, options)),
            _ => None,
        });
        let mut problems = Vec::new();
        for (entry, CrdtStoreOptions { keyspace, durable }) in stores {
            // The first store of a keyspace decides whether the keyspace is durable.
            let (first, first_durable) =
                *first_store_by_keyspace.entry(keyspace).or_insert((entry, *durable));
            if first_durable != *durable {
                let (id, first_id, place) = (entry.id(), first.id(), first.origin());
                let message = format!(
                    "{id} sets durable: {durable} for the namespace {keyspace}, but {first_id} at \
                     {place} sets durable: {first_durable}; make them the same, or give one of \
                     them another namespace"
                );
                problems.push(Problem::new(entry.origin().clone(), message));
            }
        }
        problems
    }
}

#[cfg(feature = "sql")]
const BUILTIN: &str = include_str!("builtin.yaml");

#[cfg(not(feature = "sql"))]
const BUILTIN: &str =
    "{version: \"1.0\", namespace: app, entries: [{name: cache, kind: store.memory}]}";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builtin_configuration_has_the_expected_stores() {
        let config = Config::builtin("folder");
        assert!(config.entry("app:cache").is_some_and(|entry| entry.kind().is_store()));
        for id in ["app:records", "app:deployments", "app:sessions"] {
            assert_eq!(config.entry(id).is_some(), cfg!(feature = "sql"));
        }
    }
}
