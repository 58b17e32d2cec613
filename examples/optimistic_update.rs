//! Updates a counter without a lock. A task reads the entry, computes the new value, and writes it
//! only if the entry has not changed since. Otherwise the task tries again. So two competing tasks
//! lose no update.
//! `cargo run --example optimistic_update`
use std::error::Error;
use std::io::{Write, stdout};

use plimsoll::{
    Condition, Config, ErrorKind, MemoryOptions, Plimsoll, PutOptions, Result, StoreHandle,
};

/// Adds an amount to a counter. Returns the number of retries.
async fn add(store: &StoreHandle, key: &str, amount: i64) -> Result<u32> {
    for retries in 0.. {
        let seen = store.entry(key).await?;
        let sum = seen.as_ref().and_then(|entry| entry.value.as_integer()).unwrap_or(0) + amount;
        let condition = seen.map_or(Condition::Absent, |entry| Condition::Version(entry.version));
        // Let the other task run between the read and the write, to provoke a conflict.
        tokio::task::yield_now().await;
        match store.put(key, sum, PutOptions { condition, ttl: None }).await {
            Ok(_) => return Ok(retries),
            // The other task has changed the entry, so nothing was written: read it again.
            Err(error)
                if matches!(error.kind(), ErrorKind::Conflict | ErrorKind::AlreadyExists) => {}
            Err(error) => return Err(error),
        }
    }
    unreachable!("the loop ends by a return")
}

/// Runs the example and prints its results to `out`.
pub async fn run(out: &mut impl Write) -> std::result::Result<(), Box<dyn Error>> {
    let config = Config::builder().memory("app:counters", MemoryOptions::default()).build()?;
    let engine = Plimsoll::open(config).await?;
    let store = engine.store("app:counters").await?;
    let competing = [1, 1_000].map(|amount| {
        let store = store.clone();
        tokio::spawn(async move {
            let mut retries = 0;
            for _ in 0..100 {
                retries += add(&store, "sum", amount).await?;
            }
            Ok::<_, plimsoll::Error>(retries)
        })
    });
    let mut retries = 0;
    for task in competing {
        retries += task.await??;
    }
    writeln!(out, "the sum is {:?}", store.get("sum").await?)?;
    writeln!(out, "they met: {}", retries > 0)?;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> std::result::Result<(), Box<dyn Error>> {
    run(&mut stdout()).await
}
