//! Pod admission: decides whether this node accepts a pod that is bound to it (upstream
//! `pkg/kubelet/lifecycle`).
//!
//! The scheduler makes the same checks, but pods with `spec.nodeName` bypass the scheduler, and two
//! schedulers can overcommit a node. A pod keeps its allocation until it terminates. Pods that were
//! already running when the agent started are counted without being checked again.

mod preemption;
mod resize;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node as NodeObject, Pod, Sysctl, Taint};
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::node_pressure::NodePressure;
use kontiki_agent_core::pod::{PodExt as _, is_critical, is_static, limits};
use kontiki_agent_core::resources::Capacity;
use kontiki_apimachinery::pod::host_ports::{HostPort, host_ports};
use kontiki_apimachinery::pod::requests::{Resources, pod_requests};
use kontiki_apimachinery::scheduling::{OWN_NODE_RESOURCE, any_tolerates, matches_node_affinity};
use kontiki_declared_features::{missing, required_to_run};
use parking_lot::Mutex;
pub use preemption::pods_to_preempt;
use tokio::sync::{Notify, watch};

use crate::containers::security;
use crate::node_status::KUBERNETES_FEATURES;

/// Sysctls that a pod may set without affecting other pods (upstream `SafeSysctlAllowlist`).
const SAFE_SYSCTLS: &[&str] = &[
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_notsent_lowat",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// The `status.reason` and `status.message` of a pod that the node rejects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    pub reason: String,
    pub message: String,
}

impl Rejection {
    fn new(reason: impl Into<String>, message: impl Into<String>) -> Self {
        let reason = reason.into();
        let message = message.into();
        Self { reason, message }
    }

    fn predicate(name: &str, message: &str) -> Self {
        Self::new(name, format!("Predicate {name} failed: {message}"))
    }
}

/// A resource of which the node has too little left for a pod.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
)]
pub struct InsufficientResource {
    pub name: &'static str,
    pub requested: i64,
    pub used: i64,
    pub capacity: i64,
}

impl InsufficientResource {
    /// Whether the pod would not even fit on an empty node.
    pub fn is_infeasible(&self) -> bool {
        self.requested > self.capacity
    }
}

struct AllocatedResources {
    requests: Resources,
    ports: Vec<HostPort>,
    /// Whether the pod is being evicted. A critical pod may be admitted with the resources of such
    /// a pod, and then waits until that pod has terminated.
    is_evicted: bool,
    deferred_resize: Option<resize::Deferred>,
}

pub struct PodAdmitter {
    node: Arc<NodeInfo>,
    cache: Arc<ObjectCache>,
    pressure: Arc<NodePressure>,
    is_shutting_down: watch::Receiver<bool>,
    /// Whether the runtime supports `supplementalGroupsPolicy: Strict`; `None` until that is known.
    strict_groups: watch::Receiver<Option<bool>>,
    /// By pod uid.
    allocated: Mutex<BTreeMap<String, AllocatedResources>>,
    released: Notify,
}

/// Whether a pod has neither been started nor been deleted.
pub fn is_new(pod: &Pod) -> bool {
    !has_started(pod) && pod.metadata.deletion_timestamp.is_none()
}

fn has_started(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.start_time.is_some())
}

impl PodAdmitter {
    pub fn new(
        node: Arc<NodeInfo>,
        cache: Arc<ObjectCache>,
        pressure: Arc<NodePressure>,
        is_shutting_down: watch::Receiver<bool>,
        strict_groups: watch::Receiver<Option<bool>>,
    ) -> Self {
        Self {
            node,
            cache,
            pressure,
            is_shutting_down,
            strict_groups,
            allocated: Mutex::default(),
            released: Notify::new(),
        }
    }

