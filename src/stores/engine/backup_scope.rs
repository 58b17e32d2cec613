//! Decides which SQL stores belong into a backup. A node tells its clients by the same rule.

use crate::adapters::sql::SqliteFile;
use crate::stores::config::{EntryKind, RegistryEntry, SqlStoreEntry};

/// File of the cache that the Python package keeps for Django.
pub(crate) const DJANGO_CACHE: &str = "django-cache.db";

pub(crate) const DJANGO_CACHE_REASON: &str =
    "which is Django's cache: a restored cache would revive sessions after their logout";

/// Returns why no backup ever contains an SQL store, or None if the store belongs into it.
pub(super) fn reason_to_leave_out(
    entries: &[RegistryEntry],
    store: &SqlStoreEntry,
) -> Option<&'static str> {
    let database = entries.iter().find(|entry| entry.id() == store.database())?;
    let EntryKind::SqliteDatabase(options) = database.kind() else { return None };
    match &options.file {
        SqliteFile::Memory => Some("which is in memory"),
        SqliteFile::Path(file) if file.ends_with(DJANGO_CACHE) => Some(DJANGO_CACHE_REASON),
        SqliteFile::Path(_) => None,
    }
}
