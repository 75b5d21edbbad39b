//! The parts of an EndpointSlice that nodes use.

use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};
use kontiki_proto::node::{FeedEndpoint, FeedPort, FeedSliceHeader};

/// The label that links an EndpointSlice to its Service.
const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";
/// The field `endpoints` of `FeedSlice`.
const ENDPOINTS_FIELD: u32 = 5;
/// The size limit for the additional addresses in a slice. Kubernetes only gives a meaning to the
/// first address of each endpoint. Each additional address repeats the details of its endpoint, so
/// without this limit a valid slice could outgrow the largest message that an agent accepts.
const MAX_FURTHER_ADDRESS_BYTES: usize = kontiki_base::limits::RPC_MESSAGE_BYTES / 4;

/// An address, and the number of earlier endpoints that have it too.
pub type EndpointId = (IpAddr, u32);

/// An EndpointSlice as the feed carries it, with one entry for each address.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CompactSlice {
    pub header: FeedSliceHeader,
    pub endpoints: BTreeMap<EndpointId, FeedEndpoint>,
}

impl CompactSlice {
    /// Converts an EndpointSlice. A malformed one is logged, and has no endpoints.
    pub fn from_json(namespace: &str, name: &str, json: &[u8]) -> Self {
        let slice: EndpointSlice = kontiki_base::json::from_slice(json).unwrap_or_else(|error| {
            tracing::warn!(
                namespace,
                name,
                %error,
                "an EndpointSlice is malformed, so nodes get none of its endpoints"
            );
            EndpointSlice::default()
        });
        let mut labels = slice.metadata.labels.unwrap_or_default();
        let header = FeedSliceHeader {
            service: labels.remove(SERVICE_NAME_LABEL).unwrap_or_default(),
            ports: slice.ports.into_iter().flatten().map(port).collect(),
        };
        let mut endpoints = BTreeMap::new();
        let mut occurrences = BTreeMap::<IpAddr, u32>::new();
        let mut further_bytes = 0;
        for endpoint in slice.endpoints.iter().flatten() {
            // Nodes ignore the names in a slice of the type FQDN.
            let addresses = endpoint.addresses.iter().filter_map(|it| it.parse::<IpAddr>().ok());
            for (idx, address) in addresses.enumerate() {
                let count = occurrences.entry(address).or_default();
                let id = (address, *count);
                let new = present_endpoint(id, endpoint);
                if idx > 0 {
                    further_bytes += prost::encoding::message::encoded_len(ENDPOINTS_FIELD, &new);
                    if further_bytes > MAX_FURTHER_ADDRESS_BYTES {
                        break;
                    }
                }
                *count += 1;
                endpoints.insert(id, new);
            }
        }
        if further_bytes > MAX_FURTHER_ADDRESS_BYTES {
            tracing::warn!(
                namespace,
                name,
                "an EndpointSlice is too large, so nodes get only the first address of some \
                 endpoints"
            );
        }
        Self { header, endpoints }
    }

    /// Adds, replaces or removes an endpoint. One with a malformed address is ignored.
    pub(crate) fn apply(&mut self, mut endpoint: FeedEndpoint) {
        let Some(address) = parse_address(&endpoint.address) else {
            return;
        };
        let id = (address, endpoint.occurrence);
        if endpoint.removed {
            self.endpoints.remove(&id);
        } else {
            // A copy, so that the address does not keep its whole message in memory.
            endpoint.address = encode_address(address);
            self.endpoints.insert(id, endpoint);
        }
    }
}

/// The message that removes an endpoint from its slice.
pub fn removed_endpoint((address, occurrence): EndpointId) -> FeedEndpoint {
    let address = encode_address(address);
    FeedEndpoint { address, occurrence, removed: true, ..FeedEndpoint::default() }
}

fn present_endpoint((address, occurrence): EndpointId, endpoint: &Endpoint) -> FeedEndpoint {
    let conditions = endpoint.conditions.clone().unwrap_or_default();
    let hints = endpoint.hints.clone().unwrap_or_default();
    let nodes = hints.for_nodes;
    let zones = hints.for_zones;
    // An absent `ready` means true, and an absent `serving` defaults to `ready`.
    let ready = conditions.ready != Some(false);
    FeedEndpoint {
        address: encode_address(address),
        occurrence,
        removed: false,
        ready,
        serving: conditions.serving.unwrap_or(ready),
        terminating: conditions.terminating == Some(true),
        node_name: endpoint.node_name.clone().unwrap_or_default(),
        hostname: endpoint.hostname.clone().unwrap_or_default(),
        for_nodes: nodes.into_iter().flatten().map(|it| it.name).collect(),
        for_zones: zones.into_iter().flatten().map(|it| it.name).collect(),
    }
}

fn port(port: EndpointPort) -> FeedPort {
    FeedPort {
        name: port.name.unwrap_or_default(),
        protocol: port.protocol.filter(|it| it != "TCP").unwrap_or_default(),
        port: port.port,
    }
}

fn encode_address(address: IpAddr) -> Bytes {
    match address {
        IpAddr::V4(address) => Bytes::copy_from_slice(&address.octets()),
        IpAddr::V6(address) => Bytes::copy_from_slice(&address.octets()),
    }
}

fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    let ipv4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    ipv4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