    /// Allocates resources to a pod, or rejects it. A terminating pod keeps its allocation until it
    /// has stopped.
    pub fn admit(&self, pod: &Pod) -> Result<(), Rejection> {
        let mut allocations = self.allocated.lock();
        // Unlike the other checks, the limits also apply to a pod that is already being deleted.
        if !has_started(pod) {
            limits::check(pod).map_err(|it| Rejection::new(limits::REASON, it.to_string()))?;
        }
        if is_new(pod) {
            self.check_node_features(pod)?;
            if let Some(shortfall) =
                insufficient(unavailable(&allocations, pod), &self.node.allocatable, pod).first()
            {
                let reason = format!("OutOf{}", shortfall.name);
                return Err(Rejection::new(reason, shortfall.to_string()));
            }
            self.check_affinity_and_taints(pod)?;
            check_host_ports(unavailable(&allocations, pod), pod)?;
        }
        allocate(&mut allocations, pod);
        Ok(())
    }

    /// Allocates resources to a pod that was admitted before the agent restarted.
    pub fn readmit(&self, pod: &Pod) {
        allocate(&mut self.allocated.lock(), pod);
    }

    /// The resources that preemption must free to admit a critical pod. The list is empty if the
    /// pod is not critical, or would be rejected for another reason.
    pub fn insufficient_for_critical(&self, pod: &Pod) -> Vec<InsufficientResource> {
        if !is_critical(pod) || !is_new(pod) || limits::check(pod).is_err() {
            return Vec::new();
        }
        let allocations = self.allocated.lock();
        let allowed =
            self.check_node_features(pod).and_then(|()| self.check_affinity_and_taints(pod));
        match allowed.and_then(|()| check_host_ports(unavailable(&allocations, pod), pod)) {
            Ok(()) => insufficient(unavailable(&allocations, pod), &self.node.allocatable, pod),
            Err(_) => Vec::new(),
        }
    }

    /// Whether a pod holds an allocation.
    pub fn is_admitted(&self, pod_uid: &str) -> bool {
        self.allocated.lock().contains_key(pod_uid)
    }

    pub fn mark_evicted(&self, pod_uid: &str) {
        if let Some(allocated) = self.allocated.lock().get_mut(pod_uid) {
            allocated.is_evicted = true;
        }
    }

    /// Frees the allocation of a pod that has terminated or was removed.
    pub fn release(&self, pod_uid: &str) {
        self.allocated.lock().remove(pod_uid);
        self.released.notify_waiters();
    }

    /// Waits until enough evicted pods have terminated for an admitted pod to fit.
    pub async fn wait_for_room(&self, pod: &Pod) {
        loop {
            let released = self.released.notified();
            if self.has_room(pod) {
                return;
            }
            released.await;
        }
    }

    fn has_room(&self, pod: &Pod) -> bool {
        let allocations = self.allocated.lock();
        let is_evicted = allocations.values().any(|allocated| allocated.is_evicted);
        let fits = || {
            insufficient(others(&allocations, pod), &self.node.allocatable, pod).is_empty()
                && check_host_ports(others(&allocations, pod), pod).is_ok()
        };
        !is_evicted || fits()
    }

