//! Objects of built-in kinds as the types of `k8s-openapi`: decodes them, and reads their optional
//! fields. Code that serves all kinds uses [`json`](crate::json) instead.

use anyhow::{Context as _, Result};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{
    ConfigMap, ContainerPort, Event, LoadBalancerIngress, Namespace, Node, PersistentVolume,
    PersistentVolumeClaim, PersistentVolumeClaimSpec, PersistentVolumeSpec, Pod, PodSpec,
    PodStatus, Secret, Service, ServicePort, ServiceSpec,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass, NetworkPolicy};
use k8s_openapi::api::storage::v1::{CSIDriver, StorageClass};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
pub use kontiki_apimachinery::accessors::*;
use kontiki_apimachinery::field_path::OrEmpty as _;
use serde_json::Value;

use crate::json::items;

/// A type that commands read from responses. Unlike serde's generic code, each implementation is
/// compiled only once, in this crate.
pub trait Decode: Sized {
    fn decode(object: &Value) -> Result<Self>;

    /// Decodes the `items` of a list.
    fn decode_items(list: &Value) -> Result<Vec<Self>> {
        items(&list["items"]).iter().map(Self::decode).collect()
    }
}

macro_rules! impl_decode {
    ($($name:ident),*) => {$(
        impl Decode for $name {
            fn decode(object: &Value) -> Result<Self> {
                kontiki_base::json::from_value::<Self>(object)
                    .context(concat!("the server returned an invalid ", stringify!($name)))
            }
        }
    )*};
}

impl_decode!(
    CSIDriver,
    ConfigMap,
    ContainerPort,
    CronJob,
    Deployment,
    EndpointSlice,
    Event,
    HorizontalPodAutoscaler,
    Ingress,
    IngressClass,
    Job,
    Lease,
    Namespace,
    NetworkPolicy,
    Node,
    PersistentVolume,
    PersistentVolumeClaim,
    PersistentVolumeClaimSpec,
    PersistentVolumeSpec,
    Pod,
    PodSpec,
    PodStatus,
    Secret,
    Service,
    ServiceSpec,
    Status,
    StorageClass
);

pub fn service_type(service: &Service) -> &str {
    service.spec.as_ref().map_or("", |it| it.type_.or_empty())
}

pub fn service_ports(service: &Service) -> &[ServicePort] {
    service.spec.as_ref().map(|it| it.ports.or_empty()).unwrap_or_default()
}

/// The first address that a load balancer has given to the Service.
pub fn external_address(service: &Service) -> Option<&LoadBalancerIngress> {
    service.status.as_ref()?.load_balancer.as_ref()?.ingress.or_empty().first()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn items_need_no_kind_but_another_kind_is_an_error() {
        let nodes = Node::decode_items(&json!({"items": [{"metadata": {"name": "a"}}]})).unwrap();
        assert_eq!((name_of(&nodes[0]), is_node_ready(&nodes[0])), ("a", false));
        let error = Node::decode(&json!({"kind": "Pod"})).unwrap_err();
        assert_eq!(error.to_string(), "the server returned an invalid Node");
    }

    #[test]
    fn zero_time_is_unknown() {
        let event = Event::decode(&json!({"lastTimestamp": "0001-01-01T00:00:00Z"})).unwrap();
        assert_eq!(last_seen_ms(&event), None);
        assert_eq!(age(event.last_timestamp.as_ref(), 1000), "<unknown>");
    }
}
