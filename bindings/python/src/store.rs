//! The operations of a store.

use std::sync::Arc;

use plimsoll::entry::{
    Condition, Key, ListQuery, Operation, OperationResult, PutOptions, Ttl, Version,
};
use plimsoll::error::{Error, Outcome, Result};
use plimsoll::store::{self, LockOptions, ResolvedWrite, StoreHandle, UpdateOptions, WatchQuery};
use plimsoll::value::Value;
use plimsoll_bindings::{Owned, Place, WriteOrder, condition, duration};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::call::{Call, plain};
use crate::engine::{Lock, Lookahead, Watch};
use crate::results::{self, OrRaise, raise};
use crate::value::{Seconds, from_python, to_python};

/// Store, and for asyncio the order of its engine's writes. A blocking call ends before the next one starts.
#[pyclass(frozen, module = "plimsoll._native")]
pub struct Store(pub Owned<StoreHandle>, pub Option<WriteOrder>);

impl Store {
    fn place<'a>(&self, keys: impl IntoIterator<Item = &'a str>) -> PyResult<Place> {
        let Some(order) = &self.1 else { return Ok(Place::default()) };
        Ok(order.join(self.0.get().or_raise()?.0.id(), keys))
    }
}

/// Operation of a transaction: its type, key, value, ttl, `if_absent` and `if_version`.
type Step<'py> = (String, String, Bound<'py, PyAny>, Option<Seconds>, bool, Option<String>);

#[pymethods]
impl Store {
    fn is_inherited(&self) -> bool {
        self.0.is_inherited()
    }

    fn is_in_memory(&self) -> PyResult<bool> {
        Ok(self.0.get().or_raise()?.0.backend() == store::Backend::Memory)
    }

    fn info(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        results::info(py, &self.0.get().or_raise()?.0.info().or_raise()?)
    }

    fn get(&self, key: String) -> PyResult<Call> {
        let read = |store: StoreHandle| async move { store.read(&key).await };
        Call::new(&self.0, read, |py, read| {
            let read = read.or_raise()?;
            let Some(entry) = &read.found else { return Ok(py.None()) };
            to_python(py, &entry.value)
        })
    }

    fn entry(&self, key: String) -> PyResult<Call> {
        let read = |store: StoreHandle| async move { store.read(&key).await };
        Call::new(&self.0, read, |py, read| {
            let read = read.or_raise()?;
            let Some(entry) = &read.found else { return Ok(py.None()) };
            results::entry(py, entry, read.position)
        })
    }

    fn has(&self, key: String) -> PyResult<Call> {
        Call::new(&self.0, |store| async move { store.has(&key).await }, plain)
    }

    fn list(&self, prefix: String, after: Option<String>, limit: Option<i64>) -> PyResult<Call> {
        let limit = usize::try_from(limit.unwrap_or(0))
            .map_err(|_| raise(&Error::invalid("the limit is negative; set 1 or more")))?;
        let query = ListQuery::new().prefix(prefix).after(after.unwrap_or_default()).limit(limit);
        let read = |store: StoreHandle| async move { store.read_page(&query).await };
        Call::new(&self.0, read, |py, read| results::page(py, &read.or_raise()?))
    }

    /// Returns the keys of a page, and whether more follow.
    fn keys(&self, prefix: String, after: String) -> PyResult<Call> {
        let query = ListQuery::new().prefix(prefix).after(after).limit(usize::MAX).without_values();
        let read = |store: StoreHandle| async move { store.list(&query).await };
        Call::new(&self.0, read, |py, page| {
            let page = page.or_raise()?;
            (Vec::from_iter(page.items.iter().map(|it| it.key.as_str())), page.has_more)
                .into_py_any(py)
        })
    }

    fn put(
        &self,
        key: &str,
        value: &Bound<'_, PyAny>,
        ttl: Option<Seconds>,
        if_absent: bool,
        if_version: Option<&str>,
        returns_entry: bool,
    ) -> PyResult<Call> {
        let key = unwritten(Key::new(key))?;
        let value = unwritten(from_python(value))?;
        let options = unwritten(put_options(ttl, if_absent, if_version))?;
        let place = self.place([key.as_str()])?;
        let put = |store: StoreHandle| async move {
            let result = place.run(store.put(key.as_str(), value, options)).await;
            let reply =
                |entry| if returns_entry { ResolvedWrite::Put(entry) } else { ResolvedWrite::Set };
            result.map(reply)
        };
        Call::new(&self.0, put, written)
    }

