//! An EndpointSlice in the compact form. Each endpoint is encoded once and has the revision of its
//! last change, so that a reader at any revision gets only the endpoints that it lacks.

use std::collections::BTreeMap;

use kontiki_feed::{CompactSlice, EndpointId, removed_endpoint};
use kontiki_proto::node::{FeedEndpoint, FeedSlice};
use kontiki_state::{Object, Revision};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};

/// The field `slices` of `FeedUpdate`.
const SLICES_FIELD: u32 = 4;
/// A slice remembers as many removed endpoints as it has present ones, and at least this many.
const MIN_REMOVED: usize = 8;

/// All byte fields are encoded `FeedSlice` messages with only some fields set. Protobuf merges
/// messages that are concatenated.
pub(super) struct Slice {
    name: Vec<u8>,
    header: Vec<u8>,
    /// Sorted by id.
    endpoints: Vec<SliceEndpoint>,
    /// A reader that is behind this revision needs the whole slice.
    floor: Revision,
}

struct SliceEndpoint {
    id: EndpointId,
    revision: Revision,
    is_removed: bool,
    encoded: Vec<u8>,
}

impl Slice {
    pub(super) fn new(object: &Object) -> Self {
        let namespace = object.key.namespace.to_string();
        let name = object.key.name.to_string();
        let json = object.json_without_managed_fields();
        let slice = CompactSlice::from_json(&namespace, &name, &json);
        let name = FeedSlice { namespace, name, ..FeedSlice::default() };
        let header = FeedSlice { header: Some(slice.header), ..FeedSlice::default() };
        let endpoints = slice
            .endpoints
            .into_iter()
            .map(|(id, endpoint)| SliceEndpoint::new(id, object.revision, endpoint))
            .collect();
        Self {
            name: name.encode_to_vec(),
            header: header.encode_to_vec(),
            endpoints,
            floor: object.revision,
        }
    }

    /// Takes over the content of `new`, which comes from [`Self::new`]. Returns whether nodes see a
    /// difference.
    pub(super) fn update(&mut self, new: Self) -> bool {
        if self.header != new.header {
            *self = new;
            return true;
        }
        let revision = new.floor;
        let mut old: BTreeMap<_, _> = self.endpoints.drain(..).map(|it| (it.id, it)).collect();
        let mut endpoints = Vec::new();
        for endpoint in new.endpoints {
            let same = old.remove(&endpoint.id).filter(|old| old.encoded == endpoint.encoded);
            endpoints.push(same.unwrap_or(endpoint));
        }
        let mut removed: Vec<_> = old.into_values().map(|it| it.removed(revision)).collect();
        let has_changed =
            endpoints.iter().chain(&removed).any(|endpoint| endpoint.revision == revision);
        removed.sort_by_key(|endpoint| endpoint.revision);
        let n_forgotten = removed.len().saturating_sub(endpoints.len().max(MIN_REMOVED));
        for forgotten in removed.drain(..n_forgotten) {
            self.floor = self.floor.max(forgotten.revision);
        }
        endpoints.append(&mut removed);
        endpoints.sort_by_key(|endpoint| endpoint.id);
        endpoints.shrink_to_fit();
        self.endpoints = endpoints;
        has_changed
    }

    /// Appends the changes after the revision `known` to an encoded `FeedUpdate`.
    pub(super) fn encode_since(&self, known: Revision, update: &mut Vec<u8>) {
        let is_whole = known < self.floor;
        let is_needed = |endpoint: &&SliceEndpoint| {
            if is_whole { !endpoint.is_removed } else { endpoint.revision > known }
        };
        let endpoints = self.endpoints.iter().filter(is_needed);
        let pieces = [&self.name]
            .into_iter()
            .chain(is_whole.then_some(&self.header))
            .chain(endpoints.map(|endpoint| &endpoint.encoded));
        let n_bytes: usize = pieces.clone().map(Vec::len).sum();
        encode_key(SLICES_FIELD, WireType::LengthDelimited, update);
        encode_varint(n_bytes as u64, update);
        for piece in pieces {
            update.extend_from_slice(piece);
        }
    }
}

impl SliceEndpoint {
    fn new(id: EndpointId, revision: Revision, endpoint: FeedEndpoint) -> Self {
        let is_removed = endpoint.removed;
        let slice = FeedSlice { endpoints: vec![endpoint], ..FeedSlice::default() };
        Self { id, revision, is_removed, encoded: slice.encode_to_vec() }
    }

    fn removed(self, revision: Revision) -> Self {
        if self.is_removed { self } else { Self::new(self.id, revision, removed_endpoint(self.id)) }
    }
}
