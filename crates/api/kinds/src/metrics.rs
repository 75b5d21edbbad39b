//! Kinds of the API group `metrics.k8s.io`.

pub mod node_metrics;
pub mod pod_metrics;
pub mod v1beta1;