    /// Rejects a pod because of node shutdown, node pressure, or a feature that the node does not
    /// support.
    fn check_node_features(&self, pod: &Pod) -> Result<(), Rejection> {
        if *self.is_shutting_down.borrow() {
            let message = "Pod was rejected as the node is shutting down.";
            return Err(Rejection::new("NodeShutdown", message));
        }
        let now_ms = self.node.monotonic_ms();
        if let Some(pressure) = self.pressure.blocking_condition(pod, now_ms) {
            let message = format!("The node had condition: [{pressure}]. ");
            return Err(Rejection::new("Evicted", message));
        }
        let spec = pod.spec();
        let context = spec.security_context.as_ref();
        for sysctl in context.and_then(|context| context.sysctls.as_ref()).into_iter().flatten() {
            if let Some(message) =
                forbidden_sysctl(pod, sysctl, &self.node.config.allowed_unsafe_sysctls)
            {
                return Err(Rejection::new("SysctlForbidden", message));
            }
        }
        if security::needs_apparmor(pod) && !self.node.has_apparmor {
            let message = "Cannot enforce AppArmor: AppArmor is not enabled on the host";
            return Err(Rejection::new("AppArmor", message));
        }
        if spec.os.as_ref().is_some_and(|os| os.name != "linux") {
            let message = "Failed to admit pod as the OS field doesn't match node OS";
            return Err(Rejection::new("PodOSNotSupported", message));
        }
        let unsupported = missing(&required_to_run(spec), KUBERNETES_FEATURES);
        if !unsupported.is_empty() {
            let names = unsupported.join(", ");
            let message = format!("Pod requires node features that are not available: {names}");
            return Err(Rejection::new("PodFeatureUnsupported", message));
        }
        // A rejection is final, so the pod is not rejected while the runtime's support is still
        // unknown. If the runtime turns out to lack the feature, it refuses to create the
        // containers.
        if security::has_strict_groups(pod) && *self.strict_groups.borrow() == Some(false) {
            let message = "SupplementalGroupsPolicy=Strict is not supported in this node";
            return Err(Rejection::new("SupplementalGroupsPolicyNotSupported", message));
        }
        Ok(())
    }

    fn check_affinity_and_taints(&self, pod: &Pod) -> Result<(), Rejection> {
        let Some(object) = self.cache.get::<NodeObject>(OWN_NODE_RESOURCE, "", &self.node.name)
        else {
            return Ok(());
        };
        let labels = object.metadata.labels.unwrap_or_default();
        if !matches_node_affinity(pod, &labels, &self.node.name) {
            let message = "node(s) didn't match Pod's node affinity/selector";
            return Err(Rejection::predicate("NodeAffinity", message));
        }
        let taints = object.spec.and_then(|spec| spec.taints).unwrap_or_default();
        let tolerations = pod.spec().tolerations.as_deref().unwrap_or_default();
        let is_no_execute = |taint: &&Taint| taint.effect == "NoExecute";
        let mut taints = taints.iter().filter(is_no_execute);
        if !is_static(pod) && taints.any(|taint| !any_tolerates(tolerations, taint)) {
            let message = "node(s) had taints that the pod didn't tolerate";
            return Err(Rejection::predicate("TaintToleration", message));
        }
        Ok(())
    }
}

fn allocate(allocations: &mut BTreeMap<String, AllocatedResources>, pod: &Pod) {
    let before = allocations.get(pod.uid());
    let allocated = AllocatedResources {
        requests: pod_requests(pod).0,
        ports: host_ports(pod.spec()),
        is_evicted: before.is_some_and(|before| before.is_evicted),
        deferred_resize: None,
    };
    allocations.insert(pod.uid().to_owned(), allocated);
}

fn others<'a>(
    allocations: &'a BTreeMap<String, AllocatedResources>,
    pod: &'a Pod,
) -> impl Iterator<Item = &'a AllocatedResources> {
    allocations.iter().filter(move |(uid, _)| *uid != pod.uid()).map(|(_, allocated)| allocated)
}

/// The allocations whose resources `pod` cannot use. For a critical pod, this excludes the
/// allocations of pods that are being evicted.
fn unavailable<'a>(
    allocations: &'a BTreeMap<String, AllocatedResources>,
    pod: &'a Pod,
) -> impl Iterator<Item = &'a AllocatedResources> {
    let is_critical = is_critical(pod);
    others(allocations, pod).filter(move |allocated| !(is_critical && allocated.is_evicted))
}

/// The resources of which too little is left for `pod` after subtracting the allocations in
/// `others`. Unknown resources are ignored.
fn insufficient<'a>(
    others: impl Iterator<Item = &'a AllocatedResources>,
    allocatable: &Capacity,
    pod: &Pod,
) -> Vec<InsufficientResource> {
    shortfalls(others.map(|allocated| &allocated.requests), allocatable, &pod_requests(pod).0)
}

