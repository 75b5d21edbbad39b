//! Provisions a CSI volume for a claim.
//!
//! The driver may create the volume although its response is lost, and the claim may be deleted in
//! the meantime. So the claim has a finalizer from before the first call until the PersistentVolume
//! exists, or until the volume certainly does not:
//!
//! ```text
//! no finalizer ──▶ finalizer ──created──▶ PersistentVolume ──▶ no finalizer: bound, or released and deleted
//!      ▲            │  │  ▲
//!      └──refused───┘  └──┘ outcome unknown: call again
//! ```

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, SecretReference,
};
use k8s_openapi::api::storage::v1::StorageClass;
use kontiki_apimachinery::meta::{add_finalizer, remove_finalizer};
use kontiki_apimachinery::quantity::{Format, Quantity};
use kontiki_apimachinery::volumes::{
    claim_class_name, claim_reference, class_allows_node, requested_storage,
};
use serde_json::{Value, json};

use super::{DELETION_SECRET, RETRY_MS};
use crate::framework::prelude::*;
use crate::storage::csi::{Call, Driver, NO_READY_NODE, UNIMPLEMENTED, capability, secrets};
use crate::storage::persistent_volumes::{PROVISIONED_BY, local_path, refusals};

/// The prefix of StorageClass parameters that are meant for the provisioner and not passed to the
/// driver.
const RESERVED_PREFIX: &str = "csi.storage.k8s.io/";
/// The finalizer of a claim whose volume may exist without a PersistentVolume.
pub const PROVISIONING_FINALIZER: &str = "storage.kontiki.io/volume-being-made";
/// Errors after which the volume may exist nevertheless (`google.rpc.Code`): cancelled, deadline
/// exceeded, already exists, aborted, unavailable.
const IN_DOUBT: [u64; 5] = [1, 4, 6, 10, 14];
/// The `google.rpc.Code` of a driver that has no capacity in the requested topology.
const RESOURCE_EXHAUSTED: u64 = 8;

struct VolumeRequest<'a> {
    claim: &'a Stored<PersistentVolumeClaim>,
    class: &'a Stored<StorageClass>,
    parameters: BTreeMap<String, String>,
    name: String,
    spec: PersistentVolumeSpec,
}

/// Whether a driver may be creating a volume for a claim.
pub fn is_provisioning(claim: &PersistentVolumeClaim) -> bool {
    claim.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == PROVISIONING_FINALIZER)
}

/// Asks the driver to create a claim's volume, accessible from `node` if one is selected.
pub fn provision(
    view: &View<'_>,
    driver: &Driver<'_>,
    claim: &Stored<PersistentVolumeClaim>,
    class: &Stored<StorageClass>,
    node: Option<&Stored<Node>>,
    plan: &mut Plan,
) -> Result<(), Error> {
    let order = VolumeRequest::new(claim, class);
    if view.get::<PersistentVolume>("", &order.name)?.is_some() {
        // The PersistentVolume now represents the storage, so the claim need not be kept for it.
        plan.edit(&claim.object, |value| remove_finalizer(value, PROVISIONING_FINALIZER));
        return Ok(());
    }
    let mut nodes = driver.nodes(None);
    nodes.retain(|(found, _)| {
        let labels = found.metadata.labels.clone().unwrap_or_default();
        class_allows_node(class, &labels)
    });
    let is_selected = |found: &Stored<Node>| node.is_none_or(|node| node.name() == found.name());
    let is_elsewhere = !nodes.is_empty() && !nodes.iter().any(|(found, _)| is_selected(found));
    if is_elsewhere && !is_provisioning(claim) {
        let message = "the driver cannot provision volumes for the selected node";
        plan.warn(claim, "ProvisioningFailed", message);
        plan.edit(&claim.object, |value| {
            refusals::record(claim, view.now_ms, value);
        });
        return Ok(());
    }
    nodes.retain(|(found, _)| is_selected(found));
    let Some((chosen_node, _)) = nodes.first() else {
        plan.warn(claim, "ProvisioningFailed", NO_READY_NODE);
        plan.requeue_after_ms(RETRY_MS);
        return Ok(());
    };
    let secrets = match secrets(view, order.secret("provisioner").as_ref())? {
        Ok(secrets) => secrets,
        // The secret was deleted before the claim. A driver that needs it returns an error, which
        // is a definite answer.
        Err(_) if claim.object.header.deleting => json!({}),
        Err(message) => {
            plan.warn(claim, "ProvisioningFailed", message);
            plan.requeue_after_ms(RETRY_MS);
            return Ok(());
        }
    };
    let mut topologies: Vec<Value> = Vec::new();
    for (node, driver) in &nodes {
        let topology = segments(node, driver.topology_keys.as_deref().unwrap_or_default());
        topologies.extend(topology.filter(|topology| !topologies.contains(topology)));
    }
    let request = order.request(&secrets, &topologies);
    let call = driver.call(plan, chosen_node.name(), "CreateVolume", claim.uid(), &request);
    order.handle(call, view.now_ms, plan)
}

