//! A watch that follows the node from process to process, and polls the files while nobody serves them.
//!
//! Each new source continues after the position of the previous one.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::{ReplicatedStore, Source};
use crate::core::kv::{QualifiedKey, StateMachine};
use crate::core::policy::Rights;
use crate::core::raft::log_time::LeaderClock;
use crate::core::supervisor::Role;
use crate::core::types::clock::Clock as _;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Change, Version};
use crate::core::types::error::{Cause, Error, ErrorKind, Result};
use crate::stores::engine::node::OpenNode;
use crate::stores::engine::supervised::PATIENCE;
use crate::stores::store::{
    ChangeSource, NextChange, RaftStore, RawWallClock, ReadAhead, SavedStore, Watch, WatchCursor,
    WatchQuery, closed_error,
};

/// Minimum pause between two polls of the files, or two attempts to reach a node.
const PAUSE: Duration = Duration::from_millis(100);
/// Length of the pause after a poll, as a multiple of the time that the poll took.
const POLL_PAUSE_FACTOR: u32 = 4;
/// Time for which a watch outlasts a disk on which the node fails to start.
const DISK_PATIENCE: Duration = Duration::from_secs(30);

/// Source of changes, and its route. None stands for the files.
type Opened = (Box<dyn ChangeSource>, Option<Arc<OpenNode>>);

#[derive(Clone)]
struct Request {
    store: ReplicatedStore,
    query: WatchQuery,
    rights: Rights,
    /// Why the next source is not open yet.
    last_failure: watch::Sender<String>,
}

struct Following {
    request: Request,
    current: Current,
}

enum Current {
    Open(Opened),
    /// The watch keeps this future, so that short timeouts do not restart it again and again.
    Opening(Pin<Box<dyn Future<Output = Result<Opened>> + Send>>),
}

struct FileChanges {
    request: Request,
    /// None until the store is first written.
    cursor: Option<WatchCursor>,
    preview: Option<Preview>,
}

/// When a watched entry in the files expires. A copy of the data would be in the way of the next load.
struct Preview {
    saved_position: Version,
    deadline: Option<UnixMillis>,
    /// Earliest time of the next attempt to run the node.
    next_removal: Instant,
}

pub(super) async fn start(
    store: &ReplicatedStore,
    query: &WatchQuery,
    rights: &Rights,
) -> Result<Watch> {
    let mut request = Request {
        store: store.clone(),
        query: query.clone(),
        rights: rights.clone(),
        last_failure: watch::Sender::default(),
    };
    let current = Current::Open(request.open().await?);
    // Only a source without data has no position.
    request.query.after.get_or_insert(Version::BEGINNING);
    Ok(Watch::new(ReadAhead::start(Box::new(Following { request, current }), query.after)))
}

impl Request {
    async fn open(&self) -> Result<Opened> {
        let open = |source| async move {
            let cursor = match source {
                Source::Node(route) => {
                    let store =
                        RaftStore::new(Arc::clone(route.session()), self.store.keyspace.clone());
                    return Ok((store.changes(&self.query, &self.rights).await?, Some(route)));
                }
                Source::Files(SavedStore::Raft(machine, _)) => Some(self.cursor(&machine)?),
                Source::Files(SavedStore::Crdt(..)) => {
                    unreachable!("only Raft stores have watches")
                }
                Source::Empty => None,
            };
            let mut request = self.clone();
            request.query.after.get_or_insert(Version::BEGINNING);
            let files = FileChanges { request, cursor, preview: None };
            Ok((Box::new(files) as Box<dyn ChangeSource>, None))
        };
        self.store.reading(open).await
    }

    /// Opens the next source, however long the node takes to come back, unless its disk keeps failing.
    async fn reopen(self) -> Result<Opened> {
        let after = self.query.after.unwrap_or(Version::BEGINNING);
        let mut first_disk_failure = None;
        let record = |error: &Error| _ = self.last_failure.send_replace(error.message().to_owned());
        record(
            &self.store.node.explain(None, Error::unavailable("no node serves the data folder")),
        );
        loop {
            match self.open().await.inspect_err(record) {
                Ok((source, _)) if source.position().is_none() && after != Version::BEGINNING => {
                    return Err(self
                        .store
                        .node
                        .folders()
                        .loss_error()
                        .with_detail("delivered", after.to_string()));
                }
                Err(_) if self.store.node.is_closed() => return Err(closed_error()),
                Err(error) if error.retryable() && !error.needs_action() => sleep(PAUSE).await,
                Err(error)
                    if error.cause() == Some(Cause::DiskFailed)
                        && first_disk_failure.get_or_insert_with(Instant::now).elapsed()
                            < DISK_PATIENCE =>
                {
                    sleep(PAUSE).await
                }
                result => {
                    return result
                        .map_err(|error| error.with_detail("delivered", after.to_string()));
                }
            }
        }
    }

