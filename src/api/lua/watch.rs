//! Watches in Lua: an object with the methods `next(timeout?)` and `close()`. A `for` loop can
//! iterate over it.
//!
//! `next` returns the next change. It returns `nil` after the watch was closed, and `nil, err`
//! after a timeout or after an error that ended the watch. An error that ended the watch is
//! returned by every later call too. So when a `for` loop over a watch has ended, a call of `next`
//! shows whether the watch was closed or failed.
//!
//! Several coroutines may call `next`. Each change goes to one of them. `close` ends all waiting calls.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use mlua::Value as LuaValue;
use mlua::{Function, Lua, MetaMethod, Table, UserDataFields};
use tokio::sync::{Mutex, watch};

use super::args::{self, SelfArgument, StoreArgument};
use super::call::{CallResult, OnError, done, run_operation};
use super::glue::FunctionFactory;
use super::home::{Home, Owned};
use super::host::HostFuture;
use super::value::entry_to_lua;
use super::{integers, memory};
use crate::core::types::entry::Change;
use crate::core::types::error::{Error, Result};
use crate::stores::store::Watch;

/// Stream of changes that a script holds. All clones share the same stream.
#[derive(Clone)]
struct Stream(Arc<Inner>);

struct Inner {
    changes: Mutex<Changes>,
    is_closed: watch::Sender<bool>,
}

struct Changes {
    watch: Watch,
    /// Error that ended the watch. Every later call of `next` returns it.
    ended_by: Option<Error>,
}

impl Stream {
    fn new(watch: Watch) -> Self {
        let changes = Mutex::new(Changes { watch, ended_by: None });
        Self(Arc::new(Inner { changes, is_closed: watch::Sender::new(false) }))
    }

    fn close(&self) {
        self.0.is_closed.send_replace(true);
    }

    /// Waits for the next change, until the watch is closed or `timeout` yields its length.
    async fn next(&self, timeout: HostFuture<Duration>) -> Result<Option<Change>> {
        let mut is_closed = self.0.is_closed.subscribe();
        tokio::select! {
            biased;
            _ = is_closed.wait_for(|is_closed| *is_closed) => Ok(None),
            next = self.next_change() => next,
            limit = timeout => {
                let obstacle = self.0.changes.try_lock().ok().and_then(|it| it.watch.obstacle());
                Err(Watch::timeout_error(limit, obstacle))
            }
        }
    }

    async fn next_change(&self) -> Result<Option<Change>> {
        let mut changes = self.0.changes.lock().await;
        if let Some(error) = &changes.ended_by {
            return Err(error.clone());
        }
        let next = changes.watch.next_without_timeout().await.and_then(|change| {
            // A script must not miss a change, so one that Lua can't hold ends the watch.
            if let Some(Change { events, revision }) = &change {
                let mut entries = events.iter().filter_map(|event| event.entry.as_ref());
                let checked = entries.try_for_each(integers::check_entry);
                checked.map_err(|error| error.with_detail("revision", revision.to_string()))?;
            }
            Ok(change)
        });
        if let Err(error) = &next {
            changes.ended_by = Some(error.clone());
        }
        next
    }
}

/// Registers the userdata type of watches in a Lua state.
pub(super) fn register(lua: &Lua, functions: &FunctionFactory) -> mlua::Result<()> {
    let methods = lua.create_table()?;
    methods.raw_set("next", functions.create(lua, OnError::RETURN_NIL, next)?)?;
    let close = functions.create(lua, OnError::RETURN_NIL, close)?;
    methods.raw_set("close", &close)?;

    // A `for` loop calls the watch itself as its iterator function, which waits for the next change.
    let iterate =
        functions.create(lua, OnError::RETURN_NIL, |lua, this: SelfArgument<Stream>| {
            let no_timeout = LuaValue::Nil;
            next(lua, (this, no_timeout))
        })?;
    lua.register_userdata_type::<Owned<Stream>>(|registry| {
        registry.add_meta_field(MetaMethod::Type, "store.Watch");
        registry.add_meta_field(MetaMethod::Index, methods);
        registry.add_meta_field(MetaMethod::Call, iterate);
        registry.add_meta_field("__close", close);
        registry.add_meta_field_with(MetaMethod::ToString, |lua| {
            lua.create_function(|_, this: SelfArgument<Stream>| {
                let stream = args::self_argument(&this, "watch");
                let is_open = stream.is_ok_and(|(stream, _)| !*stream.0.is_closed.borrow());
                Ok(if is_open { "store.Watch{}" } else { "store.Watch{closed}" })
            })
        });
    })
}

/// Creates the Lua function behind `store:watch(options)`.
pub(super) fn create_watch_method(
    lua: &Lua,
    functions: &FunctionFactory,
) -> mlua::Result<Function> {
    let open_watch = functions.create(lua, OnError::RETURN_NIL, open)?;
    functions.closing_after_loop(open_watch)
}

fn open(lua: &Lua, (this, options): (StoreArgument, LuaValue)) -> CallResult {
    let (handle, home) = args::store_handle(&this)?;
    let query = args::watch_query(&options)?;
    let (owner, room) = (home.clone(), memory::watch_room(lua));
    let operation = async move {
        let mut watch = handle.watch(&query).await?;
        if let Some(room) = room {
            watch.share_memory(room);
        }
        Ok(owner.own(Stream::new(watch)))
    };
    run_operation(lua, home, operation, |lua, stream| {
        let userdata = lua.create_any_userdata(stream)?;
        memory::count_towards_limit(lua, &userdata, WATCH_BYTES)?;
        Ok(LuaValue::UserData(userdata))
    })
}

fn next(lua: &Lua, (this, timeout): (SelfArgument<Stream>, LuaValue)) -> CallResult {
    let (stream, home) = args::self_argument(&this, "watch")?;
    let timeout = start_timeout(lua, home, args::timeout(&timeout)?)?;
    run_operation(
        lua,
        home,
        async move { stream.next(timeout).await },
        |lua, change| match change {
            Some(change) => Ok(LuaValue::Table(change_to_lua(lua, change)?)),
            None => Ok(LuaValue::Nil),
        },
    )
}

/// Returns a future that yields `limit` after that time, or never if there is no limit.
fn start_timeout(lua: &Lua, home: &Home, limit: Option<Duration>) -> Result<HostFuture<Duration>> {
    let Some(limit) = limit else { return Ok(Box::pin(pending())) };
    let timer = home.start_timer(lua, limit)?;
    Ok(Box::pin(async move {
        timer.await;
        limit
    }))
}

fn close(_: &Lua, this: SelfArgument<Stream>) -> CallResult {
    args::self_argument(&this, "watch")?.0.close();
    done(LuaValue::Boolean(true))
}

fn change_to_lua(lua: &Lua, change: Change) -> mlua::Result<Table> {
    let events = lua.create_table_with_capacity(change.events.len(), 0)?;
    for event in change.events {
        let table = lua.create_table_with_capacity(0, 3)?;
        table.raw_set("type", event.kind.as_str())?;
        table.raw_set("key", event.key.as_str())?;
        if let Some(entry) = event.entry {
            table.raw_set("entry", entry_to_lua(lua, entry)?)?;
        }
        events.raw_push(table)?;
    }
    let table = lua.create_table_with_capacity(0, 2)?;
    table.raw_set("revision", change.revision.to_string())?;
    table.raw_set("events", events)?;
    Ok(table)
}

/// Approximate Rust memory of an open watch in bytes, which counts towards the Lua memory limit.
const WATCH_BYTES: usize = 1 << 10;