/// Like `insufficient`, but takes resource requests instead of pods and allocations.
fn shortfalls<'a>(
    others: impl Iterator<Item = &'a Resources>,
    allocatable: &Capacity,
    needs: &Resources,
) -> Vec<InsufficientResource> {
    let mut used = Resources::default();
    let mut n_pods = 0;
    for requests in others {
        used.add(requests, 1);
        n_pods += 1;
    }
    let to_i64 = |size: u64| i64::try_from(size).unwrap_or(i64::MAX);
    let cpu = to_i64(allocatable.cpu_milli);
    let memory = to_i64(allocatable.memory_bytes);
    let storage = to_i64(allocatable.ephemeral_storage_bytes);
    let needed_storage = needs.ephemeral_storage;
    let used_storage = used.ephemeral_storage;
    let checks = [
        ("pods", 1, n_pods, i64::from(allocatable.pods)),
        ("cpu", needs.cpu_milli, used.cpu_milli, cpu),
        ("memory", needs.memory, used.memory, memory),
        ("ephemeral-storage", needed_storage, used_storage, storage),
    ];
    let missing = checks.into_iter().filter(|(_, requested, used, capacity)| {
        *requested > 0 && requested.saturating_add(*used) > *capacity
    });
    missing
        .map(|(name, requested, used, capacity)| InsufficientResource {
            name,
            requested,
            used,
            capacity,
        })
        .collect()
}

fn check_host_ports<'a>(
    others: impl Iterator<Item = &'a AllocatedResources>,
    pod: &Pod,
) -> Result<(), Rejection> {
    let ports = BTreeSet::from_iter(host_ports(pod.spec()));
    // A pod can have thousands of ports, so not every pair is compared. A taken port is compared
    // with three candidates among the pod's ports: the port at the same address, the port at the
    // wildcard address, and the port at the lowest address.
    let is_wanted = |taken: &HostPort| {
        [taken.ip.as_str(), "0.0.0.0", ""].into_iter().any(|ip| {
            let first = HostPort { ip: ip.to_owned(), ..taken.clone() };
            ports.range(first..).next().is_some_and(|port| port.conflicts(taken))
        })
    };
    if !ports.is_empty() && others.flat_map(|allocated| &allocated.ports).any(is_wanted) {
        let message = "node(s) didn't have free ports for the requested pod ports";
        return Err(Rejection::predicate("NodePorts", message));
    }
    Ok(())
}

/// Explains why a pod must not set a sysctl, or returns `None` if it may. Names may contain slashes
/// instead of dots; a trailing `*` in `allowed` matches any suffix.
fn forbidden_sysctl(pod: &Pod, sysctl: &Sysctl, allowed: &[String]) -> Option<String> {
    let name = sysctl.name.replace('/', ".");
    let is_allowed = allowed.iter().any(|pattern| match pattern.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => *pattern == name,
    });
    if !is_allowed && !SAFE_SYSCTLS.contains(&name.as_str()) {
        return Some(format!("forbidden sysctl: {name:?} not allowlisted"));
    }
    let is_ipc = name.starts_with("kernel.") || name.starts_with("fs.mqueue.");
    let namespace = if name.starts_with("net.") && pod.on_host_network() {
        "net"
    } else if is_ipc && pod.spec().host_ipc == Some(true) {
        "ipc"
    } else {
        return None;
    };
    Some(format!("forbidden sysctl: {name:?} not allowed with host {namespace} enabled"))
}

#[cfg(test)]
mod tests {
    use kontiki_base::clock::ManualClock;
    use kontiki_network::hollow::Hollow;
    use kontiki_runtime::Capabilities;
    use kontiki_runtime::fake::{Fake, exit_if_once};
    use serde_json::{Value, json};

    use super::*;
    use crate::testing;

    fn pod(uid: &str, spec: &Value) -> Pod {
        serde_json::from_value(json!({"metadata": {"name": uid, "uid": uid}, "spec": spec}))
            .unwrap()
    }

