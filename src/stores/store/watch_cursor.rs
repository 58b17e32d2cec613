//! Follows the history of a [`StateMachine`] for a watch.
//!
//! Each command that changes entries creates a *revision*. A restore from a backup starts a new
//! *epoch*, without the earlier revisions. An epoch and a revision together form a [`Version`].
//!
//! A [`WatchCursor`] scans the revisions in order, and a [`WatchFilter`] selects their events. If
//! the state machine has *compacted* (dropped) a revision that the cursor needs, the watch fails.

use std::task::{Poll, Waker};

use super::WatchQuery;
use super::wall_time::WithDeadlines as _;
use crate::core::kv::{QualifiedKey, RevisionChange, StateMachine, Subscription};
use crate::core::policy::Rights;
use crate::core::types::entry::{Change, Version};
use crate::core::types::error::{Error, ErrorKind, Result};
use crate::core::types::keyspace::Keyspace;

/// Position of a watch in the history of a state machine.
pub(crate) struct WatchCursor {
    filter: WatchFilter,
    /// Epoch of the state machine when the watch started.
    ///
    /// The epoch is a random number that changes when a backup is restored. Such a change ends the
    /// watch.
    epoch: u64,
    /// Last revision that the watch has examined. Revisions that changed no watched key count too.
    last_scanned_revision: u64,
    /// Version of the last change that the watch has returned.
    ///
    /// Before the first change, this is the version from which the caller asked to resume, if any.
    last_delivered_version: Option<Version>,
    /// None if the watch polls, and scans every change itself.
    pub subscription: Option<Subscription>,
}

impl WatchCursor {
    /// Creates the cursor for a new watch, at the version from which `query` resumes, or else at
    /// the present.
    ///
    /// Fails if the state machine has already discarded the changes since that version.
    pub fn new(
        machine: &StateMachine,
        keyspace: &Keyspace,
        query: &WatchQuery,
        rights: &Rights,
    ) -> Result<Self> {
        // A resumed watch starts after the last version it has seen. A new watch starts now.
        let start_after_revision = match query.after {
            Some(version) => revision_to_resume_after(machine, version)?,
            None => machine.revision(),
        };

        Ok(Self {
            filter: WatchFilter::new(keyspace, query, rights),
            epoch: machine.epoch(), // A different epoch later means that a backup was restored.
            last_scanned_revision: start_after_revision,
            last_delivered_version: query.after,
            subscription: None,
        })
    }

    pub fn last_scanned_version(&self) -> Version {
        Version::Numbered { epoch: self.epoch, revision: self.revision_after_skip() }
    }

    fn revision_after_skip(&self) -> u64 {
        let scanned = self.last_scanned_revision;
        self.subscription.as_ref().map_or(scanned, |it| it.skip(scanned))
    }

    /// Is ready when [`Self::next`] may have a change again. Fails with `CANCELED` if none can follow.
    pub fn poll_changed(&self, waker: Option<&Waker>) -> Poll<Result<()>> {
        let Some(subscription) = &self.subscription else { return Poll::Ready(Ok(())) };
        let has_more = subscription.rest(self.last_scanned_revision, waker);
        has_more.map(|has_more| has_more.then_some(()).ok_or_else(closed_error))
    }

    /// Returns the next change to a watched key, or None if there is no new change yet.
    ///
    /// # Errors
    /// Fails with `INVALID` if changes that the watch has not seen were discarded, either because
    /// they were too old or because a backup was restored.
    pub fn next(&mut self, machine: &StateMachine) -> Result<Option<Change>> {
        // Restoring a backup changes the epoch, and discards all earlier changes.
        let was_restored = machine.epoch() != self.epoch;
        if was_restored {
            return Err(missed_changes_error(self.last_delivered_version));
        }

        self.last_scanned_revision = self.revision_after_skip();

        // Only recent changes are kept. We get None if some that we need were already discarded.
        let Some(changes) = machine.changes_after(self.last_scanned_revision) else {
            return Err(missed_changes_error(self.last_delivered_version));
        };

        for change in changes {
            self.last_scanned_revision = change.revision;
            if let Some(visible_change) = self.filter.apply(change, self.epoch) {
                self.last_delivered_version = Some(visible_change.revision);
                return Ok(Some(visible_change.in_wall_time(|| machine.lag_ms())));
            }
        }
        _ = self.poll_changed(None);
        Ok(None)
    }
}

/// Returns the error for a watch that has missed changes, because the store has discarded them.
pub(super) fn missed_changes_error(delivered: Option<Version>) -> Error {
    match delivered {
        Some(version) => changes_gone_error().with_detail("delivered", version.to_string()),
        None => changes_gone_error(),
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

    /// Filters the key changes of one command, and converts them for the watcher. Returns None if
    /// none remain.
    ///
    /// `epoch` is the state machine's random id, which becomes part of the change's version.
    pub fn apply(&self, change: &RevisionChange, epoch: u64) -> Option<Change> {
        let matching = change.events.iter().filter(|event| self.matches(&event.key));
        let events = Vec::from_iter(matching.map(|event| event.to_event()));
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

/// Validates the version from which a watch resumes, and returns its revision.
///
/// A version consists of the state machine's random id and a revision, which counts its changes.
///
/// # Errors
/// Fails with `INVALID` if the version is from another store, or if the later changes were
/// discarded.
fn revision_to_resume_after(machine: &StateMachine, after: Version) -> Result<u64> {
    // A watch resumes with the changes that follow the version `after`. This store only has
    // numbered versions, so any other version must come from another kind of store.
    let Version::Numbered { epoch, revision } = after else {
        return Err(Error::invalid("after must be a version of this store"));
    };

    // Restoring a backup starts a new epoch and discards all earlier changes.
    if epoch != machine.epoch() && after != Version::BEGINNING {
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
    Error::invalid(format!("{version} is not a version of this store yet"))
}

/// Returns the error for a watch that starts too far back: the store has discarded those changes.
fn changes_gone_error() -> Error {
    Error::invalid(
        "the changes after this version are no longer kept: read or list the keys again, and watch \
         after the position of that read",
    )
    .with_detail("reason", "compacted")
}

/// Returns the error that ends a watch when its store closes.
pub(crate) fn closed_error() -> Error {
    Error::new(ErrorKind::Canceled, "the store is closed")
}
