//! Messages to a pod worker. It is level-triggered: newer messages replace older ones, so the mailbox cannot grow.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::probes::{Kind, Verdict};

/// The reason of a pod that took too much of the node's memory or disk.
pub const EVICTED: &str = "Evicted";

/// A pod that the node cannot keep.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Eviction {
    /// The status' reason.
    pub reason: &'static str,
    /// Its message.
    pub message: String,
    /// What its containers get to end.
    pub grace_s: u64,
}

/// What a pod worker has not looked at yet.
#[derive(Debug, Default)]
pub struct Inbox {
    /// The pod as assigned, when it changed.
    pub pod: Option<Arc<Pod>>,
    /// The pod by which the API shows a static one.
    pub shown: Option<Arc<Pod>>,
    /// The pod is not assigned any more.
    pub removed: bool,
    /// The pod has to go, though it stays assigned.
    pub eviction: Option<Eviction>,
    /// Containers (ids) that something happened to.
    pub touched: BTreeSet<String>,
    /// Something may have happened to any container.
    pub relist: bool,
    /// ConfigMaps or secrets changed.
    pub config: bool,
    /// Latest verdicts.
    pub verdicts: BTreeMap<(String, Kind), bool>,
}

/// A pod worker's mailbox.
#[derive(Default)]
pub struct Mailbox {
    inbox: Mutex<Inbox>,
    notify: Notify,
    /// The same for who waits for the end: the loop is to hear all that came meanwhile.
    notify_end: Notify,
    is_settled: AtomicBool,
}

impl Mailbox {
    /// A new version of the pod.
    pub fn pod(&self, pod: Arc<Pod>) {
        self.change(|inbox| inbox.pod = Some(pod));
    }

    /// What the API shows of a static pod.
    pub fn shown(&self, pod: Arc<Pod>) {
        self.change(|inbox| inbox.shown = Some(pod));
    }

    /// The pod is gone from the assignment.
    pub fn removed(&self) {
        self.change(|inbox| inbox.removed = true);
    }

    /// The node cannot keep the pod.
    pub fn evict(&self, eviction: Eviction) {
        self.change(|inbox| inbox.eviction = Some(eviction));
    }

    /// A container changed.
    pub fn touched(&self, container_id: String) {
        self.change(|inbox| {
            inbox.touched.insert(container_id);
        });
    }

    /// Events may have been lost.
    pub fn relist(&self) {
        self.change(|inbox| inbox.relist = true);
    }

    /// ConfigMaps or secrets changed.
    pub fn config(&self) {
        self.change(|inbox| inbox.config = true);
    }

    /// A probe changed its mind.
    pub fn verdict(&self, verdict: Verdict) {
        self.change(|inbox| {
            inbox
                .verdicts
                .insert((verdict.container_id, verdict.kind), verdict.good);
        });
    }

    /// Look again, nothing being new.
    pub fn poke(&self) {
        self.notify.notify_one();
    }

    fn change(&self, change: impl FnOnce(&mut Inbox)) {
        change(&mut self.inbox.lock());
        self.notify.notify_one();
        self.notify_end.notify_one();
    }

    /// The worker's only answer: its pod is over, and has freed all memory and disk that it could.
    pub fn note_settled(&self) {
        self.is_settled.store(true, Ordering::Release);
    }

    /// Whether the worker has given that answer.
    pub fn is_settled(&self) -> bool {
        self.is_settled.load(Ordering::Acquire)
    }

    /// Takes what came.
    pub fn take(&self) -> Inbox {
        std::mem::take(&mut self.inbox.lock())
    }

    /// Waits for something to come.
    pub async fn wait(&self) {
        self.notify.notified().await;
    }

    /// Waits until the pod is to end, leaving everything in the box.
    pub async fn wait_for_end(&self) {
        while !self.is_ending() {
            self.notify_end.notified().await;
        }
    }

    fn is_ending(&self) -> bool {
        let inbox = self.inbox.lock();
        let deleted = |pod: &Arc<Pod>| pod.metadata.deletion_timestamp.is_some();
        inbox.removed || inbox.eviction.is_some() || inbox.pod.as_ref().is_some_and(deleted)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn who_waits_for_the_end_leaves_the_loop_awake() {
        let mailbox = Mailbox::default();
        mailbox.relist();
        assert!(mailbox.wait_for_end().now_or_never().is_none());
        assert!(mailbox.wait().now_or_never().is_some());
        mailbox.removed();
        assert!(mailbox.wait_for_end().now_or_never().is_some());
    }
}