    fn spec_with(cpu: &str, port: Option<u16>) -> Value {
        let ports: Vec<Value> =
            port.iter().map(|it| json!({"hostPort": it, "containerPort": 80})).collect();
        json!({"containers": [{"name": "c", "ports": ports, "resources": {"requests": {"cpu": cpu}}}]})
    }

    #[test]
    fn admission_tracks_resources_and_host_ports() {
        let agent = testing::agent_in(None);
        let admitter = &agent.workers.admitter;
        let admit = |uid: &str, spec: Value| admitter.admit(&pod(uid, &spec));
        admit("a", spec_with("1500m", Some(80))).unwrap();
        let rejection = admit("b", spec_with("1", None)).unwrap_err();
        assert_eq!(rejection.reason, "OutOfcpu");
        let amounts = "requested: 1000, used: 1500, capacity: 2000";
        assert!(rejection.message.ends_with(amounts));
        let rejection = admit("c", spec_with("1m", Some(80))).unwrap_err();
        assert_eq!(rejection.reason, "NodePorts");
        admit("d", spec_with("1m", Some(81))).unwrap();
        admitter.release("a");
        admit("b", spec_with("1", Some(80))).unwrap();
        let bigger = pod("d", &spec_with("1500m", Some(81)));
        assert!(!admitter.resize(&bigger).unwrap_err().is_infeasible());
        let far_bigger = pod("d", &spec_with("3", Some(81)));
        assert!(admitter.resize(&far_bigger).unwrap_err().is_infeasible());
        admitter.release("b");
        admitter.resize(&bigger).unwrap();
    }

    #[test]
    fn critical_pod_waits_only_for_resources_it_needs() {
        let agent = testing::agent_in(None);
        let admitter = &agent.workers.admitter;
        admitter.admit(&pod("a", &spec_with("1", Some(80)))).unwrap();
        admitter.mark_evicted("a");
        for (cpu, port, has_room) in
            [("500m", None, true), ("1500m", None, false), ("500m", Some(80), false)]
        {
            let mut spec = spec_with(cpu, port);
            spec["priority"] = 2_000_000_000.into();
            let critical = pod("critical", &spec);
            admitter.admit(&critical).unwrap();
            assert_eq!(admitter.has_room(&critical), has_room, "{spec}");
        }
        admitter.release("a");
        let critical = pod("critical", &spec_with("2", Some(80)));
        assert!(admitter.has_room(&critical));
    }

    #[test]
    fn admission_checks_node_affinity_and_taints() {
        let agent = testing::agent_in(None);
        let own = json!({
            "metadata": {"labels": {"disk": "ssd"}},
            "spec": {"taints": [{"key": "k", "effect": "NoExecute"}]},
        });
        let change = testing::change(OWN_NODE_RESOURCE, "", &agent.node.name, "", &own);
        agent.cache.apply(false, vec![change]);
        let pod = |disk: &str, tolerations: Value| {
            let selector = json!({"disk": disk});
            let spec =
                json!({"containers": [], "nodeSelector": selector, "tolerations": tolerations});
            pod("p", &spec)
        };
        let admitter = &agent.workers.admitter;
        let reason = |pod: &Pod| Some(admitter.check_affinity_and_taints(pod).err()?.reason);
        let tolerant = || json!([{"operator": "Exists"}]);
        assert_eq!(reason(&pod("ssd", tolerant())), None);
        assert_eq!(reason(&pod("hdd", tolerant())).unwrap(), "NodeAffinity");
        let mut intolerant = pod("ssd", json!([]));
        assert_eq!(reason(&intolerant).as_deref(), Some("TaintToleration"));
        let from_file = [("kubernetes.io/config.source".into(), "file".into())];
        intolerant.metadata.annotations = Some(from_file.into());
        assert_eq!(reason(&intolerant), None, "static pods ignore taints");
    }

