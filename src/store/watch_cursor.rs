//! Follows the history of a [`StateMachine`] for a watch.
//!
//! Each command that changes entries creates a *revision*. A restore from a backup starts a new
//! *epoch*, without the earlier revisions. An epoch and a revision together form a [`Version`].
//!
//! A [`WatchCursor`] scans the revisions in order, and a [`WatchFilter`] selects their events. If
//! the state machine has *compacted* (dropped) a revision that the cursor needs, the watch fails.

use super::WatchQuery;
use crate::entry::{Change, Version};
use crate::error::{Error, ErrorKind, Result};
use crate::keyspace::Keyspace;
use crate::kv::{KeyEvent, QualifiedKey, RevisionChange, StateMachine};
use crate::policy::Rights;

/// Position of a watch in the history of a state machine.
pub(crate) struct WatchCursor {
    filter: WatchFilter,
    /// Random id of the state machine when the watch started.
    ///
    /// Restoring a backup changes the id, which ends the watch.
    epoch: u64,
    /// Last revision that the watch has examined, even if it changed no watched key.
    last_scanned_revision: u64,
    /// Last version that the watch has returned, or the version after which it started.
    last_delivered_version: Option<Version>,
}

impl WatchCursor {
    /// Creates a cursor that starts after the version `query.after`. Returns an error if the state
    /// machine no longer has the changes after that version.
    pub fn new(
        machine: &StateMachine,
        keyspace: &Keyspace,
        query: &WatchQuery,
        rights: &Rights,
    ) -> Result<Self> {
        // A caller that resumes a watch passes the last version it has seen, and we start after the
        // revision number in that version. Otherwise, we start after the current revision.
        let start_after_revision = match query.after {
            Some(version) => revision_to_resume_after(machine, version)?,
            None => machine.revision(),
        };

        Ok(Self {
            filter: WatchFilter::new(keyspace, query, rights),
            // Restoring a backup changes the epoch, so we keep it to detect a restore later.
            epoch: machine.epoch(),
            last_scanned_revision: start_after_revision,
            // We've delivered nothing yet, so the caller only has the version it passed, if any.
            last_delivered_version: query.after,
        })
    }

    /// Returns a query with which a new watch continues from this cursor's position.
    #[cfg(feature = "node")]
    pub fn query(&self) -> WatchQuery {
        WatchQuery { prefix: self.filter.prefix.clone(), after: Some(self.last_scanned_version()) }
    }

    const fn last_scanned_version(&self) -> Version {
        Version::Numbered { epoch: self.epoch, revision: self.last_scanned_revision }
    }

    /// Returns the next change to a watched key, or None if the cursor has caught up.
    ///
    /// # Errors
    /// `INVALID` if the state machine no longer has the next change, or was restored from a backup.
    pub fn next(&mut self, machine: &StateMachine) -> Result<Option<Change>> {
        // Both a restore from a backup and compaction discard old changes.
        let was_restored = machine.epoch() != self.epoch;
        if was_restored {
            return Err(self.missed_changes_error());
        }
        let Some(changes) = machine.changes_after(self.last_scanned_revision) else {
            return Err(self.missed_changes_error());
        };

        for change in changes {
            self.last_scanned_revision = change.revision;
            if let Some(visible_change) = self.filter.apply(change, self.epoch) {
                self.last_delivered_version = Some(self.last_scanned_version());
                return Ok(Some(visible_change));
            }
        }
        Ok(None)
    }

    /// Returns the error for a watch whose next changes were discarded.
    ///
    /// The error includes the last version that the watch has delivered, if any.
    fn missed_changes_error(&self) -> Error {
        match self.last_delivered_version {
            Some(version) => changes_gone_error().with_detail("delivered", version.to_string()),
            None => changes_gone_error(),
        }
    }
}

/// Selects the keys that a watch reports: by keyspace, by prefix and by the caller's read permission.
pub(super) struct WatchFilter {
    keyspace: Keyspace,
    prefix: Vec<u8>,
    rights: Rights,
}

impl WatchFilter {
    pub fn new(keyspace: &Keyspace, query: &WatchQuery, rights: &Rights) -> Self {
        Self { keyspace: keyspace.clone(), prefix: query.prefix.clone(), rights: rights.clone() }
    }

    /// Returns the events of one revision that pass this filter, or None if no event passes.
    pub fn apply(&self, change: &RevisionChange, epoch: u64) -> Option<Change> {
        let matching = change.events.iter().filter(|event| self.matches(&event.key));
        let events: Vec<_> = matching.map(KeyEvent::to_event).collect();
        if events.is_empty() {
            return None;
        }
        Some(Change { revision: Version::Numbered { epoch, revision: change.revision }, events })
    }

    fn matches(&self, qualified_key: &QualifiedKey) -> bool {
        let key = qualified_key.key();
        qualified_key.keyspace() == self.keyspace.as_str()
            && key.as_bytes().starts_with(&self.prefix)
            && self.rights.may_read(key)
    }
}

/// Checks that a watch can resume after a version, and returns the revision number in the version.
///
/// # Errors
/// `INVALID` if the version belongs to another store, or if the changes after it are gone.
fn revision_to_resume_after(machine: &StateMachine, after: Version) -> Result<u64> {
    // A watch resumes with the changes that follow the version `after`. This store only has
    // numbered versions, so any other version must come from another kind of store.
    let Version::Numbered { epoch, revision } = after else {
        return Err(Error::invalid("after must be a version of this store"));
    };

    // Restoring a backup starts a new epoch and discards all earlier changes.
    if epoch != machine.epoch() {
        return Err(changes_gone_error());
    }

    // We can't resume after a revision that the store hasn't reached yet.
    if revision > machine.revision() {
        return Err(future_version_error(after));
    }

    // The store only keeps recent changes, so the ones that we need may have been compacted away.
    let is_compacted = machine.changes_after(revision).is_none();
    if is_compacted {
        return Err(changes_gone_error());
    }
    Ok(revision)
}

fn future_version_error(version: Version) -> Error {
    Error::invalid(format!("{version} is no version of this store yet"))
}

/// Returns the error for a watch that needs changes that the store no longer has.
fn changes_gone_error() -> Error {
    Error::invalid(
        "the changes after this version are no longer kept: list the keys and watch from now",
    )
    .with_detail("reason", "compacted")
}

/// Returns the error that ends a watch when its store closes.
pub(super) fn closed_error() -> Error {
    Error::new(ErrorKind::Canceled, "the store is closed")
}
