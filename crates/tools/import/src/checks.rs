//! Predicts what worked in the old cluster but will not work in the target, and reports it as
//! findings.

mod repeated_work;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Result;
use k8s_openapi::api::core::v1::{
    NodeSelector, NodeSelectorRequirement, PersistentVolumeClaimSpec, PersistentVolumeSpec,
    PodSpec, Secret, Service,
};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use k8s_openapi::api::storage::v1::StorageClass;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::volumes::{LOCAL_PATH, MACHINE_LABEL};
use kontiki_client::json::{items, text};
use kontiki_client::secrets::mask_text;
use kontiki_client::typed::Decode;
use kontiki_routes::ProblemKind;
use kontiki_routes::ingress::{self, Resolver};
use serde_json::Value;

use crate::findings::{Findings, Topic};
use crate::object::{
    CLAIM, GATEWAY, GroupKind, Key, NETWORKING, Object, POD, SECRET, SERVICE, STORAGE,
    STORAGE_CLASS, VOLUME, container_statuses, containers,
};
use crate::plan::{Item, Plan};
use crate::portable::is_cluster_finalizer;
use crate::select::{Selection, Skip};
use crate::source::Inventory;
use crate::target::Target;
use crate::view::{self, View, decode_part};
use crate::{components, left_behind};

/// The volume types of pods and PersistentVolumes that nodes cannot mount.
const UNSUPPORTED_VOLUMES: [&str; 19] = [
    "awsElasticBlockStore",
    "azureDisk",
    "azureFile",
    "cephfs",
    "cinder",
    "fc",
    "flexVolume",
    "flocker",
    "gcePersistentDisk",
    "gitRepo",
    "glusterfs",
    "iscsi",
    "photonPersistentDisk",
    "portworxVolume",
    "quobyte",
    "rbd",
    "scaleIO",
    "storageos",
    "vsphereVolume",
];
/// The add-ons that compete with a built-in component. Each entry has a part of the add-on's image
/// name, and the built-in component.
const DUPLICATING_IMAGES: [(&str, &str); 5] = [
    ("ingress-nginx/controller", "the proxy for Ingresses"),
    ("traefik:", "the proxy for Ingresses"),
    ("metallb/", "the addresses of LoadBalancer Services"),
    ("kube-vip", "the addresses of LoadBalancer Services"),
    ("metrics-server", "metrics.k8s.io"),
];
const LOAD_BALANCER_ANNOTATIONS: [&str; 6] = [
    "cloud.google.com/",
    "kube-vip.io/",
    "metallb.io/",
    "metallb.universe.tf/",
    "networking.gke.io/",
    "service.beta.kubernetes.io/",
];

/// Adds the findings about the objects that will be written, and about those that are left out.
pub fn run(inventory: &Inventory, selection: &Selection<'_>, target: &Target, plan: &mut Plan<'_>) {
    let Plan { items, findings, is_incomplete } = plan;
    let mut objects: BTreeMap<&Key, &Value> =
        target.objects.iter().map(|(key, object)| (key, &object.json)).collect();
    let written = || items.iter().filter(|it| it.action.writes());
    objects.extend(written().map(|it| (&it.source.key, &it.desired)));
    let forecast = Forecast {
        objects,
        nodes: target.all(("", "Node")).collect(),
        local_images: local_images(&inventory.objects, findings),
    };
    for item in written() {
        if let Some(error) = item.source.decode_error() {
            report_unchecked(&item.source.key, error, findings);
        }
        repeated_work::check(item, findings);
        if let Err(error) = forecast.check(item, findings) {
            report_unchecked(&item.source.key, &error, findings);
        }
    }
    check_unread(inventory, findings);
    left_behind::check(inventory, selection, findings);
    *is_incomplete |= !inventory.unreadable.is_empty();
    for (object, reason) in &selection.skipped {
        check_skipped(object, *reason, selection, findings);
    }
}

/// The target as it will be after the import.
struct Forecast<'a> {
    objects: BTreeMap<&'a Key, &'a Value>,
    nodes: Vec<&'a Object>,
    local_images: BTreeSet<String>,
}

