//! `plimsoll bench`: sends operations to a store from several clients, and prints throughput and latencies.
//!
//! Each client runs one operation at a time. Keys have 64 bytes, and the user chooses the size of the values.
//! `put` writes random keys of the key range. `cas` writes a separate key for each client, on condition that
//! the key still has the version of the client's last write. `get` reads one key, and `list` a page of 100
//! entries.
//!
//! All keys of a run start with the same random prefix, so they never collide with the user's keys. The run
//! removes its keys in the end, also after an error, a signal or the end of the terminal. A Ctrl-C during this
//! removal ends the process at once, and the remaining keys stay.
//!
//! The clients share this process. Clients on many machines would load the store in another way.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::ValueEnum as _;
use tokio::task::JoinSet;

use super::args::{BenchArgs, BenchOperation};
use super::open_store::OpenStore;
use super::output::{progress, say, warning};
use super::signals::StopSignal;
use super::{Exit, stdout};
use crate::core::types::entry::{Condition, ListQuery, PutOptions, Version};
use crate::core::types::error::{Error, Outcome, Result};
use crate::core::types::limits::PAGE_ITEMS_MAX;
use crate::core::types::quote::shell_argument;
use crate::core::types::value::Value;
use crate::stores::store::StoreHandle;

/// Benchmark run, which all clients share.
struct Benchmark {
    store: StoreHandle,
    operation: BenchOperation,
    /// Number of keys in the key range.
    keys: u64,
    /// Prefix of all keys of this run.
    prefix: String,
    value: Value,
    /// True after the run was stopped early.
    is_stopped: AtomicBool,
    /// True if the store may contain keys of this run.
    has_written: AtomicBool,
}

/// Latencies and failures of one client, or of all clients.
#[derive(Default)]
struct Measurements {
    latencies_us: Vec<u32>,
    failures: u64,
    last_failure: Option<Error>,
    elapsed: Duration,
}

/// Runs `plimsoll bench`.
pub async fn bench(args: BenchArgs) -> Result<Exit> {
    let opened = OpenStore::open(&args.location, &args.store).await?;
    let benchmark = Arc::new(Benchmark::new(opened.store.clone(), &args)?);

    // The measurement ends early after a signal, or if the program that reads the output has ended.
    let mut measuring = std::pin::pin!(measure(&benchmark, &args));
    let mut stop_signal = None;
    let completed = tokio::select! {
        biased;
        signal = StopSignal::received() => {
            stop_signal = Some(signal);
            None
        }
        () = stdout::pipe_closed() => None,
        measured = &mut measuring => Some(measured),
    };
    let finishing = async {
        let measured = match completed {
            Some(measured) => measured,
            None => {
                // Let the clients finish their current writes, whose keys must be removed too.
                progress("stopping");
                benchmark.is_stopped.store(true, Ordering::Relaxed);
                measuring.await
            }
        };
        finish(opened, &benchmark, &args, measured).await
    };

    // A second signal also interrupts the removal of the keys.
    tokio::select! {
        biased;
        signal = StopSignal::received_again() => {
            let command = removal_command(&args, &benchmark.prefix);
            warning(&format!("test keys may be left in {}; remove them with: {command}", args.store));
            Ok(Exit::Stopped(signal))
        }
        finished = finishing => finished.map(|()| stop_signal.map_or(Exit::Done, Exit::Stopped)),
    }
}

/// Prints the measurements, removes the benchmark's test keys and closes the store.
async fn finish(
    opened: OpenStore,
    benchmark: &Arc<Benchmark>,
    args: &BenchArgs,
    measured: Result<Measurements>,
) -> Result<()> {
    if let Ok(measured) = &measured {
        report(args, measured);
    }
    let removed = benchmark.remove_keys().await;
    let removed = removed.map_err(|error| not_removed(args, &benchmark.prefix, &error));
    opened.close().await;
    // Only one error can be returned. If both steps have failed, the removal error is a warning.
    if let (Err(_), Err(removal_error)) = (&measured, &removed) {
        warning(removal_error.message());
    }
    let measured = measured?;
    if let Some(error) = measured.last_failure {
        progress(&format!("the last failure: {error}"));
    }
    removed
}

