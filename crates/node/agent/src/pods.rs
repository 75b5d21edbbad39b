//! Manages the pods of the node: runs a worker for each assigned pod, stops pods that are no longer assigned, and removes
//! containers that belong to no pod.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::time;
use kontiki_base::metrics::METRICS;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_runtime::{Error as RuntimeError, labels};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use crate::admission::{Refusal, is_new, victims};
use crate::mirror::Touched;
use crate::node::Node;
use crate::pod::{PodExt as _, claims, folder as pod_folder};
use crate::pressure::stays;
use crate::static_pods::{is_static, mirrored};
use crate::worker::Worker;
use crate::worker::mailbox::{Eviction, Mailbox};
use crate::{csi, devices};

/// Everything is listed again so often, should the engine's events have been lost.
const RELIST: Duration = Duration::from_secs(60);
/// Wait before the engine's events are asked for again.
const RECONNECT: Duration = Duration::from_secs(1);

/// The workers of a node.
pub struct Pods {
    node: Arc<Node>,
    workers: Mutex<BTreeMap<String, Entry>>,
}

struct Entry {
    /// The pod was not assigned any more.
    was_removed: bool,
    /// The node cannot keep it.
    is_evicted: bool,
    mailbox: Arc<Mailbox>,
    pod: Arc<Pod>,
    task: JoinHandle<()>,
}

impl Drop for Pods {
    fn drop(&mut self) {
        // The agent stops, but containers continue to run.
        self.workers
            .get_mut()
            .values()
            .for_each(|entry| entry.task.abort());
    }
}

impl Pods {
    /// No workers yet.
    pub fn new(node: Arc<Node>) -> Arc<Self> {
        Arc::new(Self {
            node,
            workers: Mutex::default(),
        })
    }

    /// Brings the workers in line with what is assigned.
    pub fn assigned(&self, touched: Touched) {
        let mut workers = self.workers.lock();
        if touched.pods {
            let wanted = self.node.pods();
            for (uid, entry) in workers.iter_mut() {
                if !wanted.contains_key(uid) {
                    entry.was_removed = true;
                    entry.mailbox.removed();
                }
            }
            // A worker that is done stays until its pod leaves the assignment: the pod must not start again.
            workers.retain(|uid, entry| wanted.contains_key(uid) || !entry.task.is_finished());
            // If there is not enough capacity for all pods, older ones have precedence.
            let mut wanted: Vec<_> = wanted.into_iter().collect();
            wanted.sort_by_cached_key(|(uid, pod)| {
                let created = pod.metadata.creation_timestamp.as_ref();
                (created.map(time::unix_ms), uid.clone())
            });
            for (uid, pod) in wanted {
                self.assign(&mut workers, uid, pod);
            }
            for shown in self.node.mirror.pods().into_values() {
                // The mirror pod of a static pod may have been created just now, or may have an outdated status.
                let entry = mirrored(&shown).and_then(|uid| workers.get(uid));
                if let Some(entry) = entry {
                    entry.mailbox.shown(Arc::clone(&shown));
                }
            }
            METRICS.agent_pods.set(workers.len() as u64);
        }
        if touched.volumes {
            let gone = self.node.mirror.take_gone();
            gone.iter()
                .for_each(|volume| claims::remove(&self.node, volume));
        }
        if touched.config {
            workers.values().for_each(|entry| entry.mailbox.config());
        }
    }

    fn assign(&self, workers: &mut BTreeMap<String, Entry>, uid: String, pod: Arc<Pod>) {
        // A manifest that was away and is back is the same pod, which runs again once its end is complete.
        if workers
            .get(&uid)
            .is_some_and(|entry| entry.was_removed && entry.task.is_finished())
        {
            workers.remove(&uid);
        }
        if let Some(entry) = workers.get_mut(&uid) {
            if !Arc::ptr_eq(&entry.pod, &pod) {
                entry.pod = Arc::clone(&pod);
                entry.mailbox.pod(pod);
            }
            return;
        }
        // Of one manifest one pod runs at a time. Its folder is looked at again every few seconds.
        let is_before = |entry: &Entry| {
            let (old, new) = (&entry.pod, &pod);
            !entry.task.is_finished()
                && (old.namespace(), old.name()) == (new.namespace(), new.name())
        };
        if is_static(&pod) && workers.values().any(is_before) {
            return;
        }
        let is_over = phase(&pod).is_some_and(|phase| matches!(phase, "Succeeded" | "Failed"));
        let refusal = if is_over {
            None
        } else {
            self.make_room(workers, &pod);
            self.node.ledger.admit(&self.node, &pod).err()
        };
        let entry = self.employ(pod, refusal);
        workers.insert(uid, entry);
    }

