//! The part of `plimsoll restore` that writes SQL stores and the file of `KV`.
//!
//! A backup names no path, so it can't direct a write. Each table goes where the configuration has the
//! store with its id. Without `--config`, all other tables go into the data folder.
//!
//! All targets are checked before the first row is written, and each table is one transaction.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::adapters::sql::payload::JsonColumn;
use crate::adapters::sql::refill::Refill;
use crate::adapters::sql::{
    Database, Identifier, SqliteDatabase, SqliteFile, SqliteNamespaces, SqliteOptions, TableNames,
    Versions,
};
use crate::core::kv_api::Backend as _;
use crate::core::types::error::{Error, Result};
use crate::core::types::quote::shell_path;
use crate::network::node::{RandomNumbers, SavedTable, SqlTable, TableKind, token_floor};
use crate::stores::config::{Config, EntryId, EntryKind, LuatProject};
use crate::stores::engine::backup::KV_NAME;
use crate::stores::engine::{Databases, create_databases};
use crate::stores::store::{SqlOptions, SqlStore};
use crate::tools::cli::args::RestoreArgs;
use crate::tools::cli::output::{progress, say};

/// The tables of a backup with their targets, all of which were empty.
pub(super) struct Plan {
    steps: Vec<Step>,
    databases: Vec<Database>,
}

struct Step {
    /// Id of the store, or `kv`.
    name: String,
    target: Target,
    /// Where the user finds the rows, if the configuration does not lead to them.
    note: Option<String>,
}

enum Target {
    Sql { store: Box<SqlStore>, refill: Refill },
    Kv { file: Arc<SqliteNamespaces>, batches: Vec<Bytes> },
}

/// Finds the targets of tables.
struct Planner<'a> {
    args: &'a RestoreArgs,
    config: &'a Config,
    configured: Databases,
    /// Databases in the data folder, for the stores that the configuration lacks.
    added: Vec<Database>,
}

impl Plan {
    /// Finds and checks the target of each table. Writes nothing.
    pub(super) async fn new(
        args: &RestoreArgs,
        config: &Config,
        tables: Vec<SavedTable>,
    ) -> Result<Self> {
        let is_known = |name: &str| {
            let is_sql = matches!(config.entry(name), Some(entry) if matches!(entry.kind(), EntryKind::SqlStore(_)));
            name == KV_NAME || is_sql || tables.iter().any(|table| name_of(table) == name)
        };
        if let Some(name) = args.without.iter().find(|name| !is_known(name)) {
            return Err(Error::invalid(format!(
                "--without {name}: the backup has no such SQL store; name one of them, or {KV_NAME}"
            )));
        }

        let configured = create_databases(config);
        let mut planner = Planner { args, config, configured, added: Vec::new() };
        let mut steps = Vec::new();
        for table in tables {
            let name = name_of(&table).to_owned();
            if args.without.contains(&name) {
                continue;
            }
            let step = planner.step(table).await.map_err(|error| {
                error.context(format_args!("{name} can't be restored (--without {name} skips it)"))
            })?;
            steps.extend(step);
        }
        let databases = planner.configured.into_values().chain(planner.added).collect();
        Ok(Self { steps, databases })
    }

    /// Writes the tables. After a failure, the error says how to continue.
    pub(super) async fn write(self) -> Result<()> {
        let mut done = String::new();
        let mut result = Ok(());
        for Step { name, target, note } in self.steps {
            result = target.write().await.map_err(|error| {
                error.context(format_args!(
                    "{name} is not restored (remove the cause, and repeat the command{done})"
                ))
            });
            if result.is_err() {
                break;
            }
            say!("{name}: restored{}", note.unwrap_or_default());
            done += &format!("{} --without {name}", if done.is_empty() { " with" } else { "" });
        }
        for database in self.databases {
            database.close().await;
        }
        result
    }
}

impl Target {
    async fn write(self) -> Result<()> {
        match self {
            Self::Sql { store, refill } => store.table_for_restore().await?.refill(refill).await,
            Self::Kv { file, batches } => {
                let result = file.refill(batches).await;
                file.close().await;
                result
            }
        }
    }
}

