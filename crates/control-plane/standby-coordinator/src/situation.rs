//! Derives the observed state of a standby volume from the cluster's objects: the volume, its
//! claim, its nodes and its pods.
//!
//! Such a volume has two copies on different nodes: the owner, which the pods use, and the standby.
//! A switch makes the standby the new owner.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::sync::Arc;

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use kontiki_apimachinery::accessors::{is_pod_ready, node_condition};
use kontiki_apimachinery::meta::annotation;
use kontiki_apimachinery::pod::HasPhase as _;
use kontiki_apimachinery::scheduling::{any_tolerates, matches_node_affinity};
use kontiki_apimachinery::time::unix_ms;
use kontiki_apimachinery::version::runs_stock_kubelet;
use kontiki_apimachinery::volumes::{
    LEASE_PORT, NodeRef, PROVISIONED_BY, capacity, claim_volume_name, is_accessible_from,
    pod_claim_names, requested_storage,
};
use kontiki_base::resources::{
    NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, ResourceId,
};
use kontiki_state::Snapshot;
use kontiki_volume_copies::standby::{Policy, Record, SHUTTING_DOWN_MESSAGE, can_be_fenced};
use kontiki_volume_copies::{Choice, MOVING_TO, awaits_check, claim_of};
use serde::de::DeserializeOwned;

/// Automatic failover needs this many control-plane replicas. With fewer, one failure could take
/// down both the standby and the control plane. A healthy owner would then stop serving, because it
/// needs one of the two to keep running.
const MIN_VOTERS: usize = 3;
/// After a switch, a pod on the previous node counts as stranded and is deleted. This only applies
/// to pods that were created at most this long after the switch. A pod that was created later was
/// put on that node deliberately.
const STRANDED_WITHIN_MS: u64 = 10_000;
/// The prefix of the taints that represent a cordon or a node condition. They are ignored, because
/// they are temporary.
const TEMPORARY_TAINTS: &str = "node.kubernetes.io/";

#[derive(Debug, Clone)]
pub struct Situation {
    /// The revision of the PersistentVolume.
    pub revision: u64,
    pub record: Record,
    /// The volume's claim, as `namespace/name`.
    pub claim: String,
    pub size_bytes: u64,
    /// The size that the claim asks for. It exceeds `size_bytes` until the volume has grown.
    pub requested_bytes: u64,
    pub policy: Policy,
    /// The claim is gone, and the reclaim policy is `Delete`.
    pub is_deleted: bool,
    pub owner: NodeState,
    pub standby: Option<NodeState>,
    pub standby_suits_pods: bool,
    pub lease_address: Option<SocketAddr>,
    /// The nodes that have the standby or a former standby, and are not down.
    pub connected_nodes: BTreeSet<String>,
    /// The claim's pods on the owner's node that are not terminating.
    pub active_pods: Vec<PodRef>,
    /// Whether one of `active_pods` is ready.
    pub has_ready_pods: bool,
    /// The creation time of the claim's oldest pod for which the scheduler finds no node.
    pub unschedulable_since_unix_ms: Option<u64>,
    /// The pods that the last switch has left on the previous node.
    pub stranded_pods: Vec<PodRef>,
    /// Whether the volume must not move automatically. Either the pods use another volume that
    /// cannot move with them, or a command is already moving this volume.
    pub is_pinned: bool,
    /// Why an automatic promotion would not be safe.
    pub fencing_obstacle: Option<&'static str>,
}

#[derive(Debug, Clone, Copy)]
pub struct NodeState {
    pub health: Health,
    pub is_cordoned: bool,
    pub has_disk_pressure: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    Ready,
    NotReady {
        since_unix_ms: u64,
    },
    /// The machine is shutting down in good order.
    ShuttingDown,
    /// The node's agent has stopped reporting. `since_unix_ms` is 0 if the Node has been deleted.
    Down {
        since_unix_ms: u64,
    },
}

#[derive(Debug, Clone)]
pub struct PodRef {
    pub namespace: String,
    pub name: String,
    pub uid: Option<String>,
    pub is_terminating: bool,
    pub has_controller: bool,
}

impl PodRef {
    fn of(pod: &Pod) -> Self {
        let metadata = &pod.metadata;
        let mut owners = metadata.owner_references.iter().flatten();
        Self {
            namespace: metadata.namespace.clone().unwrap_or_default(),
            name: metadata.name.clone().unwrap_or_default(),
            uid: metadata.uid.clone(),
            is_terminating: metadata.deletion_timestamp.is_some(),
            has_controller: owners.any(|it| it.controller == Some(true)),
        }
    }
}

