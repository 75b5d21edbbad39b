//! Decides whether this node accepts a pod. A kubelet makes the same checks, whoever has bound the pod (upstream
//! `pkg/kubelet/lifecycle`).
//!
//! A scheduler checks the same and more; pods that name their node pass by it, and two schedulers may fill one place twice.
//! What a pod was given is kept until it is over. Pods that ran before the agent did are counted and not judged again.

mod preemption;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node as NodeObject, Pod, Sysctl, Taint};
use kontiki_apimachinery::pod::host_ports::{HostPort, host_ports};
use kontiki_apimachinery::pod::requests::{Resources, pod_requests};
use kontiki_apimachinery::scheduling::{STANDING, any_tolerates, node_affinity_admits};
use parking_lot::Mutex;
pub use preemption::victims;
use tokio::sync::Notify;

use crate::config::Capacity;
use crate::machine;
use crate::node::Node;
use crate::pod::{PodExt as _, qos_class, security, share};
use crate::pressure::stays;
use crate::static_pods::is_static;

/// Kernel settings that a pod may change without harm to others (upstream `SafeSysctlAllowlist`).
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
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// Why a pod does not run here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The status' reason.
    pub reason: String,
    /// Its message.
    pub message: String,
}

impl Refusal {
    fn new(reason: impl Into<String>, message: impl Into<String>) -> Self {
        let (reason, message) = (reason.into(), message.into());
        Self { reason, message }
    }

    fn predicate(name: &str, why: &str) -> Self {
        Self::new(name, format!("Predicate {name} failed: {why}"))
    }
}

/// A resource of which there is not enough.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lack {
    /// Its name.
    pub name: &'static str,
    /// What the pod asks for.
    pub requested: i64,
    /// What others have.
    pub used: i64,
    /// What the node can give.
    pub capacity: i64,
}

impl Lack {
    /// Whether the pod would not fit if it were alone.
    pub fn is_for_ever(&self) -> bool {
        self.requested > self.capacity
    }
}

impl std::fmt::Display for Lack {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            name,
            requested,
            used,
            capacity,
        } = self;
        write!(
            f,
            "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, \
             capacity: {capacity}"
        )
    }
}

struct Taken {
    requests: Resources,
    ports: Vec<HostPort>,
    /// The node does not keep the pod. What it has is free for critical pods, which wait for its end.
    is_leaving: bool,
}

/// What the pods of this node have of it, by uid.
#[derive(Default)]
pub struct Ledger {
    taken: Mutex<BTreeMap<String, Taken>>,
    released: Notify,
}

/// Whether a pod has not run here yet, and is to.
pub fn is_new(pod: &Pod) -> bool {
    let status = pod.status.as_ref();
    let is_started = status.is_some_and(|status| status.start_time.is_some());
    !is_started && pod.metadata.deletion_timestamp.is_none()
}

impl Ledger {
    /// Takes a pod in, or says why not. One that ends has its place to its end.
    pub fn admit(&self, node: &Node, pod: &Pod) -> Result<(), Refusal> {
        let mut all = self.taken.lock();
        if is_new(pod) {
            rights(node, pod)?;
            if let Some(lack) = lacks(kept(&all, pod), &node.allocatable, pod).first() {
                let reason = format!("OutOf{}", lack.name);
                return Err(Refusal::new(reason, lack.to_string()));
            }
            place(node, pod)?;
            ports(kept(&all, pod), pod)?;
        }
        take(&mut all, pod);
        Ok(())
    }

    /// What a critical pod lacks if it would be taken in otherwise: other pods have to leave then.
    pub fn lacks_of_critical(&self, node: &Node, pod: &Pod) -> Vec<Lack> {
        if !stays(pod) || !is_new(pod) {
            return Vec::new();
        }
        let all = self.taken.lock();
        let allowed = rights(node, pod).and_then(|()| place(node, pod));
        match allowed.and_then(|()| ports(kept(&all, pod), pod)) {
            Ok(()) => lacks(kept(&all, pod), &node.allocatable, pod),
            Err(_) => Vec::new(),
        }
    }

    /// Gives a pod that runs other resources, or says which of them are missing.
    pub fn resize(&self, node: &Node, pod: &Pod) -> Result<(), Lack> {
        let mut all = self.taken.lock();
        match lacks(kept(&all, pod), &node.allocatable, pod)
            .into_iter()
            .next()
        {
            Some(lack) => Err(lack),
            None => {
                take(&mut all, pod);
                Ok(())
            }
        }
    }

