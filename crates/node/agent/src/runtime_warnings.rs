//! Handles the warnings from the supervisor of the built-in containerd: records them as events of
//! the node, and restarts tasks that depend on the runtime's images.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_agent_core::events::EventRecorder;
use tokio::sync::watch;

/// The latest warning for each event reason.
pub type RuntimeWarnings = watch::Receiver<BTreeMap<&'static str, String>>;

pub async fn record(warnings: Option<RuntimeWarnings>, events: Arc<EventRecorder>) {
    let Some(mut warnings) = warnings else {
        return;
    };
    warnings.mark_changed();
    while warnings.changed().await.is_ok() {
        for (reason, message) in warnings.borrow_and_update().iter() {
            events.node_warning(reason, message);
        }
    }
}

/// Runs a task, and restarts it after each warning. A warning can mean that containerd's store was
/// replaced, and that its images are gone.
pub async fn restart_on_warning<F: Future<Output = ()>>(
    warnings: Option<RuntimeWarnings>,
    task: impl Fn() -> F,
) {
    let Some(mut warnings) = warnings else {
        return task().await;
    };
    warnings.mark_unchanged();
    loop {
        tokio::select! {
            () = task() => return,
            Ok(()) = warnings.changed() => {}
        }
    }
}
