//! Creates a volume for a claim.
//!
//! A driver may make it though nobody hears the answer, and the claim may be deleted meanwhile. So a finalizer holds the
//! claim from before the first call until the volume has its object, or until there surely is none:
//!
//! ```text
//! free ──nothing known──▶ held ──asked, made──▶ object ──▶ free: bound, or released and deleted
//!  ▲                      │  ▲
//!  └──────refused─────────┘  └── nobody knows: asked again
//! ```

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, SecretReference,
};
use k8s_openapi::api::storage::v1::StorageClass;
use kontiki_apimachinery::meta::{add_finalizer, remove_finalizer};
use kontiki_apimachinery::quantity::{Format, Quantity};
use kontiki_apimachinery::volumes::{allows, class_of, requested};
use serde_json::{Value, json};

use super::{DELETION_SECRET, RETRY_MS};
use crate::Error;
use crate::csi::{Call, Driver, UNIMPLEMENTED, capability, secrets};
use crate::persistent_volumes::{PROVISIONED_BY, local_path, refusals};
use crate::plan::Plan;
use crate::view::{Found, View};

/// Parameters of a class that are for us and not for the driver.
const OURS: &str = "csi.storage.k8s.io/";
/// Finalizer of a claim for which there may be a volume that has no object yet.
pub const BEING_MADE: &str = "storage.kontiki.io/volume-being-made";
/// Errors after which the volume may exist nevertheless (`google.rpc.Code`): cancelled, deadline exceeded, already exists,
/// aborted, unavailable.
const IN_DOUBT: [u64; 5] = [1, 4, 6, 10, 14];
/// The error of a driver that has no room where the volume is wanted.
const NO_ROOM: u64 = 8;

struct Order<'a> {
    claim: &'a Found<PersistentVolumeClaim>,
    class: &'a Found<StorageClass>,
    parameters: BTreeMap<String, String>,
    name: String,
    spec: PersistentVolumeSpec,
}

/// Whether a driver may be making a volume for a claim.
pub fn is_being_made(claim: &PersistentVolumeClaim) -> bool {
    let mut finalizers = claim.metadata.finalizers.iter().flatten();
    finalizers.any(|finalizer| finalizer == BEING_MADE)
}

/// Has a volume made for a claim, to be reached from `node` if that is known.
pub fn make(
    view: &View<'_>,
    driver: &Driver<'_>,
    claim: &Found<PersistentVolumeClaim>,
    class: &Found<StorageClass>,
    node: Option<&Found<Node>>,
    plan: &mut Plan,
) -> Result<(), Error> {
    let order = Order::new(claim, class);
    if view.get::<PersistentVolume>("", &order.name)?.is_some() {
        // The PersistentVolume now represents the storage, so the claim need not be kept for it.
        plan.edit(&claim.object, |value| remove_finalizer(value, BEING_MADE));
        return Ok(());
    }
    let mut nodes = driver.nodes(None);
    nodes.retain(|(found, _)| {
        let labels = found.metadata.labels.clone().unwrap_or_default();
        allows(class, &labels)
    });
    let is_selected = |found: &Found<Node>| node.is_none_or(|node| node.name() == found.name());
    let is_elsewhere = !nodes.is_empty() && !nodes.iter().any(|(found, _)| is_selected(found));
    if is_elsewhere && !is_being_made(claim) {
        let why = "the driver makes no volumes for the selected node";
        plan.warn(claim, "ProvisioningFailed", why);
        plan.edit(&claim.object, |value| {
            refusals::note(claim, view.now_ms, value);
        });
        return Ok(());
    }
    nodes.retain(|(found, _)| is_selected(found));
    let Some((asked, _)) = nodes.first() else {
        plan.warn(
            claim,
            "ProvisioningFailed",
            "no node with the driver answers",
        );
        plan.requeue_after_ms(RETRY_MS);
        return Ok(());
    };
    let secrets = match secrets(view, order.secret("provisioner").as_ref())? {
        Ok(secrets) => secrets,
        // The secret was deleted before the claim. A driver that needs it returns an error, which is a definite answer.
        Err(_) if claim.object.header.deleting => json!({}),
        Err(why) => {
            plan.warn(claim, "ProvisioningFailed", why);
            plan.requeue_after_ms(RETRY_MS);
            return Ok(());
        }
    };
    let mut places: Vec<Value> = Vec::new();
    for (node, driver) in &nodes {
        let place = segments(node, driver.topology_keys.as_deref().unwrap_or_default());
        places.extend(place.filter(|place| !places.contains(place)));
    }
    let request = order.request(&secrets, &places);
    let call = driver.call(plan, asked.name(), "CreateVolume", claim.uid(), &request);
    order.follow(call, view.now_ms, plan)
}

/// Where a node is, in the driver's own terms; none for drivers without any.
fn segments(node: &Node, keys: &[String]) -> Option<Value> {
    let labels = node.metadata.labels.as_ref()?;
    let segments = keys.iter().map(|key| Some((key, labels.get(key)?)));
    let segments: BTreeMap<_, _> = segments.collect::<Option<_>>()?;
    (!segments.is_empty()).then(|| json!({"segments": segments}))
}

/// The same as a term of a node selector.
fn term(place: &Value) -> Option<Value> {
    let segments = place["segments"].as_object()?.iter();
    let expressions: Vec<Value> = segments
        .map(|(key, value)| json!({"key": key, "operator": "In", "values": [value]}))
        .collect();
    (!expressions.is_empty()).then(|| json!({"matchExpressions": expressions}))
}

