//! Task that ends with its owner.

use tokio::task::JoinHandle;

/// Running task that is aborted when this value is dropped.
pub(super) struct OwnedTask(JoinHandle<()>);

impl OwnedTask {
    pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(tokio::spawn(task))
    }

    pub fn is_finished(&self) -> bool {
        self.0.is_finished()
    }

    pub fn abort(&self) {
        self.0.abort();
    }
}

impl Drop for OwnedTask {
    fn drop(&mut self) {
        self.abort();
    }
}
