//! Finds out why a Service has no ready endpoints. If an earlier health check has already reported
//! a problem (a finding) with the workload, a pod or a node, that problem is named as the cause.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, Service, ServicePort};
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_base::json;
use kontiki_base::resources::{
    DAEMON_SETS, DEPLOYMENTS, ENDPOINT_SLICES, PODS, REPLICA_SETS, REPLICATION_CONTROLLERS,
    ResourceId, SERVICES, STATEFUL_SETS,
};
use kontiki_findings::service::{self, EXITED_REMEDY, NO_SELECTOR_REMEDY, TARGET_PORT_REMEDY};
use kontiki_findings::{Check, ObjectRef, Remedy, Report, Severity, reasons};
use kontiki_queries::select;
use kontiki_routes::{Backend, Port};
use kontiki_state::{Key, Object, Snapshot};
use serde::Deserialize;

use super::faults::{Fault, reference};
use crate::workloads::owner_of;

// `hold` is how long a problem must last before a notification is sent.
reasons! {
    list: REASONS;

    NO_ENDPOINTS {
        name: "NoEndpoints",
        checks: [ROUTES],
        severity: Error,
        hold: Duration::from_mins(1),
        page: "guides/explain#follow-a-request",
        meaning: "A backend or a LoadBalancer Service has no ready endpoints. If the workload \
                  behind the Service has a finding too, both are sent in one notification. Nothing \
                  is reported if the pods are still starting, or were stopped with `compose stop`.",
    }

    /// The hold is long, because people often restart a workload by scaling it down and up again.
    SCALED_TO_ZERO {
        name: "ScaledToZero",
        checks: [ROUTES],
        severity: Warning,
        hold: Duration::from_mins(15),
        page: "operate/notifications#silence-a-finding",
        meaning: "The workload behind a backend or a LoadBalancer Service has no replicas.",
    }
}

pub(super) const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";
/// The maximum number of pods that are examined for one Service.
const MAX_EXAMINED_PODS: usize = 16;
const WORKLOADS: [(&ResourceId, &str); 5] = [
    (DEPLOYMENTS, "Deployment"),
    (STATEFUL_SETS, "StatefulSet"),
    (DAEMON_SETS, "DaemonSet"),
    (REPLICA_SETS, "ReplicaSet"),
    (REPLICATION_CONTROLLERS, "ReplicationController"),
];

/// Checks the endpoints of Services. It caches the results, so that each Service is checked only
/// once in each run of the checks.
pub(super) struct Endpoints<'a> {
    snapshot: &'a Snapshot,
    /// The workloads, pods and nodes that have a finding.
    failing: HashSet<ObjectRef>,
    /// The results so far, by Service and port. The port `None` stands for all ports.
    checked: HashMap<(Key, Option<Port>), Option<Fault>>,
    /// An index of the workloads in each namespace. It is only built for a namespace in which a
    /// Service lacks endpoints.
    workloads: HashMap<Arc<str>, WorkloadsByLabel>,
}

type WorkloadsByLabel = HashMap<(String, String), Vec<Rc<(ObjectRef, Arc<Workload>)>>>;

impl<'a> Endpoints<'a> {
    pub fn new(snapshot: &'a Snapshot, report: &Report) -> Self {
        let causes = report.findings.iter().filter(|it| {
            [Check::WORKLOADS, Check::JOBS, Check::PODS].contains(&it.check)
                || it.check == Check::NODES && it.severity == Severity::Error
        });
        let failing = causes.map(|it| it.object.clone()).collect();
        Self { snapshot, failing, checked: HashMap::new(), workloads: HashMap::new() }
    }

    pub fn of_backend(&mut self, backend: &Backend) -> Option<Fault> {
        let key = Key::new(SERVICES, backend.namespace.as_str(), backend.service.as_str());
        self.of_port(key, Some(backend.port.clone()))
    }

    /// Checks a whole Service. One port with endpoints is enough, because Helm charts often declare
    /// ports that no pod serves.
    pub fn of_service(&mut self, key: &Key) -> Option<Fault> {
        self.of_port(key.clone(), None)
    }

