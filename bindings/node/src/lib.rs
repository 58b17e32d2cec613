//! The native module of the Node package. `lib/native.js` states its types for JavaScript.
//!
//! `lib` has checked the types of all arguments. A method that takes an `id` returns at once, and its
//! answer goes to the callback of the engine, with that id. A read may return its answer instead.
//! Values travel as JSON payloads.

mod calls;
mod convert;
mod payload;

use std::collections::HashMap;
use std::sync::Arc;

use napi::Env;
use napi::threadsafe_function::ThreadsafeFunctionCallMode::NonBlocking;
use napi_derive::napi;
use plimsoll::config::{Environment, LoadOptions};
use plimsoll::entry::{ListQuery, Operation, Ttl, Version};
use plimsoll::error::{Error, Outcome};
use plimsoll::limits;
use plimsoll::store::{self, LockOptions, StoreHandle, UpdateOptions, WatchQuery};
use plimsoll::value::merge_moved;
use plimsoll_bindings::{SharedWatch, Source, duration, set_hook};
use serde_json::json;

use calls::{Answer, Callback, Link, Wait};
use convert::Write;
use payload::{Attachments, Payload, Received};

/// Maximum size of a value, in bytes.
#[napi]
pub const VALUE_BYTES_MAX: u32 = limits::VALUE_BYTES_MAX as u32;

/// Maximum nesting of a value.
#[napi]
pub const VALUE_DEPTH_MAX: u32 = limits::VALUE_DEPTH_MAX as u32;

/// Warning for a program that ignores `PLIMSOLL_CONFIG`.
#[napi]
pub const IGNORED_CONFIG: &str = plimsoll_bindings::IGNORED_CONFIG;

/// Passes each warning to a callback until its thread ends, with true for an error in place of the success.
#[napi(catch_unwind)]
pub fn subscribe(env: Env, thread: u32, callback: Callback) -> napi::Result<()> {
    env.add_env_cleanup_hook(thread, |thread| set_hook(thread, None))?;
    let hook = move |is_error, line: &str| {
        _ = callback.call((0, is_error, Answer::A(line.into())).into(), NonBlocking)
    };
    set_hook(thread, Some(Box::new(hook)));
    Ok(())
}

/// Engine, from before it opens until it is closed.
#[napi]
pub struct Engine(Arc<Link>);

#[napi]
impl Engine {
    /// Creates an engine that is not open yet. It closes when its JavaScript thread ends.
    #[napi(constructor, catch_unwind)]
    pub fn new(env: Env, callback: Callback) -> napi::Result<Self> {
        let link = Link::new(callback);
        // Hooks run in reverse order, so this one runs while the callback still exists.
        env.add_env_cleanup_hook(Arc::downgrade(&link), |link| {
            if let Some(link) = link.upgrade() {
                link.close_at_exit();
            }
        })?;
        Ok(Self(link))
    }

    /// Opens a `Source`, whose paths start at `base`.
    ///
    /// `variables` is `process.env`, which in a worker thread is not the environment of the process.
    #[napi(catch_unwind)]
    pub fn open(
        &self,
        id: i64,
        kind: String,
        text: String,
        path: String,
        base: String,
        variables: HashMap<String, String>,
    ) {
        let environment = Environment::Fixed(variables.into_iter().collect());
        let options = LoadOptions { environment, ..Default::default() };
        self.0.open(id, move || {
            Source::named(&kind, text, path.into())?.load_in(base.as_ref(), options)
        });
    }

    /// Answers with the status of the node.
    #[napi(catch_unwind)]
    pub fn status(&self, id: i64) {
        let engine = self.0.engine();
        self.0.call(id).run(async move { engine?.0.status_json().await.map(Answer::A) });
    }

    /// Answers with the ids of the stores that the backup leaves out.
    #[napi(catch_unwind)]
    pub fn backup(&self, id: i64, file: String) {
        let engine = self.0.engine();
        self.0.call(id).run_json(async move { Ok(engine?.0.backup(file).await?.into()) });
    }

    /// Answers with a store.
    #[napi(catch_unwind)]
    pub fn store(&self, id: i64, store_id: String) {
        let (link, engine) = (Arc::clone(&self.0), self.0.engine());
        self.0.call(id).run(async move {
            let handle = engine?.0.store(&store_id).await?;
            Ok(Answer::B(Store { link, handle }))
        });
    }

