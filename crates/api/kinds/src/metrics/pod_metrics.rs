//! PodMetrics (upstream `k8s.io/metrics`): the resource usage of a pod's containers, determined
//! when it is read and never stored.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::{NamespaceResourceScope, Resource};
use kontiki_scheme::kind::{BuiltIn, Kind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The resource usage of a pod.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "io.k8s.metrics.pkg.apis.metrics.v1.PodMetrics")]
pub struct PodMetrics {
    /// The API group and version of this object.
    #[schemars(with = "String")]
    pub api_version: Option<String>,
    /// The kind of this object.
    #[schemars(with = "String")]
    pub kind: Option<String>,
    /// The pod's name and labels.
    pub metadata: ObjectMeta,
    /// The end of the measurement window.
    #[schemars(with = "Time")]
    pub timestamp: Option<Time>,
    /// The length of the measurement window.
    pub window: String,
    /// The usage of each running container.
    pub containers: Vec<ContainerMetrics>,
}

/// The resource usage of a container.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "io.k8s.metrics.pkg.apis.metrics.v1.ContainerMetrics")]
pub struct ContainerMetrics {
    /// The name of the container.
    pub name: String,
    /// CPU and memory usage.
    pub usage: BTreeMap<String, Quantity>,
}

impl Resource for PodMetrics {
    const API_VERSION: &'static str = "metrics.k8s.io/v1";
    const GROUP: &'static str = "metrics.k8s.io";
    const KIND: &'static str = "PodMetrics";
    const VERSION: &'static str = "v1";
    const URL_PATH_SEGMENT: &'static str = "pods";
    type Scope = NamespaceResourceScope;
}

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "podmetrics",
    is_virtual: true,
    other_versions: &[&super::v1beta1::POD_METRICS],
    ..BuiltIn::new::<PodMetrics>()
});
