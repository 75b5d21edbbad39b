//! The networks that service addresses are allocated from: the configured ones, and those of
//! ServiceCIDRs.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use ipnet::IpNet;
use kontiki_apimachinery::cluster_network::ClusterNetwork;
use kontiki_apimachinery::ip::parse_cidr;
use kontiki_apimachinery::json::lenient::items;
use kontiki_base::resources;
use kontiki_state::{Object, Snapshot};
use serde_json::Value;

/// The configured ranges that Services get their addresses and ports from.
#[derive(Debug, Clone)]
pub struct ServiceRanges {
    pub network: ClusterNetwork,
    pub node_ports: RangeInclusive<u16>,
}

impl Default for ServiceRanges {
    fn default() -> Self {
        Self { network: ClusterNetwork::DEFAULT_SERVICES, node_ports: 30000..=32767 }
    }
}

/// A range of Service addresses.
#[derive(PartialEq, Eq)]
pub(super) struct Network {
    pub(super) address: IpAddr,
    pub(super) prefix: u8,
    /// The offset of the last address, which is never allocated.
    pub(super) last: u32,
}

/// The networks of a family, `IPv4` or `IPv6`, starting with the configured one.
pub(super) fn networks(ranges: &ServiceRanges, snapshot: &Snapshot, family: &str) -> Vec<Network> {
    let is_v4 = family == "IPv4";
    let own = ranges.network.networks().find(|net| net.addr().is_ipv4() == is_v4);
    // A ServiceCIDR cannot add a family, because nodes only serve the configured ones.
    let Some(own) = own else {
        return Vec::new();
    };
    let mut all = vec![Network::new(own)];
    for object in snapshot.list(resources::SERVICE_CIDRS, None, None) {
        // A ServiceCIDR that cannot be decoded counts as not ready, so that the others stay usable.
        let value = object.value();
        if !is_ready(&object, &value) {
            continue;
        }
        let texts = items(&value["spec"]["cidrs"]).iter();
        let cidrs = texts.filter_map(|text| parse_cidr(text.as_str()?));
        for cidr in cidrs.filter(|cidr| cidr.addr().is_ipv4() == is_v4) {
            let network = Network::new(cidr.trunc());
            if !all.contains(&network) {
                all.push(network);
            }
        }
    }
    all
}

/// The number of addresses that can be allocated. A network that lies inside another network is not
/// counted.
pub(super) fn n_addresses(networks: &[Network]) -> u64 {
    let is_nested = |inner: &Network| {
        let first = inner.at(inner.last.min(1)).to_string();
        networks.iter().any(|outer| outer.prefix < inner.prefix && outer.contains(&first))
    };
    let outermost = networks.iter().filter(|network| !is_nested(network));
    outermost.map(|network| u64::from(network.last.saturating_sub(1))).sum()
}

/// Whether addresses may be allocated from a ServiceCIDR.
fn is_ready(object: &Object, value: &Value) -> bool {
    let mut conditions = items(&value["status"]["conditions"]).iter();
    !object.header.deleting
        && conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

impl Network {
    fn new(net: IpNet) -> Self {
        let address = net.addr();
        let prefix = net.prefix_len();
        let size = 1_u32.checked_shl(u32::from(net.max_prefix_len() - prefix));
        Self { address, prefix, last: size.unwrap_or(u32::MAX).saturating_sub(1) }
    }

    /// The address at an offset.
    pub(super) fn at(&self, offset: u32) -> IpAddr {
        match self.address {
            IpAddr::V4(first) => Ipv4Addr::from(u32::from(first) + offset).into(),
            IpAddr::V6(first) => Ipv6Addr::from(u128::from(first) + u128::from(offset)).into(),
        }
    }

    /// Whether `ip` can be allocated from this network, which excludes its first and last address.
    pub(super) fn contains(&self, ip: &str) -> bool {
        let offset = match (self.address, ip.parse()) {
            (IpAddr::V4(first), Ok(IpAddr::V4(ip))) => u32::from(ip).checked_sub(first.into()),
            (IpAddr::V6(first), Ok(IpAddr::V6(ip))) => {
                let offset = u128::from(ip).checked_sub(first.into());
                offset.and_then(|offset| offset.try_into().ok())
            }
            _ => None,
        };
        offset.is_some_and(|offset: u32| offset > 0 && offset < self.last)
    }
}