    /// Answers when the engine is closed.
    #[napi(catch_unwind)]
    pub fn close(&self, id: i64) {
        self.0.close(id);
    }
}

/// Store of an engine.
#[napi]
pub struct Store {
    link: Arc<Link>,
    handle: StoreHandle,
}

#[napi]
impl Store {
    /// Answers with the description of the store.
    #[napi(catch_unwind)]
    pub fn info(&self, id: i64) {
        let info = self.handle.info();
        self.link.call(id).run_json(async move { Ok(convert::info(&info?)) });
    }

    /// Answers with the payload of a value, or of null.
    #[napi(catch_unwind)]
    pub fn get(&self, id: i64, key: String) -> Option<Payload> {
        let store = self.handle.clone();
        self.link.call(id).read(store.backend(), async move {
            let read = store.read(&key).await?;
            let Some(entry) = &read.found else { return Ok(Payload::A("null".into())) };
            Attachments::collect(|out| out.encode(&entry.value))
        })
    }

    /// Answers with an entry and its position, or null.
    #[napi(catch_unwind)]
    pub fn entry(&self, id: i64, key: String) -> Option<Payload> {
        let store = self.handle.clone();
        self.link.call(id).read(store.backend(), async move {
            let read = store.read(&key).await?;
            Attachments::collect(|out| convert::read(&read, out))
        })
    }

    /// Answers whether the key is present.
    #[napi(catch_unwind)]
    pub fn has(&self, id: i64, key: String) -> Option<Payload> {
        let store = self.handle.clone();
        let call = self.link.call(id);
        call.read(
            store.backend(),
            async move { Ok(Payload::A(store.has(&key).await?.to_string())) },
        )
    }

    /// Answers with a page.
    #[napi(catch_unwind)]
    pub fn list(&self, id: i64, prefix: String, after: String, limit: u32) {
        let store = self.handle.clone();
        let query = ListQuery::new().prefix(prefix).after(after).limit(limit as usize);
        self.link.call(id).run(async move {
            let page = store.read_page(&query).await?;
            Attachments::collect(|out| convert::page(&page, out)).map(Answer::F)
        });
    }

    /// Answers with the keys of a page, without reading its values.
    #[napi(catch_unwind)]
    pub fn keys(&self, id: i64, prefix: String, after: String) {
        let store = self.handle.clone();
        let query = ListQuery::new().prefix(prefix).after(after).limit(usize::MAX).without_values();
        self.link.call(id).run_json(async move {
            let page = store.list(&query).await?;
            let keys = Vec::from_iter(page.items.iter().map(|entry| entry.key.as_str()));
            Ok(json!({ "keys": keys, "cursor": page.cursor, "hasMore": page.has_more }))
        });
    }

    /// Answers with the result of a put or a delete.
    #[napi(catch_unwind)]
    pub fn write(&self, id: i64, write: Write) {
        let store = self.handle.clone();
        let place = self.link.order.join(store.id(), [write.key.as_str()]);
        let (payload, write) = write.receive();
        self.link.call(id).run_json(place.run(async move {
            Ok(match write.into_operation(payload)? {
                Operation::Put { key, value, options } => {
                    let put = store.put(key.as_str(), value, options);
                    convert::written(&put.await?)
                }
                Operation::Delete { key, if_version } => {
                    store.delete(key.as_str(), if_version).await?.into()
                }
                Operation::Check { .. } => return Err(Error::invalid("a check is not a write")),
            })
        }));
    }

    /// Answers with the results of a transaction.
    #[napi(catch_unwind)]
    pub fn transact(&self, id: i64, writes: Vec<Write>) {
        let store = self.handle.clone();
        let place = self.link.order.join(store.id(), writes.iter().map(|it| it.key.as_str()));
        let writes = Vec::from_iter(writes.into_iter().map(Write::receive));
        self.link.call(id).run_json(place.run(async move {
            let operations = (1_usize..).zip(writes).map(|(index, (payload, write))| {
                write.into_operation(payload).map_err(|error| error.with_detail("index", index))
            });
            let operations = operations.collect::<Result<Vec<_>, _>>()?;
            Ok(convert::results(&store.transact(&operations).await?))
        }));
    }