impl Forecast<'_> {
    fn get(&self, kind: GroupKind<'_>, namespace: &str, name: &str) -> Option<&Value> {
        self.objects.get(&Key::new(kind, namespace, name)).copied()
    }

    fn decode<T: Decode>(
        &self,
        kind: GroupKind<'_>,
        namespace: &str,
        name: &str,
    ) -> Option<Arc<T>> {
        T::decode(self.get(kind, namespace, name)?).ok().map(Arc::new)
    }

    /// Fails if the spec of the copy cannot be decoded.
    fn check(&self, item: &Item<'_>, findings: &mut Findings) -> Result<()> {
        let object = item.source;
        let key = &item.source.key;
        let spec = &item.desired["spec"];
        if let Some(pod) = view::pod_spec(object.kind(), &object.json)
            && !object.is_finished()
        {
            for volume in items(&pod["volumes"]) {
                self.check_volume(key, volume, findings);
            }
            if let Some(pod) = object.pod_spec() {
                self.check_placement(object, pod, findings);
                check_images(key, pod, &self.local_images, findings);
            }
        }
        match object.kind() {
            (NETWORKING, "Ingress") => self.check_ingress(item, findings),
            SERVICE => check_service(object, findings),
            CLAIM => self.check_claim(key, &decode_part(spec)?, findings),
            VOLUME => self.check_persistent_volume(key, spec, findings)?,
            (GATEWAY, "Gateway") => {
                let class = text(&spec["gatewayClassName"]);
                if self.get((GATEWAY, "GatewayClass"), "", class).is_none() {
                    let problem = format!("The GatewayClass {class} does not exist in this \
                        cluster.");
                    findings.add(Topic::Ingress, key, &problem, "Set spec.gatewayClassName to kontiki.");
                }
            }
            (_, "MutatingWebhookConfiguration") if !object.pod_webhooks().is_empty() => findings.add(
                Topic::Operator,
                key,
                "Webhooks are imported last, so the first pods start without the changes of this \
                 webhook, such as sidecars.",
                "Run `kubectl rollout restart` on those workloads once the webhook's pods are \
                 ready.",
            ),
            _ if object.is_token_secret() => findings.add(
                Topic::Access,
                key,
                "The Secret gets a new token, because this cluster does not accept the old one.",
                "Give the new token to the clients outside of the cluster.",
            ),
            _ => {}
        }
        if object.is_custom()
            && object.meta().finalizers().iter().any(|it| !is_cluster_finalizer(it))
        {
            findings.add(
                Topic::Operator,
                key,
                "The object has the finalizer of an operator. If the object stands for a resource \
                 outside of the cluster, the operators of both clusters manage that resource. \
                 Deleting either object can then delete the resource.",
                "Stop the operator in the old cluster before you delete anything there.",
            );
        }
        Ok(())
    }

    fn check_ingress(&self, item: &Item<'_>, findings: &mut Findings) {
        let key = &item.source.key;
        // The target rejects what cannot be decoded, and gives the reason.
        let Ok(mut copy) = Ingress::decode(&item.desired) else {
            return;
        };
        if ingress::class_of(&copy).is_none() {
            copy.spec.get_or_insert_default().ingress_class_name = Some(ingress::CLASS.to_owned());
        }
        let secret =
            ingress::auth_secret(&copy).and_then(|it| self.get(SECRET, &key.namespace, it));
        for problem in ingress::problems(&copy, self) {
            let remedy = match problem.kind {
                ProblemKind::Closed => {
                    "Replace the annotation with a supported one, or install the controller that \
                     it belongs to. See `kontiki help reference/annotations`."
                }
                ProblemKind::Ignored => {
                    "Remove the setting if you do not need it, or install its controller."
                }
                ProblemKind::NotServed => {
                    "Use the class kontiki, or install the Ingress's controller."
                }
                _ => "Correct the Ingress after the import. `kontiki explain` shows its state.",
            };
            let message = match secret {
                Some(secret) => mask_text(problem.message, secret),
                None => problem.message,
            };
            findings.add(Topic::Ingress, key, &message, remedy);
        }
    }

    fn check_claim(&self, key: &Key, spec: &PersistentVolumeClaimSpec, findings: &mut Findings) {
        let name = spec.storage_class_name.or_empty();
        if name.is_empty() || spec.volume_name.is_some() {
            return;
        }
        let Some(class) = self.decode::<StorageClass>(STORAGE_CLASS, "", name) else {
            let problem = format!(
                "The StorageClass {name} does not exist in this cluster, so the claim stays \
                 pending."
            );
            findings.add(Topic::Volume, key, &problem, "Create a StorageClass of that name.");
            return;
        };
        let is_shared = spec.access_modes.or_empty().iter().any(|it| it.ends_with("Many"));
        let can_share = self.nodes.iter().any(|it| it.label(MACHINE_LABEL).is_some());
        let driver = format!("provide the StorageClass {name} with a CSI driver");
        match (class.provisioner == LOCAL_PATH, spec.volume_mode.or_empty() == "Block") {
            (true, true) => findings.add(
                Topic::Volume,
                key,
                "A local volume is a directory, and cannot be a block device.",
                &format!("Before you import, {driver}."),
            ),
            (true, false) if is_shared && !can_share => findings.add(
                Topic::Volume,
                key,
                "The nodes of this cluster cannot share a local volume, so the claim stays \
                 pending.",
                &format!(
                    "Before you import, {driver}. Or give one node the label \
                    {MACHINE_LABEL}=ITS_NAME, to run all pods of the claim there."
                ),
            ),
            _ => {}
        }
    }

    fn check_persistent_volume(
        &self,
        key: &Key,
        spec: &Value,
        findings: &mut Findings,
    ) -> Result<()> {
        self.check_volume(key, spec, findings);
        let spec: PersistentVolumeSpec = decode_part(spec)?;
        if let Some(required) = spec.node_affinity.and_then(|it| it.required) {
            self.check_node_terms(key, &required, findings);
        }
        if spec.nfs.is_some() || spec.csi.is_some() {
            findings.add(
                Topic::Volume,
                key,
                "Both clusters use the same storage. The copy gets the reclaim policy Retain.",
                "Before you import, stop the workload that uses the volume in the old cluster, \
                 unless both clusters may write to the volume at once.",
            );
        }
        Ok(())
    }

    /// Checks a volume of a pod, or the spec of a PersistentVolume. Both types use the same field
    /// names for their sources, so this reads JSON to handle both.
    fn check_volume(&self, key: &Key, volume: &Value, findings: &mut Findings) {
        if let Some(name) = UNSUPPORTED_VOLUMES.iter().find(|name| volume[**name].is_object()) {
            let problem = format!("Nodes cannot mount volumes of the type {name}.");
            findings.add(
                Topic::Volume,
                key,
                &problem,
                "Use a claim, with a CSI driver for that storage.",
            );
        }
        if let Some(path) = volume["hostPath"]["path"].as_str().or(volume["local"]["path"].as_str())
        {
            let problem = format!("The path {path} is on the old cluster's nodes.");
            findings.add(
                Topic::Volume,
                key,
                &problem,
                "Provide the path on the nodes of this cluster, or use a claim of the class \
                 local-path.",
            );
        }
        if let Some(driver) = volume["csi"]["driver"].as_str()
            && self.get((STORAGE, "CSIDriver"), "", driver).is_none()
        {
            let problem = format!("The CSI driver {driver} is not installed in this cluster.");
            findings.add(Topic::Volume, key, &problem, "Install the driver.");
        }
    }

    fn check_placement(&self, object: &Object, pod: &PodSpec, findings: &mut Findings) {
        let key = &object.key;
        let selector = Vec::from_iter(pod.node_selector.iter().flatten());
        let matches = |node: &&Object| {
            selector.iter().all(|(name, value)| node.label(name) == Some(value.as_str()))
        };
        if !selector.is_empty() && !self.nodes.iter().any(matches) {
            let labels = selector.iter().map(|(name, value)| format!("{name}={value}"));
            let labels = Vec::from_iter(labels).join(" ");
            findings.add(
                Topic::Scheduling,
                key,
                &format!("No node has the labels {labels}."),
                "Label a node with `kubectl label node`, or change the nodeSelector.",
            );
        }
        if let Some(affinity) = pod.affinity.as_ref().and_then(|it| it.node_affinity.as_ref())
            && let Some(required) = &affinity.required_during_scheduling_ignored_during_execution
        {
            self.check_node_terms(key, required, findings);
        }
        if object.kind() != POD
            && let Some(node) = pod.node_name.as_deref()
            && !self.nodes.iter().any(|it| it.key.name == node)
        {
            let problem = format!("The node {node} does not exist in this cluster.");
            findings.add(Topic::Scheduling, key, &problem, "Change or remove nodeName.");
        }
        if let Some(class) = pod.runtime_class_name.as_deref()
            && self.get(("node.k8s.io", "RuntimeClass"), "", class).is_none()
        {
            let problem = format!(
                "The RuntimeClass {class} does not exist in this cluster, so pods are rejected."
            );
            findings.add(
                Topic::Scheduling,
                key,
                &problem,
                "Set up that runtime on the nodes, and create the class.",
            );
        }
    }

    fn check_node_terms(&self, key: &Key, selector: &NodeSelector, findings: &mut Findings) {
        let terms = &selector.node_selector_terms;
        let matches = |node: &&Object| {
            terms.iter().any(|term| {
                let name = Some(node.key.name.as_str());
                term.match_expressions.or_empty().iter().all(|it| is_met(it, node.label(&it.key)))
                    && term.match_fields.or_empty().iter().all(|it| is_met(it, name))
            })
        };
        if !terms.is_empty() && !self.nodes.iter().any(matches) {
            findings.add(
                Topic::Scheduling,
                key,
                "No node matches the required node affinity.",
                "Label a node with `kubectl label node`, or change the affinity.",
            );
        }
    }
}

