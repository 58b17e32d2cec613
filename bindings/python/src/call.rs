//! [`Call`], an operation for which Python waits, and [`Inbox`], which wakes event loops.

use std::future::poll_fn;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use plimsoll::blocking::as_waiting_thread;
use plimsoll::error::{Error, Outcome, Result};
use plimsoll::store::explorer::Explorer;
use plimsoll_bindings::{Owned, WakeUp};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PySystemExit;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use tokio::runtime::{EnterGuard, Handle};
use tokio::task::JoinHandle;

use crate::daemon::protect_thread;
use crate::results::{OrRaise, raise};
use crate::signals::starting_threads;

/// Longest time for which a blocking call delays a signal handler, such as that of Ctrl-C.
const SIGNAL_DELAY_MAX: Duration = Duration::from_millis(50);

/// During an explored test: the function that waits for each call, and the clock of timeouts.
static DRIVER: Mutex<Option<(Py<PyAny>, Explorer)>> = Mutex::new(None);
static HAS_DRIVER: AtomicBool = AtomicBool::new(false);

pub fn set_driver(driver: Option<(Py<PyAny>, Explorer)>) {
    HAS_DRIVER.store(driver.is_some(), Ordering::Relaxed);
    let _earlier = mem::replace(&mut *lock(&DRIVER), driver);
}

pub fn driver(py: Python<'_>) -> Option<(Py<PyAny>, Explorer)> {
    let driver = HAS_DRIVER.load(Ordering::Relaxed).then(|| lock(&DRIVER))?;
    driver.as_ref().map(|(function, explorer)| (function.clone_ref(py), explorer.clone()))
}

/// Result of an operation, which becomes a Python object on the thread that waits for it.
type Reply = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;
type Work = Pin<Box<dyn Future<Output = Reply> + Send>>;

/// Operation that starts when Python first waits for it. Dropping it cancels it.
#[pyclass(module = "plimsoll._native")]
pub struct Call {
    /// None once the call has ended. The mutex only makes the class `Sync`.
    work: Mutex<Option<Work>>,
    /// Engine on whose runtime the work runs, or None if it only waits for another thread.
    engine: Option<Owned<()>>,
    is_spawned: bool,
}

impl Call {
    /// Prepares an operation on an object of an engine. `convert` turns its result into Python's.
    pub fn new<O: Clone, T: Send + 'static, F>(
        owned: &Owned<O>,
        operation: impl FnOnce(O) -> F,
        convert: impl FnOnce(Python<'_>, T) -> PyResult<Py<PyAny>> + Send + 'static,
    ) -> PyResult<Self>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let mut call = Self::waiting_for(operation(owned.get().or_raise()?.0.clone()), convert);
        call.engine = Some(owned.adopt(()).or_raise()?);
        Ok(call)
    }

    /// Returns a call for work that already runs elsewhere, and that goes on if the call is canceled.
    pub fn waiting_for<T: Send + 'static>(
        future: impl Future<Output = T> + Send + 'static,
        convert: impl FnOnce(Python<'_>, T) -> PyResult<Py<PyAny>> + Send + 'static,
    ) -> Self {
        protect_thread();
        let work = async {
            let output = future.await;
            Box::new(move |py: Python<'_>| convert(py, output)) as Reply
        };
        Self { work: Mutex::new(Some(Box::pin(work))), engine: None, is_spawned: false }
    }

    pub fn belongs_to<T>(&self, other: &Owned<T>) -> bool {
        let own = self.engine.as_ref().and_then(|engine| engine.get().ok());
        own.zip(other.get().ok()).is_some_and(|(own, other)| own.1.id() == other.1.id())
    }

    fn work(&mut self) -> &mut Option<Work> {
        self.work.get_mut().unwrap_or_else(PoisonError::into_inner)
    }

    /// Moves the work to the engine's thread.
    fn spawn(&mut self) -> Result<()> {
        let Some(engine) = &self.engine else { return Ok(()) };
        let runtime = engine.get()?.1.clone();
        if !mem::replace(&mut self.is_spawned, true)
            && let Some(work) = self.work().take()
        {
            let mut task = AbortOnDrop(runtime.spawn(work));
            let joined = poll_fn(move |context| task.poll(context));
            *self.work() = Some(Box::pin(joined));
        }
        Ok(())
    }

    fn poll_once(&mut self, waker: &Waker) -> Poll<Reply> {
        let runtime = self.engine.as_ref().and_then(|engine| engine.get().ok());
        let _inside = runtime.and_then(|(_, runtime)| enter(runtime));
        let work = self.work.get_mut().unwrap_or_else(PoisonError::into_inner);
        let poll = || {
            let work = work.as_mut().expect("Python waits only once for a call");
            work.as_mut().poll(&mut Context::from_waker(waker))
        };
        let polled = starting_threads(|| catch_unwind(AssertUnwindSafe(poll)));
        polled.unwrap_or_else(|_| Poll::Ready(panic_reply()))
    }

    /// Runs the work on this thread. If signals are due before it is done, it goes on in the engine.
    fn run_briefly(&mut self) -> Result<Poll<Reply>> {
        if is_past_thread_locals() {
            self.spawn()?;
        }
        let wake_up = Arc::new(WakeUp::default());
        let waker = Waker::from(Arc::clone(&wake_up));
        let mut deadline = None;
        loop {
            if let Poll::Ready(reply) = as_waiting_thread(|| self.poll_once(&waker)) {
                return Ok(Poll::Ready(reply));
            }
            let now = Instant::now();
            match deadline.get_or_insert(now + SIGNAL_DELAY_MAX).checked_duration_since(now) {
                Some(rest) => wake_up.wait(rest),
                None => return self.spawn().map(|()| Poll::Pending),
            }
        }
    }
}