    /// Answers as the write would have, whose error has this `details.operation`.
    #[napi(catch_unwind)]
    pub fn resolve(&self, id: i64, operation: Option<String>) {
        let store = self.handle.clone();
        let mut error = Error::timeout("").with_outcome(Outcome::Unknown);
        if let Some(operation) = operation {
            error = error.with_detail("operation", operation);
        }
        self.link.call(id).run(async move {
            let write = store.resolve(&error).await?;
            Attachments::collect(|out| Ok(convert::resolved(&write, out))).map(Answer::F)
        });
    }

    /// Answers with an entry or null for each key.
    #[napi(catch_unwind)]
    pub fn read_many(&self, id: i64, keys: Vec<String>) {
        let store = self.handle.clone();
        self.link.call(id).run(async move {
            let entries = store.get_many(&keys).await?;
            let write = |out: &_| {
                let to_json = |entry| convert::entry(entry, out);
                entries.iter().map(|entry| entry.as_ref().map(to_json).transpose()).collect()
            };
            Attachments::collect::<serde_json::Value>(write).map(Answer::F)
        });
    }

    /// Writes the payloads, or without any deletes the keys. Answers with the number of deleted entries.
    #[napi(catch_unwind)]
    pub fn write_many(&self, id: i64, keys: Vec<String>, payloads: Vec<Payload>, ttl: f64) {
        let payloads = Vec::from_iter(payloads.into_iter().map(Received::new));
        let store = self.handle.clone();
        let place = self.link.order.join(store.id(), keys.iter().map(String::as_str));
        self.link.call(id).run_json(place.run(async move {
            let items = keys.into_iter().enumerate().map(|(index, key)| {
                let value = payloads.get(index).map(Received::decode).transpose();
                Ok((key, value.map_err(|error| error.with_detail("index", index + 1))?))
            });
            let items = items.collect::<Result<_, Error>>()?;
            Ok(store.write_many(items, Ttl::from_seconds(ttl)?).await?.into())
        }));
    }

    /// Answers with an update, when it has its turn.
    #[napi(catch_unwind)]
    pub fn update(&self, id: i64, key: String, times: UpdateTimes) -> Wait {
        let (link, store) = (Arc::clone(&self.link), self.handle.clone());
        self.link.call(id).wait(async move {
            let update = Arc::new(store.start_update(&key, times.options()?).await?);
            Ok(Answer::E(Update { link, update }))
        })
    }

    /// Answers with the digits of the sum.
    #[napi(catch_unwind)]
    pub fn increment(&self, id: i64, key: String, by: i64, times: UpdateTimes) {
        let store = self.handle.clone();
        self.link.call(id).run_json(async move {
            Ok(store.increment(&key, by, times.options()?).await?.to_string().into())
        });
    }

    /// Answers with a watch.
    #[napi(catch_unwind)]
    pub fn watch(&self, id: i64, prefix: String, after: Option<String>) -> Wait {
        let (link, store) = (Arc::clone(&self.link), self.handle.clone());
        self.link.call(id).wait(async move {
            let after = after.as_deref().map(Version::parse).transpose()?;
            let watch = store.watch(&WatchQuery { prefix: prefix.into(), after }).await?;
            Ok(Answer::C(Watch { link, watch: SharedWatch::new(watch) }))
        })
    }

    /// Answers with a lock. The call `end_id` fails when the lock has ended, with the reason.
    #[napi(catch_unwind)]
    pub fn lock(&self, id: i64, end_id: i64, key: String, times: LockTimes) -> Wait {
        let (link, store) = (Arc::clone(&self.link), self.handle.clone());
        let end = self.link.lock_end(end_id);
        self.link.call(id).wait(async move {
            let mut options =
                LockOptions::default().keep_after_crash(times.keep_after_crash == Some(true));
            if let Some(seconds) = times.ttl {
                options = options.ttl(duration("ttl", seconds)?);
            }
            if let Some(seconds) = times.wait {
                options = options.wait(duration("wait", seconds)?);
            }
            if let Some(seconds) = times.clock_bound {
                options = options.clock_bound(duration("clockBound", seconds)?);
            }
            let lock = Arc::new(store.lock(&key, options).await?);
            tokio::spawn(end.hold(Arc::clone(&lock)));
            Ok(Answer::D(Lock { link, lock }))
        })
    }
}