    /// Whether a pod has a place.
    pub fn has(&self, pod_uid: Option<&str>) -> bool {
        pod_uid.is_some_and(|uid| self.taken.lock().contains_key(uid))
    }

    /// The node does not keep a pod.
    pub fn leaves(&self, pod_uid: &str) {
        if let Some(taken) = self.taken.lock().get_mut(pod_uid) {
            taken.is_leaving = true;
        }
    }

    /// A pod is over, or gone.
    pub fn release(&self, pod_uid: &str) {
        self.taken.lock().remove(pod_uid);
        self.released.notify_waiters();
    }

    /// Waits until a pod that was taken in has its room: until enough of the pods that the node does not keep have ended.
    pub async fn wait_for_room(&self, node: &Node, pod: &Pod) {
        loop {
            let released = self.released.notified();
            if self.has_room(node, pod) {
                return;
            }
            released.await;
        }
    }

    fn has_room(&self, node: &Node, pod: &Pod) -> bool {
        let all = self.taken.lock();
        let is_leaving = all.values().any(|taken| taken.is_leaving);
        let fits = || {
            lacks(others(&all, pod), &node.allocatable, pod).is_empty()
                && ports(others(&all, pod), pod).is_ok()
        };
        !is_leaving || fits()
    }
}

fn take(all: &mut BTreeMap<String, Taken>, pod: &Pod) {
    let before = all.get(pod.uid());
    let taken = Taken {
        requests: pod_requests(pod).0,
        ports: host_ports(pod.spec()),
        is_leaving: before.is_some_and(|before| before.is_leaving),
    };
    all.insert(pod.uid().to_owned(), taken);
}

/// What the other pods have.
fn others<'a>(all: &'a BTreeMap<String, Taken>, pod: &'a Pod) -> impl Iterator<Item = &'a Taken> {
    let others = all.iter().filter(move |(uid, _)| *uid != pod.uid());
    others.map(|(_, taken)| taken)
}

/// What the other pods have that a pod cannot get.
fn kept<'a>(all: &'a BTreeMap<String, Taken>, pod: &'a Pod) -> impl Iterator<Item = &'a Taken> {
    let is_critical = stays(pod);
    others(all, pod).filter(move |taken| !(is_critical && taken.is_leaving))
}

/// The resources that are missing for a pod, given what others have. Unknown resources are ignored.
fn lacks<'a>(
    others: impl Iterator<Item = &'a Taken>,
    allocatable: &Capacity,
    pod: &Pod,
) -> Vec<Lack> {
    let (mut used, mut n_pods) = (Resources::default(), 0);
    for taken in others {
        used.add(&taken.requests, 1);
        n_pods += 1;
    }
    let needs = pod_requests(pod).0;
    let of = |size: u64| i64::try_from(size).unwrap_or(i64::MAX);
    let storage = of(allocatable.ephemeral_storage_bytes);
    let each = [
        ("pods", 1, n_pods, i64::from(allocatable.pods)),
        (
            "cpu",
            needs.cpu_milli,
            used.cpu_milli,
            of(allocatable.cpu_milli),
        ),
        (
            "memory",
            needs.memory,
            used.memory,
            of(allocatable.memory_bytes),
        ),
        (
            "ephemeral-storage",
            needs.ephemeral_storage,
            used.ephemeral_storage,
            storage,
        ),
    ];
    let missing = each.into_iter().filter(|(_, requested, used, capacity)| {
        *requested > 0 && requested.saturating_add(*used) > *capacity
    });
    let lacks = missing.map(|(name, requested, used, capacity)| Lack {
        name,
        requested,
        used,
        capacity,
    });
    lacks.collect()
}

/// Whether the host's ports that a pod opens are free, given what others have.
fn ports<'a>(others: impl Iterator<Item = &'a Taken>, pod: &Pod) -> Result<(), Refusal> {
    let ports = host_ports(pod.spec());
    let mut taken = others.flat_map(|taken| &taken.ports);
    if taken.any(|taken| ports.iter().any(|port| port.conflicts(taken))) {
        let why = "node(s) didn't have free ports for the requested pod ports";
        return Err(Refusal::predicate("NodePorts", why));
    }
    Ok(())
}

