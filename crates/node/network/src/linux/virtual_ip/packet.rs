//! Sends and receives the Ethernet frames of one type on one link. No firewall for IP sees them.

use std::fmt;
use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;

use nix::sys::socket::{LinkAddr, MsgFlags, bind, sendto};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use crate::Result;
use crate::linux::kernel;

const MAX_FRAME_BYTES: usize = 1514;
/// The most frames that one call reads. The socket's buffer holds fewer, so only a flood reaches
/// this limit.
const MAX_FRAMES: usize = 4096;

/// An Ethernet address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HardwareAddress(pub [u8; 6]);

impl HardwareAddress {
    pub(super) const BROADCAST: Self = Self([0xff; 6]);
}

impl fmt::Display for HardwareAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0.map(|byte| format!("{byte:02x}")).join(":"))
    }
}

pub(super) struct PacketSocket {
    socket: Socket,
    link: LinkAddr,
    ethertype: [u8; 2],
}

impl PacketSocket {
    /// Without a `filter`, the socket receives all frames of the type.
    pub fn open(link: LinkAddr, ethertype: [u8; 2], filter: Option<&[SockFilter]>) -> Result<Self> {
        let open = || -> io::Result<Socket> {
            // The kernel expects the protocol in network byte order.
            let protocol = Protocol::from(i32::from(u16::from_ne_bytes(ethertype)));
            let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(protocol))?;
            filter.map_or(Ok(()), |filter| socket.attach_filter(filter))?;
            bind(socket.as_raw_fd(), &link)?;
            Ok(socket)
        };
        let what = "open a packet socket, which needs CAP_NET_RAW";
        let opened = Self { socket: open().map_err(|it| kernel(what, &it))?, link, ethertype };
        // Until it was bound, the socket received from all links, including those of pods.
        opened.receive(|_, _| {})?;
        Ok(opened)
    }

    pub fn send(&self, from: HardwareAddress, to: HardwareAddress, payload: &[u8]) -> Result<()> {
        let frame = [&to.0[..], &from.0, &self.ethertype, payload].concat();
        sendto(self.socket.as_raw_fd(), &frame, &self.link, MsgFlags::empty())
            .map(drop)
            .map_err(|error| kernel("send an Ethernet frame", &error))
    }

    /// Passes on the sender and the payload of each frame that has arrived, without waiting.
    pub fn receive(&self, mut each: impl FnMut(HardwareAddress, &[u8])) -> Result<()> {
        let mut frame = [0; MAX_FRAME_BYTES];
        for _ in 0..MAX_FRAMES {
            let length = match (&self.socket).read(&mut frame) {
                Ok(length) => length,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(kernel("receive Ethernet frames", &error)),
            };
            if let Some((&[_, _, _, _, _, _, ref from @ .., _, _], payload)) =
                frame[..length].split_first_chunk::<14>()
            {
                each(HardwareAddress(*from), payload);
            }
        }
        Ok(())
    }
}
