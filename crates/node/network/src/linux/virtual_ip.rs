//! An IPv4 address that moves between the machines of one link.
//!
//! The address is added with a lifetime, which its holder has to renew. So the kernel takes it away from a process that is killed
//! or paused, and nothing is left to clean up.

use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use nix::errno::Errno;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, SockaddrStorage, sendto, socket,
};
use rtnetlink::AddressMessageBuilder;
use rtnetlink::packet_route::address::{AddressAttribute, CacheInfo};

use super::{check, connect, kernel};
use crate::Result;

const PREFIX_LENGTH: u8 = 32;

/// An address and the link of this machine whose subnet contains it.
#[derive(Debug, Clone, Copy)]
pub struct VirtualIp {
    address: Ipv4Addr,
    hardware_address: [u8; 6],
    /// The link's broadcast address, which includes its index.
    broadcast: LinkAddr,
}

impl VirtualIp {
    pub fn locate(address: Ipv4Addr) -> Result<Self> {
        let unusable = |reason: &str| kernel(format!("use {address} as a virtual IP"), &reason);
        let all: Vec<InterfaceAddress> = getifaddrs()
            .map_err(|error| kernel("list addresses", &error))?
            .collect();
        let ipv4 = |it: Option<SockaddrStorage>| Some(it?.as_sockaddr_in()?.ip());
        let subnets: Vec<_> = all
            .iter()
            .filter_map(|entry| {
                let (own, mask) = (ipv4(entry.address)?, ipv4(entry.netmask)?);
                // An alias, such as `eth0:1`, belongs to the link before the colon.
                let link = entry.interface_name.split(':').next()?;
                (mask != Ipv4Addr::BROADCAST && own & mask == address & mask)
                    .then_some((link, own, mask))
            })
            .collect();
        let Some(&(link, _, mask)) = subnets.iter().max_by_key(|(_, _, mask)| *mask) else {
            return Err(unusable("it is in no subnet of this machine"));
        };
        if subnets.iter().any(|(_, own, _)| *own == address) {
            return Err(unusable("it is this machine's own address"));
        }
        if [address & mask, address | !mask].contains(&address) {
            return Err(unusable("it is the first or last address of its subnet"));
        }
        let mut of_link = all.iter().filter(|entry| entry.interface_name == link);
        of_link
            .find_map(|entry| {
                Some(Self {
                    address,
                    hardware_address: entry.address?.as_link_addr()?.addr()?,
                    broadcast: *entry.broadcast?.as_link_addr()?,
                })
            })
            .ok_or_else(|| unusable(&format!("{link} is not an Ethernet link")))
    }

    /// Adds the address or renews its lifetime, and tells the neighbours that it is here.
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
        check(added, &[], format!("add the address {}", self.address))?;
        self.announce()
            .map_err(|error| kernel(format!("announce {}", self.address), &error))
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

    /// Broadcasts an ARP announcement (RFC 5227, section 2.3).
    fn announce(&self) -> nix::Result<()> {
        const ETHERTYPE_ARP: [u8; 2] = [0x08, 0x06];
        /// Ethernet, IPv4, the lengths of their addresses, and "request".
        const ARP_HEADER: [u8; 8] = [0, 1, 0x08, 0, 6, 4, 0, 1];
        let (own, address) = (&self.hardware_address, &self.address.octets());
        let ethernet = [&[0xff; 6][..], own, &ETHERTYPE_ARP].concat();
        let frame = [&ethernet[..], &ARP_HEADER, own, address, &[0; 6], address].concat();
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let raw = socket(AddressFamily::Packet, SockType::Raw, flags, None)?;
        sendto(raw.as_raw_fd(), &frame, &self.broadcast, MsgFlags::empty()).map(drop)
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
