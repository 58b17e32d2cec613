//! Runs calls on the thread of the engine, and passes their answers to the JavaScript thread.
//!
//! Invariants:
//! 1. Each call gets exactly one answer, also if it panics.
//! 2. Nothing blocks the JavaScript thread until its event loop has ended, and nothing runs in libuv's pool.
//! 3. Closing cancels the waits, lets the other calls finish, and then ends the thread of the engine.
//! 4. Calls start in their order, also a read that the JavaScript thread answers itself.

use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Duration;

use napi::Status;
use napi::bindgen_prelude::{Either6, FnArgs};
use napi::threadsafe_function::{ThreadsafeFunction, ThreadsafeFunctionCallMode};
use napi_derive::napi;
use plimsoll::error::{Error, ErrorKind, Result};
use plimsoll::{Config, Plimsoll, store};
use plimsoll_bindings::{Engine, WriteOrder};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::payload::Payload;
use crate::{Lock, Store, Update, Watch, convert};

/// Maximum time for which calls and locks delay the end of their JavaScript thread.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for the whole engine, whose node may have to pass its CRDT writes on.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(plimsoll::limits::CRDT_STOP_MS_MAX + 8_000);

/// JSON text, or an object.
pub type Answer = Either6<String, Store, Watch, Lock, Update, Payload>;

/// The id of a call, whether it has succeeded, and its answer or the JSON of its error.
type Arguments = FnArgs<(i64, bool, Answer)>;

/// Function that receives the answers. It does not keep the event loop alive.
pub type Callback = ThreadsafeFunction<Arguments, (), Arguments, Status, false, true>;

/// Link between a JavaScript thread and one of its engines.
pub struct Link {
    callback: Callback,
    /// None before the engine is open, and once it is closing.
    engine: Mutex<Option<Engine>>,
    /// Each call has a receiver, so the sender also knows when all calls have ended.
    is_closing: watch::Sender<bool>,
    /// True once the JavaScript thread has ended. Each held lock has a receiver.
    is_exiting: watch::Sender<bool>,
    pub order: WriteOrder,
    /// Number of calls that wait for their first step on the thread of the engine.
    unstarted: AtomicUsize,
}

impl Link {
    pub fn new(callback: Callback) -> Arc<Self> {
        let (is_closing, is_exiting, order, unstarted) = Default::default();
        Arc::new(Self {
            callback,
            engine: Mutex::new(None),
            is_closing,
            is_exiting,
            order,
            unstarted,
        })
    }

    pub fn call(self: &Arc<Self>, id: i64) -> Call {
        Call { link: Arc::clone(self), id: Some(id), should_end: self.is_closing.subscribe() }
    }

    /// Returns the call that lasts as long as a lock.
    pub fn lock_end(self: &Arc<Self>, id: i64) -> Call {
        Call { link: Arc::clone(self), id: Some(id), should_end: self.is_exiting.subscribe() }
    }

    /// Returns the open engine and its runtime.
    pub fn engine(&self) -> Result<(Plimsoll, Handle)> {
        let slot = self.slot();
        let closed = || Error::unavailable("the engine is closed").with_retryable(false);
        let (engine, runtime) = slot.as_ref().ok_or_else(closed)?.get()?;
        Ok((engine.clone(), runtime.clone()))
    }

    /// Opens the engine on a thread of its own, because that reads files and may wait for databases.
    pub fn open(self: &Arc<Self>, id: i64, load: impl FnOnce() -> Result<Config> + Send + 'static) {
        let call = self.call(id);
        // If the thread can't start, the call is dropped, which answers it.
        _ = thread::Builder::new().name("plimsoll-open".into()).spawn(move || {
            let opened = load().and_then(plimsoll_bindings::open);
            let result = opened.map(|engine| *call.link.slot() = Some(engine));
            call.answer(result.map(|()| Answer::A("null".into())));
        });
    }

    pub fn close(self: &Arc<Self>, id: i64) {
        let (link, opened) = (Arc::clone(self), self.engine());
        let owner = self.slot().take();
        let Ok((engine, runtime)) = opened else {
            return self.send(id, Ok(Answer::A("null".into())));
        };
        runtime.spawn(async move {
            // As a task, a panic in it can't keep the answer from being sent.
            let closing = tokio::spawn(Arc::clone(&link).close_after_calls(engine));
            let result = closing.await.map_err(|error| Error::internal(error.to_string()));
            link.send(id, result.map(|()| Answer::A("null".into())));
            drop(owner);
        });
    }

    /// Closes the engine after the event loop has ended, so that others get its locks and folders at once.
    pub fn close_at_exit(self: Arc<Self>) {
        let Ok((engine, runtime)) = self.engine() else { return };
        let _owner = self.slot().take();
        self.is_exiting.send_replace(true);
        let closing = runtime.spawn(async move {
            self.is_closing.send_replace(true);
            let calls_and_locks = async {
                self.is_closing.closed().await;
                self.is_exiting.closed().await;
            };
            _ = timeout(EXIT_TIMEOUT, calls_and_locks).await;
            engine.close().await;
        });
        _ = runtime.block_on(async { timeout(CLOSE_TIMEOUT, closing).await });
    }