    fn delete(&self, key: String, if_version: Option<&str>) -> PyResult<Call> {
        let version = unwritten(if_version.map(Version::parse).transpose())?;
        let place = self.place([key.as_str()])?;
        Call::new(
            &self.0,
            |store| place.run(async move { store.delete(&key, version).await }),
            plain,
        )
    }

    fn transact(&self, steps: Vec<Step<'_>>) -> PyResult<Call> {
        let operations = (1_usize..).zip(steps).map(|(index, step)| {
            operation(step).map_err(|error| error.with_detail("index", index))
        });
        let operations: Vec<_> = unwritten(operations.collect())?;
        let place = self.place(operations.iter().map(|it: &Operation| it.key().as_str()))?;
        let transact = |store: StoreHandle| async move {
            let result = place.run(store.transact(&operations)).await;
            result.map(ResolvedWrite::Transacted)
        };
        Call::new(&self.0, transact, written)
    }

    fn get_many(&self, keys: Vec<String>) -> PyResult<Call> {
        Call::new(
            &self.0,
            |store| async move { store.get_many(&keys).await },
            |py, entries| {
                let values = PyDict::new(py);
                for entry in entries.or_raise()?.into_iter().flatten() {
                    values.set_item(entry.key.as_str(), to_python(py, &entry.value)?)?;
                }
                values.into_py_any(py)
            },
        )
    }

    fn set_many(
        &self,
        items: Vec<(String, Bound<'_, PyAny>)>,
        ttl: Option<Seconds>,
    ) -> PyResult<Call> {
        let place = self.place(items.iter().map(|(key, _)| key.as_str()))?;
        let items = (1_usize..).zip(items).map(|(index, (key, value))| {
            Ok((key, Some(from_python(&value).map_err(|error| error.with_detail("index", index))?)))
        });
        let (items, ttl) =
            (unwritten(items.collect())?, unwritten(put_options(ttl, false, None))?.ttl);
        Call::new(
            &self.0,
            |store| place.run(async move { store.write_many(items, ttl).await }),
            plain,
        )
    }

    fn delete_many(&self, keys: Vec<String>) -> PyResult<Call> {
        let place = self.place(keys.iter().map(String::as_str))?;
        Call::new(&self.0, |store| place.run(async move { store.delete_many(&keys).await }), plain)
    }

    fn update(
        &self,
        key: String,
        default: Option<Bound<'_, PyAny>>,
        times: UpdateTimes,
    ) -> PyResult<Call> {
        let default = unwritten(default.as_ref().map(from_python).transpose())?;
        let (options, owner) = (update_options(times)?, self.0.clone());
        let start = |store: StoreHandle| async move {
            let update = owner.adopt(Arc::new(store.start_update(&key, options).await?))?;
            Ok(Update { update, default })
        };
        Call::new(&self.0, start, plain)
    }

    fn increment(&self, key: String, by: i64, times: UpdateTimes) -> PyResult<Call> {
        let options = update_options(times)?;
        Call::new(&self.0, |store| async move { store.increment(&key, by, options).await }, plain)
    }

    /// Resolves a write, given the outcome and `details["operation"]` of its exception.
    fn resolve(&self, is_unknown: bool, operation: Option<&str>) -> PyResult<Call> {
        let outcome = if is_unknown { Outcome::Unknown } else { Outcome::None };
        let mut error = Error::unavailable("the write has failed").with_outcome(outcome);
        if let Some(operation) = operation {
            error = error.with_detail("operation", operation);
        }
        let resolve = |store: StoreHandle| async move { store.resolve(&error).await };
        Call::new(&self.0, resolve, written)
    }

    fn watch(&self, prefix: String, after: Option<&str>) -> PyResult<Call> {
        let after = after.map(Version::parse).transpose().or_raise()?;
        let (query, owner) = (WatchQuery { prefix: prefix.into(), after }, self.0.clone());
        let watch = |store: StoreHandle| async move {
            owner.adopt(Lookahead::new(store.watch(&query).await?)).map(Watch)
        };
        Call::new(&self.0, watch, plain)
    }

    fn lock(
        &self,
        key: String,
        ttl: Option<Seconds>,
        wait: Option<Seconds>,
        clock_bound: Option<Seconds>,
        keep_after_crash: bool,
    ) -> PyResult<Call> {
        let mut options = LockOptions::default().keep_after_crash(keep_after_crash);
        if let Some(Seconds(seconds)) = ttl {
            options = options.ttl(unwritten(duration("ttl", seconds))?);
        }
        if let Some(Seconds(seconds)) = wait {
            options = options.wait(unwritten(duration("wait", seconds))?);
        }
        if let Some(Seconds(seconds)) = clock_bound {
            options = options.clock_bound(unwritten(duration("clock_bound", seconds))?);
        }
        let owner = self.0.clone();
        let lock = |store: StoreHandle| async move {
            owner.adopt(Arc::new(store.lock(&key, options).await?)).map(Lock)
        };
        Call::new(&self.0, lock, plain)
    }
}

/// Update that has its turn, until it is closed.
#[pyclass(frozen, module = "plimsoll._native")]
pub struct Update {
    update: Owned<Arc<store::Update>>,
    /// Each attempt gets a new copy, which its function may change.
    default: Option<Value>,
}

#[pymethods]
impl Update {
    fn read(&self) -> PyResult<Call> {
        let default = self.default.clone();
        Call::new(
            &self.update,
            |update| async move { update.read().await },
            |py, read| {
                let read = read.or_raise()?;
                match (&read.found, default) {
                    (Some(entry), _) => to_python(py, &entry.value),
                    (None, Some(value)) => to_python(py, &value),
                    (None, None) => Ok(py.None()),
                }
            },
        )
    }