impl Situation {
    pub fn is_owner_drained(&self) -> bool {
        self.owner.is_cordoned && self.active_pods.is_empty()
    }

    pub fn standby_can_take_pods(&self) -> bool {
        self.standby_suits_pods && self.standby.is_some_and(NodeState::takes_pods)
    }
}

impl NodeState {
    fn of(node: Option<&Node>) -> Self {
        let ready = node.and_then(|it| node_condition(it, "Ready"));
        let since_unix_ms =
            ready.and_then(|it| it.last_transition_time.as_ref()).map_or(0, unix_ms);
        let message = ready.and_then(|it| it.message.as_deref()).unwrap_or_default();
        let pressure = node.and_then(|it| node_condition(it, "DiskPressure"));
        let health = match ready.map(|it| it.status.as_str()) {
            Some("True") => Health::Ready,
            Some("False") if message.contains(SHUTTING_DOWN_MESSAGE) => Health::ShuttingDown,
            Some("False") => Health::NotReady { since_unix_ms },
            _ => Health::Down { since_unix_ms },
        };
        Self {
            health,
            is_cordoned: node.and_then(|it| it.spec.as_ref()?.unschedulable) == Some(true),
            has_disk_pressure: pressure.is_some_and(|it| it.status == "True"),
        }
    }

    pub fn is_up(self) -> bool {
        matches!(self.health, Health::Ready | Health::NotReady { .. })
    }

    pub fn takes_pods(self) -> bool {
        self.health == Health::Ready && !self.is_cordoned && !self.has_disk_pressure
    }
}

/// A standby volume and its related objects, in one snapshot of the store.
pub struct VolumeView<'a> {
    snapshot: &'a Snapshot,
    revision: u64,
    volume: Arc<PersistentVolume>,
    record: Record,
    namespace: String,
    claim: String,
    /// The claim's pods that are on the owner's node, or are not scheduled yet.
    pods: Vec<Arc<Pod>>,
    /// The other volumes of these pods that are restricted to certain nodes, sorted by the name of
    /// their claim.
    siblings: Vec<(String, Arc<PersistentVolume>)>,
}

fn get<T: DeserializeOwned + Send + Sync + 'static>(
    snapshot: &Snapshot,
    resource: &ResourceId,
    namespace: &str,
    name: &str,
) -> Option<Arc<T>> {
    snapshot.find(resource, namespace, name)?.typed().ok()
}

fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

impl<'a> VolumeView<'a> {
    /// Returns `None` unless the volume is of the class `standby` and has had a claim. Also returns
    /// `None` while the volume may refer to an outdated copy, which can happen after a restore of
    /// the cluster.
    pub fn new(snapshot: &'a Snapshot, name: &str) -> Option<Self> {
        let stored = snapshot.find(PERSISTENT_VOLUMES, "", name)?;
        let volume = stored.typed::<PersistentVolume>().ok()?;
        let record = Record::of(&volume)?;
        let is_outdated = Choice::of(&volume).ok()?.is_some_and(|it| it.current != record.owner);
        let is_released = volume.status.as_ref()?.phase.as_deref() == Some("Released");
        if (is_outdated && !is_released)
            || awaits_check(&volume, stored.created, snapshot.revision())
        {
            return None;
        }
        let reference = volume.spec.as_ref()?.claim_ref.clone()?;
        let namespace = reference.namespace?;
        let claim = reference.name?;
        let revision = stored.revision;
        let pods = Vec::new();
        let siblings = Vec::new();
        let mut view =
            Self { snapshot, revision, volume, record, namespace, claim, pods, siblings };
        if !is_released {
            view.pods = [view.pods_on(&view.record.owner.node), view.pods_on("")].concat();
        }
        let claims: BTreeSet<String> =
            view.pods.iter().flat_map(|pod| pod_claim_names(pod)).collect();
        view.siblings = claims.into_iter().filter_map(|claim| view.sibling(claim)).collect();
        Some(view)
    }

    /// The claim's pods on a node. Pods that have ended and are only kept for their logs are left
    /// out.
    fn pods_on(&self, node: &str) -> Vec<Arc<Pod>> {
        (self.snapshot.by_field(PODS, "spec.nodeName", node).iter())
            .filter(|pod| *pod.key.namespace == *self.namespace)
            .filter_map(|pod| pod.typed::<Pod>().ok())
            .filter(|pod| !pod.phase().is_terminal() || pod.metadata.deletion_timestamp.is_some())
            .filter(|pod| pod_claim_names(pod).contains(&self.claim))
            .collect()
    }