    fn cursor(&self, machine: &StateMachine) -> Result<WatchCursor> {
        WatchCursor::new(machine, &self.store.keyspace, &self.query, &self.rights)
    }
}

impl ChangeSource for Following {
    fn next(&mut self) -> NextChange<'_> {
        Box::pin(async move {
            loop {
                let (source, route) = match &mut self.current {
                    Current::Open(opened) => opened,
                    Current::Opening(opening) => {
                        self.current = Current::Open(opening.await?);
                        continue;
                    }
                };
                tokio::select! {
                    biased;
                    change = source.next() => match change {
                        Err(error) if error.kind() == ErrorKind::Canceled => {}
                        change => return change,
                    },
                    () = self.request.store.node.has_left(route.as_ref()) => {}
                }
                self.request.query.after = source.position().or(self.request.query.after);
                self.current = Current::Opening(Box::pin(self.request.clone().reopen()));
            }
        })
    }

    fn position(&self) -> Option<Version> {
        match &self.current {
            Current::Open((source, _)) => source.position(),
            Current::Opening(_) => self.request.query.after,
        }
    }

    fn obstacle(&self) -> Option<String> {
        let (source, route) = match &self.current {
            Current::Open(opened) => opened,
            Current::Opening(_) => return Some(self.request.last_failure.borrow().clone()),
        };
        let cause = Error::unavailable(source.obstacle()?);
        Some(self.request.store.node.explain(route.as_deref(), cause).message().to_owned())
    }
}

impl FileChanges {
    /// Returns the next change in the files. Fails with `CANCELED` if they are no longer the source.
    async fn poll(&mut self) -> Result<Option<Change>> {
        let machine = match self.request.store.source().await {
            Ok(Source::Files(SavedStore::Raft(machine, _))) => machine,
            Ok(Source::Empty) if self.cursor.is_none() => return Ok(None),
            _ => return Err(closed_error()),
        };
        let cursor = match &mut self.cursor {
            Some(cursor) => cursor,
            None => self.cursor.insert(self.request.cursor(&machine)?),
        };
        let change = cursor.next(&machine)?;
        if change.is_none() {
            self.remove_expired_entry(&machine);
        }
        Ok(change)
    }

    /// Runs the node for a moment, because an expiry becomes a change only when a node removes the entry.
    fn remove_expired_entry(&mut self, machine: &StateMachine) {
        let (log_time, _) = LeaderClock::resume(machine, RawWallClock.now());
        let is_due = move |it: &StateMachine| it.next_deadline().is_some_and(|at| at <= log_time);
        let saved_position = machine.position();
        self.preview.take_if(|it| it.saved_position != saved_position);
        let Request { store, query, .. } = &self.request;
        let is_watched = |key: &QualifiedKey| {
            key.keyspace() == store.keyspace.as_str()
                && key.key().as_bytes().starts_with(&query.prefix)
        };
        let preview = self.preview.get_or_insert_with(|| Preview {
            saved_position,
            deadline: machine.next_deadline_of(is_watched),
            next_removal: Instant::now(),
        });
        if preview.deadline.is_none_or(|at| log_time < at)
            || Instant::now() < preview.next_removal
            || store.node.folders().are_locked()
        {
            return;
        }

        // After an error, such as a full disk, a later attempt or the next writer removes the entry.
        preview.next_removal = Instant::now() + PATIENCE;
        let node = Arc::clone(&store.node);
        tokio::spawn(async move {
            let call = node.call(Role::Reader).await.ok()?;
            // A new leader confirms no read before it has begun to remove what has expired.
            call.route.node()?.handle().read(PATIENCE).await.ok()?;
            let mut state = call.route.node()?.handle().published();
            timeout(PATIENCE, state.wait_for(|it| !is_due(&it.machine))).await.ok().map(drop)
        });
    }
}

impl ChangeSource for FileChanges {
    fn next(&mut self) -> NextChange<'_> {
        Box::pin(async move {
            loop {
                let start = Instant::now();
                if let Some(change) = self.poll().await? {
                    return Ok(change);
                }
                // Pause longer after a slow poll of a large store, to leave time for the writing process.
                sleep(PAUSE.max(POLL_PAUSE_FACTOR * start.elapsed())).await;
            }
        })
    }

    fn position(&self) -> Option<Version> {
        self.cursor.as_ref().map(WatchCursor::last_scanned_version)
    }
}
