//! Cluster settings: JSON values in the replicated state that the API does not expose.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_base::resources::ResourceId;
use kontiki_consensus::Consensus;
use kontiki_state::command::CONFIGURATION;
use kontiki_state::{Header, Interest, Key, Op, Precondition, Proposal, Revision, Subscription};
use serde::Serialize;
use tokio::sync::Notify;

/// Notifies of each change to a stored resource, for as long as the subscription is kept.
pub(crate) fn watch(consensus: &Consensus, resource: &ResourceId) -> (Arc<Notify>, Subscription) {
    let changed = Arc::new(Notify::new());
    let notifier = changed.clone();
    let waker = Arc::new(move || notifier.notify_one());
    let interest = Interest::resource(resource);
    (changed, consensus.store().subscribe(&interest, waker))
}

/// Deletes a setting if it is still at the revision `read_at`.
pub(crate) fn removal(name: &str, read_at: Revision) -> Proposal {
    Proposal::batch(vec![Op::Delete {
        key: Key::new(CONFIGURATION, "", name),
        pre: Precondition::revision(read_at),
    }])
}

/// A compare-and-swap of a setting. It creates the setting if `read_at` is `None`, and otherwise
/// updates it if it is still at that revision.
pub(crate) fn proposal(
    name: &str,
    read_at: Option<Revision>,
    header: Header,
    value: &impl Serialize,
) -> Proposal {
    let key = Key::new(CONFIGURATION, "", name);
    let bytes = Bytes::from(serde_json::to_vec(value).expect("settings serialize to JSON"));
    Proposal::batch(vec![match read_at {
        None => Op::Create { key, header, bytes },
        Some(revision) => Op::Update { key, pre: Precondition::revision(revision), header, bytes },
    }])
}
