//! Kinds that are alone in their API group: `coordination`, `node`, `policy` and `scheduling`.

pub mod lease;
pub mod pod_disruption_budget;
pub mod priority_class;
pub mod runtime_class;
