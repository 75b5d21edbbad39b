//! Finds the link of this machine on which an address can be held.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::LinkAddr;

use super::HardwareAddress;
use crate::Result;
use crate::linux::host::is_own_interface;
use crate::linux::kernel;
use crate::linux::sweep::ip_of;

/// Why this machine cannot hold an address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    #[error("the address is in no subnet of this machine")]
    NoSubnet,
    #[error("the address is link-local")]
    LinkLocal,
    #[error("the address is this machine's own address")]
    OwnAddress,
    #[error("the address is the first or last address of its subnet")]
    FirstOrLast,
    #[error("{0} is down or has no carrier")]
    NoCarrier(String),
    #[error("{0} is not an Ethernet link")]
    NotEthernet(String),
}

/// An Ethernet link of this machine.
#[derive(Debug, Clone)]
pub struct Link {
    pub hardware_address: HardwareAddress,
    /// The link's broadcast address, which includes its index.
    pub(super) broadcast: LinkAddr,
    pub(super) loopback: Option<LinkAddr>,
    /// The hardware addresses of all links of this machine, because Linux answers ARP requests for
    /// an address on any link.
    pub(super) own_hardware_addresses: Arc<[HardwareAddress]>,
}

impl Link {
    pub fn index(&self) -> u32 {
        self.broadcast.ifindex() as u32
    }
}

/// An address of this machine, with the length of its subnet's prefix.
struct Subnet {
    own: IpNet,
    link: String,
    has_carrier: bool,
}

/// The machine's links and addresses at one moment.
pub struct Interfaces {
    subnets: Vec<Subnet>,
    links: Vec<(String, Link)>,
}

fn hardware_address(entry: &InterfaceAddress) -> Option<HardwareAddress> {
    entry.address?.as_link_addr()?.addr().map(HardwareAddress)
}

fn subnet(entry: &InterfaceAddress) -> Option<Subnet> {
    Some(Subnet {
        own: IpNet::with_netmask(ip_of(&entry.address?)?, ip_of(&entry.netmask?)?).ok()?,
        // An alias, such as `eth0:1`, belongs to the link before the colon.
        link: entry.interface_name.split(':').next()?.to_owned(),
        has_carrier: entry.flags.contains(InterfaceFlags::IFF_RUNNING),
    })
}

fn smallest<'a>(subnets: impl Iterator<Item = &'a Subnet>) -> Option<&'a Subnet> {
    subnets.max_by_key(|it| (it.own.prefix_len(), it.has_carrier))
}

impl Interfaces {
    /// Reads the machine's links. The links of the pod network are left out, so that no pod can
    /// take part in holding an address.
    pub fn read() -> Result<Self> {
        let all = getifaddrs().map_err(|error| kernel("list addresses", &error))?;
        let all: Vec<_> = all.filter(|it| !is_own_interface(&it.interface_name)).collect();
        let own: Arc<[_]> = all.iter().filter_map(hardware_address).collect();
        let is_loopback = |it: &&InterfaceAddress| it.flags.contains(InterfaceFlags::IFF_LOOPBACK);
        let loopback =
            all.iter().filter(is_loopback).find_map(|it| it.address?.as_link_addr().copied());
        let links = all.iter().filter_map(|entry| {
            let link = Link {
                hardware_address: hardware_address(entry)?,
                broadcast: *entry.broadcast?.as_link_addr()?,
                loopback,
                own_hardware_addresses: own.clone(),
            };
            Some((entry.interface_name.clone(), link))
        });
        Ok(Self { links: links.collect(), subnets: all.iter().filter_map(subnet).collect() })
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        self.subnets.iter().any(|it| it.own.addr() == address)
    }

    pub(super) fn is_disconnected(&self, address: IpAddr) -> bool {
        let own = self.subnets.iter().filter(|it| it.own.addr() == address);
        own.map(|it| it.has_carrier).max() == Some(false)
    }

    /// This machine's own address in the smallest subnet that contains `address`.
    pub fn own_address_near(&self, address: IpAddr) -> Option<IpAddr> {
        Some(smallest(self.subnets_of(address))?.own.addr())
    }

    fn subnets_of(&self, address: IpAddr) -> impl Iterator<Item = &Subnet> {
        self.subnets.iter().filter(move |Subnet { own, .. }| {
            own.prefix_len() < own.max_prefix_len() && own.contains(&address)
        })
    }

    /// The link with the smallest subnet that contains the address.
    pub fn locate(&self, address: IpAddr) -> std::result::Result<Link, Unusable> {
        if matches!(address, IpAddr::V6(ip) if ip.is_unicast_link_local()) {
            return Err(Unusable::LinkLocal);
        }
        let best = smallest(self.subnets_of(address));
        let Subnet { own, link, has_carrier } = best.ok_or(Unusable::NoSubnet)?;
        if self.subnets_of(address).any(|it| it.own.addr() == address) {
            return Err(Unusable::OwnAddress);
        }
        if [own.network(), own.broadcast()].contains(&address) {
            return Err(Unusable::FirstOrLast);
        }
        if !has_carrier {
            return Err(Unusable::NoCarrier(link.clone()));
        }
        let found = self.links.iter().find(|(name, _)| name == link);
        found.map(|(_, link)| link.clone()).ok_or_else(|| Unusable::NotEthernet(link.clone()))
    }
}