    fn get_claim(&self, name: &str) -> Option<Arc<PersistentVolumeClaim>> {
        get(self.snapshot, PERSISTENT_VOLUME_CLAIMS, &self.namespace, name)
    }

    fn sibling(&self, name: String) -> Option<(String, Arc<PersistentVolume>)> {
        if name == self.claim {
            return None;
        }
        let claim = self.get_claim(&name)?;
        let is_ephemeral =
            claim.metadata.owner_references.iter().flatten().any(|it| it.kind == "Pod");
        let volume: Arc<PersistentVolume> =
            get(self.snapshot, PERSISTENT_VOLUMES, "", claim_volume_name(&claim))?;
        (!is_ephemeral && volume.spec.as_ref()?.node_affinity.is_some())
            .then(|| (name, Arc::clone(&volume)))
    }

    fn node(&self, name: &str) -> Option<Arc<Node>> {
        get(self.snapshot, NODES, "", name)
    }

    /// Whether the claim's pods could ever run on a node. Their resource requests are not
    /// considered.
    fn suits(&self, node: &Node) -> bool {
        let name = node.metadata.name.as_deref().unwrap_or("");
        let labels = node.metadata.labels.clone().unwrap_or_default();
        let admits = |pod: &Arc<Pod>| {
            let tolerations = pod.spec.as_ref().and_then(|it| it.tolerations.as_deref());
            (node.spec.iter().flat_map(|it| it.taints.iter().flatten()))
                .filter(|it| {
                    it.effect != "PreferNoSchedule" && !it.key.starts_with(TEMPORARY_TAINTS)
                })
                .all(|taint| any_tolerates(tolerations.unwrap_or_default(), taint))
                && matches_node_affinity(pod, &labels, name)
        };
        // The volumes of one pod have to move together. The volume whose claim name sorts first
        // chooses the nodes, and the other volumes use the same nodes.
        let first = self
            .siblings
            .iter()
            .filter(|(claim, _)| *claim < self.claim)
            .find_map(|(_, volume)| Record::of(volume));
        let is_beside =
            |first: Record| first.standby.iter().chain([&first.owner]).any(|it| it.node == name);
        self.pods.iter().all(admits) && first.is_none_or(is_beside)
    }

    pub fn situation(&self, n_voters: usize) -> Option<Situation> {
        let volume = &self.volume;
        let record = &self.record;
        let state = |name: &str| NodeState::of(self.node(name).as_deref());
        let standby = record.standby.as_ref().and_then(|it| self.node(&it.node));
        let is_deleted = volume.status.as_ref()?.phase.as_deref() == Some("Released")
            && volume.spec.as_ref()?.persistent_volume_reclaim_policy.as_deref() == Some("Delete")
            && annotation(&volume.metadata, PROVISIONED_BY).is_some();
        let is_moved_by_command = annotation(&volume.metadata, MOVING_TO).is_some();
        let others = record.other_copies().map(|it| it.node.clone());
        let claim = self.get_claim(&self.claim);
        let requested_bytes = claim.as_ref().map_or(0, |it| requested_storage(it).value());
        let mut active_pods = (self.pods.iter())
            .filter(|pod| node_of(pod).is_some() && pod.metadata.deletion_timestamp.is_none());
        let unschedulable_pods = self.pods.iter().filter(|pod| is_unschedulable(pod));
        Some(Situation {
            revision: self.revision,
            record: record.clone(),
            claim: claim_of(volume)?,
            size_bytes: u64::try_from(capacity(volume).value()).ok()?,
            requested_bytes: u64::try_from(requested_bytes).unwrap_or(u64::MAX),
            // An invalid annotation falls back to the default policy. The cluster's health checks
            // report the error.
            policy: claim.and_then(|it| Policy::of(&it).ok()).unwrap_or_default(),
            is_deleted,
            owner: state(&record.owner.node),
            standby: record.standby.as_ref().map(|it| state(&it.node)),
            standby_suits_pods: standby.as_ref().is_some_and(|node| self.suits(node)),
            lease_address: standby.as_deref().and_then(lease_address),
            connected_nodes: others
                .filter(|it| !matches!(state(it).health, Health::Down { .. }))
                .collect(),
            active_pods: active_pods.clone().map(|pod| PodRef::of(pod)).collect(),
            has_ready_pods: active_pods.any(|pod| is_pod_ready(pod)),
            unschedulable_since_unix_ms: unschedulable_pods.map(|pod| created_unix_ms(pod)).min(),
            stranded_pods: self.stranded_pods(),
            is_pinned: is_moved_by_command || self.is_pinned(standby.as_deref()),
            fencing_obstacle: self.fencing_obstacle(n_voters),
        })
    }

