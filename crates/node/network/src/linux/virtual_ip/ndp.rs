//! Announces an IPv6 address, and finds out who else uses it, with the neighbour solicitations and
//! advertisements of RFC 4861 and RFC 4862.

use std::net::Ipv6Addr;

use socket2::SockFilter;

use super::packet::PacketSocket;
use super::{HardwareAddress, Link};
use crate::Result;

const ETHERTYPE_IPV6: [u8; 2] = [0x86, 0xdd];
const HEADER_BYTES: usize = 40;
const ICMPV6: u8 = 58;
/// Proves that no router has forwarded the packet.
const HOP_LIMIT: u8 = 255;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// Makes neighbours replace the hardware address in their caches.
const OVERRIDE: u8 = 0x20;
/// The type of the option for the target's hardware address, and its length in units of 8 bytes.
const TARGET_OPTION: [u8; 2] = [2, 1];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);

/// Lets only advertisements through, so that the machine's other traffic stays in the kernel.
fn filter() -> [SockFilter; 6] {
    let load_byte = 0x30;
    let jump_if_equal = 0x15;
    let accept_bytes = 0x06;
    let next_header_at = 14 + 6;
    let type_at = 14 + HEADER_BYTES as u32;
    [
        SockFilter::new(load_byte, 0, 0, next_header_at),
        SockFilter::new(jump_if_equal, 0, 3, ICMPV6.into()),
        SockFilter::new(load_byte, 0, 0, type_at),
        SockFilter::new(jump_if_equal, 0, 1, ADVERTISEMENT.into()),
        SockFilter::new(accept_bytes, 0, 0, 128),
        SockFilter::new(accept_bytes, 0, 0, 0),
    ]
}

pub(super) struct Ndp(PacketSocket);

impl Ndp {
    pub fn on(link: &Link) -> Result<Self> {
        PacketSocket::open(link.broadcast, ETHERTYPE_IPV6, Some(&filter())).map(Self)
    }

    /// Asks who uses the address, as duplicate address detection does.
    pub fn probe(&self, link: &Link, address: Ipv6Addr) -> Result<()> {
        let group = SOLICITED_NODES | Ipv6Addr::from_bits(address.to_bits() & 0xff_ffff);
        let message = [&[SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &address.octets()].concat();
        self.send(link, Ipv6Addr::UNSPECIFIED, group, message)
    }

    pub fn announce(&self, link: &Link, address: Ipv6Addr) -> Result<()> {
        let header = [ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0];
        let message = [&header[..], &address.octets(), &TARGET_OPTION, &link.hardware_address.0];
        self.send(link, address, ALL_NODES, message.concat())
    }

    fn send(&self, link: &Link, from: Ipv6Addr, to: Ipv6Addr, mut message: Vec<u8>) -> Result<()> {
        let from = from.octets();
        let to = to.octets();
        let length = message.len() as u8;
        let sum = checksum(&[&from[..], &to, &[0, length, 0, ICMPV6], &message].concat());
        message[2..4].copy_from_slice(&sum.to_be_bytes());
        let header = [0x60, 0, 0, 0, 0, length, ICMPV6, HOP_LIMIT];
        let group = HardwareAddress([0x33, 0x33, to[12], to[13], to[14], to[15]]);
        self.0.send(link.hardware_address, group, &[&header[..], &from, &to, &message].concat())
    }

    /// Passes on the addresses that other machines have advertised.
    pub fn advertisements(
        &self,
        link: &Link,
        mut each: impl FnMut(Ipv6Addr, HardwareAddress),
    ) -> Result<()> {
        self.0.receive(|from, packet| {
            if let Some(target) = advertised(packet)
                && !link.own_hardware_addresses.contains(&from)
            {
                each(target, from);
            }
        })
    }
}

fn advertised(packet: &[u8]) -> Option<Ipv6Addr> {
    let (header, message) = packet.split_first_chunk::<HEADER_BYTES>()?;
    let target = message.strip_prefix(&[ADVERTISEMENT, 0])?.get(6..)?.first_chunk::<16>()?;
    (header[6..8] == [ICMPV6, HOP_LIMIT]).then(|| Ipv6Addr::from(*target))
}

/// The Internet checksum of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.as_chunks::<2>().0.iter().map(|word| u16::from_be_bytes(*word));
    !words.fold(0, |sum: u16, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    })
}

#[cfg(test)]
mod tests {
    use kontiki_base::fuzz;

    use super::*;

    #[test]
    fn mutated_advertisements_only_count_if_no_router_has_forwarded_them() {
        let header = [0x60, 0, 0, 0, 0, 24, ICMPV6, HOP_LIMIT];
        let packet = [&header[..], &[1; 32], &[ADVERTISEMENT], &[0; 7], &[2; 16]].concat();
        assert_eq!(advertised(&packet), Some(Ipv6Addr::from([2_u8; 16])));
        fuzz::run(&[packet], fuzz::BYTES, 10_000, |input| {
            if let Some(target) = advertised(input) {
                assert_eq!([input[6], input[7], input[40]], [ICMPV6, HOP_LIMIT, ADVERTISEMENT]);
                assert_eq!(target.octets(), input[48..64]);
            }
        });
    }
}