#[pymethods]
impl Call {
    /// Waits for the result. In a program with gevent, the other greenlets run meanwhile.
    fn wait(this: &Bound<'_, Self>) -> PyResult<Py<PyAny>> {
        static MODULES: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        let py = this.py();
        if let Some((driver, _)) = driver(py) {
            return driver.call1(py, (this,));
        }
        if MODULES.import(py, "sys", "modules")?.contains(intern!(py, "gevent.hub"))? {
            return py.import("plimsoll._gevent")?.call_method1("wait", (this,)).map(Bound::unbind);
        }
        this.try_borrow_mut()?.block(py)
    }

    /// Waits for the result without the GIL. An exception of a signal handler cancels the call.
    ///
    /// The work starts on this thread, which saves short calls two changes of thread. It moves to the
    /// engine before this thread needs the GIL again, because other calls may wait for something that it holds.
    fn block(&mut self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let mut wait = || loop {
            if let Poll::Ready(reply) = py.detach(|| self.run_briefly()).or_raise()? {
                return reply(py);
            }
            py.check_signals()?;
        };
        let result = wait();
        self.cancel();
        result
    }

    /// Returns a list of the result. If it is empty, `inbox` receives `ticket` when it is time to poll again.
    fn poll(&mut self, py: Python<'_>, inbox: &Inbox, ticket: u64) -> PyResult<Vec<Py<PyAny>>> {
        if let Some((_, explorer)) = driver(py) {
            const PROBLEM: &str = "plimsoll.aio can't be explored; use the blocking API";
            explorer.reject(PROBLEM);
            return Err(raise(&Error::invalid(PROBLEM)));
        }
        self.spawn().or_raise()?;
        let waker = Waker::from(Arc::new(Ticket { inbox: inbox.sender.clone(), ticket }));
        let Poll::Ready(reply) = self.poll_once(&waker) else { return Ok(Vec::new()) };
        match reply(py) {
            // The loop of a daemon thread would report the exception, so its task waits for the end instead.
            Err(error) if error.is_instance_of::<PySystemExit>(py) => Ok(Vec::new()),
            result => Ok(vec![result?]),
        }
    }

    /// Runs the work on this thread until it waits. Returns a list of the result, if there is one.
    fn attempt(&mut self, py: Python<'_>) -> PyResult<Vec<Py<PyAny>>> {
        let Poll::Ready(reply) = self.poll_once(Waker::noop()) else { return Ok(Vec::new()) };
        Ok(vec![reply(py)?])
    }

    /// Drops the operation and its result, which releases a lock that it has just acquired.
    fn cancel(&mut self) {
        let work = self.work().take();
        if self.engine.as_ref().is_some_and(Owned::is_inherited) {
            mem::forget(work);
        }
        self.engine = None;
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.cancel();
    }
}

/// Returns true if the thread-local variables of this thread are destroyed, so that it can only wait for the engine's thread.
///
/// C's `exit` destroys them before it runs its handlers, and uWSGI ends Python in such a handler.
fn is_past_thread_locals() -> bool {
    Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed())
}

/// Enters the runtime of an engine, if this thread still can.
pub fn enter(runtime: &Handle) -> Option<EnterGuard<'_>> {
    (!is_past_thread_locals()).then(|| runtime.enter())
}

/// Converts the result of an operation whose output is no value of a store.
pub fn plain<T: for<'py> IntoPyObject<'py>>(
    py: Python<'_>,
    result: Result<T>,
) -> PyResult<Py<PyAny>> {
    result.or_raise()?.into_py_any(py)
}

/// Returns the error for a panic, whose message Rust has already printed.
pub fn panic_error() -> Error {
    Error::internal("the engine has a bug; see standard error").with_outcome(Outcome::Unknown)
}

fn panic_reply() -> Reply {
    Box::new(|_| Err(raise(&panic_error())))
}

struct AbortOnDrop(JoinHandle<Reply>);

impl AbortOnDrop {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Reply> {
        Pin::new(&mut self.0).poll(context).map(|joined| joined.unwrap_or_else(|_| panic_reply()))
    }
}

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

struct Ticket {
    inbox: mpsc::Sender<u64>,
    ticket: u64,
}

impl Wake for Ticket {
    fn wake(self: Arc<Self>) {
        _ = self.inbox.send(self.ticket);
    }
}

/// Queue of the tickets of calls that event loops should poll again.
#[pyclass(frozen, module = "plimsoll._native")]
pub struct Inbox {
    sender: mpsc::Sender<u64>,
    receiver: Mutex<mpsc::Receiver<u64>>,
}

#[pymethods]
impl Inbox {
    #[new]
    fn new() -> Self {
        let (sender, receiver) = mpsc::channel();
        Self { sender, receiver: Mutex::new(receiver) }
    }

    /// Waits without the GIL until there are tickets, and returns all of them.
    fn take(&self, py: Python<'_>) -> Vec<u64> {
        protect_thread();
        let first = py.detach(|| lock(&self.receiver).recv());
        first.into_iter().chain(lock(&self.receiver).try_iter()).collect()
    }
}

/// Locks a mutex whose content stays valid after a panic.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
