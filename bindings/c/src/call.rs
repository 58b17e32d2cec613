//! How a call runs: its future on the engine's thread, while the program's thread waits.
//!
//! The task itself reacts to a cancellation, and prefers a result that is ready. A canceled call
//! therefore loses neither a change of a watch nor a lock.

use std::any::Any;
use std::future::pending;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use std::{process, ptr};

use plimsoll::error::{Error, ErrorKind, Outcome, Result};
use plimsoll_bindings::{Owned, WakeUp};
use tokio::sync::watch;

use crate::error::{export, plimsoll_error_t};
use crate::memory::Arena;

/// Token with which one thread ends the waits of others. It belongs to no engine.
pub struct plimsoll_cancel_t {
    is_canceled: watch::Sender<bool>,
    /// After a `fork`, a thread that no longer exists may hold the channel's lock.
    process: u32,
}

/// Creates a token for the option `cancel`. The result is never NULL.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_cancel_new() -> *mut plimsoll_cancel_t {
    let is_canceled = watch::Sender::new(false);
    Arena::default().into_block(plimsoll_cancel_t { is_canceled, process: process::id() })
}

/// Ends all present and future calls with this token. Do not call this in a signal handler.
///
/// They fail with `PLIMSOLL_CANCELED` and the reason "canceled". A write that has started has
/// the outcome unknown.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_cancel(cancel: Option<&plimsoll_cancel_t>) {
    if let Some(cancel) = cancel.filter(|cancel| cancel.process == process::id()) {
        or_default(|| _ = cancel.is_canceled.send_replace(true));
    }
}

/// The end of a token at which a call waits.
#[derive(Default)]
pub struct Canceled(Option<watch::Receiver<bool>>);

impl Canceled {
    pub fn by(token: Option<&plimsoll_cancel_t>) -> Result<Self> {
        if token.is_some_and(|token| token.process != process::id()) {
            return Err(Error::invalid("the token was made before a fork; make a new one")
                .with_detail("reason", "forked"));
        }
        Ok(Self(token.map(|token| token.is_canceled.subscribe())))
    }

    /// Fails if the call is canceled before its start.
    pub fn check(self) -> Result<Self> {
        if self.0.as_ref().is_some_and(|it| *it.borrow()) { Err(canceled()) } else { Ok(self) }
    }

    /// Returns the output of a future, or None if the call is canceled first.
    pub async fn or<F: Future>(self, future: F) -> Option<F::Output> {
        let cancellation = async {
            let Some(mut receiver) = self.0 else { return pending().await };
            if receiver.wait_for(|is_canceled| *is_canceled).await.is_err() {
                pending().await
            }
        };
        tokio::select! {
            biased;
            output = future => Some(output),
            () = cancellation => None,
        }
    }
}

pub fn canceled() -> Error {
    Error::new(ErrorKind::Canceled, "the call is canceled").with_detail("reason", "canceled")
}

/// What a call does to the store, which decides the outcome in its errors.
#[derive(Clone, Copy, PartialEq)]
pub enum Call {
    Read,
    Write,
    /// A write that starts even if it is canceled already.
    Release,
}

impl Call {
    /// Runs the body of an exported function, and returns its error or NULL.
    pub fn guard(self, body: impl FnOnce(Self) -> Result<()>) -> *mut plimsoll_error_t {
        match catch_unwind(AssertUnwindSafe(|| body(self))) {
            Ok(Ok(())) => ptr::null_mut(),
            Ok(Err(error)) if self == Self::Read => export(&error),
            Ok(Err(error)) => export(&error.or_outcome(Outcome::None)),
            Err(panic) => export(&self.in_doubt(panicked(&*panic))),
        }
    }

    /// Runs a future for an object on the thread of its engine, and waits for the result.
    pub fn run<T: Clone, R: Send + 'static, F: Future<Output = Result<R>> + Send + 'static>(
        self,
        object: &Owned<T>,
        cancellation: Canceled,
        start: impl FnOnce(T) -> F,
    ) -> Result<R> {
        let (object, runtime) = object.get()?;
        let cancellation =
            if self == Self::Release { cancellation } else { cancellation.check()? };
        match wait(runtime.spawn(cancellation.or(Box::pin(start(object.clone()))))) {
            Ok(Some(result)) => result,
            Ok(None) => Err(self.in_doubt(canceled())),
            Err(error) => Err(self.in_doubt(Error::internal(format!("a bug: {error}")))),
        }
    }

    fn in_doubt(self, error: Error) -> Error {
        if self == Self::Read { error } else { error.with_outcome(Outcome::Unknown) }
    }
}

pub fn panicked(panic: &(dyn Any + Send)) -> Error {
    let message = panic.downcast_ref::<String>().map(String::as_str);
    let message = message.or(panic.downcast_ref::<&str>().copied());
    Error::internal(format!("a bug: {}", message.unwrap_or("a panic")))
}

/// Runs the body of an exported function that returns no error.
pub fn or_default<T: Default>(body: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(body)).unwrap_or_default()
}

/// Blocks until a future is ready. Unlike tokio's `block_on`, this needs no thread-local storage,
/// so it also works in an `atexit` handler, and leaves nothing allocated.
pub fn wait<F: Future>(future: F) -> F::Output {
    let wake_up = Arc::new(WakeUp::default());
    let waker = Waker::from(Arc::clone(&wake_up));
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        wake_up.wait(Duration::MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::CStr;

    use plimsoll::Config;

    use super::*;
    use crate::error::{plimsoll_kind_t, plimsoll_outcome_t};

    fn assert_is_bug(error: *mut plimsoll_error_t, outcome: plimsoll_outcome_t) {
        // SAFETY: the pointer comes from `guard`.
        let error = unsafe { error.as_ref() }.unwrap();
        assert_eq!((error.kind, error.outcome), (plimsoll_kind_t::PLIMSOLL_INTERNAL, outcome));
        // SAFETY: the message of an error is a string.
        assert!(unsafe { CStr::from_ptr(error.message) }.to_str().unwrap().contains("boom"));
    }

    #[test]
    fn panic_in_the_calling_thread_becomes_an_error() {
        assert_is_bug(
            Call::Read.guard(|_| panic!("boom")),
            plimsoll_outcome_t::PLIMSOLL_OUTCOME_NO_WRITE,
        );
        assert_is_bug(
            Call::Write.guard(|_| panic!("boom")),
            plimsoll_outcome_t::PLIMSOLL_OUTCOME_UNKNOWN,
        );
    }

    #[test]
    fn panic_in_the_engine_becomes_an_error_and_the_engine_goes_on() {
        let config = Config::builder().memory("app:cache", Default::default()).build().unwrap();
        let engine = plimsoll_bindings::open(config).unwrap();
        let error = Call::Write
            .guard(|call| call.run(&engine, Canceled::default(), |_| async { panic!("boom") }));
        assert_is_bug(error, plimsoll_outcome_t::PLIMSOLL_OUTCOME_UNKNOWN);
        assert_eq!(Call::Read.run(&engine, Canceled::default(), |_| async { Ok(1) }), Ok(1));
    }
}
