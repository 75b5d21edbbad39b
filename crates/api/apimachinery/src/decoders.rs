//! Compiles the decoders of the large built-in types here, so that later crates reuse them through
//! [`kontiki_base::json`]. Nothing reads the tables: the compiler instantiates what a static names.
//!
//! A decoder is only shared as a whole. A type that is missing here gets its own copy of the
//! decoders of all its parts, so list every type that contains a `PodSpec`, and every large part
//! that is also decoded alone.

use k8s_openapi::api::apps::v1::{
    DaemonSet, DaemonSetSpec, Deployment, DeploymentSpec, ReplicaSet, ReplicaSetSpec, StatefulSet,
    StatefulSetSpec,
};
use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, Job, JobSpec, JobStatus};
use k8s_openapi::api::core::v1::{
    Container, Node, NodeStatus, PersistentVolume, PersistentVolumeClaim,
    PersistentVolumeClaimSpec, PersistentVolumeSpec, Pod, PodSpec, PodStatus, PodTemplate,
    PodTemplateSpec, ReplicationController, ReplicationControllerSpec, Service, ServiceSpec,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimTemplate};
use kontiki_base::json;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The types that are decoded from stored or received bytes.
pub static FROM_SLICE: &[fn(&[u8]) -> bool] = &[
    from_slice::<CronJob>,
    from_slice::<DaemonSet>,
    from_slice::<Deployment>,
    from_slice::<EndpointSlice>,
    from_slice::<Ingress>,
    from_slice::<Job>,
    from_slice::<Node>,
    from_slice::<NodeStatus>,
    from_slice::<PersistentVolume>,
    from_slice::<PersistentVolumeClaim>,
    from_slice::<Pod>,
    from_slice::<PodStatus>,
    from_slice::<ReplicaSet>,
    from_slice::<ReplicationController>,
    from_slice::<ResourceClaim>,
    from_slice::<ResourceClaimTemplate>,
    from_slice::<Service>,
    from_slice::<StatefulSet>,
];

/// The types that are decoded from trees, as in validation and admission.
pub static FROM_VALUE: &[fn(&Value) -> bool] = &[
    from_value::<Container>,
    from_value::<CronJob>,
    from_value::<CronJobSpec>,
    from_value::<DaemonSet>,
    from_value::<DaemonSetSpec>,
    from_value::<Deployment>,
    from_value::<DeploymentSpec>,
    from_value::<Job>,
    from_value::<JobSpec>,
    from_value::<JobStatus>,
    from_value::<Node>,
    from_value::<NodeStatus>,
    from_value::<Option<JobSpec>>,
    from_value::<PersistentVolume>,
    from_value::<PersistentVolumeClaim>,
    from_value::<PersistentVolumeClaimSpec>,
    from_value::<PersistentVolumeSpec>,
    from_value::<Pod>,
    from_value::<PodSpec>,
    from_value::<PodStatus>,
    from_value::<PodTemplate>,
    from_value::<PodTemplateSpec>,
    from_value::<ReplicaSet>,
    from_value::<ReplicaSetSpec>,
    from_value::<ReplicationController>,
    from_value::<ReplicationControllerSpec>,
    from_value::<Service>,
    from_value::<ServiceSpec>,
    from_value::<StatefulSet>,
    from_value::<StatefulSetSpec>,
];

fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> bool {
    json::from_slice::<T>(bytes).is_ok()
}

fn from_value<T: DeserializeOwned>(value: &Value) -> bool {
    json::from_value::<T>(value).is_ok()
}
