//! The `KV` API in memory, as a WebAssembly module. `js/module.js` is the other side.
//!
//! WebAssembly functions take only numbers, so arguments and results travel as lists of [`fields`].
//! JavaScript adds the arguments, calls an operation with the current time, and reads the results.
//! An operation returns false if it has failed. Its results then describe the error.
//!
//! Each instance of the module has its own memory, and so its own entries.

mod fields;

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use plimsoll::clock::{Clock, ManualClock, UnixMillis};
use plimsoll::error::Result;
use plimsoll::kv_api::{Cursor, Expiry, Memory, Namespace, Namespaces, PutOptions, Query};

use fields::{Arguments, Results};

thread_local! {
    static CLOCK: ManualClock = ManualClock::new(UnixMillis(0));
    static NAMESPACES: Namespaces =
        Namespaces::new(Arc::new(Memory::new()), Arc::new(CLOCK.with(ManualClock::clone)));
}

/// Checks the name of a namespace. It has no further arguments, and no results.
#[unsafe(no_mangle)]
pub extern "C" fn kv_namespace(now_ms: f64) -> bool {
    run_operation(now_ms, |_, _, _| Ok(()))
}

/// Reads an entry. The argument is the key. The results are the value, the metadata and the
/// expiration. An absent key has no results.
#[unsafe(no_mangle)]
pub extern "C" fn kv_get(now_ms: f64) -> bool {
    run_operation(now_ms, |namespace, arguments, results| {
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
pub extern "C" fn kv_put(now_ms: f64) -> bool {
    run_operation(now_ms, |namespace, arguments, _| {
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
pub extern "C" fn kv_delete(now_ms: f64) -> bool {
    run_operation(now_ms, |namespace, arguments, _| complete(namespace.delete(&arguments.bytes())))
}

/// Lists a page of keys. The arguments are the options `prefix`, `cursor` and `limit`. The results
/// are the cursor of the next page, and then the name, metadata and expiration of each key.
#[unsafe(no_mangle)]
pub extern "C" fn kv_list(now_ms: f64) -> bool {
    run_operation(now_ms, |namespace, arguments, results| {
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
fn run_operation(
    now_ms: f64,
    operation: fn(&Namespace, &mut Arguments, &mut Results) -> Result<()>,
) -> bool {
    advance_clock_to(UnixMillis(now_ms as u64));
    let mut arguments = Arguments::take();
    let mut results = Results::default();

    let name = arguments.bytes();
    let outcome = NAMESPACES
        .with(|namespaces| complete(namespaces.namespace(&name)))
        .and_then(|namespace| operation(&namespace, &mut arguments, &mut results));

    if let Err(error) = &outcome {
        results = Results::from_error(error);
    }
    results.publish();
    outcome.is_ok()
}

/// Ignores a time that goes back, because an expired entry must not return.
fn advance_clock_to(now: UnixMillis) {
    CLOCK.with(|clock| clock.advance_ms(now.0.saturating_sub(clock.now().0)));
}

/// Returns the result of an operation on memory, which is ready at the first poll.
fn complete<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => unreachable!("memory never waits"),
    }
}