/// A node's CSI topology. `None` if the driver has no topology keys or the node lacks one of the
/// labels.
fn segments(node: &Node, keys: &[String]) -> Option<Value> {
    let labels = node.metadata.labels.as_ref()?;
    let segments: BTreeMap<_, _> =
        keys.iter().map(|key| Some((key, labels.get(key)?))).collect::<Option<_>>()?;
    (!segments.is_empty()).then(|| json!({"segments": segments}))
}

/// Converts a CSI topology to a node selector term.
fn term(topology: &Value) -> Option<Value> {
    let segments = topology["segments"].as_object()?.iter();
    let expressions: Vec<Value> = segments
        .map(|(key, value)| json!({"key": key, "operator": "In", "values": [value]}))
        .collect();
    (!expressions.is_empty()).then(|| json!({"matchExpressions": expressions}))
}

impl<'a> VolumeRequest<'a> {
    fn new(claim: &'a Stored<PersistentVolumeClaim>, class: &'a Stored<StorageClass>) -> Self {
        let desired = claim.spec.clone().unwrap_or_default();
        let mode = desired.volume_mode.unwrap_or_else(|| "Filesystem".into());
        Self {
            claim,
            class,
            parameters: class.parameters.clone().unwrap_or_default(),
            name: local_path::name_for(claim.uid()),
            spec: PersistentVolumeSpec {
                access_modes: desired.access_modes,
                claim_ref: Some(claim_reference(claim)),
                mount_options: class.mount_options.clone(),
                persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
                storage_class_name: Some(claim_class_name(claim).to_owned()),
                volume_mode: Some(mode),
                ..PersistentVolumeSpec::default()
            },
        }
    }

    /// Acts on the state of the `CreateVolume` call.
    fn handle(&self, call: Call, now_ms: u64, plan: &mut Plan) -> Result<(), Error> {
        match call {
            Call::Pending if !is_provisioning(self.claim) => {
                // The finalizer must be stored before the call, which is left to the next
                // reconcile.
                plan.requests.clear();
                plan.edit(&self.claim.object, |value| add_finalizer(value, PROVISIONING_FINALIZER));
            }
            Call::Pending => {}
            Call::Done(created) => {
                plan.create(&self.volume(&created["volume"])?);
                let message = format!("Successfully provisioned volume {}", self.name);
                plan.event(self.claim, "ProvisioningSucceeded", message);
            }
            Call::Unknown => {
                let message = "the driver does not implement CreateVolume";
                self.fail(Some(UNIMPLEMENTED), message, now_ms, plan);
            }
            Call::Failed { code, message } => self.fail(code, &message, now_ms, plan),
        }
        Ok(())
    }

