//! The mailbox through which a pod's worker receives messages. It is level-triggered: a newer
//! message replaces an older message of the same kind, so the mailbox cannot grow.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use k8s_openapi::api::core::v1::Pod;
use kontiki_agent_probes::{ProbeKind, ProbeResult};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The `status.reason` of a pod that was evicted for its use of memory or disk.
pub const EVICTED: &str = "Evicted";

/// A request to terminate a pod that stays assigned: eviction, preemption or node shutdown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Eviction {
    pub reason: &'static str,
    pub message: String,
    pub grace_s: u64,
}

/// The messages that a pod worker has not processed yet.
#[derive(Debug, Default)]
pub struct Inbox {
    pub pod: Option<Arc<Pod>>,
    pub mirror_pod: Option<Arc<Pod>>,
    /// The pod is not assigned any more.
    pub removed: bool,
    pub eviction: Option<Eviction>,
    /// The pod is about to be evicted, and should get no more requests.
    pub withdraw: bool,
    /// The node is being stopped.
    pub halt: bool,
    /// The ids of containers with new engine events.
    pub touched: BTreeSet<String>,
    /// Events may have been lost, so all containers have to be listed.
    pub relist: bool,
    /// ConfigMaps or secrets changed.
    pub config: bool,
    /// The latest result of each probe, by container id.
    pub probe_results: BTreeMap<(String, ProbeKind), bool>,
}

#[derive(Default)]
pub struct Mailbox {
    inbox: Mutex<Inbox>,
    notify: Notify,
    /// A separate `Notify` for `wait_for_end`, so that it does not consume the wake-up of the main
    /// loop.
    notify_end: Notify,
    is_settled: AtomicBool,
}

impl Mailbox {
    pub fn pod(&self, pod: Arc<Pod>) {
        self.change(|inbox| inbox.pod = Some(pod));
    }

    pub fn mirror_pod(&self, pod: Arc<Pod>) {
        self.change(|inbox| inbox.mirror_pod = Some(pod));
    }

    pub fn removed(&self) {
        self.change(|inbox| inbox.removed = true);
    }

    pub fn evict(&self, eviction: Eviction) {
        self.change(|inbox| inbox.eviction = Some(eviction));
    }

    pub fn withdraw(&self) {
        self.change(|inbox| inbox.withdraw = true);
    }

    pub fn halt(&self) {
        self.change(|inbox| inbox.halt = true);
    }

    pub fn touched(&self, container_id: String) {
        self.change(|inbox| {
            inbox.touched.insert(container_id);
        });
    }

    pub fn relist(&self) {
        self.change(|inbox| inbox.relist = true);
    }

    pub fn config(&self) {
        self.change(|inbox| inbox.config = true);
    }

    pub fn verdict(&self, verdict: ProbeResult) {
        self.change(|inbox| {
            inbox.probe_results.insert((verdict.container_id, verdict.kind), verdict.is_success);
        });
    }

    /// Wakes the worker without a message.
    pub fn poke(&self) {
        self.notify.notify_one();
    }

    fn change(&self, change: impl FnOnce(&mut Inbox)) {
        change(&mut self.inbox.lock());
        self.notify.notify_one();
        self.notify_end.notify_one();
    }

    /// Records that the pod has terminated, and has freed as much memory and disk space as it can.
    /// The worker calls this.
    pub fn set_settled(&self) {
        self.is_settled.store(true, Ordering::Release);
    }

    pub fn is_settled(&self) -> bool {
        self.is_settled.load(Ordering::Acquire)
    }

    pub fn take(&self) -> Inbox {
        std::mem::take(&mut self.inbox.lock())
    }

    pub async fn wait(&self) {
        self.notify.notified().await;
    }

    /// Waits until the pod is deleted, removed, evicted or halted, without consuming any message.
    pub async fn wait_for_end(&self) {
        while !self.is_ending() {
            self.notify_end.notified().await;
        }
    }

    fn is_ending(&self) -> bool {
        let inbox = self.inbox.lock();
        let deleted = |pod: &Arc<Pod>| pod.metadata.deletion_timestamp.is_some();
        inbox.removed
            || inbox.halt
            || inbox.eviction.is_some()
            || inbox.pod.as_ref().is_some_and(deleted)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn wait_for_end_does_not_consume_the_main_wake_up() {
        let mailbox = Mailbox::default();
        mailbox.relist();
        assert!(mailbox.wait_for_end().now_or_never().is_none());
        assert!(mailbox.wait().now_or_never().is_some());
        mailbox.removed();
        assert!(mailbox.wait_for_end().now_or_never().is_some());
    }
}