    fn of_port(&mut self, service: Key, port: Option<Port>) -> Option<Fault> {
        let key = (service, port);
        if let Some(known) = self.checked.get(&key) {
            return known.clone();
        }
        let fault = self.check(&key.0, key.1.as_ref());
        let fault = fault.map(|it| it.shared(format!("endpoints of {}", key.0)));
        self.checked.insert(key, fault.clone());
        fault
    }

    fn check(&mut self, key: &Key, wanted: Option<&Port>) -> Option<Fault> {
        let label = [(SERVICE_NAME_LABEL, &*key.name)];
        let slices = self.snapshot.by_labels(ENDPOINT_SLICES, &key.namespace, &label);
        // Skip a slice that cannot be decoded, because the nodes cannot use its endpoints either.
        let ready = || slices.iter().filter_map(|slice| slice.project(ReadyPorts::new).ok());
        if wanted.is_none() && ready().any(|ports| !ports.0.is_empty()) {
            return None;
        }
        let decoded = self.snapshot.get(key)?.typed::<Service>().ok()?;
        let spec = decoded.spec.as_ref()?;
        let is_wanted = |port: &&ServicePort| match wanted {
            None => true,
            Some(Port::Number(number)) => port.port == *number,
            Some(Port::Name(name)) => port.name.as_ref() == Some(name),
        };
        let ports = Vec::from_iter(spec.ports.iter().flatten().filter(is_wanted));
        let is_among = |ready: &ReadyPorts| {
            ports.iter().any(|port| ready.0.contains(&port.name.clone().unwrap_or_default()))
        };
        if ready().any(|it| is_among(&it)) {
            return None;
        }
        let port = ports.first()?;
        match spec.selector.as_ref().filter(|it| !it.is_empty()) {
            Some(labels) => self.explain(key, port, labels),
            None => {
                Some(Fault::new(NO_ENDPOINTS, service::no_selector(&key.name), NO_SELECTOR_REMEDY))
            }
        }
    }

    /// Explains why a Service with the selector `labels` has no endpoints. Returns `None` if the
    /// pods are still starting. If the start takes too long, the check of the workload reports
    /// that.
    fn explain(
        &mut self,
        key: &Key,
        port: &ServicePort,
        labels: &BTreeMap<String, String>,
    ) -> Option<Fault> {
        let snapshot = self.snapshot;
        let selector = LabelSelector::from_map(labels);
        let mut pods = select(snapshot, PODS, &key.namespace, &selector);
        pods.retain(|it| !matches!(it.header.field("status.phase"), Some("Succeeded" | "Failed")));
        pods.sort_by_key(|pod| pod.header.deleting);
        pods.truncate(MAX_EXAMINED_PODS);
        let workloads = self.workloads_with(&key.namespace, labels);
        let owners = pods.iter().map(|pod| owner_of(snapshot, pod));
        let nodes = pods.iter().filter_map(|it| it.header.field("spec.nodeName"));
        let mut suspects =
            owners.chain(workloads.iter().map(|it| it.0.clone())).chain(nodes.map(ObjectRef::node));
        let name = &key.name;
        if let Some(failing) = suspects.find(|it| self.failing.contains(it)) {
            let cause = format!("Service {name} has no ready endpoints, because {failing} fails.");
            let fault =
                Fault::new(NO_ENDPOINTS, cause, format!("See the finding about {failing}."));
            return Some(Fault { caused_by: Some(failing), ..fault });
        }
        if pods.first().is_some_and(|pod| !pod.header.deleting) {
            let decoded = Vec::from_iter(pods.iter().filter_map(|pod| pod.typed::<Pod>().ok()));
            if let Some(cause) = service::exited(name, &decoded) {
                return Some(Fault::new(NO_ENDPOINTS, cause, EXITED_REMEDY));
            }
            let cause = service::missing_named_port(name, port, decoded)?;
            return Some(Fault::new(NO_ENDPOINTS, cause, TARGET_PORT_REMEDY));
        }
        if workloads.iter().any(|it| it.1.wants_pods()) {
            return None;
        }
        if let Some(stopped) = workloads.iter().find(|it| it.1.spec.replicas == Some(0)) {
            return Some(scaled_to_zero(name, &stopped.0));
        }
        let (cause, remedy) = service::no_pods(&key.namespace, name, &selector);
        Some(Fault::new(NO_ENDPOINTS, cause, remedy))
    }