    /// Whether a move would separate the pods from a volume that cannot follow.
    fn is_pinned(&self, standby: Option<&Node>) -> bool {
        let reaches = |node: Option<&Node>, volume: &PersistentVolume| {
            let named =
                node.and_then(|it| it.metadata.name.as_deref().zip(it.metadata.labels.as_ref()));
            named.is_some_and(|(name, labels)| is_accessible_from(volume, NodeRef { name, labels }))
        };
        let owner = self.node(&self.record.owner.node);
        self.siblings.iter().any(|(_, volume)| {
            Record::of(volume).is_none()
                && reaches(owner.as_deref(), volume)
                && !reaches(standby, volume)
        })
    }

    fn fencing_obstacle(&self, n_voters: usize) -> Option<&'static str> {
        if n_voters < MIN_VOTERS {
            Some("the control plane has fewer than three replicas")
        } else if !self.siblings.is_empty() {
            Some(
                "a pod that mounts the claim also uses another local volume, so after a failover \
                 the two volumes would have data from different points in time",
            )
        } else if !self.pods.iter().all(|pod| can_be_fenced(pod)) {
            Some(
                "a pod that mounts the claim uses hostNetwork or a RuntimeClass, so its network \
                 cannot be cut off during a failover",
            )
        } else {
            None
        }
    }

    fn stranded_pods(&self) -> Vec<PodRef> {
        let Some(last) = &self.record.last_switch else {
            return Vec::new();
        };
        (self.pods_on(&last.from_node).iter())
            .filter(|pod| created_unix_ms(pod) < last.unix_ms + STRANDED_WITHIN_MS)
            .map(|pod| PodRef::of(pod))
            .collect()
    }

    /// The nodes that could take a new standby, the best first. Nodes on other machines are
    /// preferred, and then nodes without a pod of the same controller. A hash breaks ties, which
    /// spreads the volumes over the nodes.
    pub fn candidates(&self) -> Vec<String> {
        let boot_id = |node: &Node| Some(node.status.as_ref()?.node_info.as_ref()?.boot_id.clone());
        let own_machine = self.node(&self.record.owner.node).and_then(|it| boot_id(&it));
        let owners =
            self.pods.iter().flat_map(|pod| pod.metadata.owner_references.iter().flatten());
        let taken: BTreeSet<String> = owners
            .flat_map(|owner| self.snapshot.by_owner(&owner.uid))
            .filter_map(|pod| pod.header.field("spec.nodeName").map(str::to_owned))
            .collect();
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let mut ranked: Vec<_> = (self.snapshot.list(NODES, None, None))
            .filter_map(|node| Some((node.typed::<Node>().ok()?, node.key.name.to_string())))
            .filter(|(node, name)| *name != self.record.owner.node && !runs_stock_kubelet(node))
            .filter(|(node, _)| NodeState::of(Some(node)).takes_pods() && self.suits(node))
            .map(|(node, name)| {
                let hash = hasher.hash_one((&self.volume.metadata.name, &name));
                (boot_id(&node) == own_machine, taken.contains(&name), hash, name)
            })
            .collect();
        ranked.sort();
        ranked.into_iter().map(|(.., name)| name).collect()
    }
}

/// The address at which a standby on this node grants leases to the owner. It is the node's own
/// address in the pod network, which other nodes can reach even if the node is behind NAT.
fn lease_address(node: &Node) -> Option<SocketAddr> {
    let spec = node.spec.as_ref()?;
    let mut cidrs = spec.pod_cidrs.iter().flatten().chain(&spec.pod_cidr);
    Some((cidrs.find_map(|it| it.parse::<Ipv4Net>().ok())?.hosts().next()?, LEASE_PORT).into())
}

fn created_unix_ms(pod: &Pod) -> u64 {
    pod.metadata.creation_timestamp.as_ref().map_or(0, unix_ms)
}

fn is_unschedulable(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|it| it.conditions.iter().flatten());
    node_of(pod).is_none() && conditions.any(|it| it.reason.as_deref() == Some("Unschedulable"))
}