impl Resolver for Forecast<'_> {
    fn ingress_class(&self, name: &str) -> Option<Arc<IngressClass>> {
        self.decode((NETWORKING, "IngressClass"), "", name)
    }

    fn secret(&self, namespace: &str, name: &str) -> Option<Arc<Secret>> {
        self.decode(SECRET, namespace, name)
    }

    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        self.decode(SERVICE, namespace, name)
    }
}

/// Whether a node's label or name meets a requirement of a node selector.
fn is_met(requirement: &NodeSelectorRequirement, value: Option<&str>) -> bool {
    let values = requirement.values.or_empty();
    let is_listed = values.iter().any(|it| Some(it.as_str()) == value);
    let number = |text: Option<&str>| text?.parse::<i64>().ok();
    let numbers = number(value).zip(number(values.first().map(String::as_str)));
    match requirement.operator.as_str() {
        "In" => is_listed,
        "NotIn" => !is_listed,
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        "Gt" => numbers.is_some_and(|(value, bound)| value > bound),
        _ => numbers.is_some_and(|(value, bound)| value < bound),
    }
}

/// The images that pods of the old cluster run, but that were built or loaded there instead of
/// pulled. The ID of such an image names no repository, or a repository that containerd has made
/// up.
fn local_images(objects: &[Object], findings: &mut Findings) -> BTreeSet<String> {
    let mut images = BTreeSet::new();
    for pod in objects.iter().filter(|it| it.kind() == POD) {
        let decoded =
            pod.decode_pod().inspect_err(|error| report_unchecked(&pod.key, error, findings));
        let Ok((spec, status)) = decoded else {
            continue;
        };
        for status in container_statuses(&status) {
            let id = &status.image_id;
            if !id.is_empty() && (!id.contains('@') || id.contains("library/import-")) {
                let container = containers(&spec).find(|it| it.name == status.name);
                images.extend(container.map(|it| it.image.or_empty().to_owned()));
            }
        }
    }
    images
}