    /// Returns the workloads whose pod templates have all of `labels`.
    fn workloads_with(
        &mut self,
        namespace: &Arc<str>,
        labels: &BTreeMap<String, String>,
    ) -> Vec<Rc<(ObjectRef, Arc<Workload>)>> {
        let entry = self.workloads.entry(Arc::clone(namespace));
        let index = entry.or_insert_with(|| index_workloads(self.snapshot, namespace));
        let having = |(key, value): (&String, &String)| {
            index.get(&(key.clone(), value.clone())).map_or(&[][..], Vec::as_slice)
        };
        let fewest = labels.iter().map(having).min_by_key(|it| it.len()).unwrap_or_default();
        let matching = fewest.iter().filter(|workload| {
            labels.iter().all(|(key, value)| workload.1.labels().get(key) == Some(value))
        });
        matching.cloned().collect()
    }
}

fn scaled_to_zero(service: &str, workload: &ObjectRef) -> Fault {
    let cause =
        format!("Service {service} has no endpoints, because {workload} is scaled to zero.");
    // The command needs no quoting, because these names cannot contain shell metacharacters.
    let ObjectRef { namespace, name, .. } = workload;
    let kind = workload.kind.to_lowercase();
    let command = format!("kubectl scale -n {namespace} {kind}/{name} --replicas=1");
    let text = format!("If that is intended, silence this finding. Otherwise run `{command}`.");
    Fault {
        remedy: Remedy { text, command: Some(command) },
        ..Fault::new(SCALED_TO_ZERO, cause, "")
    }
}

fn index_workloads(snapshot: &Snapshot, namespace: &str) -> WorkloadsByLabel {
    let mut index = WorkloadsByLabel::new();
    for (resource, kind) in WORKLOADS {
        // Skip a ReplicaSet that has an owner, because it is only a revision of a Deployment.
        let is_top = |it: &Arc<Object>| resource != REPLICA_SETS || it.header.owners.is_empty();
        for object in snapshot.list(resource, Some(namespace), None).filter(is_top) {
            if let Ok(workload) = object.project(|it| json::from_slice::<Workload>(&it.bytes())) {
                let entry = Rc::new((reference(&object, kind), workload));
                for label in entry.1.labels().clone() {
                    index.entry(label).or_default().push(Rc::clone(&entry));
                }
            }
        }
    }
    index
}

/// The names of the ports of an EndpointSlice, if it has a ready endpoint.
struct ReadyPorts(Vec<String>);

impl ReadyPorts {
    fn new(slice: &Object) -> serde_json::Result<Self> {
        let Slice { ports, endpoints } = json::from_slice(&slice.bytes())?;
        let is_ready = endpoints.iter().flatten().any(|it| it.conditions.ready != Some(false));
        if !is_ready {
            return Ok(Self(Vec::new()));
        }
        let ports = ports.into_iter().flatten();
        Ok(Self(ports.map(|port| port.name.unwrap_or_default()).collect()))
    }
}

#[derive(Deserialize)]
struct Slice {
    ports: Option<Vec<SlicePort>>,
    endpoints: Option<Vec<Endpoint>>,
}

#[derive(Deserialize)]
struct SlicePort {
    name: Option<String>,
}

#[derive(Deserialize)]
struct Endpoint {
    #[serde(default)]
    conditions: Conditions,
}

#[derive(Default, Deserialize)]
struct Conditions {
    ready: Option<bool>,
}

/// The fields that all of [`WORKLOADS`] have in common.
#[derive(Deserialize)]
struct Workload {
    spec: WorkloadSpec,
    #[serde(default)]
    status: WorkloadStatus,
}

#[derive(Deserialize)]
struct WorkloadSpec {
    replicas: Option<i32>,
    template: Template,
}

#[derive(Deserialize)]
struct Template {
    metadata: TemplateMetadata,
}

#[derive(Deserialize)]
struct TemplateMetadata {
    labels: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct WorkloadStatus {
    desired_number_scheduled: Option<i32>,
}

impl Workload {
    fn labels(&self) -> &BTreeMap<String, String> {
        &self.spec.template.metadata.labels
    }

    fn wants_pods(&self) -> bool {
        self.spec.replicas.or(self.status.desired_number_scheduled) != Some(0)
    }
}
