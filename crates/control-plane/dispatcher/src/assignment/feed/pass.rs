//! Passes over the compact table that are encoded once, and then sent to many sessions as they are.

use kontiki_feed::compress;
use kontiki_internal_proto::node::{Change, change};
use kontiki_proto::node::{FeedPosition, FeedUpdate};
use kontiki_state::Revision;
use prost::Message as _;

use super::table::{Content, Entry, State};
use crate::assignment::{PART_BYTES, UNCOMPRESSED_PART_BYTES};

/// The updates that bring a node to the revision `to`. The node may be at `from` or any later
/// revision, because updates carry whole states, and receiving a state twice does no harm.
pub(super) struct SharedPass {
    pub(super) from: Revision,
    pub(super) to: Revision,
    /// A node at this revision lacks none of the parts.
    pub(super) last_change: Revision,
    pub(super) parts: Vec<Change>,
}

impl SharedPass {
    /// The changes after `from`, which must not be below the table's floor. The last part has the
    /// position.
    pub(super) fn round(state: &State, from: Revision, epoch: u64) -> Self {
        let entries = state.entries_after((from, u64::MAX)).map(|it| it.1);
        let mut updates = encode(entries, from, PART_BYTES);
        if let Some(last) = updates.last_mut() {
            let revision = state.revision;
            let progress = FeedUpdate {
                position: Some(FeedPosition { epoch, revision }),
                ..FeedUpdate::default()
            };
            last.extend(progress.encode_to_vec());
        }
        let parts = updates
            .into_iter()
            .map(|update| Change::from(change::Content::FeedUpdate(update.into())));
        Self::new(state, from, parts.collect())
    }

    /// All objects, compressed, for a node that has none. The pass has no position, because it may
    /// be older than the session that reads it.
    pub(super) fn full(state: &State) -> Self {
        let entries = state.entries.values();
        let present = entries.filter(|entry| !matches!(entry.content, Content::Deleted));
        let parts = encode(present, 0, UNCOMPRESSED_PART_BYTES)
            .into_iter()
            .map(|update| Change::from(change::Content::CompressedFeedUpdate(compress(&update))));
        Self::new(state, 0, parts.collect())
    }

    fn new(state: &State, from: Revision, parts: Vec<Change>) -> Self {
        let last = state.entries.last_key_value();
        Self { from, to: state.revision, last_change: last.map_or(0, |(place, _)| place.0), parts }
    }
}

/// Encoded `FeedUpdate`s for a node at revision `known`. Only an update with a single entry can
/// exceed `max_bytes`.
fn encode<'a>(
    entries: impl Iterator<Item = &'a Entry>,
    known: Revision,
    max_bytes: usize,
) -> Vec<Vec<u8>> {
    let mut updates = Vec::new();
    let mut update = Vec::new();
    for entry in entries {
        let start = update.len();
        entry.encode_since(known, &mut update);
        if start > 0 && update.len() > max_bytes {
            updates.push(update[..start].to_vec());
            update.drain(..start);
        }
    }
    if !update.is_empty() {
        updates.push(update);
    }
    updates
}