fn check_images(
    key: &Key,
    pod: &PodSpec,
    local_images: &BTreeSet<String>,
    findings: &mut Findings,
) {
    for container in containers(pod) {
        let image = container.image.or_empty();
        let is_local =
            ["localhost:", "localhost/", "127.0.0.1:"].iter().any(|it| image.starts_with(it));
        if is_local
            || local_images.contains(image)
            || container.image_pull_policy.or_empty() == "Never"
        {
            findings.add(
                Topic::Image,
                key,
                &format!("The image {image} may exist only in the old cluster."),
                "Build or load it in your Docker Engine, and run `kontiki image load` for other \
                 nodes.",
            );
        }
        if let Some((_, component)) =
            DUPLICATING_IMAGES.iter().find(|(part, _)| image.contains(part))
        {
            findings.add(
                Topic::AddOn,
                key,
                &format!("The add-on competes with a built-in component: {component}."),
                "Leave the add-on out with --exclude-namespace. To replace the built-in component \
                 instead, see `kontiki help operate/replace-component`.",
            );
        }
    }
}

fn check_service(service: &Object, findings: &mut Findings) {
    let View::Service(spec) = service.view() else { return };
    let key = &service.key;
    let declares_address = items(&service.json["metadata"]["managedFields"])
        .iter()
        .any(|it| it["fieldsV1"]["f:spec"]["f:clusterIP"].is_object());
    let address = spec.cluster_ip.or_empty();
    if declares_address && !matches!(address, "" | "None") {
        let problem = format!("The copy does not keep the cluster IP {address}.");
        let remedy = "Remove clusterIP from the manifest or chart, and let clients use the name \
            of the Service.";
        findings.add(Topic::Service, key, &problem, remedy);
    }
    if !spec.external_ips.or_empty().is_empty() {
        let remedy = "Allow externalIPs, or use a LoadBalancer Service. See `kontiki help \
            reference/security`.";
        findings.add(Topic::Service, key, "externalIPs are rejected by default.", remedy);
    }
    let annotations = service
        .meta()
        .annotations()
        .map(|(name, _)| name)
        .filter(|name| LOAD_BALANCER_ANNOTATIONS.iter().any(|prefix| name.starts_with(prefix)));
    let fields = [
        ("loadBalancerClass", &spec.load_balancer_class),
        ("loadBalancerIP", &spec.load_balancer_ip),
    ];
    let fields = fields.into_iter().filter(|(_, value)| value.is_some()).map(|(name, _)| name);
    for setting in annotations.chain(fields) {
        let problem = format!("{setting} was meant for the old cluster's load balancer.");
        findings.add(
            Topic::Service,
            key,
            &problem,
            "If the setting requests an address, make sure that the address is in this cluster's \
             address-pool. Otherwise, remove the setting.",
        );
    }
}

