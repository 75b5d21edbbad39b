//! A pod without the fields of the spec that only the node needs. Controllers and the scheduler use
//! this form when the stored header is not enough. Decoding the whole pod would take several times
//! as long.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    AWSElasticBlockStoreVolumeSource, Affinity, Container, ContainerPort, ContainerRestartRule,
    EphemeralVolumeSource, GCEPersistentDiskVolumeSource, ISCSIVolumeSource,
    PersistentVolumeClaimVolumeSource, Pod, PodResourceClaim, PodSchedulingGate, PodSpec,
    PodStatus, RBDVolumeSource, ResourceRequirements, Toleration, TopologySpreadConstraint, Volume,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{Metadata, Resource};
use serde::Deserialize;

/// A pod with a partial `spec`: the fields that the scheduler reads, and of `volumes` only claims
/// and disks that can only be used by one pod at a time.
#[derive(Debug, Deserialize)]
#[serde(from = "Parts")]
pub struct PartialPod(Arc<Pod>);

#[derive(Deserialize)]
struct Parts {
    #[serde(default)]
    metadata: ObjectMeta,
    spec: Option<SpecParts>,
    status: Option<PodStatus>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SpecParts {
    affinity: Option<Affinity>,
    containers: Option<Vec<ContainerParts>>,
    host_network: Option<bool>,
    init_containers: Option<Vec<ContainerParts>>,
    node_name: Option<String>,
    node_selector: Option<BTreeMap<String, String>>,
    overhead: Option<BTreeMap<String, Quantity>>,
    preemption_policy: Option<String>,
    priority: Option<i32>,
    resource_claims: Option<Vec<PodResourceClaim>>,
    resources: Option<ResourceRequirements>,
    scheduler_name: Option<String>,
    scheduling_gates: Option<Vec<PodSchedulingGate>>,
    tolerations: Option<Vec<Toleration>>,
    topology_spread_constraints: Option<Vec<TopologySpreadConstraint>>,
    volumes: Option<Vec<VolumeParts>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ContainerParts {
    image: Option<String>,
    #[serde(default)]
    name: String,
    ports: Option<Vec<ContainerPort>>,
    resources: Option<ResourceRequirements>,
    restart_policy: Option<String>,
    restart_policy_rules: Option<Vec<ContainerRestartRule>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct VolumeParts {
    aws_elastic_block_store: Option<AWSElasticBlockStoreVolumeSource>,
    ephemeral: Option<EphemeralVolumeSource>,
    gce_persistent_disk: Option<GCEPersistentDiskVolumeSource>,
    iscsi: Option<ISCSIVolumeSource>,
    name: String,
    persistent_volume_claim: Option<PersistentVolumeClaimVolumeSource>,
    rbd: Option<RBDVolumeSource>,
}

impl From<Parts> for PartialPod {
    fn from(parts: Parts) -> Self {
        Self(Arc::new(Pod {
            metadata: parts.metadata,
            spec: parts.spec.map(PodSpec::from),
            status: parts.status,
        }))
    }
}

impl From<SpecParts> for PodSpec {
    fn from(parts: SpecParts) -> Self {
        let containers = |parts: Vec<ContainerParts>| {
            let containers = parts.into_iter().map(Container::from);
            containers.collect::<Vec<_>>()
        };
        let volumes: Vec<Volume> = parts
            .volumes
            .into_iter()
            .flatten()
            .filter(VolumeParts::is_known)
            .map(Volume::from)
            .collect();
        Self {
            affinity: parts.affinity,
            containers: parts.containers.map(containers).unwrap_or_default(),
            host_network: parts.host_network,
            init_containers: parts.init_containers.map(containers),
            node_name: parts.node_name,
            node_selector: parts.node_selector,
            overhead: parts.overhead,
            preemption_policy: parts.preemption_policy,
            priority: parts.priority,
            resource_claims: parts.resource_claims,
            resources: parts.resources,
            scheduler_name: parts.scheduler_name,
            scheduling_gates: parts.scheduling_gates,
            tolerations: parts.tolerations,
            topology_spread_constraints: parts.topology_spread_constraints,
            volumes: (!volumes.is_empty()).then_some(volumes),
            ..Self::default()
        }
    }
}

impl From<ContainerParts> for Container {
    fn from(parts: ContainerParts) -> Self {
        Self {
            image: parts.image,
            name: parts.name,
            ports: parts.ports,
            resources: parts.resources,
            restart_policy: parts.restart_policy,
            restart_policy_rules: parts.restart_policy_rules,
            ..Self::default()
        }
    }
}

impl VolumeParts {
    fn is_known(&self) -> bool {
        self.aws_elastic_block_store.is_some()
            || self.ephemeral.is_some()
            || self.gce_persistent_disk.is_some()
            || self.iscsi.is_some()
            || self.persistent_volume_claim.is_some()
            || self.rbd.is_some()
    }
}

impl From<VolumeParts> for Volume {
    fn from(parts: VolumeParts) -> Self {
        Self {
            aws_elastic_block_store: parts.aws_elastic_block_store,
            ephemeral: parts.ephemeral,
            gce_persistent_disk: parts.gce_persistent_disk,
            iscsi: parts.iscsi,
            name: parts.name,
            persistent_volume_claim: parts.persistent_volume_claim,
            rbd: parts.rbd,
            ..Self::default()
        }
    }
}

impl PartialPod {
    /// The pod, without copying it.
    pub fn shared(&self) -> Arc<Pod> {
        Arc::clone(&self.0)
    }
}

impl Deref for PartialPod {
    type Target = Pod;

    fn deref(&self) -> &Pod {
        &self.0
    }
}

impl Resource for PartialPod {
    const API_VERSION: &'static str = Pod::API_VERSION;
    const GROUP: &'static str = Pod::GROUP;
    const KIND: &'static str = Pod::KIND;
    const VERSION: &'static str = Pod::VERSION;
    const URL_PATH_SEGMENT: &'static str = Pod::URL_PATH_SEGMENT;
    type Scope = <Pod as Resource>::Scope;
}

impl Metadata for PartialPod {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.0.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut Arc::make_mut(&mut self.0).metadata
    }
}

#[cfg(test)]
mod tests {
    use kontiki_apimachinery::pod::constraint_fields::{CONTAINER_FIELDS, SPEC_FIELDS};
    use kontiki_apimachinery::volumes::pod_claim_names;

    use super::*;

    const POD: &str = r#"{
        "metadata": {"name": "db", "labels": {"app": "db"}, "finalizers": ["x/y"]},
        "spec": {
            "affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "zone"}]}},
            "containers": [{
                "name": "c", "image": "i", "env": [{"name": "A", "value": "b"}], "volumeMounts": [{"name": "data", "mountPath": "/d"}],
                "ports": [{"containerPort": 80, "hostPort": 80}], "resources": {"requests": {"cpu": "1"}}
            }],
            "dnsPolicy": "ClusterFirst",
            "hostNetwork": true,
            "initContainers": [{"name": "i", "image": "j", "restartPolicy": "Always"}],
            "nodeName": "n1",
            "nodeSelector": {"disk": "ssd"},
            "overhead": {"cpu": "1m"},
            "preemptionPolicy": "Never",
            "priority": 7,
            "resourceClaims": [{"name": "gpu", "resourceClaimName": "one"}],
            "resources": {"requests": {"cpu": "2"}},
            "schedulerName": "mine",
            "schedulingGates": [{"name": "wait"}],
            "tolerations": [{"key": "k", "operator": "Exists"}],
            "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}],
            "volumes": [
                {"name": "data", "persistentVolumeClaim": {"claimName": "disk"}},
                {"name": "token", "projected": {"sources": []}},
                {"name": "tmp", "ephemeral": {"volumeClaimTemplate": {"spec": {}}}},
                {"name": "ebs", "awsElasticBlockStore": {"volumeID": "a"}},
                {"name": "gce", "gcePersistentDisk": {"pdName": "b"}},
                {"name": "iscsi", "iscsi": {"iqn": "c", "lun": 0, "targetPortal": "d"}},
                {"name": "rbd", "rbd": {"image": "e", "monitors": ["f"]}}
            ]
        },
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    }"#;

    #[test]
    fn matches_the_full_pod_except_for_node_only_fields() {
        let mut whole: Pod = serde_json::from_str(POD).unwrap();
        let partial: PartialPod = serde_json::from_str(POD).unwrap();
        assert_eq!(pod_claim_names(&partial), ["disk", "db-tmp"]);
        let spec = whole.spec.as_mut().unwrap();
        spec.dns_policy = None;
        spec.containers[0].env = None;
        spec.containers[0].volume_mounts = None;
        let volumes = spec.volumes.as_mut().unwrap();
        volumes.retain(|volume| volume.projected.is_none());
        assert_eq!(*partial, whole);
    }

    #[test]
    fn has_every_field_of_the_scheduling_constraints() {
        let partial: PartialPod = serde_json::from_str(POD).unwrap();
        let spec = serde_json::to_value(&partial.spec).unwrap();
        for field in SPEC_FIELDS {
            assert!(!spec[field].is_null(), "{field}");
        }
        for field in CONTAINER_FIELDS {
            let values = ["containers", "initContainers"].map(|list| &spec[list][0][field]);
            assert!(values.iter().any(|value| !value.is_null()), "{field}");
        }
    }

    #[test]
    fn missing_fields_are_tolerated() {
        let partial: PartialPod = serde_json::from_str(r#"{"metadata": {}}"#).unwrap();
        assert_eq!((&partial.spec, &partial.status), (&None, &None));
        let nothing = r#"{"spec": {"containers": null, "volumes": null}}"#;
        let partial: PartialPod = serde_json::from_str(nothing).unwrap();
        assert_eq!(partial.spec, Some(PodSpec::default()));
    }
}
