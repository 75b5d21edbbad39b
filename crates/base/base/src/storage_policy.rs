//! [`StoragePolicy`]: how the store treats the objects of each resource.
//!
//! A policy only decides about a replica's memory, and about writes before they are proposed. It
//! must never change the result of a log entry or the stored bytes, because replicas of different
//! versions may have different policies.

use crate::resources::{DEPLOYMENTS, EVENTS, NODES, PODS, REPLICA_SETS, ResourceId, SECRETS};

#[derive(Debug, Clone, Copy)]
pub struct StoragePolicy {
    pub similarity: Similarity,
    /// Whether an object is kept as one delta of its header and its JSON. This saves memory, and
    /// makes each read slower.
    pub is_packed: bool,
    pub decoded_cache: DecodedCache,
    pub quota: QuotaClass,
    /// Whether log entries with such an object are never compressed, because their length would
    /// tell something about its content.
    pub is_confidential: bool,
}

/// Which objects of a namespace are likely to share most of their bytes.
#[derive(Debug, Clone, Copy)]
pub enum Similarity {
    /// Those with the same first owner.
    SameOwner,
    /// Those with the same value of a selectable field.
    SameField(&'static str),
    All,
}

/// The cache that limits how many namespaced objects stay decoded.
#[derive(Debug, Clone, Copy)]
pub enum DecodedCache {
    Shared,
    /// For large objects, of which one reconcile can read thousands.
    Large,
    /// For large objects that are only read again while they change.
    ShortLived,
}

/// How objects count towards the store's quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuotaClass {
    Ordinary,
    /// Counted as usual, but the system's own writes are never refused.
    Essential,
    /// Counted apart from all other objects.
    Events,
}

const DEFAULT: StoragePolicy = StoragePolicy {
    similarity: Similarity::SameOwner,
    is_packed: false,
    decoded_cache: DecodedCache::Shared,
    quota: QuotaClass::Ordinary,
    is_confidential: false,
};

impl ResourceId {
    #[inline]
    pub fn storage_policy(&self) -> StoragePolicy {
        match self {
            DEPLOYMENTS => StoragePolicy { decoded_cache: DecodedCache::ShortLived, ..DEFAULT },
            EVENTS => StoragePolicy {
                // The reason determines the source and most of the message.
                similarity: Similarity::SameField("reason"),
                // A busy cluster has ten times as many Events as pods, and most are never read.
                is_packed: true,
                quota: QuotaClass::Events,
                ..DEFAULT
            },
            NODES => StoragePolicy { quota: QuotaClass::Essential, ..DEFAULT },
            PODS => StoragePolicy { decoded_cache: DecodedCache::Large, ..DEFAULT },
            REPLICA_SETS => StoragePolicy {
                // Most ReplicaSets are the only one of their owner.
                similarity: Similarity::All,
                decoded_cache: DecodedCache::ShortLived,
                ..DEFAULT
            },
            SECRETS => StoragePolicy { is_confidential: true, ..DEFAULT },
            _ => DEFAULT,
        }
    }
}