    /// Ends other pods if that is all that a critical one needs (upstream `CriticalPodAdmissionHandler`).
    fn make_room(&self, workers: &mut BTreeMap<String, Entry>, pod: &Pod) {
        let lacks = self.node.ledger.lacks_of_critical(&self.node, pod);
        if lacks.is_empty() {
            return;
        }
        let has_place = |entry: &&Entry| self.node.ledger.has(entry.pod.metadata.uid.as_deref());
        let others = workers.values().filter(|entry| !entry.is_evicted);
        let others = others.filter(has_place).map(|entry| Arc::clone(&entry.pod));
        let others: Vec<Arc<Pod>> = others.collect();
        for victim in victims(pod, &others, &lacks).unwrap_or_default() {
            let message = "Preempted in order to admit critical pod";
            let events = &self.node.events;
            events.warning(&victim, None, "Preempting", message);
            if let Some(entry) = workers.get_mut(victim.uid()) {
                let eviction = Eviction {
                    reason: "Preempting",
                    message: message.to_owned(),
                    grace_s: victim.grace_seconds(),
                };
                self.end_early(entry, eviction);
            }
        }
    }

    fn end_early(&self, entry: &mut Entry, eviction: Eviction) {
        self.node.ledger.leaves(entry.pod.uid());
        entry.is_evicted = true;
        entry.mailbox.evict(eviction);
    }

    fn employ(&self, pod: Arc<Pod>, refusal: Option<Refusal>) -> Entry {
        let mailbox = Arc::new(Mailbox::default());
        let mut worker = Box::new(Worker::new(
            Arc::clone(&self.node),
            Arc::clone(&mailbox),
            Arc::clone(&pod),
        ));
        // A critical pod may have got the room of pods that are still ending.
        let waits = refusal.is_none() && stays(&pod) && is_new(&pod);
        if let Some(refusal) = refusal {
            worker.refuse(refusal);
        }
        let (node, own, assigned) = (
            Arc::clone(&self.node),
            Arc::clone(&mailbox),
            Arc::clone(&pod),
        );
        let task = spawn(TaskKind::PodWorker, async move {
            if waits {
                tokio::select! {
                    () = node.ledger.wait_for_room(&node, &assigned) => {}
                    () = own.wait_for_end() => {}
                }
            }
            worker.run().await;
        });
        Entry {
            was_removed: false,
            is_evicted: false,
            mailbox,
            pod,
            task,
        }
    }

    /// Pods that have a worker which is not done.
    pub fn running_uids(&self) -> Vec<String> {
        let workers = self.workers.lock();
        let busy = workers
            .iter()
            .filter(|(_, entry)| !entry.task.is_finished());
        busy.map(|(uid, _)| uid.clone()).collect()
    }

    /// Pods that are not over.
    pub fn active(&self) -> Vec<Arc<Pod>> {
        let workers = self.workers.lock();
        let active = workers.values().filter(|entry| {
            !entry.task.is_finished() && self.node.ledger.has(entry.pod.metadata.uid.as_deref())
        });
        active.map(|entry| Arc::clone(&entry.pod)).collect()
    }

    /// Whether a pod that the node cannot keep is still ending, or its files are still being removed.
    pub fn is_evicting(&self) -> bool {
        let workers = self.workers.lock();
        let mut evicted = workers.values().filter(|entry| entry.is_evicted);
        evicted.any(|entry| !entry.task.is_finished() && !entry.mailbox.is_settled())
    }

    /// Ends a pod that the node cannot keep.
    pub fn evict(&self, pod_uid: &str, eviction: Eviction) {
        if let Some(entry) = self.workers.lock().get_mut(pod_uid) {
            self.end_early(entry, eviction);
        }
    }

    /// Ends the containers of this node that belong to no assigned pod, and nothing else. To be called only after a
    /// complete assignment.
    pub async fn sweep(&self) -> Result<(), RuntimeError> {
        let found = self.node.runtime.list(self.node.own_labels()).await?;
        for line in found {
            if let Some(uid) = line.labels.get(labels::POD_UID) {
                self.end_stray(uid, &line.labels);
            }
        }
        if self.node.writes_files {
            // Pods without containers are included, because volumes and devices may be the only remains of a pod whose
            // termination was interrupted.
            let pods = csi::pods(&self.node).into_iter();
            for uid in pods.chain(devices::pods(&self.node)) {
                self.end_stray(&uid, &BTreeMap::new());
            }
        }
        self.release_strays();
        self.remove_stale_folders();
        self.node.log_links.sweep();
        Ok(())
    }

