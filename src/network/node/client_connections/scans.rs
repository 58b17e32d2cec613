//! The node's side of a scan, which reads many pages at one moment.
//!
//! The first such page of a connection takes a copy of the state machine, the *moment*. All later
//! ones read that copy, until the connection ends. The copy shares its entries with the live state,
//! so it holds up no write, and costs only the memory of the entries that have changed since.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Mutex, OwnedSemaphorePermit};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::{RunningRequest, at_version, execute_read, rate_limited};
use crate::core::kv::StateMachine;
use crate::core::raft::Failure;
use crate::core::types::entry::ListQuery;
use crate::core::types::keyspace::Keyspace;
use crate::core::types::limits::CLIENT_SCANS_MAX;
use crate::network::node::handle::NodeHandle;
use crate::network::node::owned_task::OwnedTask;
use crate::network::protocol::{ClientResponse, Read, time_left};

/// Time between two checks of the memory that a moment takes.
const MEMORY_CHECK_PERIOD: Duration = Duration::from_millis(200);

/// State that the scan of one connection reads.
#[derive(Default)]
pub(super) enum Moment {
    #[default]
    NotTaken,
    Held {
        machine: Box<StateMachine>,
        _permit: OwnedSemaphorePermit,
        _memory_check: OwnedTask,
    },
    /// The node has needed its memory. A newer moment must not take its place.
    Dropped,
}

impl RunningRequest {
    pub(super) async fn read_page_of_moment(
        &self,
        keyspace: Keyspace,
        query: ListQuery,
    ) -> Result<ClientResponse, Failure> {
        let mut moment = self.moment.lock().await;
        if matches!(*moment, Moment::NotTaken) {
            // Most scans end soon, so a further one waits. The read needs the rest of the time.
            let permit = Arc::clone(&self.node.scan_permits).acquire_owned();
            let Ok(Ok(permit)) = timeout(time_left(self.deadline) * 4 / 5, permit).await else {
                return Ok(rate_limited(format!(
                    "this node already serves {CLIENT_SCANS_MAX} exports or copies; wait until one ends"
                )));
            };
            let machine = Box::new(self.linearizable_state().await?.machine);
            let check = drop_when_too_large(Arc::downgrade(&self.moment), Arc::clone(&self.node));
            *moment =
                Moment::Held { machine, _permit: permit, _memory_check: OwnedTask::spawn(check) };
        }
        let Moment::Held { machine, .. } = &*moment else {
            return Ok(rate_limited(
                "the node lacks the memory to keep the entries that have changed since the start; \
                 start again with a faster reader, such as a file"
                    .to_owned(),
            ));
        };
        Ok(at_version(machine, execute_read(machine, Read::Page(keyspace, query))))
    }
}

/// Drops a moment once its replaced and deleted entries take more than their share of the memory.
async fn drop_when_too_large(moment: Weak<Mutex<Moment>>, node: Arc<NodeHandle>) {
    loop {
        sleep(MEMORY_CHECK_PERIOD).await;
        let Some(moment) = moment.upgrade() else { return };
        let held = match &*moment.lock().await {
            Moment::Held { machine, .. } => machine.clone(),
            Moment::NotTaken | Moment::Dropped => return,
        };
        let live = node.published.borrow().machine.clone();

        // The moments share what the data leaves of the quota. They also get a part of the room
        // for snapshots, so that a full store can be exported.
        let quota = node.metrics.quota_bytes.load(Ordering::Relaxed);
        let (data_bytes, _entry_count) = live.data_size();
        let room = quota.saturating_sub(data_bytes).saturating_add(quota / 4);
        let moment_count = CLIENT_SCANS_MAX - node.scan_permits.available_permits();
        let share = room / moment_count.max(1) as u64;

        let measure = spawn_blocking(move || held.bytes_not_shared_with(&live));
        if measure.await.is_ok_and(|bytes| bytes > share) {
            let dropped = std::mem::replace(&mut *moment.lock().await, Moment::Dropped);
            // Freeing many entries would stall the other tasks.
            spawn_blocking(move || drop(dropped));
            return;
        }
    }
}
