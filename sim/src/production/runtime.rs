//! Processes and time of the simulated runtime, madsim, which calls a process a "node".

use std::time::Duration;

use madsim::runtime::Handle;
use madsim::task::NodeId as ProcessId;
use madsim::time::TimeHandle;

use super::proxy::{Endpoint, ip_address};

/// Creates a simulated process with the IP address of a host or client.
pub(super) fn create_process(name: &str, endpoint: Endpoint) -> ProcessId {
    Handle::current().create_node().name(name).ip(ip_address(endpoint)).build().id()
}

/// Spawns a task in a simulated process. The task ends when the process is killed.
pub(super) fn spawn_in(process: ProcessId, task: impl Future<Output = ()> + Send + 'static) {
    let process = Handle::current().get_node(process).expect("the process exists");
    drop(process.spawn(task));
}

/// Returns the simulated time since the start of the run.
pub(super) fn now() -> Duration {
    TimeHandle::current().elapsed()
}

/// Returns the simulated time since the start of the run in microseconds.
pub(super) fn now_us() -> u64 {
    u64::try_from(now().as_micros()).expect("the simulated time fits into 64 bits")
}