    /// Returns the written value, or None if the update has to read again.
    fn write(&self, value: &Bound<'_, PyAny>) -> PyResult<Call> {
        if value.is_none() {
            unwritten(Err::<(), _>(Error::invalid(
                "the function of the update has returned None; return the new value",
            )))?;
        }
        let value = unwritten(from_python(value))?;
        let write = |update: Arc<store::Update>| async move { update.write(value).await };
        Call::new(&self.update, write, |py, written| {
            written.or_raise()?.map_or(Ok(py.None()), |entry| to_python(py, &entry.value))
        })
    }

    fn close(&self) {
        _ = self.update.get().map(|(update, _)| update.end());
    }
}

/// `ttl`, `initial_ttl` and `timeout`.
type UpdateTimes = [Option<Seconds>; 3];

fn update_options(times: UpdateTimes) -> PyResult<UpdateOptions> {
    let [ttl, initial_ttl, timeout] = times.map(|it| it.map(|it| it.0));
    unwritten(UpdateOptions::from_seconds(ttl, initial_ttl, timeout))
}

/// Raises the error of a wrong argument, for which a write never starts.
fn unwritten<T>(result: Result<T>) -> PyResult<T> {
    result.map_err(|error| error.or_outcome(Outcome::None)).or_raise()
}

fn put_options(
    ttl: Option<Seconds>,
    if_absent: bool,
    if_version: Option<&str>,
) -> Result<PutOptions> {
    let ttl = Ttl::from_seconds(ttl.map_or(0.0, |it| it.0))?;
    Ok(PutOptions { ttl, condition: condition(if_absent, if_version)? })
}

fn operation(step: Step<'_>) -> Result<Operation> {
    let (kind, key, value, ttl, if_absent, if_version) = step;
    let (key, if_version) = (Key::new(&key)?, if_version.as_deref());
    Ok(match kind.as_str() {
        "put" => {
            let value = from_python(&value)?;
            Operation::Put { key, value, options: put_options(ttl, if_absent, if_version)? }
        }
        "delete" => {
            Operation::Delete { key, if_version: if_version.map(Version::parse).transpose()? }
        }
        _ => match condition(if_absent, if_version)? {
            Condition::None => {
                return Err(Error::invalid(
                    "a check has no condition; set if_absent or if_version",
                ));
            }
            condition => Operation::Check { key, condition },
        },
    })
}

/// Converts the result of a write.
fn written(py: Python<'_>, result: Result<ResolvedWrite>) -> PyResult<Py<PyAny>> {
    match result.or_raise()? {
        ResolvedWrite::Set => Ok(py.None()),
        ResolvedWrite::Put(entry) => results::entry(py, &entry, None),
        ResolvedWrite::Deleted(was_present) => was_present.into_py_any(py),
        ResolvedWrite::Transacted(parts) => {
            let parts = parts.iter().map(|part| match part {
                OperationResult::Put(entry) => results::entry(py, entry, None),
                OperationResult::Deleted(was_present) => was_present.into_py_any(py),
                OperationResult::Checked => true.into_py_any(py),
            });
            parts.collect::<PyResult<Vec<_>>>()?.into_py_any(py)
        }
    }
}
