//! Takes over the node when the process that runs it ends.
//!
//! The stores of a process that stands by use a client of the node's socket. They keep that client after a takeover,
//! and so their client session, watches and locks go on, and each unanswered write is repeated safely.
//!
//! The folder lock decides who runs the node. `plimsoll node` comes first:
//! 1. If it has had the folders last, it may be restarting, and no standby takes them.
//! 2. If it asks for them, the standby that has them stops its node.
//!
//! A standby takes only folders that it has seen in use. Others at the same path may be an unfinished copy.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::Purpose;
use super::node_folders::NodeFolders;
use super::running_node::RunningNode;
use crate::adapters::storage_fs::{Folder, loss_error};
use crate::core::storage::DiskError;
use crate::stores::config::{ClusterOptions, RegistryEntry};

/// Time between two looks at the folder lock. It doubles after each failed takeover.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Task that stands by. Dropping it stops the task, and the node if it runs one.
#[derive(Debug)]
pub(super) struct Standby {
    /// The node, while this process runs it. The task locks it for each of its steps.
    running: Arc<Mutex<Option<RunningNode>>>,
    loss: watch::Receiver<Option<DiskError>>,
    task: JoinHandle<()>,
}

impl Standby {
    pub(super) fn start(
        options: &ClusterOptions,
        entries: &[RegistryEntry],
        running: Option<RunningNode>,
    ) -> Self {
        let running = Arc::new(Mutex::new(running));
        let known = Folder::open(&NodeFolders::new(options).raft_dir).ok();
        let (report, loss) = watch::channel(None);
        let task = stand_by(options.clone(), entries.to_vec(), Arc::clone(&running), known, report);
        Self { running, loss, task: tokio::spawn(task) }
    }

    /// Returns an error from the loss of the folders until another process opens new ones.
    pub(super) fn loss(&self) -> Option<DiskError> {
        self.loss.borrow().clone()
    }

    /// If this process runs the node, stops standing by and returns the node.
    pub(super) async fn keep_node(&self) -> Option<RunningNode> {
        self.running.lock().await.take().inspect(|_| self.task.abort())
    }

    pub(super) async fn close(&self) {
        let mut running = self.running.lock().await;
        self.task.abort();
        if let Some(running) = running.take() {
            running.close().await;
        }
    }
}

impl Drop for Standby {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn stand_by(
    options: ClusterOptions,
    entries: Vec<RegistryEntry>,
    running: Arc<Mutex<Option<RunningNode>>>,
    mut known: Option<Folder>,
    loss: watch::Sender<Option<DiskError>>,
) {
    let folders = NodeFolders::new(&options);
    let mut pause = PAUSE_MIN;
    loop {
        sleep(pause).await;
        let mut running = running.lock().await;
        if let Some(node) = running.take_if(|node| node.loss().is_some() || folders.are_claimed()) {
            node.close().await;
        }
        known.take_if(|folder| !folder.is_in_place());
        if known.is_none() && folders.are_locked() {
            known = Folder::open(&folders.raft_dir).ok();
        }
        loss.send_replace(known.is_none().then(|| loss_error(&folders.raft_dir)));
        if running.is_some() || known.is_none() || !folders.are_abandoned() {
            continue;
        }
        match RunningNode::start(Purpose::Embedded, &options, &entries).await {
            Ok(node) => (*running, pause) = (node, PAUSE_MIN),
            // For example, the process that is ending may still have the ports.
            Err(error) => {
                let node = &options.name;
                tracing::warn!(target: "plimsoll::node", node, %error, "cannot take over");
                pause = (2 * pause).min(PAUSE_MAX);
            }
        }
    }
}