impl<'a> Order<'a> {
    fn new(claim: &'a Found<PersistentVolumeClaim>, class: &'a Found<StorageClass>) -> Self {
        let wanted = claim.spec.clone().unwrap_or_default();
        let mode = wanted.volume_mode.unwrap_or_else(|| "Filesystem".into());
        Self {
            claim,
            class,
            parameters: class.parameters.clone().unwrap_or_default(),
            name: local_path::name_for(claim.uid()),
            spec: PersistentVolumeSpec {
                access_modes: wanted.access_modes,
                claim_ref: Some(local_path::reference_to(claim)),
                mount_options: class.mount_options.clone(),
                persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
                storage_class_name: Some(class_of(claim).to_owned()),
                volume_mode: Some(mode),
                ..PersistentVolumeSpec::default()
            },
        }
    }

    /// Acts on what is known of the driver's answer.
    fn follow(&self, call: Call, now_ms: u64, plan: &mut Plan) -> Result<(), Error> {
        match call {
            Call::Asked if !is_being_made(self.claim) => {
                // Held first, asked at the next look.
                plan.asks.clear();
                plan.edit(&self.claim.object, |value| add_finalizer(value, BEING_MADE));
            }
            Call::Asked => {}
            Call::Done(made) => {
                plan.create(&self.volume(&made["volume"])?);
                let message = format!("Successfully provisioned volume {}", self.name);
                plan.event(self.claim, "ProvisioningSucceeded", message);
            }
            Call::Unknown => {
                let why = "the driver makes no volumes";
                self.fail(Some(UNIMPLEMENTED), why, now_ms, plan);
            }
            Call::Failed { code, why } => self.fail(code, &why, now_ms, plan),
        }
        Ok(())
    }

    /// Reports why there is no volume. If it certainly does not exist, the claim's finalizer is removed.
    fn fail(&self, code: Option<u64>, why: &str, now_ms: u64, plan: &mut Plan) {
        let why = format!("failed to provision volume with StorageClass: {why}");
        plan.warn(self.claim, "ProvisioningFailed", why);
        let is_sure = code.is_some_and(|code| !IN_DOUBT.contains(&code));
        // Each answer counts once: of a claim that is free again it is an old one.
        if !is_sure || !is_being_made(self.claim) {
            return;
        }
        plan.edit(&self.claim.object, |value| {
            remove_finalizer(value, BEING_MADE);
            if code == Some(NO_ROOM) {
                refusals::note(self.claim, now_ms, value);
            }
        });
    }

    fn fs_type(&self) -> Option<&String> {
        self.parameters.get("csi.storage.k8s.io/fstype")
    }

    /// The secret that the class names for a purpose, with the names of claim and volume filled in.
    fn secret(&self, purpose: &str) -> Option<SecretReference> {
        let filled = |what: &str| {
            let text = self
                .parameters
                .get(&format!("{OURS}{purpose}-secret-{what}"))?;
            let text = text
                .replace("${pv.name}", &self.name)
                .replace("${pvc.name}", self.claim.name())
                .replace("${pvc.namespace}", self.claim.namespace());
            Some(text)
        };
        Some(SecretReference {
            name: Some(filled("name")?),
            namespace: filled("namespace"),
        })
    }

    fn request(&self, secrets: &Value, places: &[Value]) -> Value {
        let own = self.parameters.iter();
        let own = own.filter(|(key, _)| !key.starts_with(OURS));
        let fs_type = self.fs_type().map(String::as_str);
        json!({
            "name": self.name,
            "capacity_range": {"required_bytes": bytes(requested(self.claim))},
            "volume_capabilities": [capability(&self.spec, fs_type)],
            "parameters": own.collect::<BTreeMap<_, _>>(),
            "secrets": secrets,
            // Drivers without topology get none: an empty one is invalid.
            "accessibility_requirements": (!places.is_empty())
                .then(|| json!({"requisite": places, "preferred": places})),
        })
    }

    /// The object of what the driver made.
    fn volume(&self, made: &Value) -> Result<PersistentVolume, Error> {
        // A driver that names no size made what was asked for.
        let size = made["capacity_bytes"].as_i64().filter(|size| *size > 0);
        let size = size.unwrap_or_else(|| bytes(requested(self.claim)));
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
        let size = Quantity::units(size, Format::BinarySi).to_string();
        spec["capacity"] = json!({"storage": size});
        spec["csi"] = json!({
            "driver": driver,
            "volumeHandle": made["volume_id"],
            "fsType": self.fs_type(),
            "volumeAttributes": made["volume_context"],
            "controllerPublishSecretRef": self.secret("controller-publish"),
            "nodeStageSecretRef": self.secret("node-stage"),
            "nodePublishSecretRef": self.secret("node-publish"),
            "controllerExpandSecretRef": self.secret("controller-expand"),
            "nodeExpandSecretRef": self.secret("node-expand"),
        });
        let places = made["accessible_topology"].as_array().into_iter().flatten();
        let terms: Vec<Value> = places.filter_map(term).collect();
        if !terms.is_empty() {
            spec["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": terms}});
        }
        serde_json::from_value(volume).map_err(|why| Error::Invalid(why.to_string()))
    }
}

/// As the interface counts: bytes.
pub fn bytes(quantity: Quantity) -> i64 {
    i64::try_from(quantity.value()).unwrap_or(i64::MAX)
}
