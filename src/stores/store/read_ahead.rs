//! A task that reads a source of changes into a [`Backlog`] whenever the watch's reader does not.
//!
//! The reader never waits for the task: it takes the source back by dropping the task's future.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::AtomicIsize;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::sync::{Notify, OwnedMutexGuard};
use tokio::task::JoinHandle;

use super::backlog::{Backlog, is_used_up};
use super::watch::{ChangeSource, NextChange};
use crate::core::types::entry::Version;

/// Time before the task steps in. It keeps the task asleep beside a busy reader.
const PAUSE: Duration = Duration::from_millis(5);

pub(crate) struct ReadAhead {
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

struct Shared {
    feed: Arc<tokio::sync::Mutex<Feed>>,
    /// Future that has locked the feed and fills its backlog.
    filling: Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>,
    released: Notify,
    /// The shared room of the backlog, which other watches can use up while this one waits.
    room: OnceLock<Arc<AtomicIsize>>,
}

struct Feed {
    source: Box<dyn ChangeSource>,
    backlog: Backlog,
}

/// The reader's lock on the feed. Its end wakes the task.
struct Turn<'a>(Option<OwnedMutexGuard<Feed>>, &'a Notify);

impl ReadAhead {
    pub fn start(source: Box<dyn ChangeSource>, after: Option<Version>) -> Self {
        let feed = Arc::new(Feed { source, backlog: Backlog::after(after) }.into());
        let shared = Arc::new(Shared {
            feed,
            filling: Mutex::default(),
            released: Notify::new(),
            room: OnceLock::new(),
        });
        Self { task: tokio::spawn(Arc::clone(&shared).run()), shared }
    }
}

impl Shared {
    async fn run(self: Arc<Self>) {
        loop {
            tokio::time::sleep(PAUSE).await;
            let filling = poll_fn(|context| {
                if is_used_up(self.room.get()) {
                    return Poll::Pending;
                }
                let mut filling = self.filling.lock().unwrap_or_else(PoisonError::into_inner);
                if let Ok(feed) = Arc::clone(&self.feed).try_lock_owned() {
                    *filling = Some(Box::pin(fill(feed)));
                }
                filling.as_mut().map_or(Poll::Pending, |filling| filling.as_mut().poll(context))
            });
            tokio::select! {
                biased;
                () = filling => {}
                () = self.released.notified() => {}
            }
        }
    }

    fn take_turn(&self) -> Turn<'_> {
        let mut filling = self.filling.lock().unwrap_or_else(PoisonError::into_inner);
        *filling = None;
        Turn(Arc::clone(&self.feed).try_lock_owned().ok(), &self.released)
    }
}

async fn fill(mut feed: OwnedMutexGuard<Feed>) {
    let Feed { source, backlog } = &mut *feed;
    while backlog.has_room() {
        let position = source.position();
        let change = source.next().await;
        backlog.push(position, change);
    }
    std::future::pending().await
}

impl ChangeSource for ReadAhead {
    fn next(&mut self) -> NextChange<'_> {
        Box::pin(async move {
            let mut turn = self.shared.take_turn();
            let Feed { source, backlog } = &mut **turn.0.as_mut().expect("a watch has one reader");
            if backlog.take_overflow() {
                let position = source.position();
                let polled = source.next().as_mut().poll(&mut Context::from_waker(Waker::noop()));
                if let Poll::Ready(change) = polled {
                    backlog.push(position, change);
                }
            }
            match backlog.pop() {
                Some(change) => change,
                None => backlog.deliver(source.next().await),
            }
        })
    }

    fn position(&self) -> Option<Version> {
        self.shared
            .take_turn()
            .0
            .as_ref()
            .and_then(|feed| feed.backlog.position(feed.source.position()))
    }

    fn obstacle(&self) -> Option<String> {
        self.shared.take_turn().0.as_ref()?.source.obstacle()
    }

    fn share_memory(&mut self, room: Arc<AtomicIsize>) {
        _ = self.shared.room.set(Arc::clone(&room));
        if let Some(feed) = &mut self.shared.take_turn().0 {
            feed.backlog.shared_room = Some(room);
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0 = None;
        self.1.notify_one();
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.task.abort();
    }
}