/// Options of an update, in seconds.
#[napi(object, object_to_js = false)]
pub struct UpdateTimes {
    /// Time to live that replaces the deadline.
    pub ttl: Option<f64>,
    /// Time to live of a new entry.
    pub initial_ttl: Option<f64>,
    /// Limit of waits and retries.
    pub timeout: Option<f64>,
}

impl UpdateTimes {
    fn options(&self) -> Result<UpdateOptions, Error> {
        UpdateOptions::from_seconds(self.ttl, self.initial_ttl, self.timeout)
    }
}

/// Update that has its turn.
#[napi]
pub struct Update {
    link: Arc<Link>,
    update: Arc<store::Update>,
}

#[napi]
impl Update {
    /// Answers with the entry, or null.
    #[napi(catch_unwind)]
    pub fn read(&self, id: i64) -> Wait {
        let update = Arc::clone(&self.update);
        self.link.call(id).wait(async move {
            let read = update.read().await?;
            Attachments::collect(|out| convert::read(&read, out)).map(Answer::F)
        })
    }

    /// Answers with true if the payload is written, and false if the update has to read again.
    ///
    /// `stored` is the payload that the update has read, whose whole floats JavaScript takes for integers.
    /// `moves` comes from `lib/moves.js`.
    #[napi(catch_unwind)]
    pub fn write(&self, id: i64, payload: Payload, moves: String, stored: Option<Payload>) {
        let (payload, stored) = (Received::new(payload), stored.map(Received::new));
        let update = Arc::clone(&self.update);
        self.link.call(id).run_json(async move {
            let mut new = payload.decode()?;
            if let Some(stored) = stored {
                new = merge_moved(&stored.decode()?, &new, &convert::moves(&moves)?)?;
            }
            Ok(update.write(new).await?.is_some().into())
        });
    }

    /// Ends the turn.
    #[napi(catch_unwind)]
    pub fn end(&self) {
        self.update.end();
    }
}

/// Options of a lock, in seconds.
#[napi(object, object_to_js = false)]
pub struct LockTimes {
    /// Time for which the lock counts as held without a renewal.
    pub ttl: Option<f64>,
    /// Time to wait for the lock.
    pub wait: Option<f64>,
    /// The cluster's `raft.clock_bound`.
    pub clock_bound: Option<f64>,
    /// Whether the lock has to expire if the process ends without a release.
    pub keep_after_crash: Option<bool>,
}

/// Watch of a store.
#[napi]
pub struct Watch {
    link: Arc<Link>,
    watch: SharedWatch,
}

#[napi]
impl Watch {
    /// Answers with the next change, or null once the watch is closed.
    #[napi(catch_unwind)]
    pub fn next(&self, id: i64) -> Wait {
        let watch = self.watch.clone();
        self.link.call(id).wait(async move {
            let Some(change) = watch.next(None).await? else {
                return Ok(Answer::A("null".into()));
            };
            Attachments::collect(|out| convert::change(&change, out)).map(Answer::F)
        })
    }

    /// Returns the version after which a new watch can continue this one.
    #[napi(catch_unwind)]
    pub fn position(&self) -> Option<String> {
        self.watch.position().map(|version| version.to_string())
    }

    /// Ends the watch.
    #[napi(catch_unwind)]
    pub fn close(&self) {
        self.watch.close();
    }
}

/// Lock that was acquired.
#[napi]
pub struct Lock {
    link: Arc<Link>,
    lock: Arc<store::Lock>,
}

#[napi]
impl Lock {
    /// Returns the fencing token. It counts writes, so it stays far below 2^53.
    #[napi(catch_unwind)]
    pub fn token(&self) -> f64 {
        self.lock.token() as f64
    }

    /// Returns true if the lock counts as held at this moment.
    #[napi(catch_unwind)]
    pub fn is_held(&self) -> bool {
        self.lock.is_held()
    }

    /// Releases the lock without an answer.
    #[napi(catch_unwind)]
    pub fn start_release(&self) {
        self.lock.start_release();
    }

    /// Answers when the entry of the lock is deleted.
    #[napi(catch_unwind)]
    pub fn release(&self, id: i64) {
        let lock = Arc::clone(&self.lock);
        self.link.call(id).run_json(async move { lock.release().await.map(|()| json!(null)) });
    }
}
