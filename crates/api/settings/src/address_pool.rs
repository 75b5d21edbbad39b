//! The setting `address-pool`: addresses, ranges and CIDRs.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::{IpAddrRange, IpNet, Ipv4AddrRange, Ipv6AddrRange};

use crate::error::{Error, invalid};
use crate::parsers::{items, lines};

const MAX_RANGES: usize = 256;

/// Ranges of addresses, in the order in which they are given out. They may overlap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AddressPool(Vec<(IpAddr, IpAddr)>);

impl AddressPool {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|(first, last)| (*first..=*last).contains(&address))
    }

    /// The addresses of one family. An IPv6 range can be too large to iterate to its end.
    pub fn addresses(&self, is_ipv6: bool) -> impl Iterator<Item = IpAddr> {
        self.0.iter().flat_map(move |range| {
            let addresses: Option<IpAddrRange> = match *range {
                (IpAddr::V4(first), IpAddr::V4(last)) if !is_ipv6 => {
                    Some(Ipv4AddrRange::new(first, last).into())
                }
                (IpAddr::V6(first), IpAddr::V6(last)) if is_ipv6 => {
                    Some(Ipv6AddrRange::new(first, last).into())
                }
                _ => None,
            };
            addresses.into_iter().flatten()
        })
    }

    /// Appends the addresses that the pool lacks.
    pub(super) fn extend(&mut self, addresses: &BTreeSet<IpAddr>) {
        for &address in addresses {
            if !self.contains(address) {
                self.0.push((address, address));
            }
        }
    }

    /// Whether the pool has exactly one address of a family, which everything must then share.
    pub fn has_one_address(&self, is_ipv6: bool) -> bool {
        self.addresses(is_ipv6).take(MAX_RANGES + 1).collect::<BTreeSet<_>>().len() == 1
    }
}

impl FromStr for AddressPool {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let text = text.replace(" - ", "-");
        let ranges = lines(&text)?.flat_map(items).map(range).collect::<Result<Vec<_>, _>>()?;
        if ranges.len() > MAX_RANGES {
            return Err(Error::TooMany(MAX_RANGES));
        }
        Ok(Self(ranges))
    }
}

fn range(text: &str) -> Result<(IpAddr, IpAddr), Error> {
    let parsed = match (text.parse::<IpNet>(), text.split_once('-')) {
        (Ok(network), _) if network.addr() != network.network() => {
            return Err(invalid(text, "a CIDR that begins at its first address"));
        }
        (Ok(network), _) => Some((network.network(), network.broadcast())),
        (_, Some((first, last))) => first.parse().ok().zip(last.parse().ok()),
        (_, None) => text.parse().ok().map(|address| (address, address)),
    };
    let (first, last): (IpAddr, IpAddr) = parsed
        .filter(|(first, last)| first.is_ipv6() == last.is_ipv6() && first <= last)
        .ok_or_else(|| invalid(text, "an address, a CIDR, or a range FIRST-LAST"))?;
    if is_special(first) || is_special(last) {
        return Err(invalid(text, "unicast addresses that are neither loopback nor link-local"));
    }
    Ok((first, last))
}

pub(super) fn is_special(address: IpAddr) -> bool {
    let is_special_in_family = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => {
            address.is_unicast_link_local() || address.to_ipv4_mapped().is_some()
        }
    };
    is_special_in_family
        || address.is_unspecified()
        || address.is_loopback()
        || address.is_multicast()
}