    /// Cleans up the remains of a pod, unless it has a worker.
    fn end_stray(&self, uid: &str, labels: &BTreeMap<String, String>) {
        let mut workers = self.workers.lock();
        if workers.contains_key(uid) {
            return;
        }
        tracing::info!(
            pod = uid,
            "removing the remains of a pod that is not assigned to this node"
        );
        let entry = self.employ(Arc::new(remains(uid, labels)), None);
        entry.mailbox.removed();
        workers.insert(uid.to_owned(), entry);
    }

    /// Gives back what plugins gave to pods that are gone: one may have failed, or the agent have ended meanwhile.
    fn release_strays(&self) {
        let workers = self.workers.lock();
        for uid in self.node.network.held() {
            if workers
                .get(&uid)
                .is_none_or(|entry| entry.task.is_finished())
            {
                self.node.network.release(&uid);
            }
        }
    }

    /// Folders of pods that nobody works on.
    fn remove_stale_folders(&self) {
        if !self.node.writes_files {
            return;
        }
        let workers = self.workers.lock();
        let entries = std::fs::read_dir(self.node.data_dir.join("pods"));
        for entry in entries.into_iter().flatten().flatten() {
            let uid = entry.file_name().to_string_lossy().into_owned();
            if !workers.contains_key(&uid)
                && let Err(error) = pod_folder::remove(&entry.path())
            {
                tracing::warn!(%error, pod = uid, "the directory of a pod cannot be removed");
            }
        }
    }

    /// Brings the engine's events to the workers, for ever.
    pub async fn watch_engine(self: Arc<Self>) {
        loop {
            match self.node.runtime.events(self.node.own_labels()).await {
                Ok(mut events) => {
                    // What happened before the stream was open is found by listing.
                    self.relist();
                    while let Some(event) = events.next().await {
                        let workers = self.workers.lock();
                        if let Some(entry) = workers.get(&event.pod_uid) {
                            entry.mailbox.touched(event.id);
                        }
                    }
                    tracing::warn!(
                        "the stream of the container engine's events has ended; listing containers"
                    );
                }
                Err(error) => tracing::debug!(%error, "no events from the container engine"),
            }
            tokio::time::sleep(RECONNECT).await;
        }
    }

    /// Lists containers periodically, in case an event was missed. There is one list for all pods, and only workers whose
    /// containers differ are notified.
    pub async fn relist_slowly(self: Arc<Self>) {
        let mut strays = BTreeSet::new();
        loop {
            tokio::time::sleep(RELIST).await;
            self.relist();
            strays = claims::sweep(&self.node, &strays);
            if let Err(error) = self.sweep().await {
                tracing::debug!(%error, "no sweep");
            }
        }
    }

    fn relist(&self) {
        let workers = self.workers.lock();
        workers
            .values()
            .filter(|entry| !entry.task.is_finished())
            .for_each(|entry| {
                entry.mailbox.relist();
            });
    }
}

fn phase(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.phase.as_deref()
}

/// What can be known of a pod from a container's labels: enough to end it decently.
fn remains(uid: &str, labels_found: &BTreeMap<String, String>) -> Pod {
    let label = |name: &str| labels_found.get(name).cloned();
    Pod {
        metadata: ObjectMeta {
            uid: Some(uid.to_owned()),
            name: label(labels::POD_NAME),
            namespace: label(labels::POD_NAMESPACE),
            deletion_grace_period_seconds: label(labels::GRACE).and_then(|text| text.parse().ok()),
            ..ObjectMeta::default()
        },
        ..Pod::default()
    }
}

/// Removes every container of a node, and its pods' folders; for a node that is taken down for good.
pub async fn remove_everything(node: &Node) -> Result<(), RuntimeError> {
    for line in node.runtime.list(node.own_labels()).await? {
        node.runtime.remove(&line.id).await?;
        node.log_links.remove(&line.id, &line.labels);
        if let Some(uid) = line.labels.get(labels::POD_UID) {
            node.network.release(uid);
        }
    }
    node.log_links.clean();
    let folder = node.data_dir.join("pods");
    if node.writes_files {
        csi::forget_all(node).map_err(|error| RuntimeError::Refused(error.to_string()))?;
        let removed = pod_folder::remove(&folder);
        removed.map_err(|error| RuntimeError::Refused(error.to_string()))?;
    }
    Ok(())
}
