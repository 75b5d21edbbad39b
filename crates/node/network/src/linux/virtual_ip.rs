//! An IPv4 address that moves between the machines of one link.
//!
//! The address is added with a lifetime, which its holder has to renew. So the kernel takes it away
//! from a process that is killed or paused, and nothing is left to clean up.

mod arp;

use std::net::Ipv4Addr;
use std::time::Duration;

use futures::TryStreamExt as _;
use nix::errno::Errno;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{LinkAddr, SockaddrStorage};
use rtnetlink::AddressMessageBuilder;
use rtnetlink::packet_route::address::{AddressAttribute, CacheInfo};

pub use self::arp::{Arp, HardwareAddress, Heard};
use super::{check, connect, kernel};
use crate::Result;

const PREFIX_LENGTH: u8 = 32;

/// An address and the link of this machine whose subnet contains it.
#[derive(Debug, Clone)]
pub struct VirtualIp {
    address: Ipv4Addr,
    hardware_address: HardwareAddress,
    /// The link's broadcast address, which includes its index.
    broadcast: LinkAddr,
    /// The hardware addresses of all links of this machine, because Linux answers ARP requests for
    /// an address on any link.
    own_hardware_addresses: Vec<HardwareAddress>,
    /// Whether a link of this machine has the address.
    is_present: bool,
}

/// Whether a link of this machine has the address, but is down or has no carrier.
pub fn is_disconnected(address: Ipv4Addr) -> Result<bool> {
    let all = interface_addresses()?;
    let own = all.iter().filter(|it| ipv4(it.address) == Some(address));
    Ok(own.map(has_carrier).max() == Some(false))
}

fn interface_addresses() -> Result<Vec<InterfaceAddress>> {
    let all = getifaddrs().map_err(|error| kernel("list addresses", &error))?;
    Ok(all.collect())
}

fn ipv4(address: Option<SockaddrStorage>) -> Option<Ipv4Addr> {
    Some(address?.as_sockaddr_in()?.ip())
}

fn hardware_address(entry: &InterfaceAddress) -> Option<HardwareAddress> {
    entry.address?.as_link_addr()?.addr().map(HardwareAddress)
}

fn has_carrier(entry: &InterfaceAddress) -> bool {
    entry.flags.contains(InterfaceFlags::IFF_RUNNING)
}

impl VirtualIp {
    /// Finds the link for the address. The error says why this machine cannot hold it now.
    pub fn locate(address: Ipv4Addr) -> Result<Self> {
        let unusable = |reason: &str| kernel(format!("use {address} as a virtual IP"), &reason);
        let all = interface_addresses()?;
        let subnets: Vec<_> = all
            .iter()
            .filter_map(|entry| {
                let (own, mask) = (ipv4(entry.address)?, ipv4(entry.netmask)?);
                // An alias, such as `eth0:1`, belongs to the link before the colon.
                let link = entry.interface_name.split(':').next()?;
                let contains = mask != Ipv4Addr::BROADCAST && own & mask == address & mask;
                contains.then_some((link, own, mask, has_carrier(entry)))
            })
            .collect();
        let best = subnets.iter().max_by_key(|(_, _, mask, has_carrier)| (*mask, *has_carrier));
        let Some(&(link, _, mask, has_carrier)) = best else {
            return Err(unusable("it is in no subnet of this machine"));
        };
        if subnets.iter().any(|(_, own, ..)| *own == address) {
            return Err(unusable("it is this machine's own address"));
        }
        if [address & mask, address | !mask].contains(&address) {
            return Err(unusable("it is the first or last address of its subnet"));
        }
        if !has_carrier {
            return Err(unusable(&format!("{link} is down or has no carrier")));
        }
        let mut of_link = all.iter().filter(|entry| entry.interface_name == link);
        of_link
            .find_map(|entry| {
                Some(Self {
                    address,
                    hardware_address: hardware_address(entry)?,
                    broadcast: *entry.broadcast?.as_link_addr()?,
                    own_hardware_addresses: all.iter().filter_map(hardware_address).collect(),
                    is_present: all.iter().any(|it| ipv4(it.address) == Some(address)),
                })
            })
            .ok_or_else(|| unusable(&format!("{link} is not an Ethernet link")))
    }

    /// Whether both are the same address on the same link.
    pub fn is_same(&self, other: &Self) -> bool {
        (self.address, self.index()) == (other.address, other.index())
    }

    /// Whether this machine has the address with a lifetime longer than `lifetime`. Such an address
    /// belongs to an administrator or another program, and `hold` would make it expire.
    pub async fn is_configured(&self, lifetime: Duration) -> Result<bool> {
        if !self.is_present {
            return Ok(false);
        }
        // The connection closes with its last handle, even if responses are outstanding.
        let addresses = connect()?.address();
        let messages: Vec<_> = addresses
            .get()
            .set_address_filter(self.address.into())
            .execute()
            .try_collect()
            .await
            .map_err(|error| kernel("list addresses", &error))?;
        let outlasts = |attribute: &AddressAttribute| match attribute {
            AddressAttribute::CacheInfo(info) => u64::from(info.ifa_valid) > lifetime.as_secs(),
            _ => false,
        };
        Ok(messages.iter().flat_map(|it| &it.attributes).any(outlasts))
    }

    /// Adds the address or renews its lifetime.
    pub async fn hold(&self, lifetime: Duration) -> Result<()> {
        let seconds = u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX);
        let mut lifetimes = CacheInfo::default();
        (lifetimes.ifa_valid, lifetimes.ifa_preferred) = (seconds, seconds);
        let addresses = connect()?.address();
        let mut request = addresses.add(self.index(), self.address.into(), PREFIX_LENGTH);
        let attributes = &mut request.message_mut().attributes;
        // rtnetlink would make the address its own broadcast address.
        attributes.retain(|attribute| !matches!(attribute, AddressAttribute::Broadcast(_)));
        attributes.push(AddressAttribute::CacheInfo(lifetimes));
        let added = request.replace().execute().await;
        check(added, &[], format!("add the address {}", self.address))
    }

    pub async fn release(&self) -> Result<()> {
        let message = AddressMessageBuilder::<Ipv4Addr>::new()
            .index(self.index())
            .address(self.address, PREFIX_LENGTH)
            .build();
        let removed = connect()?.address().del(message).execute().await;
        let what = format!("remove the address {}", self.address);
        check(removed, &[Errno::EADDRNOTAVAIL, Errno::ENODEV], what)
    }

    fn index(&self) -> u32 {
        self.broadcast.ifindex() as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_addresses_are_refused_with_the_reason() {
        for (address, reason) in [
            ("127.0.0.1", "own address"),
            ("127.255.255.255", "first or last"),
            ("127.0.0.9", "not an Ethernet link"),
            ("240.0.0.9", "no subnet"),
        ] {
            let error = VirtualIp::locate(address.parse().unwrap()).unwrap_err();
            assert!(error.to_string().contains(reason), "{address}: {error}");
        }
    }
}