impl Planner<'_> {
    /// Returns the step for a table, or None if the table has neither rows nor a target.
    async fn step(&mut self, SavedTable { kind, batches }: SavedTable) -> Result<Option<Step>> {
        match kind {
            TableKind::Sql(table) => self.sql_step(table, batches).await,
            TableKind::Kv if batches.is_empty() => Ok(None),
            TableKind::Kv => self.kv_step(batches).await.map(Some),
        }
    }

    async fn sql_step(&mut self, table: SqlTable, batches: Vec<Bytes>) -> Result<Option<Step>> {
        let mut note = None;
        let store = match self.config.entry(&table.id).map(|entry| entry.kind()) {
            Some(EntryKind::SqlStore(store)) => {
                let database = self.configured[store.database()].clone();
                if matches!(&database, Database::Sqlite(sqlite) if sqlite.is_in_memory()) {
                    return Err(Error::invalid("its database is in memory; configure a file"));
                }
                store.without_cleanup().store_in(database)
            }
            _ if batches.is_empty() => {
                progress(&format!("{} is empty, and the configuration lacks it", table.id));
                return Ok(None);
            }
            _ if self.args.config.is_some() => {
                return Err(Error::invalid("the configuration has no store.sql with this id"));
            }
            _ => {
                let file = self.file_in_data_folder(&table.id)?;
                note = Some(format!(" to the table {} of {}", table.name, file.display()));
                self.store_in_file(&table, file)?
            }
        };
        store.check_empty().await?;

        let floor = token_floor(table.last_revision.unwrap_or(0), self.args.tokens.tokens_above)?;
        let refill = Refill {
            batches,
            column: if table.is_jsonb { JsonColumn::Jsonb } else { JsonColumn::Text },
            epoch: RandomNumbers::from_system().epoch.cast_signed(),
            revision: i64::try_from(floor).map_err(|_| Error::invalid("its counter is damaged"))?,
        };
        let target = Target::Sql { store: Box::new(store), refill };
        Ok(Some(Step { name: table.id, target, note }))
    }

    /// Returns the file for a store that the configuration lacks: `records.db` for `app:records`.
    fn file_in_data_folder(&self, id: &str) -> Result<PathBuf> {
        // The parts of a valid id contain no separator of paths.
        let id = EntryId::parse(id)?;
        let stem = id.as_str().trim_start_matches("app:").replace(':', ".");
        Ok(super::cluster_of(self.config)?.raft.data_dir.join(format!("{stem}.db")))
    }

    fn store_in_file(&mut self, table: &SqlTable, file: PathBuf) -> Result<SqlStore> {
        let database =
            Database::from(SqliteDatabase::open(SqliteOptions::new(SqliteFile::Path(file))));
        self.added.push(database.clone());
        let options = SqlOptions::new(Identifier::new(&table.name)?);
        let mut versions = None;
        if table.last_revision.is_some() {
            let names = TableNames {
                table: options.table.clone(),
                key: options.key_column.clone(),
                payload: options.payload_column.clone(),
                expire: options.expire_column.clone(),
            };
            versions = Some(Versions::new(&names, Identifier::new("version")?)?);
        }
        Ok(SqlStore::new(database, options, versions))
    }

    async fn kv_step(&self, batches: Vec<Bytes>) -> Result<Step> {
        if let Some(kv) = self.config.kv() {
            return Err(Error::invalid(format!(
                "the backup has the file of KV, but the configuration keeps KV in {}",
                kv.store()
            )));
        }
        let (path, note) = match &self.args.folder.data_folder {
            // The project's own file lies outside the folder.
            Some(folder) => {
                let path = folder.join(Path::new(".luat/data/kv.db"));
                let place = shell_path(&path);
                (path, format!(" to {place}; move that file into your project to use it"))
            }
            None => {
                let path = LuatProject::find(".")?.kv_file();
                let note = format!(" to {}", path.display());
                (path, note)
            }
        };
        let file = SqliteNamespaces::open(path);
        file.check_empty().await?;
        Ok(Step {
            name: KV_NAME.to_owned(),
            target: Target::Kv { file, batches },
            note: Some(note),
        })
    }
}

fn name_of(table: &SavedTable) -> &str {
    match &table.kind {
        TableKind::Sql(table) => &table.id,
        TableKind::Kv => KV_NAME,
    }
}
