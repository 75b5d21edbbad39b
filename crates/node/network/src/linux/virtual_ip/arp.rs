//! Announces a virtual IP, and finds out who else uses it, with the ARP packets of RFC 5227.

use std::fmt;
use std::io::{self, Read as _};
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;

use nix::sys::socket::{MsgFlags, bind, sendto};
use socket2::{Domain, Protocol, Socket, Type};

use super::VirtualIp;
use crate::Result;
use crate::linux::kernel;

const ETHERTYPE_ARP: [u8; 2] = [0x08, 0x06];
/// The types of Ethernet and IPv4, and the lengths of their addresses.
const FORMAT: [u8; 6] = [0, 1, 0x08, 0, 6, 4];
const REQUEST: [u8; 2] = [0, 1];
const ETHERNET_HEADER_BYTES: usize = 14;
const FRAME_BYTES: usize = ETHERNET_HEADER_BYTES + 28;
/// The most frames that one call reads. The socket's buffer holds fewer, so only a flood reaches
/// this limit.
const MAX_FRAMES: usize = 4096;

/// An Ethernet address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HardwareAddress(pub [u8; 6]);

impl fmt::Display for HardwareAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0.map(|byte| format!("{byte:02x}")).join(":"))
    }
}

/// What other machines have sent about the virtual IP.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Heard {
    /// A machine that has claimed the address, by using it as the sender of a packet.
    pub claimed_by: Option<HardwareAddress>,
    /// Whether a machine has probed for the address.
    pub has_probe: bool,
}

/// A socket for ARP on the link of a virtual IP.
pub struct Arp(Socket);

impl Arp {
    pub fn open(ip: &VirtualIp) -> Result<Self> {
        let open = || -> io::Result<Socket> {
            // The kernel expects the protocol in network byte order.
            let protocol = Protocol::from(i32::from(u16::from_ne_bytes(ETHERTYPE_ARP)));
            let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(protocol))?;
            bind(socket.as_raw_fd(), &ip.broadcast)?;
            Ok(socket)
        };
        let what = "open a socket for ARP, which needs CAP_NET_RAW";
        open().map(Self).map_err(|error| kernel(what, &error))
    }

    /// Asks who uses the address. A probe changes no neighbour's cache.
    pub fn probe(&self, ip: &VirtualIp) -> Result<()> {
        self.broadcast(ip, Ipv4Addr::UNSPECIFIED)
    }

    /// Tells the neighbours that the address is here.
    pub fn announce(&self, ip: &VirtualIp) -> Result<()> {
        self.broadcast(ip, ip.address)
    }

    fn broadcast(&self, ip: &VirtualIp, sender: Ipv4Addr) -> Result<()> {
        let own = &ip.hardware_address.0;
        let (sender, target) = (&sender.octets(), &ip.address.octets());
        let ethernet = [&[0xff; 6][..], own, &ETHERTYPE_ARP].concat();
        let frame = [&ethernet[..], &FORMAT, &REQUEST, own, sender, &[0; 6], target].concat();
        sendto(self.0.as_raw_fd(), &frame, &ip.broadcast, MsgFlags::empty())
            .map(drop)
            .map_err(|error| kernel(format!("send ARP for {}", ip.address), &error))
    }

    /// Reads the frames that have arrived since the last call, without waiting.
    pub fn receive(&self, ip: &VirtualIp) -> Result<Heard> {
        let (mut heard, mut frame) = (Heard::default(), [0; FRAME_BYTES]);
        for _ in 0..MAX_FRAMES {
            let length = match (&self.0).read(&mut frame) {
                Ok(length) => length,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(kernel("receive ARP", &error)),
            };
            let Some(packet) = Packet::parse(&frame[..length]) else {
                continue;
            };
            if ip.own_hardware_addresses.contains(&packet.from) {
                continue;
            }
            if packet.sender == ip.address {
                heard.claimed_by = Some(packet.from);
            }
            heard.has_probe |= packet.sender.is_unspecified() && packet.target == ip.address;
        }
        Ok(heard)
    }
}

/// A request or a reply.
struct Packet {
    from: HardwareAddress,
    sender: Ipv4Addr,
    target: Ipv4Addr,
}

impl Packet {
    fn parse(frame: &[u8]) -> Option<Self> {
        let rest = frame.get(ETHERNET_HEADER_BYTES..)?.strip_prefix(&FORMAT)?;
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
