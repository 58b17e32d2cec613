//! The operations of the `KV` API, on namespaces in memory. `js/kv.js` is the other side.

use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Waker};

use plimsoll::clock::Clock;
use plimsoll::error::Result;
use plimsoll::kv_api::{Cursor, Expiry, Memory, Namespace, Namespaces, PutOptions, Query};

use crate::clock::HostClock;
use crate::fields::{self, Arguments, Results};

static MEMORY: LazyLock<Arc<Memory>> = LazyLock::new(Arc::default);

/// Returns the namespaces of this instance, which JavaScript and Lua share.
pub fn namespaces() -> Namespaces {
    Namespaces::new(MEMORY.clone(), Arc::new(HostClock))
}

/// Lists the namespaces that have entries. The results are their names.
#[unsafe(no_mangle)]
pub extern "C" fn kv_namespace_names() -> bool {
    fields::run_operation(|_, results| {
        for name in MEMORY.namespace_names(HostClock.now()) {
            results.push(Some(name));
        }
        Ok(())
    })
}

/// Checks the name of a namespace. It has no further arguments, and no results.
#[unsafe(no_mangle)]
pub extern "C" fn kv_namespace() -> bool {
    run_on_namespace(|_, _, _| Ok(()))
}

/// Reads an entry. The argument is the key. The results are the value, the metadata and the
/// expiration. An absent key has no results.
#[unsafe(no_mangle)]
pub extern "C" fn kv_get() -> bool {
    run_on_namespace(|namespace, arguments, results| {
        let key = arguments.bytes();
        if let Some(record) = complete(namespace.get(&key))? {
            results.push(Some(record.value));
            results.push(record.metadata);
            results.push_number(record.expiration);
        }
        Ok(())
    })
}

/// Writes an entry. The arguments are the key, the value, and the options `metadata`, `expiration`
/// and `expirationTtl`.
#[unsafe(no_mangle)]
pub extern "C" fn kv_put() -> bool {
    run_on_namespace(|namespace, arguments, _| {
        let key = arguments.bytes();
        let value = arguments.bytes();
        let metadata = arguments.optional_text();
        let expiration = arguments.optional_number();
        let expiration_ttl = arguments.optional_number();
        let expiry = Expiry::of(expiration, expiration_ttl)?;
        complete(namespace.put(&key, value, PutOptions { expiry, metadata }))
    })
}

/// Removes an entry. The argument is the key.
#[unsafe(no_mangle)]
pub extern "C" fn kv_delete() -> bool {
    run_on_namespace(|namespace, arguments, _| complete(namespace.delete(&arguments.bytes())))
}

/// Lists a page of keys. The arguments are the options `prefix`, `cursor` and `limit`. The results
/// are the cursor of the next page, and then the name, metadata and expiration of each key.
#[unsafe(no_mangle)]
pub extern "C" fn kv_list() -> bool {
    run_on_namespace(|namespace, arguments, results| {
        let prefix = arguments.bytes();
        let cursor = Cursor::parse(&arguments.bytes())?;
        let mut query = Query::new().prefix(prefix).cursor(cursor);
        if let Some(limit) = arguments.optional_number() {
            query = query.limit(limit)?;
        }

        let page = complete(namespace.list(&query))?;
        results.push(page.cursor.map(|cursor| cursor.to_string()));
        for row in page.keys {
            results.push(Some(row.name));
            results.push(row.metadata);
            results.push_number(row.expiration);
        }
        Ok(())
    })
}

/// Runs an operation on the namespace that the first argument names. Returns true on success.
fn run_on_namespace(operation: fn(&Namespace, &mut Arguments, &mut Results) -> Result<()>) -> bool {
    fields::run_operation(|arguments, results| {
        let namespace = complete(namespaces().namespace(&arguments.bytes()))?;
        operation(&namespace, arguments, results)
    })
}

/// Returns the result of an operation on memory, which is ready at the first poll.
fn complete<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => unreachable!("memory never waits"),
    }
}