async fn measure(benchmark: &Arc<Benchmark>, args: &BenchArgs) -> Result<Measurements> {
    // `get` and `list` measure only reads, so their keys must exist before.
    if matches!(args.operation, BenchOperation::Get | BenchOperation::List) {
        progress(&format!("writing {} keys", args.keys));
        benchmark.write_key_range().await?;
    }
    // The first operation opens the connection that the clients share.
    benchmark.store.has(&benchmark.key(0)).await?;
    let began = Instant::now();
    let until = began + Duration::from_secs(args.seconds);
    let mut clients = JoinSet::new();
    for client in 0..args.clients {
        clients.spawn(run_client(Arc::clone(benchmark), client, until));
    }
    let mut all = Measurements::default();
    for part in clients.join_all().await {
        all.latencies_us.extend(part.latencies_us);
        all.failures += part.failures;
        all.last_failure = part.last_failure.or(all.last_failure);
    }
    all.elapsed = began.elapsed();
    all.latencies_us.sort_unstable();
    Ok(all)
}

async fn run_client(benchmark: Arc<Benchmark>, client: u64, until: Instant) -> Measurements {
    let mut measured = Measurements::default();
    let mut random = client.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut last_version = None;
    while Instant::now() < until && !benchmark.is_stopped() {
        // Xorshift generator: each client gets its own sequence of random numbers.
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        let began = Instant::now();
        match benchmark.operate(client, random, &mut last_version).await {
            Ok(()) => {
                let micros = u32::try_from(began.elapsed().as_micros()).unwrap_or(u32::MAX);
                measured.latencies_us.push(micros);
            }
            Err(error) => {
                measured.failures += 1;
                measured.last_failure = Some(error);
                tokio::time::sleep(FAILURE_PAUSE).await;
            }
        }
    }
    measured
}

