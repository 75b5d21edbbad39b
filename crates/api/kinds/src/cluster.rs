//! Kinds that are the only ones in their API group: `coordination.k8s.io`, `node.k8s.io`, `policy`
//! and `scheduling.k8s.io`.

pub mod lease;
pub mod pod_disruption_budget;
pub mod priority_class;
pub mod runtime_class;