/// What the node's present state and the machine allow.
fn rights(node: &Node, pod: &Pod) -> Result<(), Refusal> {
    if *node.is_halting.borrow() {
        let why = "Pod was rejected as the node is shutting down.";
        return Err(Refusal::new("NodeShutdown", why));
    }
    if let Some(pressure) = node.pressure.refuses(pod, node.now_ms()) {
        let message = format!("The node had condition: [{pressure}]. ");
        return Err(Refusal::new("Evicted", message));
    }
    let spec = pod.spec();
    let context = spec.security_context.as_ref();
    let sysctls = context.and_then(|context| context.sysctls.as_ref());
    for sysctl in sysctls.into_iter().flatten() {
        if let Some(why) = forbidden(pod, sysctl, &node.unsafe_sysctls) {
            return Err(Refusal::new("SysctlForbidden", why));
        }
    }
    if security::needs_apparmor(pod) && node.writes_files && !machine::has_apparmor() {
        let why = "Cannot enforce AppArmor: AppArmor is not enabled on the host";
        return Err(Refusal::new("AppArmor", why));
    }
    if spec.os.as_ref().is_some_and(|os| os.name != "linux") {
        let why = "Failed to admit pod as the OS field doesn't match node OS";
        return Err(Refusal::new("PodOSNotSupported", why));
    }
    let policy = context.and_then(|context| context.supplemental_groups_policy.as_deref());
    if policy == Some("Strict") {
        let why = "SupplementalGroupsPolicy=Strict is not supported in this node";
        return Err(Refusal::new("SupplementalGroupsPolicyNotSupported", why));
    }
    Ok(())
}

/// Why a pod must not change a kernel setting, if so. Names may contain slashes instead of dots; a `*` at the end of `allowed`
/// matches any suffix.
fn forbidden(pod: &Pod, sysctl: &Sysctl, allowed: &[String]) -> Option<String> {
    let name = sysctl.name.replace('/', ".");
    let is_allowed = allowed
        .iter()
        .any(|pattern| match pattern.strip_suffix('*') {
            Some(start) => name.starts_with(start),
            None => *pattern == name,
        });
    if !is_allowed && !SAFE_SYSCTLS.contains(&name.as_str()) {
        return Some(format!("forbidden sysctl: {name:?} not allowlisted"));
    }
    let is_hosts = |prefix: &str, host: bool| host && name.starts_with(prefix);
    if is_hosts("net.", pod.on_host_network()) {
        return Some(format!(
            "forbidden sysctl: {name:?} not allowed with host net enabled"
        ));
    }
    let host_ipc = pod.spec().host_ipc == Some(true);
    if is_hosts("kernel.", host_ipc) || is_hosts("fs.mqueue.", host_ipc) {
        return Some(format!(
            "forbidden sysctl: {name:?} not allowed with host ipc enabled"
        ));
    }
    None
}

/// Whether the pod may be on this node, by the node's labels and taints.
fn place(node: &Node, pod: &Pod) -> Result<(), Refusal> {
    let Some(object) = node.mirror.get::<NodeObject>(STANDING, "", &node.name) else {
        return Ok(());
    };
    let labels = object.metadata.labels.unwrap_or_default();
    if !node_affinity_admits(pod, &labels, &node.name) {
        let why = "node(s) didn't match Pod's node affinity/selector";
        return Err(Refusal::predicate("NodeAffinity", why));
    }
    let taints = object.spec.and_then(|spec| spec.taints).unwrap_or_default();
    let tolerations = pod.spec().tolerations.as_deref().unwrap_or_default();
    let drives_out = |taint: &&Taint| taint.effect == "NoExecute";
    let mut taints = taints.iter().filter(drives_out);
    if !is_static(pod) && taints.any(|taint| !any_tolerates(tolerations, taint)) {
        let why = "node(s) had taints that the pod didn't tolerate";
        return Err(Refusal::predicate("TaintToleration", why));
    }
    Ok(())
}

/// Whether a pod is the first to go, and the last to come, when memory runs out.
pub fn is_best_effort(pod: &Pod) -> bool {
    qos_class(pod) == "BestEffort" && !share::is_critical(pod)
}

#[cfg(test)]
mod tests {
    use kontiki_proto::node::AssignmentChange;
    use serde_json::{Value, json};

    use super::*;

    fn pod(uid: &str, spec: &Value) -> Pod {
        serde_json::from_value(json!({"metadata": {"name": uid, "uid": uid}, "spec": spec}))
            .unwrap()
    }

    fn asks(cpu: &str, port: Option<u16>) -> Value {
        let ports: Vec<Value> = port
            .iter()
            .map(|it| json!({"hostPort": it, "containerPort": 80}))
            .collect();
        json!({"containers": [{"name": "c", "ports": ports, "resources": {"requests": {"cpu": cpu}}}]})
    }

