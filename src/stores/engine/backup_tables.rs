//! Finds the SQL stores and the file of `KV` that belong into a backup, and reads their rows.
//!
//! All rows are read before the backup's first byte is written. A store that can't be read therefore
//! fails the backup before it has touched its target.

use std::path::Path;

use super::backup::{Contents, KV_NAME, Selection, TableCopy, with_remedy};
use super::backup_scope::reason_to_leave_out;
use super::resources::{Databases, create_databases};
use crate::adapters::sql::payload::JsonColumn;
use crate::adapters::sql::{SqliteFile, SqliteNamespaces};
use crate::core::kv_api::Backend as _;
use crate::core::policy::Rights;
use crate::core::types::clock::Clock as _;
use crate::core::types::entry::ListQuery;
use crate::core::types::error::Result;
use crate::network::node::{SqlTable, TableKind};
use crate::stores::config::{Config, EntryKind, SqlStoreEntry};
use crate::stores::store::RawWallClock;

impl Contents {
    pub(super) async fn add_tables(
        &mut self,
        config: &Config,
        selection: &Selection,
    ) -> Result<()> {
        self.add_sql_stores(config, selection).await?;
        // A folder that is named without a configuration may be that of the built-in stores.
        if let Some(folder) = super::lone_folder(config).filter(|_| config.has_any_store) {
            self.add_sql_stores(&Config::builtin_records_in(folder), selection).await?;
            self.unwritten.clear();
        }
        self.files.extend(selection.kv_file.iter().flat_map(|file| file.canonicalize()));
        match &selection.kv_file {
            Some(file) if config.kv().is_none() && !selection.excludes(KV_NAME) => {
                self.add_kv_file(file).await
            }
            _ => Ok(()),
        }
    }

    /// Reads the SQL stores of a configuration, and notes those that stay out.
    async fn add_sql_stores(&mut self, config: &Config, selection: &Selection) -> Result<()> {
        for entry in config.entries() {
            if let EntryKind::SqliteDatabase(options) = entry.kind()
                && let SqliteFile::Path(file) = &options.file
            {
                self.files.extend(file.canonicalize());
            }
        }
        // With connections of its own, a long backup takes none from the program.
        let databases = create_databases(config);
        let result = self.read_stores(config, &databases, selection).await;
        for database in databases.values() {
            database.close().await;
        }
        result
    }

    async fn read_stores(
        &mut self,
        config: &Config,
        databases: &Databases,
        selection: &Selection,
    ) -> Result<()> {
        let mut stores = Vec::new();
        for entry in config.entries() {
            let EntryKind::SqlStore(store) = entry.kind() else { continue };
            let id = entry.id().as_str();
            match reason_to_leave_out(config.entries(), store) {
                Some(reason) => self.leave_out(id, reason),
                None if selection.excludes(id) => self.leave_out(id, "as --without says"),
                None => stores.push((id, store)),
            }
        }

        // Several stores can share their rows, which a restore can write only once. Of those, one
        // with versions must be saved, so that the restore renews them.
        stores.sort_by_key(|(_, store)| !store.has_versions());
        for (position, (id, store)) in stores.iter().enumerate() {
            self.sql_stores.push((*id).to_owned());
            if stores[..position].iter().any(|(_, other)| share_rows(store, other)) {
                continue;
            }
            let opened = store.without_cleanup().store_in(databases[store.database()].clone());
            let moment = opened.moment(&ListQuery::new(), &Rights::unrestricted()).await;
            let Some(moment) = moment.map_err(|error| with_remedy(error, id))? else {
                self.unwritten.push((*id).to_owned());
                continue;
            };
            let kind = TableKind::Sql(SqlTable {
                id: (*id).to_owned(),
                name: store.options().table.parts().1.to_owned(),
                is_jsonb: moment.column == JsonColumn::Jsonb,
                last_revision: moment.counter.map(|counter| counter.revision),
            });
            self.tables.push(TableCopy { kind, batches: Box::new(moment.batches) });
        }
        Ok(())
    }

    /// Reads the file of `KV`, if it has ever been written.
    async fn add_kv_file(&mut self, file: &Path) -> Result<()> {
        let namespaces = SqliteNamespaces::open(file);
        let moment = namespaces.moment(RawWallClock.now()).await;
        namespaces.close().await;
        if let Some(batches) = moment.map_err(|error| with_remedy(error, KV_NAME))? {
            self.tables.push(TableCopy { kind: TableKind::Kv, batches: Box::new(batches) });
        }
        Ok(())
    }
}

fn share_rows(first: &SqlStoreEntry, second: &SqlStoreEntry) -> bool {
    first.database() == second.database()
        && first.options().table == second.options().table
        && first.options().payload_column == second.options().payload_column
}
