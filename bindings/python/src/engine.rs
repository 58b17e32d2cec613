//! The objects that live until they are closed or released: engines, watches and locks.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use plimsoll::entry::{Change, Version};
use plimsoll::error::Result;
use plimsoll::store::{self, explorer::Explorer};
use plimsoll_bindings::{Owned, SharedWatch, Source, WriteOrder, duration};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use tokio::sync::oneshot;

use crate::call::{Call, driver, enter, lock, panic_error, plain};
use crate::results::{self, OrRaise};
use crate::signals::starting_threads;
use crate::store::Store;
use crate::value::Seconds;

/// Configuration, which a forked child opens again without reading the file.
#[pyclass(frozen, module = "plimsoll._native")]
pub struct Config(pub plimsoll::Config);

#[pymethods]
impl Config {
    #[new]
    fn new(
        py: Python<'_>,
        kind: &str,
        text: String,
        path: PathBuf,
        base: PathBuf,
    ) -> PyResult<Self> {
        py.detach(|| Source::named(kind, text, path)?.load_in(&base, Default::default()))
            .map(Self)
            .or_raise()
    }

    /// Opens an engine on another thread, so that Ctrl-C can end the wait.
    fn open(&self) -> PyResult<Call> {
        let config = self.0.clone();
        let (sender, receiver) = oneshot::channel();
        let open = move || {
            let opened =
                plimsoll_bindings::open(config).map(|it| Engine(it, WriteOrder::default()));
            if let Err(Ok(unwanted)) = sender.send(opened) {
                _ = unwanted.close();
            }
        };
        starting_threads(|| thread::Builder::new().name("plimsoll-open".into()).spawn(open))?;
        Ok(Call::waiting_for(async { receiver.await.map_err(|_| panic_error())? }, plain))
    }
}

#[pyclass(frozen, module = "plimsoll._native")]
pub struct Engine(plimsoll_bindings::Engine, WriteOrder);

#[pymethods]
impl Engine {
    fn store(&self, id: String, is_async: bool) -> PyResult<Call> {
        let (owner, order) = (self.0.clone(), is_async.then(|| self.1.clone()));
        let open = |engine: plimsoll::Plimsoll| async move {
            owner.adopt(engine.store(&id).await?).map(|store| Store(store, order))
        };
        Call::new(&self.0, open, plain)
    }

    fn status(&self) -> PyResult<Call> {
        Call::new(&self.0, |engine| async move { engine.status_json().await }, plain)
    }

    fn backup(&self, file: PathBuf) -> PyResult<Call> {
        Call::new(&self.0, |engine| async move { engine.backup(file).await }, plain)
    }

    /// Starts to close the engine, unless it belongs to a parent process. The call only waits for that.
    fn close(&self) -> Call {
        let task = self.0.get().ok().map(|(engine, runtime)| {
            let (engine, keeps_runtime) = (engine.clone(), self.0.clone());
            runtime.spawn(async move {
                engine.close().await;
                drop(keeps_runtime);
            })
        });
        let closed = async {
            let Some(task) = task else { return Ok(()) };
            task.await.map_err(|_| panic_error())
        };
        Call::waiting_for(closed, plain)
    }
}

/// Watch that separates waiting from taking, so that a canceled wait loses no change.
#[pyclass(frozen, module = "plimsoll._native")]
pub struct Watch(pub Owned<Arc<Lookahead>>);

pub struct Lookahead {
    watch: SharedWatch,
    /// Held by the call that fills `next`. It has the revision of the last change that was put there.
    turn: tokio::sync::Mutex<Option<Version>>,
    next: Mutex<Option<Next>>,
}

/// Result of [`SharedWatch::next`].
type Next = Result<Option<Change>>;

impl Lookahead {
    pub fn new(watch: store::Watch) -> Arc<Self> {
        let watch = SharedWatch::new(watch);
        Arc::new(Self { watch, turn: tokio::sync::Mutex::default(), next: Mutex::default() })
    }

