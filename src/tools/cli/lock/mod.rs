//! `plimsoll lock`: runs a command while it holds a lock.
//!
//! The command starts after the lock is acquired, and the lock is released after the command has
//! ended. If the lock is lost, the command gets [`TIME_TO_STOP`] to end. The lock's entry lives that
//! much longer, so that no other holder starts meanwhile.

#[cfg_attr(not(unix), path = "plain_job.rs")]
mod job;
#[cfg(unix)]
mod relay;
#[cfg(unix)]
mod signals;
#[cfg(unix)]
pub mod supervisor;

use std::ffi::OsStr;
use std::io;
use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::args::{LocationArgs, LockArgs, Target};
use super::open_store::OpenStore;
use super::verbs::{text_of, warn_if_key_ends_with_cr};
use super::{Exit, output};
use crate::core::types::error::{Error, ErrorKind};
use crate::stores::store::{Lock, LockOptions};
use job::Signals;

/// Environment variable in which the command gets the fencing token.
const TOKEN_VARIABLE: &str = "PLIMSOLL_FENCING_TOKEN";
/// Exit code after the lock was lost: `EX_TEMPFAIL` of `sysexits.h`.
const EXIT_LOST: u8 = 75;
/// Time between SIGTERM and SIGKILL for a command whose lock is lost.
const TIME_TO_STOP: Duration = Duration::from_secs(2);
/// Time to remove the entry of a lock that was lost or not acquired. Otherwise the entry expires.
const TIME_TO_CLEAN_UP: Duration = Duration::from_secs(2);

/// Runs `plimsoll lock`.
pub async fn lock(mut args: LockArgs) -> Result<Exit, Error> {
    let Target::Store(id) = &args.store else {
        return Err(Error::invalid("lock needs a store; a namespace of KV has no locks"));
    };
    let mut signals = Signals::catch()
        .map_err(|error| Error::unavailable(format!("signals can't be caught: {error}")))?;
    let opened = tokio::select! {
        opened = open(&args.location, id, &mut args.wait) => Ok(opened?),
        code = signals.exit_code() => Err(code),
    };
    let exit = match opened {
        Ok(opened) => {
            let (exit, lock) = match acquire(&args, &opened, &mut signals).await {
                Ok(lock) => {
                    (run_and_release(&args, &opened, &lock, &mut signals).await, Some(lock))
                }
                Err(exit) => (exit, None),
            };
            // The command may have written through the node of this process.
            opened.engine.pass_writes_on().await;
            _ = timeout(TIME_TO_CLEAN_UP, opened.close()).await;
            drop(lock);
            exit
        }
        Err(code) => Exit::Code(code),
    };
    #[cfg(unix)]
    signals.end_if_interrupted();
    Ok(exit)
}

/// Opens the store. The wait for a node that looks up its id counts towards `wait`.
async fn open(
    location: &LocationArgs,
    id: &str,
    wait: &mut Option<Duration>,
) -> Result<OpenStore, Error> {
    let (start, limit, mut has_warned) = (Instant::now(), *wait, false);
    loop {
        let opened = OpenStore::open(location, id).await;
        *wait = limit.map(|limit| limit.saturating_sub(start.elapsed()));
        let may_retry = !location.cluster.addresses().is_empty() && *wait != Some(Duration::ZERO);
        let Some(error) = opened.as_ref().err().filter(|it| may_retry && it.retryable()) else {
            return opened;
        };
        if !std::mem::replace(&mut has_warned, true) {
            output::warning(&format!("{}; trying again", error.message()));
        }
        sleep(Duration::from_millis(250)).await;
    }
}

/// Waits for the lock, or until a signal arrives.
async fn acquire(args: &LockArgs, opened: &OpenStore, signals: &mut Signals) -> Result<Lock, Exit> {
    if opened.is_in_memory() {
        let id = opened.store.id();
        let problem = "is in the memory of this command, so it would lock out nobody";
        return Err(Error::invalid(format!("{id} {problem}; use a store.kv.raft")).into());
    }
    let key = args.key()?;
    warn_if_key_ends_with_cr(&key);
    let mut options = LockOptions::default().ttl(args.ttl).wait(args.wait.unwrap_or(Duration::MAX));
    if let Some(clock_bound) = args.clock_bound {
        options = options.clock_bound(clock_bound);
    }
    (options.time_to_stop, options.has_job) = (TIME_TO_STOP, true);

    // After Ctrl-Z, a process that kept the node would block all others.
    opened.engine.write_as_guest();
    let attempt =
        opened.store.lock(text_of(&key)?, options.keep_after_crash(args.keep_after_crash));
    tokio::select! {
        biased;
        code = signals.exit_code() => Err(Exit::Code(code)),
        acquired = attempt => acquired.map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => {
                output::error(&error);
                Exit::Code(args.conflict_exit_code)
            }
            _ => error.into(),
        }),
    }
}

async fn run_and_release(
    args: &LockArgs,
    opened: &OpenStore,
    lock: &Lock,
    signals: &mut Signals,
) -> Exit {
    let exit = match job::run(&args.command, lock, opened.store.witness(), signals).await {
        Ok(Some(code)) => Exit::Code(code),
        // Processes of the command may still run, so the entry stays until it expires.
        Ok(None) => {
            output::error(&Error::internal("the process that supervises the command was killed"));
            return Exit::Code(EXIT_LOST);
        }
        Err(error) => Error::unavailable(format!("the command can't be run: {error}")).into(),
    };

    let patience = if lock.is_held() { Duration::MAX } else { TIME_TO_CLEAN_UP };
    let mut release = pin!(timeout(patience, lock.release()));
    let released = tokio::select! {
        biased;
        released = &mut release => released.ok(),
        // The signal may be the one that has ended the command, so the release still gets a chance.
        _ = signals.exit_code() => timeout(TIME_TO_CLEAN_UP, release).await.ok().and_then(Result::ok),
    };
    let reason = lock.lost().await;
    if reason.kind() == ErrorKind::Conflict {
        output::error(&reason);
        return Exit::Code(EXIT_LOST);
    }
    if released != Some(Ok(())) {
        output::warning("the release of the lock is not confirmed; its entry will expire");
    }
    exit
}

/// Reports that a program can't be started, and returns the exit code that a shell has for this.
fn report_failed_start(program: &OsStr, error: &io::Error) -> u8 {
    output::error(&Error::invalid(format!("{program:?} can't be started: {error}")));
    if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 }
}
