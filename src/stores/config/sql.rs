//! The kinds `store.sql` and `db.sql.sqlite`. The module `postgres` has `db.sql.postgres`.

use std::path::Path;
use std::time::Duration;

use super::entry_id::{EntryId, Reference, Wanted};
use super::fields::{Example, FieldValue, Fields};
use super::nodes::YamlMapping;
use crate::adapters::sql::{
    Database, Identifier, SqliteFile, SqliteOptions, Synchronous, TableNames, Versions,
};
use crate::core::types::error::{Error, Result};
use crate::stores::store::{SqlOptions, SqlStore};

/// Entry of the kind `store.sql`: a store in a database table.
#[derive(Clone, Debug)]
pub struct SqlStoreEntry {
    pub(super) database: Reference,
    pub(super) options: SqlOptions,
    versions: Option<Box<Versions>>,
}

impl SqlStoreEntry {
    /// Returns the id of the database entry.
    #[must_use]
    pub fn database(&self) -> &EntryId {
        &self.database.target
    }

    /// Returns the options of the table.
    #[must_use]
    pub fn options(&self) -> &SqlOptions {
        &self.options
    }

    #[cfg(feature = "node")]
    pub(crate) const fn has_versions(&self) -> bool {
        self.versions.is_some()
    }

    /// Returns the entry of a store that deletes no rows in the background.
    #[cfg(feature = "node")]
    pub(crate) fn without_cleanup(&self) -> Self {
        let options = SqlOptions { cleanup_interval: None, ..self.options.clone() };
        Self { options, ..self.clone() }
    }

    /// Returns the store, whose table is not open yet.
    pub(crate) fn store_in(&self, database: Database) -> SqlStore {
        SqlStore::new(database, self.options.clone(), self.versions.as_deref().cloned())
    }
}

/// Reads the options of an SQL store. Returns None if a required field is missing or invalid.
pub(super) fn read_store(fields: &mut Fields<'_>) -> Option<SqlStoreEntry> {
    // Reading continues after a problem, so that the problems of all fields are reported.
    let database = Reference::read(fields, "database", Example("app:database"), Wanted::Database);
    let names = read_names(fields);
    let versions = fields.optional("version_column_name", |value| {
        let column = Identifier::new(value.text()?)?;
        names.as_ref().map(|names| Versions::new(names, column).map(Box::new)).transpose()
    });
    let cleanup_interval = fields.optional("cleanup_interval", |value| value.interval()).flatten();
    let create_table = fields.optional("create_table", |value| value.boolean());
    let TableNames { table, key, payload, expire } = names?;
    let options = SqlOptions {
        key_column: key,
        payload_column: payload,
        expire_column: expire,
        cleanup_interval,
        create_table: create_table.unwrap_or(false),
        ..SqlOptions::new(table)
    };
    Some(SqlStoreEntry { database: database?, options, versions: versions.flatten() })
}

/// Writes the options of an SQL store as YAML fields. The option `clock` has no YAML form.
pub(super) fn write_store(
    database: &str,
    options: &SqlOptions,
    version_column: Option<&Identifier>,
    yaml: &mut YamlMapping,
) {
    yaml.add_text("database", database);
    yaml.add_text("table_name", options.table.as_str());
    yaml.add_text("id_column_name", options.key_column.as_str());
    yaml.add_text("payload_column_name", options.payload_column.as_str());
    yaml.add_text("expire_column_name", options.expire_column.as_str());
    if let Some(column) = version_column {
        yaml.add_text("version_column_name", column.as_str());
    }
    yaml.add_interval("cleanup_interval", options.cleanup_interval);
    yaml.add_unquoted("create_table", options.create_table);
}

fn read_names(fields: &mut Fields<'_>) -> Option<TableNames> {
    let table = fields.required("table_name", Example("kv_store"), |value| {
        Identifier::with_schema(value.text()?)
    });
    let default = |name| Identifier::new(name).expect("the defaults are names");
    let (mut key, mut payload, mut expire) =
        (default("key"), default("value"), default("expires_at"));
    let mut last_configured_field = None;
    for (field, column) in [
        ("id_column_name", &mut key),
        ("payload_column_name", &mut payload),
        ("expire_column_name", &mut expire),
    ] {
        if let Some(name) = fields.optional(field, |value| Identifier::new(value.text()?)) {
            *column = name;
            last_configured_field = Some(field);
        }
    }
    let names = TableNames { table: table?, key, payload, expire };
    // The default column names are distinct, so blame a duplicate on a configured field.
    if let (Err(error), Some(name)) = (names.check(), last_configured_field) {
        let message = format!("{}; rename one of them", error.message());
        fields.report(name, Error::invalid(message));
    }
    Some(names)
}

/// Reads the options of an SQLite database. Returns None if `file` is missing or invalid.
pub(super) fn read_sqlite(fields: &mut Fields<'_>) -> Option<SqliteOptions> {
    let file = fields.required("file", Example("records.db"), sqlite_file);
    let synchronous = fields.optional("synchronous", |value| match value.text()? {
        "full" => Ok(Synchronous::Full),
        "normal" => Ok(Synchronous::Normal),
        other => Err(Error::invalid(format!("{other:?} is unknown; write full or normal"))),
    });
    let busy_timeout = fields.optional("busy_timeout", |value| match value.duration()? {
        timeout if timeout > BUSY_TIMEOUT_MAX => {
            Err(Error::invalid(format!("{} is too long; write 24h or less", value.text()?)))
        }
        timeout => Ok(timeout),
    });
    let default = SqliteOptions::new(file?);
    Some(SqliteOptions {
        synchronous: synchronous.unwrap_or(default.synchronous),
        busy_timeout: busy_timeout.unwrap_or(default.busy_timeout),
        file: default.file,
    })
}

/// Writes the fields of a `db.sql.sqlite`.
pub(super) fn write_sqlite(options: &SqliteOptions, yaml: &mut YamlMapping) {
    match &options.file {
        SqliteFile::Memory => yaml.add_text("file", MEMORY),
        // Without a folder, the name of this file would mean a database in memory.
        SqliteFile::Path(file) if file == Path::new(MEMORY) => {
            yaml.add_path("file", &Path::new(".").join(file));
        }
        SqliteFile::Path(file) => yaml.add_path("file", file),
    }
    let synchronous = match options.synchronous {
        Synchronous::Full => "full",
        Synchronous::Normal => "normal",
    };
    yaml.add_text("synchronous", synchronous);
    yaml.add_duration("busy_timeout", options.busy_timeout);
}

fn sqlite_file(value: &FieldValue<'_>) -> Result<SqliteFile> {
    let path = value.text()?;
    if path == MEMORY {
        return Ok(SqliteFile::Memory);
    }
    let wrong = match path {
        "" => "the path is empty; write a path, or ':memory:'".to_owned(),
        _ if path.contains('\0') => "the path has a NUL character; remove it".to_owned(),
        _ if path.starts_with('~') => format!(
            "{path:?} starts with ~, which does not stand for the home folder; write \
             ${{env:HOME}}, or ./~ for a file of that name"
        ),
        _ => return Ok(SqliteFile::Path(value.folder.join(path))),
    };
    Err(Error::invalid(wrong))
}

/// Path that means a database in memory.
const MEMORY: &str = ":memory:";

/// Maximum `busy_timeout`. SQLite stores the timeout as a 32-bit number of milliseconds.
const BUSY_TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);