    #[test]
    fn a_node_is_filled_once_and_its_ports_are_opened_once() {
        let node = crate::worker::tests::node();
        let admit = |uid: &str, spec: Value| node.ledger.admit(&node, &pod(uid, &spec));
        admit("a", asks("1500m", Some(80))).unwrap();
        let refusal = admit("b", asks("1", None)).unwrap_err();
        assert_eq!(refusal.reason, "OutOfcpu");
        assert!(
            refusal
                .message
                .ends_with("requested: 1000, used: 1500, capacity: 2000")
        );
        assert_eq!(
            admit("c", asks("1m", Some(80))).unwrap_err().reason,
            "NodePorts"
        );
        admit("d", asks("1m", Some(81))).unwrap();
        node.ledger.release("a");
        admit("b", asks("1", Some(80))).unwrap();
        let bigger = pod("d", &asks("1500m", Some(81)));
        assert!(
            !node
                .ledger
                .resize(&node, &bigger)
                .unwrap_err()
                .is_for_ever()
        );
        let far_bigger = pod("d", &asks("3", Some(81)));
        assert!(
            node.ledger
                .resize(&node, &far_bigger)
                .unwrap_err()
                .is_for_ever()
        );
        node.ledger.release("b");
        node.ledger.resize(&node, &bigger).unwrap();
    }

    #[test]
    fn a_critical_pod_waits_only_for_room_that_it_needs() {
        let node = crate::worker::tests::node();
        let ledger = &node.ledger;
        ledger
            .admit(&node, &pod("a", &asks("1", Some(80))))
            .unwrap();
        ledger.leaves("a");
        for (cpu, port, has_room) in [
            ("500m", None, true),
            ("1500m", None, false),
            ("500m", Some(80), false),
        ] {
            let mut spec = asks(cpu, port);
            spec["priority"] = 2_000_000_000.into();
            let critical = pod("critical", &spec);
            ledger.admit(&node, &critical).unwrap();
            assert_eq!(ledger.has_room(&node, &critical), has_room, "{spec}");
        }
        ledger.release("a");
        let critical = pod("critical", &asks("2", Some(80)));
        assert!(ledger.has_room(&node, &critical));
    }

    #[test]
    fn a_pod_is_held_against_the_nodes_own_labels_and_taints() {
        let node = crate::worker::tests::node();
        let own = json!({
            "metadata": {"labels": {"disk": "ssd"}},
            "spec": {"taints": [{"key": "k", "effect": "NoExecute"}]},
        });
        let change = AssignmentChange {
            resource: STANDING.into(),
            name: node.name.clone(),
            object_json: own.to_string().into(),
            ..AssignmentChange::default()
        };
        node.mirror.apply(false, vec![change]);
        let pod = |disk: &str, tolerations: Value| {
            let selector = json!({"disk": disk});
            let spec =
                json!({"containers": [], "nodeSelector": selector, "tolerations": tolerations});
            pod("p", &spec)
        };
        let reason = |pod: &Pod| place(&node, pod).err().map(|refusal| refusal.reason);
        let tolerant = || json!([{"operator": "Exists"}]);
        assert_eq!(reason(&pod("ssd", tolerant())), None);
        assert_eq!(
            reason(&pod("hdd", tolerant())).as_deref(),
            Some("NodeAffinity")
        );
        let mut intolerant = pod("ssd", json!([]));
        assert_eq!(reason(&intolerant).as_deref(), Some("TaintToleration"));
        let of_file = [("kubernetes.io/config.source".into(), "file".into())];
        intolerant.metadata.annotations = Some(of_file.into());
        assert_eq!(reason(&intolerant), None, "static pods stay");
    }

    #[test]
    fn kernel_settings_are_safe_or_allowed_and_not_the_hosts() {
        let allowed = ["net.core.*".to_owned()];
        let why = |name: &str, spec: Value| {
            let sysctl = Sysctl {
                name: name.into(),
                value: "1".into(),
            };
            forbidden(&pod("p", &spec), &sysctl, &allowed)
        };
        let plain = || json!({"containers": []});
        assert_eq!(why("kernel/shm_rmid_forced", plain()), None);
        assert_eq!(why("net.core.somaxconn", plain()), None);
        assert!(
            why("kernel.msgmax", plain())
                .unwrap()
                .contains("not allowlisted")
        );
        let on_host = json!({"containers": [], "hostNetwork": true});
        assert!(
            why("net.core.somaxconn", on_host)
                .unwrap()
                .contains("host net")
        );
    }
}
