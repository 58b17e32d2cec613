//! [`Host`]: the stores and the time that the Lua modules get from the program around them.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mlua::Lua;

use crate::core::types::error::{Error, Result};
use crate::stores::engine::Plimsoll;
use crate::stores::store::StoreHandle;

/// Future that a [`Host`] returns.
pub type HostFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Provider of stores and time for the Lua modules.
///
/// [`Plimsoll`] is the usual host. Implement this trait to offer stores without a configuration, or
/// to run scripts without tokio, as in a browser. Then call
/// [`install_with_host`](super::install_with_host).
pub trait Host: Send + Sync + 'static {
    /// Opens the store that a script requests with `store.get(id)`.
    fn open_store(&self, id: String) -> HostFuture<Result<StoreHandle>>;

    /// Returns the time since the Unix epoch, for `time.now`. The default is the system time.
    fn now(&self) -> Duration {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }

    /// Starts a timer, for `time.sleep` or the timeout of a watch. The default is a timer of tokio.
    ///
    /// # Errors
    /// The default returns `INVALID` outside a tokio runtime.
    fn start_timer(&self, length: Duration) -> Result<HostFuture<()>> {
        start_tokio_timer(length)
    }
}

impl Host for Plimsoll {
    fn open_store(&self, id: String) -> HostFuture<Result<StoreHandle>> {
        let engine = self.clone();
        Box::pin(async move { engine.store(&id).await })
    }
}

/// Starts a timer of the host that is installed in a Lua state, or of tokio if the state has no host.
pub(super) fn start_timer(lua: &Lua, length: Duration) -> Result<HostFuture<()>> {
    match lua.app_data_ref::<Arc<dyn Host>>() {
        Some(host) => host.start_timer(length),
        None => start_tokio_timer(length),
    }
}

fn start_tokio_timer(length: Duration) -> Result<HostFuture<()>> {
    // A browser has no tokio runtime. This constant lets the compiler omit tokio's timers there.
    let is_browser = cfg!(all(target_family = "wasm", target_os = "unknown"));
    if is_browser || tokio::runtime::Handle::try_current().is_err() {
        return Err(Error::invalid("waiting for a time needs a tokio runtime around the script"));
    }
    Ok(Box::pin(tokio::time::sleep(length)))
}