impl Benchmark {
    fn new(store: StoreHandle, args: &BenchArgs) -> Result<Self> {
        if args.operation == BenchOperation::Cas && !store.info()?.conditional_put {
            let (id, backend) = (store.id(), store.backend());
            return Err(Error::invalid(format!(
                "{id} is a {backend} store without conditional writes; use put, or name another \
                 store"
            )));
        }
        Ok(Self {
            store,
            operation: args.operation,
            keys: args.keys,
            prefix: random_prefix()?,
            value: Value::from("v".repeat(args.value_bytes)),
            is_stopped: AtomicBool::new(false),
            has_written: AtomicBool::new(false),
        })
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// Returns a key of 64 bytes.
    fn key(&self, number: u64) -> String {
        format!("{}{number:0width$}", self.prefix, width = KEY_BYTES - self.prefix.len())
    }

    /// Writes all keys of the key range, for operations that read them.
    async fn write_key_range(self: &Arc<Self>) -> Result<()> {
        let mut writers = JoinSet::new();
        for writer in 0..WRITERS {
            let benchmark = Arc::clone(self);
            writers.spawn(async move {
                let mut number = writer;
                while number < benchmark.keys && !benchmark.is_stopped() {
                    benchmark.write(&benchmark.key(number), Condition::None).await?;
                    number += WRITERS;
                }
                Ok::<_, Error>(())
            });
        }
        writers.join_all().await.into_iter().collect()
    }

    /// Runs the measured operation once. `cas` expects `version`, and updates it for the next call.
    async fn operate(&self, client: u64, random: u64, version: &mut Option<Version>) -> Result<()> {
        let random_key = self.key(random % self.keys.max(1));
        match self.operation {
            BenchOperation::Put => self.write(&random_key, Condition::None).await.map(|_| ()),
            BenchOperation::Cas => {
                // Each client has its own key, so that writes of other clients do not break the condition.
                let condition = version.map_or(Condition::None, Condition::Version);
                let written = self.write(&self.key(client), condition).await;
                *version = if let Ok(new_version) = &written { *new_version } else { None };
                written.map(|_| ())
            }
            BenchOperation::Get => self.store.get(&random_key).await.map(|_| ()),
            BenchOperation::List => {
                let query =
                    ListQuery::new().prefix(self.prefix.as_str()).after(random_key).limit(PAGE);
                self.store.list(&query).await.map(|_| ())
            }
        }
    }

    /// Writes a key. Returns its version if the operation is `cas`, and None otherwise.
    async fn write(&self, key: &str, condition: Condition) -> Result<Option<Version>> {
        let written = if self.operation == BenchOperation::Cas {
            let options = PutOptions { ttl: None, condition };
            self.store.put(key, self.value.clone(), options).await.map(|entry| Some(entry.version))
        } else {
            self.store.set(key, self.value.clone(), None).await.map(|()| None)
        };
        // Even a failed write may have created the key, which then has to be removed.
        let had_no_effect =
            written.as_ref().is_err_and(|error| error.outcome() == Some(Outcome::None));
        if !had_no_effect {
            self.has_written.store(true, Ordering::Relaxed);
        }
        written
    }

    /// Removes all keys of this run.
    ///
    /// If the store is unavailable, the function retries until [`REMOVAL_PATIENCE`] has passed without
    /// progress.
    async fn remove_keys(&self) -> Result<()> {
        if !self.has_written.load(Ordering::Relaxed) {
            return Ok(());
        }
        progress("removing the test keys; Ctrl-C now would leave them in the store");
        let mut deadline = Instant::now() + REMOVAL_PATIENCE;
        loop {
            match self.remove_page().await {
                Ok(0) => return Ok(()),
                Ok(_) => deadline = Instant::now() + REMOVAL_PATIENCE,
                Err(error) if !error.retryable() || Instant::now() > deadline => return Err(error),
                Err(_) => tokio::time::sleep(REMOVAL_PAUSE).await,
            }
        }
    }

    /// Removes up to one page of keys, and returns their number.
    ///
    /// Parallel tasks delete the keys. A failed task does not stop the other tasks, so that as few
    /// keys as possible remain.
    async fn remove_page(&self) -> Result<usize> {
        let query = ListQuery::new().prefix(self.prefix.as_str()).limit(PAGE_ITEMS_MAX);
        let page = self.store.list(&query).await?;
        let count = page.items.len();
        let keys: Vec<_> = page.items.into_iter().map(|entry| entry.key).collect();
        let mut writers = JoinSet::new();
        for part in keys.chunks(count.div_ceil(WRITERS as usize).max(1)) {
            let (store, part) = (self.store.clone(), part.to_vec());
            writers.spawn(async move {
                for key in part {
                    store.delete(key.as_str(), None).await?;
                }
                Ok::<_, Error>(())
            });
        }
        writers.join_all().await.into_iter().collect::<Result<()>>()?;
        Ok(count)
    }
}

/// Returns a random prefix for the keys of a run: `bench-`, 16 random digits and a hyphen.
fn random_prefix() -> Result<String> {
    let random = getrandom::u64().map_err(|error| {
        Error::unavailable(format!("the system provides no random numbers: {error}"))
    })?;
    Ok(format!("bench-{random:016x}-"))
}

/// Returns the error for keys that remain in the store, with the command that removes them.
fn not_removed(args: &BenchArgs, prefix: &str, error: &Error) -> Error {
    let message = format!(
        "test keys are left in {} ({}); remove them with: {}",
        args.store,
        error.message(),
        removal_command(args, prefix)
    );
    Error::new(error.kind(), message)
}

/// Returns a shell command with which the user can remove leftover test keys.
fn removal_command(args: &BenchArgs, prefix: &str) -> String {
    let store = shell_argument(args.store.as_bytes());
    format!("plimsoll delete {store} --prefix {prefix}{}", args.location.command_line())
}

fn report(args: &BenchArgs, measured: &Measurements) {
    let count = measured.latencies_us.len();
    let quantile = |of_1000: usize| {
        let position = (count * of_1000 / 1_000).min(count.saturating_sub(1));
        f64::from(measured.latencies_us.get(position).copied().unwrap_or(0)) / 1_000.0
    };
    #[expect(clippy::cast_precision_loss, reason = "exact for any count that fits into memory")]
    let rate = count as f64 / measured.elapsed.as_secs_f64();
    let operation = args.operation.to_possible_value().expect("every operation has a name");
    let operation = operation.get_name();
    let clients = args.clients;
    let (p50, p99, most) = (quantile(500), quantile(990), quantile(1_000));
    let failures = measured.failures;
    if args.json {
        say!(
            r#"{{"operation":"{operation}","clients":{clients},"operations":{count},"failures":{failures},"per_second":{rate:.0},"p50_ms":{p50:.3},"p99_ms":{p99:.3},"max_ms":{most:.3}}}"#
        );
    } else {
        say!(
            "{operation} clients={clients} ops={count} failures={failures} per_second={rate:.0} p50={p50:.3}ms p99={p99:.3}ms max={most:.3}ms"
        );
    }
}

/// Length of a key in bytes.
const KEY_BYTES: usize = 64;
/// Number of tasks that write or remove keys at the same time.
const WRITERS: u64 = 64;
/// Number of entries that `list` reads.
const PAGE: usize = 100;
/// Time that a client waits after a failure.
const FAILURE_PAUSE: Duration = Duration::from_millis(10);
/// Time without progress after which the benchmark gives up removing its test keys.
const REMOVAL_PATIENCE: Duration = Duration::from_secs(15);
/// Time between two attempts to remove keys.
const REMOVAL_PAUSE: Duration = Duration::from_millis(200);
