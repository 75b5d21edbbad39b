//! An EndpointSlice in the compact form. Each endpoint is encoded once and has the revision of its last change, so that a reader
//! at any revision gets only the endpoints that it lacks.

use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};
use kontiki_feed::SERVICE_NAME_LABEL;
use kontiki_proto::node::{FeedEndpoint, FeedPort, FeedSlice, FeedSliceHeader};
use kontiki_state::{Object, Revision};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};

/// The field `slices` of `FeedUpdate`.
const SLICES_FIELD: u32 = 4;
/// A slice remembers as many removed endpoints as it has present ones, and at least this many.
const MIN_REMOVED: usize = 8;
/// The limit for a slice's addresses other than the first of each endpoint, which is the only one that Kubernetes gives a
/// meaning. Each repeats its endpoint's details, so a valid slice could outgrow the largest message that an agent accepts.
const MAX_FURTHER_ADDRESS_BYTES: usize = kontiki_base::limits::RPC_MESSAGE_BYTES / 4;

/// An address, and the number of earlier endpoints that have it too.
type EndpointId = (IpAddr, u32);

/// All bytes are encoded `FeedSlice`s with some of the fields. Protobuf merges messages that are written one after another.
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
        let slice: EndpointSlice = serde_json::from_slice(&object.json_without_managed_fields())
            .unwrap_or_else(|error| {
                tracing::warn!(slice = %object.key, %error, "nodes get no endpoints of a malformed slice");
                EndpointSlice::default()
            });
        let name = FeedSlice {
            namespace: object.key.namespace.to_string(),
            name: object.key.name.to_string(),
            ..FeedSlice::default()
        };
        let service = object.header.label(SERVICE_NAME_LABEL);
        let header = FeedSlice {
            header: Some(FeedSliceHeader {
                service: service.unwrap_or_default().to_owned(),
                ports: slice.ports.into_iter().flatten().map(port).collect(),
            }),
            ..FeedSlice::default()
        };
        let mut endpoints = Vec::new();
        let mut occurrences = BTreeMap::<IpAddr, u32>::new();
        let mut further_bytes = 0;
        for endpoint in slice.endpoints.iter().flatten() {
            // Nodes ignore the names in a slice of the type FQDN.
            let addresses = endpoint.addresses.iter().filter_map(|it| it.parse().ok());
            for (idx, address) in addresses.enumerate() {
                let count = occurrences.entry(address).or_default();
                let new = SliceEndpoint::new((address, *count), object.revision, Some(endpoint));
                if idx > 0 {
                    further_bytes += new.encoded.len();
                    if further_bytes > MAX_FURTHER_ADDRESS_BYTES {
                        break;
                    }
                }
                *count += 1;
                endpoints.push(new);
            }
        }
        if further_bytes > MAX_FURTHER_ADDRESS_BYTES {
            tracing::warn!(slice = %object.key, "nodes get only the first address of some endpoints of a huge slice");
        }
        endpoints.sort_by_key(|endpoint| endpoint.id);
        Self {
            name: name.encode_to_vec(),
            header: header.encode_to_vec(),
            endpoints,
            floor: object.revision,
        }
    }

    /// Takes over the content of `new`, which comes from [`Self::new`]. Returns whether nodes see a difference.
    pub(super) fn update(&mut self, new: Self) -> bool {
        if self.header != new.header {
            *self = new;
            return true;
        }
        let revision = new.floor;
        let mut old: BTreeMap<_, _> = self.endpoints.drain(..).map(|it| (it.id, it)).collect();
        let mut endpoints = Vec::new();
        for endpoint in new.endpoints {
            let same = old.remove(&endpoint.id);
            let same = same.filter(|old| old.encoded == endpoint.encoded);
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

    /// Appends what has changed after `known` to an encoded `FeedUpdate`.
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
    /// `None` stands for an endpoint that was removed.
    fn new(id: EndpointId, revision: Revision, endpoint: Option<&Endpoint>) -> Self {
        let message = FeedEndpoint {
            address: match id.0 {
                IpAddr::V4(address) => Bytes::copy_from_slice(&address.octets()),
                IpAddr::V6(address) => Bytes::copy_from_slice(&address.octets()),
            },
            occurrence: id.1,
            removed: endpoint.is_none(),
            ..endpoint.map(details).unwrap_or_default()
        };
        let slice = FeedSlice { endpoints: vec![message], ..FeedSlice::default() };
        Self { id, revision, is_removed: endpoint.is_none(), encoded: slice.encode_to_vec() }
    }

    fn removed(self, revision: Revision) -> Self {
        if self.is_removed { self } else { Self::new(self.id, revision, None) }
    }
}

fn details(endpoint: &Endpoint) -> FeedEndpoint {
    let conditions = endpoint.conditions.clone().unwrap_or_default();
    let hints = endpoint.hints.clone().unwrap_or_default();
    let (nodes, zones) = (hints.for_nodes, hints.for_zones);
    // An absent `ready` means true, and an absent `serving` defaults to `ready`.
    let ready = conditions.ready != Some(false);
    FeedEndpoint {
        ready,
        serving: conditions.serving.unwrap_or(ready),
        terminating: conditions.terminating == Some(true),
        node_name: endpoint.node_name.clone().unwrap_or_default(),
        hostname: endpoint.hostname.clone().unwrap_or_default(),
        for_nodes: nodes.into_iter().flatten().map(|it| it.name).collect(),
        for_zones: zones.into_iter().flatten().map(|it| it.name).collect(),
        ..FeedEndpoint::default()
    }
}

fn port(port: EndpointPort) -> FeedPort {
    FeedPort {
        name: port.name.unwrap_or_default(),
        protocol: port.protocol.filter(|it| it != "TCP").unwrap_or_default(),
        port: port.port,
    }
}
