//! NodeMetrics (upstream `k8s.io/metrics`): the resource usage of a node, determined when it is
//! read and never stored.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::{ClusterResourceScope, Resource};
use kontiki_scheme::kind::{BuiltIn, Kind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The resource usage of a node.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "io.k8s.metrics.pkg.apis.metrics.v1.NodeMetrics")]
pub struct NodeMetrics {
    /// The API group and version of this object.
    #[schemars(with = "String")]
    pub api_version: Option<String>,
    /// The kind of this object.
    #[schemars(with = "String")]
    pub kind: Option<String>,
    /// The node's name and labels.
    pub metadata: ObjectMeta,
    /// The end of the measurement window.
    #[schemars(with = "Time")]
    pub timestamp: Option<Time>,
    /// The length of the measurement window.
    pub window: String,
    /// CPU and memory usage.
    pub usage: BTreeMap<String, Quantity>,
}

impl Resource for NodeMetrics {
    const API_VERSION: &'static str = "metrics.k8s.io/v1";
    const GROUP: &'static str = "metrics.k8s.io";
    const KIND: &'static str = "NodeMetrics";
    const VERSION: &'static str = "v1";
    const URL_PATH_SEGMENT: &'static str = "nodes";
    type Scope = ClusterResourceScope;
}

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    namespaced: false,
    singular: "nodemetrics",
    is_virtual: true,
    other_versions: &[&super::v1beta1::NODE_METRICS],
    ..BuiltIn::new::<NodeMetrics>()
});

/// Formats CPU and memory usage as upstream does.
pub fn usage(cpu_nano_cores: u64, memory_bytes: u64) -> Value {
    json!({
        "cpu": format!("{cpu_nano_cores}n"),
        "memory": format!("{}Ki", memory_bytes / 1024),
    })
}
