//! Uses Plimsoll in a program without async, with ordinary calls and threads.
//! `cargo run --example blocking`
use std::error::Error;
use std::io::{Write, stdout};
use std::thread;

use plimsoll::blocking::Plimsoll;
use plimsoll::{Config, ListQuery, MemoryOptions, WatchQuery};

/// Runs the example and prints its results to `out`.
pub fn run(out: &mut impl Write) -> Result<(), Box<dyn Error>> {
    let config = Config::builder().memory("app:jobs", MemoryOptions::default()).build()?;
    let engine = Plimsoll::open(config)?;
    let jobs = engine.store("app:jobs")?;

    // This thread counts the changes that the watch reports.
    let watch = jobs.watch(&WatchQuery::default())?;
    let watcher = thread::spawn(move || watch.take(3).filter(Result::is_ok).count());

    let workers = ["a", "b", "c"].map(|name| {
        let jobs = jobs.clone();
        thread::spawn(move || jobs.set(&format!("job:{name}"), name, None))
    });
    for worker in workers {
        worker.join().map_err(|_| "a worker panicked")??;
    }
    for entry in jobs.list(&ListQuery::new())?.items {
        writeln!(out, "{} = {:?}", entry.key, entry.value)?;
    }

    // A released handle returns errors. A new handle for the same store still works.
    jobs.release();
    writeln!(out, "{}", jobs.get("job:a").expect_err("it is released"))?;
    writeln!(out, "{:?}", engine.store("app:jobs")?.get("job:a")?)?;

    let changes = watcher.join().map_err(|_| "the watcher panicked")?;
    writeln!(out, "{changes} changes were seen")?;
    engine.close();
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    run(&mut stdout())
}
