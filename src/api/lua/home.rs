//! [`Home`]: the host, the tokio runtime and the process to which the objects of a script belong.
//!
//! A script of [`modules`](super::modules) may run on a thread outside of tokio, use several engines,
//! and call `fork`. So each of its stores, locks and watches is an [`Owned`] object that knows its home:
//! - Its operations run within the home's runtime, which has their timers and tasks.
//! - It keeps the host alive.
//! - A child process has a copy of it, but none of the engine's threads. A call would wait for them for
//!   ever, and so could a destructor. The child therefore gets errors, and drops nothing.
//!
//! The objects of [`install`](super::install) have the default home, which does none of this.

use std::future::Future;
use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use mlua::Lua;
use tokio::runtime::Handle;

use super::host::{self, Host, HostFuture};
use crate::core::types::error::{Error, Result};

/// Where the objects of a script belong. Clones are cheap.
#[derive(Clone)]
pub(super) struct Home(Option<Arc<Place>>);

struct Place {
    host: Arc<dyn Host>,
    runtime: Option<Handle>,
    process: Option<u32>,
}

impl Home {
    pub(super) const DEFAULT: &Self = &Self(None);

    /// Returns a home in the current runtime and process, and makes it the latest of the Lua state.
    pub(super) fn here(lua: &Lua, host: Arc<dyn Host>) -> Self {
        let runtime = Handle::try_current().ok();
        let place = Arc::new(Place { host, runtime, process: process_id() });
        lua.set_app_data(Arc::downgrade(&place));
        Self(Some(place))
    }

    /// Returns the latest home of a Lua state, for an object that the host passes to a script.
    pub(super) fn latest(lua: &Lua) -> Self {
        Self(lua.app_data_ref::<Weak<Place>>().and_then(|place| place.upgrade()))
    }

    pub(super) const fn is_default(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn own<T>(&self, object: T) -> Owned<T> {
        Owned(Some((object, self.clone())))
    }

    pub(super) fn runtime(&self) -> Option<&Handle> {
        self.0.as_ref()?.runtime.as_ref()
    }

    /// Calls a function within the home's runtime.
    pub(super) fn enter<T>(&self, function: impl FnOnce() -> T) -> T {
        let _entered = self.runtime().map(Handle::enter);
        function()
    }

    pub(super) fn start_timer(&self, lua: &Lua, length: Duration) -> Result<HostFuture<()>> {
        match &self.0 {
            Some(place) => self.enter(|| place.host.start_timer(length)),
            None => host::start_timer(lua, length),
        }
    }

    fn is_in_other_process(&self) -> bool {
        self.0.as_ref().is_some_and(|place| place.process != process_id())
    }
}

/// Returns None where there is no `fork`. WebAssembly has no process IDs at all.
fn process_id() -> Option<u32> {
    cfg!(all(unix, not(target_family = "wasm"))).then(std::process::id)
}

/// Object with its home. It is None only during the drop.
pub(super) struct Owned<T>(Option<(T, Home)>);

impl<T> Owned<T> {
    /// Returns the object and its home, or `INVALID` in a child process.
    pub(super) fn get(&self) -> Result<(&T, &Home)> {
        match &self.0 {
            Some((object, home)) if !home.is_in_other_process() => Ok((object, home)),
            _ => Err(Error::invalid(
                "the engine was opened before a fork; open it again in this process",
            )
            .with_detail("reason", "forked")),
        }
    }
}

impl<F: Future + Unpin> Future for Owned<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let (future, home) = self.0.as_mut().expect("only the drop takes the future");
        home.enter(|| Pin::new(future).poll(context))
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        match self.0.take() {
            Some((object, home)) if home.is_in_other_process() => mem::forget((object, home)),
            // The object goes first: a host that closes its engine then waits for the release of a lock.
            Some((object, home)) => home.enter(|| drop(object)),
            None => {}
        }
    }
}
