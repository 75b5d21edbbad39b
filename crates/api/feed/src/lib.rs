//! The compact feed of Services, EndpointSlices, Nodes and NetworkPolicies to nodes (`feed.proto`): how an agent asks for it,
//! and how it reads it. [`Mirror`] turns it back into objects; [`Tracker`] only follows its progress, for simulated nodes.
//!
//! Not here: I/O, and the sender's side, which is in `kontiki-dispatcher`.

mod compression;
mod mirror;
mod offer;
pub mod patch;
mod tracker;

use std::net::IpAddr;

pub use compression::compress;
pub use kontiki_proto::node::FeedPosition;
pub use mirror::Mirror;
pub use offer::{Offer, offer};
pub use tracker::Tracker;

/// The resource of an `AssignmentChange` that carries a `FeedUpdate`.
pub const UPDATE_RESOURCE: &str = "feed";
/// The resource of an `AssignmentChange` that carries a compressed `FeedUpdate`.
pub const COMPRESSED_RESOURCE: &str = "lz4.feed";
/// The resource of an `AssignmentChange` that carries a `FeedPatch` for the NetworkPolicy that it names.
pub const PATCH_RESOURCE: &str = "patches.feed";
/// The condition that a Node has while its agent connects to replicas, but gets no assignments.
pub const ASSIGNMENTS_CONDITION: &str = "kontiki.io/AssignmentsStalled";
/// The field of an assigned NetworkPolicy that says why it is sent without its rules.
pub const SET_ASIDE_FIELD: &str = "setAside";
/// The label that links an EndpointSlice to its Service.
pub const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// The feed cannot be followed any further. The receiver has to open a new session.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to decode a message of the feed: {0}")]
    Malformed(#[from] prost::DecodeError),
    #[error("failed to decompress a message of the feed")]
    Corrupt,
    #[error("a change of {namespace}/{name} does not fit what was received before")]
    Mismatch { namespace: String, name: String },
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let ipv4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    ipv4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
