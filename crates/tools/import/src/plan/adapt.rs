//! Adapts the copy of an object, so that it works in the target and does no harm there. For
//! example, it suspends Jobs and gives up node ports that are taken.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use k8s_openapi::api::core::v1::ServiceSpec;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::volumes::{LOCAL_PATH, STANDBY_PROVISIONER};
use kontiki_client::json::items;
use serde_json::{Value, json};

use crate::findings::{Findings, Topic};
use crate::object::{
    CLAIM, CRON_JOB, JOB, Key, NETWORKING, Object, SERVICE, STORAGE, STORAGE_CLASS, VOLUME,
    containers,
};
use crate::portable::{portable, remove, remove_if_empty};
use crate::target::Target;
use crate::view::{View, decode_part};
use crate::{Options, components};

/// The `managedBy` of finished Jobs. No controller has this name, so none runs them.
const FINISHED_JOB_MANAGER: &str = "kontiki.io/import";
const HEALTH_CHECK_PORT: &str = "healthCheckNodePort";
const DEFAULT_NODE_PORTS: RangeInclusive<i64> = 30_000..=32_767;
const DEFAULT_CLASS_ANNOTATIONS: [&str; 3] = [
    "ingressclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
    "storageclass.kubernetes.io/is-default-class",
];

pub struct Adapter<'a> {
    imported: BTreeSet<&'a Key>,
    /// The words in the arguments and variables of the imported workloads. A provisioner that has
    /// no CSIDriver object is recognized by its name among these words.
    workload_settings: BTreeSet<&'a str>,
    /// The Service of each node port in the target.
    node_ports: BTreeMap<i64, &'a Key>,
    target: &'a Target,
    starts_jobs: bool,
}

