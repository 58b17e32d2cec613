//! Ends a node that has broken an invariant, and keeps this process from starting it again.
//!
//! All tasks of a node share one [`Alarm`]. Once it is set, the node begins no disk operation
//! (`async_storage`) and queues no frame (`links`), and its Raft task ends. To the other members,
//! that is a crash.
//!
//! A restart is the answer to a failed disk, but not to a bug. The same code would run on the same
//! data, in a process whose memory may be damaged, and nobody would hear of the bug.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Mutex, PoisonError};
use std::task::Poll;

use crate::adapters::{fork, system};
use crate::core::storage::Disk;
use crate::core::types::error::Result;
use crate::core::types::invariant::Alarm;

/// The nodes of this process that still run, and those that have broken an invariant.
static NODES: Mutex<Vec<StartedNode>> = Mutex::new(Vec::new());

struct StartedNode {
    /// Folder of the Raft log.
    folder: PathBuf,
    /// A forked child has a copy of the list, but may start the node.
    process_id: u32,
    alarm: Alarm,
}

/// Returns the alarm for a node that is about to start on this disk.
///
/// # Errors
/// As [`check_may_start`], if the disk has a location.
pub(super) fn register(disk: &impl Disk) -> Result<Alarm> {
    let alarm = Alarm::default();
    // A broken invariant ends a simulated run. The next run has the same paths, and must not fail.
    let Some(location) = disk.location().filter(|_| !cfg!(simulated)) else { return Ok(alarm) };
    check_may_start(Path::new(&location))?;

    let folder = resolve(Path::new(&location));
    let node = StartedNode { folder, process_id: system::process_id(), alarm: alarm.clone() };
    with_nodes(|nodes| {
        nodes.retain(|node| node.alarm.is_shared() || node.alarm.broken().is_some());
        nodes.push(node);
    });
    Ok(alarm)
}

/// Checks that no node of this process has broken an invariant in this folder of a Raft log.
///
/// # Errors
/// `UNAVAILABLE`, with the name of the invariant.
pub(crate) fn check_may_start(folder: &Path) -> Result<()> {
    if cfg!(simulated) {
        return Ok(());
    }
    let folder = resolve(folder);
    with_nodes(|nodes| {
        let broken = nodes
            .iter()
            .filter(|node| node.folder == folder && node.process_id == system::process_id())
            .find_map(|node| node.alarm.broken());
        broken.map_or(Ok(()), |broken| Err(broken.to_error()))
    })
}

/// Returns the same path for all ways to a folder, such as symbolic links.
fn resolve(folder: &Path) -> PathBuf {
    folder.canonicalize().unwrap_or_else(|_| folder.to_owned())
}

fn with_nodes<T>(work: impl FnOnce(&mut Vec<StartedNode>) -> T) -> T {
    // A child that is forked meanwhile would find the list locked for ever.
    let _delay = fork::delay();
    work(&mut NODES.lock().unwrap_or_else(PoisonError::into_inner))
}

/// Runs the Raft task under its alarm. If any task has set the alarm, the error names the invariant.
pub(super) async fn watch_task(
    alarm: &Alarm,
    task: impl Future<Output = Result<(), String>>,
) -> Result<(), String> {
    let mut task = pin!(task);
    let result = poll_fn(|context| {
        let poll = AssertUnwindSafe(|| alarm.watch(|| task.as_mut().poll(context)));
        match (catch_unwind(poll), alarm.broken()) {
            (Ok(poll), _) => poll,
            // In the simulator, the panic has to fail the run.
            (Err(_), Some(broken)) if !cfg!(simulated) => Poll::Ready(Err(broken.to_string())),
            (Err(panic), _) => resume_unwind(panic),
        }
    })
    .await;
    alarm.broken().map_or(result, |broken| Err(broken.to_string()))
}