    async fn fill(&self) {
        let mut fetched = self.turn.lock().await;
        if lock(&self.next).is_none() {
            let next = self.watch.next(None).await;
            if let Ok(Some(change)) = &next {
                *fetched = Some(change.revision);
            }
            *lock(&self.next) = Some(next);
        }
    }
}

#[pymethods]
impl Watch {
    /// Returns None while a change after the revision `delivered` may be on its way to the program.
    fn position(&self, delivered: Option<String>) -> Option<String> {
        let (this, _) = self.0.get().ok()?;
        let fetched = this.turn.try_lock().ok()?;
        let is_all_delivered = fetched.map(|revision| revision.to_string()) == delivered;
        this.watch.position().filter(|_| is_all_delivered).map(|version| version.to_string())
    }

    /// Waits until there is something to take.
    fn ready(&self, py: Python<'_>, timeout: Option<Seconds>) -> PyResult<Call> {
        let (limit, clock) = (time_limit(timeout)?, driver(py).map(|it| it.1));
        let ready = |this: Arc<Lookahead>| async move {
            let filled = within(limit, clock, this.fill()).await;
            filled.ok_or_else(|| this.watch.timeout_error(limit))
        };
        Call::new(&self.0, ready, plain)
    }

    /// Returns a list of the next change, or of None at the end. It is empty if another caller was faster.
    fn take(&self, py: Python<'_>) -> PyResult<Vec<Py<PyAny>>> {
        let next = lock(&self.0.get().or_raise()?.0.next).take();
        Ok(match next.transpose().or_raise()? {
            Some(Some(change)) => vec![results::change(py, &change)?],
            Some(None) => vec![py.None()],
            None => Vec::new(),
        })
    }

    fn close(&self) {
        if let Ok((this, runtime)) = self.0.get() {
            let _inside = enter(runtime);
            this.watch.close();
            *lock(&this.next) = None;
        }
    }
}

#[pyclass(frozen, module = "plimsoll._native")]
pub struct Lock(pub Owned<Arc<store::Lock>>);

#[pymethods]
impl Lock {
    fn token(&self) -> PyResult<u64> {
        Ok(self.0.get().or_raise()?.0.token())
    }

    fn is_held(&self) -> PyResult<bool> {
        Ok(self.0.get().or_raise()?.0.is_held())
    }

    /// Returns the call that takes the place of `is_held` in an explored test.
    fn is_held_in_turn(&self) -> PyResult<Call> {
        Call::new(&self.0, |lock| async move { Ok(lock.is_held_in_turn().await) }, plain)
    }

    fn is_explored(&self) -> bool {
        self.0.get().is_ok_and(|(lock, _)| lock.is_explored())
    }

    fn start_release(&self) -> PyResult<()> {
        self.0.get().map(|(lock, _)| lock.start_release()).or_raise()
    }

    fn is_inherited(&self) -> bool {
        self.0.is_inherited()
    }

    fn lost(&self, py: Python<'_>, seconds: Option<Seconds>) -> PyResult<Call> {
        let (limit, clock) = (time_limit(seconds)?, driver(py).map(|it| it.1));
        let lost = |lock: Arc<store::Lock>| async move { within(limit, clock, lock.lost()).await };
        Call::new(&self.0, lost, |py, reason| {
            reason.map(|error| results::error(py, &error)).transpose()?.into_py_any(py)
        })
    }

    /// Starts the release at once, so that it takes place even if nobody waits for the call.
    fn release(&self, py: Python<'_>) -> PyResult<Call> {
        if driver(py).is_none() {
            self.start_release()?;
        }
        Call::new(&self.0, |lock| async move { lock.release().await }, plain)
    }
}

/// Waits at most for a time, which is virtual if there is an explorer.
async fn within<T>(
    limit: Duration,
    explorer: Option<Explorer>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let Some(explorer) = explorer else { return tokio::time::timeout(limit, work).await.ok() };
    tokio::select! {
        biased;
        output = work => Some(output),
        () = explorer.sleep(limit) => None,
    }
}

fn time_limit(timeout: Option<Seconds>) -> PyResult<Duration> {
    duration("timeout", timeout.map_or(f64::INFINITY, |it| it.0)).or_raise()
}
