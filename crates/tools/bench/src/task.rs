//! Background tasks that end with their owner.

use kontiki_base::task::{TaskKind, spawn};
use tokio::task::JoinHandle;

/// Aborts its task when dropped.
pub struct Task(JoinHandle<()>);

impl Task {
    pub fn spawn(future: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(spawn(TaskKind::Command, future))
    }

    /// Aborts the task, and waits until it has been dropped.
    pub async fn stop(mut self) {
        self.0.abort();
        let _cancelled = (&mut self.0).await;
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}