impl<'a> Adapter<'a> {
    pub fn new(objects: &[&'a Object], target: &'a Target, options: &Options) -> Self {
        let mut node_ports = BTreeMap::new();
        for service in target.all(SERVICE) {
            let View::Service(spec) = service.view() else { continue };
            let ports = spec.ports.or_empty().iter().filter_map(|it| it.node_port);
            let ports = ports.chain(spec.health_check_node_port);
            node_ports.extend(ports.map(|port| (i64::from(port), &service.key)));
        }
        let mut workload_settings = BTreeSet::new();
        for container in objects.iter().copied().filter_map(Object::pod_spec).flat_map(containers) {
            let variables = container.env.or_empty().iter().map(|it| it.value.or_empty());
            let settings = container.args.or_empty().iter().map(String::as_str).chain(variables);
            workload_settings.extend(settings.flat_map(|it| it.split('=')));
        }
        Self {
            imported: objects.iter().copied().map(|it| &it.key).collect(),
            workload_settings,
            node_ports,
            target,
            starts_jobs: options.start_jobs,
        }
    }

    pub fn adapt(&self, object: &Object, findings: &mut Findings) -> Value {
        let mut copy = portable(object);
        match object.kind() {
            SERVICE => self.release_taken_ports(&object.key, &mut copy, findings),
            STORAGE_CLASS => self.adapt_storage_class(object, &mut copy, findings),
            // The old cluster still uses the storage behind the volume.
            VOLUME => copy["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into(),
            CLAIM => self.keep_imported_volume(object, &mut copy),
            JOB if object.is_finished() => copy["spec"]["managedBy"] = FINISHED_JOB_MANAGER.into(),
            JOB | CRON_JOB if self.suspends(object) => {
                copy["spec"]["suspend"] = true.into();
                findings.add(
                    Topic::Job,
                    &object.key,
                    "The copy is suspended, so that it does not run in both clusters.",
                    "When you switch over, import again with --start-jobs, or set spec.suspend to \
                     false.",
                );
            }
            ("scheduling.k8s.io", "PriorityClass") => remove(&mut copy, "", &["globalDefault"]),
            _ => {}
        }
        if matches!(object.kind(), STORAGE_CLASS | (NETWORKING, "IngressClass")) {
            // The target keeps its default classes.
            remove(&mut copy, "/metadata/annotations", &DEFAULT_CLASS_ANNOTATIONS);
            remove_if_empty(&mut copy, "/metadata", "annotations");
        }
        copy
    }

    /// A claim stays bound to its volume if that is imported too.
    fn keep_imported_volume(&self, claim: &Object, copy: &mut Value) {
        if let View::Claim(claim) = claim.view()
            && let Some(spec) = &claim.spec
            && let Some(volume) = spec.volume_name.as_deref()
            && self.imported.contains(&Key::new(VOLUME, "", volume))
        {
            copy["spec"]["volumeName"] = volume.into();
            // Without a class, the claim would get the default one.
            copy["spec"]["storageClassName"] = spec.storage_class_name.or_empty().into();
        }
    }

    /// Whether the import suspends the copy of a Job or CronJob. A copy that the user has started
    /// in the target is not suspended again.
    fn suspends(&self, job: &Object) -> bool {
        let is_active = |it: &Object| it.spec()["suspend"] != true;
        !self.starts_jobs
            && is_active(job)
            && !self.target.objects.get(&job.key).is_some_and(is_active)
    }

    /// Removes the node ports of a Service that the target cannot give it. Free ports are kept,
    /// because clients know them.
    fn release_taken_ports(&self, key: &Key, service: &mut Value, findings: &mut Findings) {
        let mut release = |holder: &mut Value, field: &str| {
            let Some(port) = holder[field].as_i64() else {
                return;
            };
            let problem = match self.node_ports.get(&port) {
                Some(user) if *user == key => return,
                Some(user) => {
                    remove(holder, "", &[field]);
                    format!(
                        "The node port {port} belongs to the {user}, so the copy gets a different \
                         port."
                    )
                }
                None if DEFAULT_NODE_PORTS.contains(&port) => return,
                // The target refuses such a port with an internal error that names no field.
                None if field == HEALTH_CHECK_PORT => {
                    remove(holder, "", &[field]);
                    format!("The copy does not keep the node port {port} for health checks.")
                }
                None => format!(
                    "The copy does not keep the node port {port}, unless the settings \
                     node-port-first and node-port-last allow it."
                ),
            };
            if self.target.objects.contains_key(key) {
                return;
            }
            findings.add(
                Topic::Service,
                key,
                &problem,
                "`kubectl get service` shows the new port. Change it in clients and in the \
                 chart's values.",
            );
        };
        release(&mut service["spec"], HEALTH_CHECK_PORT);
        let ports = service.pointer_mut("/spec/ports").and_then(Value::as_array_mut);
        for port in ports.into_iter().flatten() {
            release(port, "nodePort");
        }
    }

    /// If the provisioner of a StorageClass will not run in the target, makes the class create
    /// local volumes. The class keeps its name, because `helm upgrade` cannot change the class of a
    /// claim.
    fn adapt_storage_class(&self, class: &Object, copy: &mut Value, findings: &mut Findings) {
        let View::StorageClass(original) = class.view() else { return };
        let provisioner = original.provisioner.as_str();
        let driver = Key::new((STORAGE, "CSIDriver"), "", provisioner);
        let is_local = components::is_local_provisioner(provisioner);
        let is_available = [LOCAL_PATH, STANDBY_PROVISIONER, "kubernetes.io/no-provisioner"]
            .contains(&provisioner)
            || self.imported.contains(&driver)
            || self.target.objects.contains_key(&driver)
            || self.workload_settings.contains(provisioner);
        if is_available {
            return;
        }
        if !is_local {
            findings.add(
                Topic::Volume,
                &class.key,
                &format!(
                    "The provisioner {provisioner} does not run in this cluster, so the class \
                     creates directories on one node, without replication."
                ),
                "To use other storage, create a StorageClass of this name before you import.",
            );
        }
        let mut local = json!({
            "apiVersion": copy["apiVersion"],
            "kind": copy["kind"],
            "metadata": {"name": class.key.name},
            "provisioner": LOCAL_PATH,
            "reclaimPolicy": copy["reclaimPolicy"],
            "volumeBindingMode": "WaitForFirstConsumer",
        });
        if class.helm_release().is_some() && !components::is_component(class) {
            local["metadata"] = copy["metadata"].take();
        }
        *copy = local;
    }
}

/// Whether the target will allocate a node port for a Service.
pub fn needs_node_port(service: &Value) -> bool {
    // The result does not matter for a Service that cannot be decoded, because the target rejects
    // it in any stage.
    let spec: ServiceSpec = decode_part(&service["spec"]).unwrap_or_default();
    let type_ = spec.type_.or_empty();
    let lacks_health_check = type_ == "LoadBalancer"
        && spec.external_traffic_policy.or_empty() == "Local"
        && spec.health_check_node_port.is_none();
    let lacks_port = spec.ports.or_empty().iter().any(|it| it.node_port.is_none());
    lacks_health_check || (lacks_port && matches!(type_, "NodePort" | "LoadBalancer"))
}

/// Adapts the status of a finished Job to the validation of Kubernetes 1.31 and later. The status
/// must count no pods, and must have the condition that precedes the final one.
pub fn finished_job_status(status: &Value) -> Value {
    let mut conditions = items(&status["conditions"]).to_vec();
    for (last, preceding) in [("Complete", "SuccessCriteriaMet"), ("Failed", "FailureTarget")] {
        let find = |name: &str| {
            conditions.iter().position(|it| it["type"] == name && it["status"] == "True")
        };
        if let (Some(index), None) = (find(last), find(preceding)) {
            let mut condition = conditions[index].clone();
            condition["type"] = preceding.into();
            conditions.insert(index, condition);
        }
    }
    let mut status = status.clone();
    remove(&mut status, "", &["active", "ready", "terminating", "uncountedTerminatedPods"]);
    status["conditions"] = conditions.into();
    status
}