    #[test]
    fn pod_that_needs_an_undeclared_feature_is_rejected() {
        let agent = testing::agent_in(None);
        let admit = |action: &str| {
            let container = json!({"name": "c", "restartPolicyRules": [{"action": action}]});
            agent.workers.admitter.admit(&pod("p", &json!({"containers": [container]})))
        };
        let rejection = admit("RestartAllContainers").unwrap_err();
        assert_eq!(rejection.reason, "PodFeatureUnsupported");
        assert!(rejection.message.ends_with(": RestartAllContainersOnContainerExits"));
        admit("Restart").unwrap();
    }

    fn groups_pod(policy: &str) -> Pod {
        let context = json!({"supplementalGroupsPolicy": policy});
        pod("p", &json!({"containers": [], "securityContext": context}))
    }

    #[test]
    fn docker_rejects_strict_groups_without_being_asked() {
        let agent = testing::agent_in(None);
        let rejection = agent.workers.admitter.admit(&groups_pod("Strict")).unwrap_err();
        assert_eq!(rejection.reason, "SupplementalGroupsPolicyNotSupported");
        agent.workers.admitter.admit(&groups_pod("Merge")).unwrap();
    }

    #[tokio::test]
    async fn containerd_rejects_strict_groups_only_once_it_is_known_to_lack_them() {
        for is_supported in [true, false] {
            let fake = Fake::new(ManualClock::new(0), exit_if_once);
            fake.set_capabilities(Capabilities::CONTAINERD);
            fake.set_strict_groups(is_supported);
            let agent = testing::components(testing::default_node_info(), &fake, Hollow::default());
            let admitter = &agent.workers.admitter;
            for (is_down, admits) in [(true, true), (false, is_supported), (true, is_supported)] {
                fake.set_unreachable(is_down);
                agent.status.initial_health().await;
                assert_eq!(admitter.admit(&groups_pod("Strict")).is_ok(), admits);
            }
            let mut running = groups_pod("Strict");
            let status = json!({"startTime": "2025-01-01T00:00:00Z"});
            running.status = serde_json::from_value(status).unwrap();
            admitter.admit(&running).unwrap();
        }
    }

    #[test]
    fn sysctls_must_be_allowed_and_namespaced() {
        let allowed = ["net.core.*".to_owned()];
        let message = |name: &str, spec: Value| {
            let sysctl = Sysctl { name: name.into(), value: "1".into() };
            forbidden_sysctl(&pod("p", &spec), &sysctl, &allowed)
        };
        let plain = || json!({"containers": []});
        assert_eq!(message("kernel/shm_rmid_forced", plain()), None);
        assert_eq!(message("net.core.somaxconn", plain()), None);
        let unlisted = message("kernel.msgmax", plain()).unwrap();
        assert!(unlisted.contains("not allowlisted"));
        let on_host = json!({"containers": [], "hostNetwork": true});
        let shared = message("net.core.somaxconn", on_host).unwrap();
        assert!(shared.contains("host net"));
    }

    #[test]
    fn host_ports_conflict_by_address() {
        let with_ports = |ips: &[&str]| {
            let port = |ip| json!({"hostPort": 80, "containerPort": 80, "hostIP": ip});
            let ports = Vec::from_iter(ips.iter().map(port));
            pod("p", &json!({"containers": [{"name": "c", "ports": ports}]}))
        };
        for (taken, wanted, is_free) in [
            ("10.0.0.2", &["10.0.0.1", "10.0.0.3"][..], true),
            ("10.0.0.2", &["10.0.0.1", "10.0.0.2"], false),
            ("10.0.0.2", &["0.0.0.0", "10.0.0.1"], false),
            ("0.0.0.0", &["10.0.0.1"], false),
        ] {
            let mut allocations = BTreeMap::new();
            allocate(&mut allocations, &with_ports(&[taken]));
            let checked = check_host_ports(allocations.values(), &with_ports(wanted));
            assert_eq!(checked.is_ok(), is_free, "{taken} {wanted:?}");
        }
    }
}