    /// Reports why there is no volume. If it certainly does not exist, the claim's finalizer is
    /// removed.
    fn fail(&self, code: Option<u64>, message: &str, now_ms: u64, plan: &mut Plan) {
        let message = format!("failed to provision volume with StorageClass: {message}");
        plan.warn(self.claim, "ProvisioningFailed", message);
        let is_definite = code.is_some_and(|code| !IN_DOUBT.contains(&code));
        // If the finalizer is already gone, this cached response has been handled before.
        if !is_definite || !is_provisioning(self.claim) {
            return;
        }
        plan.edit(&self.claim.object, |value| {
            remove_finalizer(value, PROVISIONING_FINALIZER);
            if code == Some(RESOURCE_EXHAUSTED) {
                refusals::record(self.claim, now_ms, value);
            }
        });
    }

    fn fs_type(&self) -> Option<&String> {
        self.parameters.get("csi.storage.k8s.io/fstype")
    }

    /// The secret that the class names for a purpose, with the names of claim and volume filled in.
    fn secret(&self, purpose: &str) -> Option<SecretReference> {
        let resolve = |what: &str| {
            let text = self
                .parameters
                .get(&format!("{RESERVED_PREFIX}{purpose}-secret-{what}"))?
                .replace("${pv.name}", &self.name)
                .replace("${pvc.name}", self.claim.name())
                .replace("${pvc.namespace}", self.claim.namespace());
            Some(text)
        };
        Some(SecretReference { name: Some(resolve("name")?), namespace: resolve("namespace") })
    }

    fn request(&self, secrets: &Value, topologies: &[Value]) -> Value {
        let own = self.parameters.iter().filter(|(key, _)| !key.starts_with(RESERVED_PREFIX));
        let fs_type = self.fs_type().map(String::as_str);
        json!({
            "name": self.name,
            "capacity_range": {"required_bytes": bytes(requested_storage(self.claim))},
            "volume_capabilities": [capability(&self.spec, fs_type)],
            "parameters": own.collect::<BTreeMap<_, _>>(),
            "secrets": secrets,
            // Drivers without topology get none: an empty one is invalid.
            "accessibility_requirements": (!topologies.is_empty())
                .then(|| json!({"requisite": topologies, "preferred": topologies})),
        })
    }

    /// The PersistentVolume for the driver's response.
    fn volume(&self, created: &Value) -> Result<PersistentVolume, Error> {
        // If the driver reports no capacity, the volume has the requested size.
        let size = created["capacity_bytes"]
            .as_i64()
            .filter(|size| *size > 0)
            .unwrap_or_else(|| bytes(requested_storage(self.claim)));
        let driver = &self.class.provisioner;
        let mut volume = json!({
            "metadata": {"name": self.name, "annotations": {PROVISIONED_BY: driver}},
            "spec": self.spec,
        });
        if let Some(by) = self.secret("provisioner") {
            let annotations = &mut volume["metadata"]["annotations"];
            annotations[DELETION_SECRET[0]] = json!(by.namespace);
            annotations[DELETION_SECRET[1]] = json!(by.name);
        }
        let spec = &mut volume["spec"];
        let size = Quantity::from_units(size, Format::BinarySi).to_string();
        spec["capacity"] = json!({"storage": size});
        spec["csi"] = json!({
            "driver": driver,
            "volumeHandle": created["volume_id"],
            "fsType": self.fs_type(),
            "volumeAttributes": created["volume_context"],
            "controllerPublishSecretRef": self.secret("controller-publish"),
            "nodeStageSecretRef": self.secret("node-stage"),
            "nodePublishSecretRef": self.secret("node-publish"),
            "controllerExpandSecretRef": self.secret("controller-expand"),
            "nodeExpandSecretRef": self.secret("node-expand"),
        });
        let topologies = created["accessible_topology"].as_array().into_iter().flatten();
        let terms: Vec<Value> = topologies.filter_map(term).collect();
        if !terms.is_empty() {
            spec["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": terms}});
        }
        kontiki_base::json::from_value(&volume)
            .map_err(|message| Error::Invalid(message.to_string()))
    }
}

/// A quantity in bytes, as CSI expects it.
pub fn bytes(quantity: Quantity) -> i64 {
    i64::try_from(quantity.value()).unwrap_or(i64::MAX)
}
