//! What all controllers share: their input (`View`), their output (`Plan`), ownership, and helpers
//! for pods and nodes.

pub(crate) mod api_request;
pub(crate) mod claimed_pods;
pub(crate) mod conditions;
pub(crate) mod indexes;
pub(crate) mod multiset;
pub(crate) mod nodes;
pub(crate) mod ownership;
pub(crate) mod partial_pod;
pub(crate) mod plan;
pub(crate) mod pods;
pub(crate) mod prelude;
pub(crate) mod ranges;
pub(crate) mod summary;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod view;
