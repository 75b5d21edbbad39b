//! The compact feed of Services, EndpointSlices, Nodes and NetworkPolicies to nodes (`feed.proto`),
//! the buckets of routes and certificates, and how a node reads and resumes both. [`FeedCache`]
//! keeps their content; [`ProgressTracker`] only follows their progress, for simulated nodes.
//!
//! Not here: I/O, and the sender's side, which is in `kontiki-dispatcher`.

mod cache;
mod compression;
pub mod digest;
#[cfg(test)]
mod fuzz_tests;
mod own_objects;
pub mod patch;
mod routes;
mod slice;
mod tracker;

pub use cache::{ChangedObjects, FeedCache};
pub use compression::compress;
pub use slice::{CompactSlice, EndpointId, removed_endpoint};
pub use tracker::ProgressTracker;

/// The condition that a Node has while its agent connects to replicas, but gets no assignments.
pub const ASSIGNMENTS_CONDITION: &str = "kontiki.io/AssignmentsStalled";
/// The field of an assigned NetworkPolicy that says why it is sent without its rules.
pub const SET_ASIDE_FIELD: &str = "setAside";
/// The field of an assigned NetworkPolicy with the indexes of the ingress rules that admit the
/// Ingress proxy.
pub const PROXY_RULES_FIELD: &str = "proxyRules";

/// The feed cannot be followed any further. The receiver has to open a new session.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to decode a message of the feed: {0}")]
    Malformed(#[from] prost::DecodeError),
    #[error("failed to decompress a message of the feed")]
    Corrupt,
    #[error("received routes in bucket {0}, but this agent keeps at most {max}", max = routes::MAX_BUCKETS)]
    UnknownBucket(u32),
    #[error(
        "cannot apply a change to {namespace}/{name}, because the change does not match the \
         version that this node has"
    )]
    Mismatch { namespace: String, name: String },
}
