//! The address range of a cluster's pods or Services.

use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

/// The prefix length of the IPv4 range from which one node's pods get their addresses.
pub const IPV4_NODE_PREFIX_LEN: u8 = 24;
/// The prefix length of a node's IPv6 range, as upstream.
pub const IPV6_NODE_PREFIX_LEN: u8 = 64;
/// The label of simulated nodes. They get no range, so they may outnumber the available ranges.
pub const HOLLOW_NODE_LABEL: &str = "kontiki.io/hollow";

/// An IPv4 network, and an IPv6 network in a dual-stack cluster: `10.96.0.0/16,fd00:10:96::/112`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterNetwork {
    pub ipv4: Ipv4Net,
    pub ipv6: Option<Ipv6Net>,
}

#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    #[error("`{0}` is not an IPv4 network such as 10.96.0.0/16 (prefix length 8 to 28)")]
    Ipv4(String),
    #[error("`{0}` is not an IPv6 network such as fd00:10:96::/112 (prefix length 40 to 120)")]
    Ipv6(String),
}

impl ClusterNetwork {
    pub const DEFAULT_PODS: Self = Self::slash_16(10, 244);
    pub const DEFAULT_SERVICES: Self = Self::slash_16(10, 96);

    const fn slash_16(a: u8, b: u8) -> Self {
        Self { ipv4: Ipv4Net::new_assert(Ipv4Addr::new(a, b, 0, 0), 16), ipv6: None }
    }

    /// The IPv4 network, then the IPv6 one.
    pub fn networks(self) -> impl Iterator<Item = IpNet> {
        [self.ipv4.into()].into_iter().chain(self.ipv6.map(IpNet::from))
    }

    /// The cluster IP of `default/kubernetes`: the first address of the Service network.
    pub fn kubernetes_ip(self) -> Ipv4Addr {
        (self.ipv4.addr().to_bits().wrapping_add(1)).into()
    }

    /// The cluster IP of the DNS Service: by convention, the tenth address of the Service network.
    pub fn dns_ip(self) -> Ipv4Addr {
        (self.ipv4.addr().to_bits().wrapping_add(10)).into()
    }
}

impl FromStr for ClusterNetwork {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let (first, second) = text.split_once(',').unzip();
        let first = first.unwrap_or(text);
        let ipv4 = match first.trim().parse::<Ipv4Net>() {
            Ok(network) if (8..=28).contains(&network.prefix_len()) => network,
            _ => return Err(ParseError::Ipv4(first.to_owned())),
        };
        let ipv6 = second.map(|text| match text.trim().parse::<Ipv6Net>() {
            Ok(network) if (40..=120).contains(&network.prefix_len()) => Ok(network),
            _ => Err(ParseError::Ipv6(text.to_owned())),
        });
        Ok(Self { ipv4, ipv6: ipv6.transpose()? })
    }
}

impl fmt::Display for ClusterNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ipv6 {
            Some(ipv6) => write!(f, "{},{ipv6}", self.ipv4),
            None => self.ipv4.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dual_stack_network_round_trips_and_invalid_ones_are_rejected() {
        let network: ClusterNetwork = "10.96.0.0/16, fd00::/112".parse().unwrap();
        assert_eq!(network.to_string(), "10.96.0.0/16,fd00::/112");
        assert_eq!(
            "10.96.0.0/16".parse::<ClusterNetwork>().ok(),
            Some(ClusterNetwork::DEFAULT_SERVICES)
        );
        assert_eq!(network.dns_ip(), Ipv4Addr::new(10, 96, 0, 10));
        for text in [
            "10.96.0.0",
            "10.96.0.0/29",
            "fd00::/112",
            "10.96.0.0/16,",
            "10.96.0.0/16,fd00::/121",
            "10.0.0.0/8,11.0.0.0/8",
        ] {
            assert!(text.parse::<ClusterNetwork>().is_err(), "{text}");
        }
    }
}
