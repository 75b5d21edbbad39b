//! The sockets with which the holders of addresses talk to their link and to each other.

use std::net::{IpAddr, Ipv4Addr};

use super::ndp::Ndp;
use super::packet::PacketSocket;
use super::{Arp, HardwareAddress, Link};
use crate::Result;

/// IEEE 802's first EtherType for local experiments.
const ETHERTYPE_LOCAL: [u8; 2] = [0x88, 0xb5];

/// Probes for and announces addresses of both families on one link.
pub struct NeighbourDiscovery {
    link: Link,
    arp: Arp,
    ndp: Ndp,
}

impl NeighbourDiscovery {
    pub fn open(link: &Link) -> Result<Self> {
        Ok(Self { link: link.clone(), arp: Arp::on(link)?, ndp: Ndp::on(link)? })
    }

    /// Asks who uses the address. A probe changes no neighbour's cache.
    pub fn probe(&self, address: IpAddr) -> Result<()> {
        match address {
            IpAddr::V4(ip) => self.arp.request(&self.link, Ipv4Addr::UNSPECIFIED, ip),
            IpAddr::V6(ip) => self.ndp.probe(&self.link, ip),
        }
    }

    /// Tells the neighbours that the address is here.
    pub fn announce(&self, address: IpAddr) -> Result<()> {
        match address {
            IpAddr::V4(ip) => self.arp.request(&self.link, ip, ip),
            IpAddr::V6(ip) => self.ndp.announce(&self.link, ip),
        }
    }

    /// Passes on each address that another machine has used since the last call, without waiting.
    pub fn receive(&self, mut each: impl FnMut(IpAddr, HardwareAddress)) -> Result<()> {
        self.arp.packets(&self.link, |packet| each(packet.sender.into(), packet.from))?;
        self.ndp.advertisements(&self.link, |address, from| each(address.into(), from))
    }
}

/// Messages to all processes on one link, including those on this machine.
pub struct Broadcasts {
    own: HardwareAddress,
    link: PacketSocket,
    /// A link does not return frames to its own machine, so each is also sent over loopback.
    loopback: Option<PacketSocket>,
}

impl Broadcasts {
    pub fn open(link: &Link) -> Result<Self> {
        let open = |address| PacketSocket::open(address, ETHERTYPE_LOCAL, None);
        Ok(Self {
            own: link.hardware_address,
            link: open(link.broadcast)?,
            loopback: link.loopback.map(open).transpose()?,
        })
    }

    pub fn send(&self, message: &[u8]) -> Result<()> {
        let send = |it: &PacketSocket| it.send(self.own, HardwareAddress::BROADCAST, message);
        self.loopback.as_ref().map_or(Ok(()), send).and(send(&self.link))
    }

    /// Passes on the messages that have arrived, the caller's own too, without waiting. A message
    /// from this machine has the link's own hardware address, and any message may be padded.
    pub fn receive(&self, mut each: impl FnMut(HardwareAddress, &[u8])) -> Result<()> {
        if let Some(loopback) = &self.loopback {
            loopback.receive(|from, message| {
                if from == self.own {
                    each(from, message);
                }
            })?;
        }
        self.link.receive(each)
    }
}