    async fn close_after_calls(self: Arc<Self>, engine: Plimsoll) {
        self.is_closing.send_replace(true);
        self.is_closing.closed().await;
        // This ends the locks that are still held. They report that before the runtime goes.
        engine.close().await;
        self.is_exiting.closed().await;
    }

    fn send(&self, id: i64, result: Result<Answer>) {
        let is_ok = result.is_ok();
        let answer = result.unwrap_or_else(|error| Answer::A(convert::error(&error).to_string()));
        // This fails only if the JavaScript thread has ended.
        _ = self.callback.call((id, is_ok, answer).into(), ThreadsafeFunctionCallMode::NonBlocking);
    }

    fn slot(&self) -> MutexGuard<'_, Option<Engine>> {
        self.engine.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Call that JavaScript waits for.
pub struct Call {
    link: Arc<Link>,
    /// None once the call is answered.
    id: Option<i64>,
    should_end: watch::Receiver<bool>,
}

impl Call {
    pub fn answer(mut self, result: Result<Answer>) {
        if let Some(id) = self.id.take() {
            self.link.send(id, result);
        }
    }

    /// Keeps a lock until it ends, whatever the garbage collector does, and answers with the reason.
    ///
    /// After `close`, the holder may still be working. Once its thread has ended, the lock is released.
    pub async fn hold(mut self, lock: Arc<store::Lock>) {
        let is_exiting = tokio::select! {
            _ = lock.lost() => false,
            _ = self.should_end.wait_for(|should_end| *should_end) => true,
        };
        if is_exiting {
            _ = lock.release().await;
        }
        self.answer(Err(lock.lost().await));
    }

    /// Runs `work` to its end, and answers with its result.
    pub fn run(self, work: impl Future<Output = Result<Answer>> + Send + 'static) {
        let runtime = match self.link.engine() {
            Ok((_, runtime)) => runtime,
            Err(error) => return self.answer(Err(error)),
        };
        let (mut work, mut is_started) = (Box::pin(work), false);
        self.link.unstarted.fetch_add(1, Ordering::SeqCst);
        runtime.spawn(async move {
            let result = poll_fn(|context| {
                let polled = work.as_mut().poll(context);
                if !std::mem::replace(&mut is_started, true) {
                    self.link.unstarted.fetch_sub(1, Ordering::SeqCst);
                }
                polled
            });
            let result = result.await;
            self.answer(result);
        });
    }

    /// Starts a read on this thread. If it succeeds without waiting, it returns its answer instead of sending it.
    pub fn read(
        mut self,
        backend: store::Backend,
        work: impl Future<Output = Result<Payload>> + Send + 'static,
    ) -> Option<Payload> {
        let mut work = Box::pin(work);
        let polled = match self.link.engine() {
            // A read of SQLite may wait for its disk.
            Ok((_, runtime))
                if backend != store::Backend::Sql
                    && self.link.unstarted.load(Ordering::SeqCst) == 0 =>
            {
                let _inside = runtime.enter();
                work.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            }
            _ => Poll::Pending,
        };
        match polled {
            Poll::Ready(Ok(answer)) => return self.id.take().map(|_| answer),
            Poll::Ready(Err(error)) => self.answer(Err(error)),
            Poll::Pending => self.run(async move { work.await.map(Answer::F) }),
        }
        None
    }

    pub fn run_json(self, work: impl Future<Output = Result<serde_json::Value>> + Send + 'static) {
        self.run(async move { Ok(Answer::A(work.await?.to_string())) });
    }

    /// Runs `work` until it ends, the wait is canceled, or the engine closes.
    pub fn wait(self, work: impl Future<Output = Result<Answer>> + Send + 'static) -> Wait {
        let canceled = Arc::new(Notify::new());
        let wait = Wait(Arc::clone(&canceled));
        let mut is_closing = self.should_end.clone();
        self.run(async move {
            let (reason, message) = tokio::select! {
                biased;
                _ = is_closing.wait_for(|is_closing| *is_closing) => ("closed", "the engine is closed"),
                result = work => return result,
                () = canceled.notified() => ("aborted", "the wait is aborted"),
            };
            Err(Error::new(ErrorKind::Canceled, message).with_detail("reason", reason))
        });
        wait
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if let Some(id) = self.id.take() {
            self.link.send(id, Err(Error::internal("the engine has failed during the call")));
        }
    }
}

/// Call that may take any time.
#[napi]
pub struct Wait(Arc<Notify>);

#[napi]
impl Wait {
    /// Makes the call fail with `CANCELED`, unless it has its result.
    #[napi(catch_unwind)]
    pub fn cancel(&self) {
        self.0.notify_one();
    }
}
