//! Announces an IPv4 address, and finds out who else uses it, with the ARP packets of RFC 5227.

use std::net::{IpAddr, Ipv4Addr};

use super::packet::PacketSocket;
use super::{HardwareAddress, Link, VirtualIp};
use crate::Result;
use crate::linux::kernel;

const ETHERTYPE_ARP: [u8; 2] = [0x08, 0x06];
/// The types of Ethernet and IPv4, and the lengths of their addresses.
const FORMAT: [u8; 6] = [0, 1, 0x08, 0, 6, 4];
const REQUEST: [u8; 2] = [0, 1];

/// What other machines have sent about the virtual IP.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Heard {
    /// A machine that has claimed the address, by using it as the sender of a packet.
    pub claimed_by: Option<HardwareAddress>,
    /// Whether a machine has probed for the address.
    pub has_probe: bool,
}

/// A socket for ARP on the link of a virtual IP.
pub struct Arp(PacketSocket);

fn ipv4(ip: &VirtualIp) -> Result<Ipv4Addr> {
    match ip.address {
        IpAddr::V4(address) => Ok(address),
        IpAddr::V6(address) => {
            Err(kernel(format!("send ARP for {address}"), &"the address is not IPv4"))
        }
    }
}

impl Arp {
    pub fn open(ip: &VirtualIp) -> Result<Self> {
        Self::on(&ip.link)
    }

    pub(super) fn on(link: &Link) -> Result<Self> {
        PacketSocket::open(link.broadcast, ETHERTYPE_ARP, None).map(Self)
    }

    /// Asks who uses the address. A probe changes no neighbour's cache.
    pub fn probe(&self, ip: &VirtualIp) -> Result<()> {
        self.request(&ip.link, Ipv4Addr::UNSPECIFIED, ipv4(ip)?)
    }

    /// Tells the neighbours that the address is here.
    pub fn announce(&self, ip: &VirtualIp) -> Result<()> {
        self.request(&ip.link, ipv4(ip)?, ipv4(ip)?)
    }

    pub(super) fn request(&self, link: &Link, sender: Ipv4Addr, target: Ipv4Addr) -> Result<()> {
        let own = link.hardware_address;
        let sender = sender.octets();
        let target = target.octets();
        let packet = [&FORMAT[..], &REQUEST, &own.0, &sender, &[0; 6], &target].concat();
        self.0.send(own, HardwareAddress::BROADCAST, &packet)
    }

    /// Reads the frames that have arrived since the last call, without waiting.
    pub fn receive(&self, ip: &VirtualIp) -> Result<Heard> {
        let mut heard = Heard::default();
        self.packets(&ip.link, |packet| {
            if packet.sender == ip.address {
                heard.claimed_by = Some(packet.from);
            }
            heard.has_probe |= packet.sender.is_unspecified() && packet.target == ip.address;
        })?;
        Ok(heard)
    }

    /// Passes on the packets of other machines.
    pub(super) fn packets(&self, link: &Link, mut each: impl FnMut(Packet)) -> Result<()> {
        self.0.receive(|_, payload| {
            if let Some(packet) = Packet::parse(payload)
                && !link.own_hardware_addresses.contains(&packet.from)
            {
                each(packet);
            }
        })
    }
}

/// A request or a reply.
pub(super) struct Packet {
    pub from: HardwareAddress,
    pub sender: Ipv4Addr,
    target: Ipv4Addr,
}

impl Packet {
    fn parse(payload: &[u8]) -> Option<Self> {
        let rest = payload.strip_prefix(&FORMAT)?;
        let (from, rest) = rest.get(REQUEST.len()..)?.split_first_chunk::<6>()?;
        let (sender, rest) = rest.split_first_chunk::<4>()?;
        let target = rest.get(from.len()..)?.first_chunk::<4>()?;
        Some(Self {
            from: HardwareAddress(*from),
            sender: Ipv4Addr::from(*sender),
            target: Ipv4Addr::from(*target),
        })
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::fuzz;

    use super::*;

    #[test]
    fn mutated_packets_are_read_at_the_offsets_of_rfc_826() {
        let request = [&FORMAT[..], &REQUEST, &[2; 6], &[10, 0, 0, 1], &[0; 6], &[10, 0, 0, 2]];
        fuzz::run(&[request.concat()], fuzz::BYTES, 10_000, |input| {
            let packet = Packet::parse(input);
            assert_eq!(packet.is_some(), input.len() >= 28 && input.starts_with(&FORMAT));
            if let Some(Packet { from, sender, target }) = packet {
                assert_eq!(from.0, input[8..14]);
                assert_eq!(sender.octets(), input[14..18]);
                assert_eq!(target.octets(), input[24..28]);
            }
        });
    }
}