/// An object that this version cannot decode is still imported, but the user has to check it.
fn report_unchecked(key: &Key, error: &anyhow::Error, findings: &mut Findings) {
    // Show only the outermost error, because its cause may quote a value, such as a password in a
    // variable.
    let problem = format!("The object could not be checked: {error}.");
    findings.add(Topic::Api, key, &problem, "After the import, check that the object works.");
}

fn check_unread(inventory: &Inventory, findings: &mut Findings) {
    for (resource, error) in &inventory.unreadable {
        let problem = format!("The resource cannot be read in the old cluster: {error}.");
        findings.add(
            Topic::Access,
            resource,
            &problem,
            "Make sure that you may list this resource and that its API is available, then import \
             again. Or apply its objects yourself.",
        );
    }
    for version in &inventory.aggregated {
        findings.add(
            Topic::Api,
            version,
            "The objects of an aggregated API server are not imported.",
            "Apply them again once that server runs in this cluster.",
        );
    }
}

fn check_skipped(
    object: &Object,
    reason: Skip,
    selection: &Selection<'_>,
    findings: &mut Findings,
) {
    let key = &object.key;
    let is_add_on = selection.component_namespaces.contains(key.namespace.as_str())
        && key.group == "apps"
        && object.owners().is_empty()
        && !components::is_built_in(&key.name);
    let (topic, problem, remedy) = match reason {
        Skip::Component if is_add_on && object.helm_release().is_some() => (
            Topic::AddOn,
            "The Helm release is in a system namespace of the old cluster, and is not imported.",
            "If you need it, import again with that namespace as --namespace.",
        ),
        Skip::Component if is_add_on => (
            Topic::AddOn,
            "The add-on is part of the old cluster, and is not imported.",
            "If you need it, install it here from its own manifests or chart.",
        ),
        Skip::NotNeeded => (
            Topic::AddOn,
            "No imported object refers to this cluster-scoped object, so it is not imported.",
            "If you need it, add --all-cluster-objects.",
        ),
        Skip::Snapshot => (
            Topic::Volume,
            "Snapshots stay in the old cluster's storage system.",
            "If you need a snapshot, restore it to a claim in the old cluster, and import that \
             claim.",
        ),
        _ => return,
    };
    findings.add(topic, key, problem, remedy);
}
