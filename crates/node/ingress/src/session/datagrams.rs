//! A UDP socket that knows at which address each datagram has arrived, and replies from it. A
//! socket for all addresses would otherwise reply from the address that the route prefers, and
//! clients would ignore the reply.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};
use std::os::fd::AsRawFd as _;

use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// No UDP datagram is larger.
pub const MAX_DATAGRAM_BYTES: usize = 64 * 1024;
/// The kernel's queue for bursts. It is capped by `net.core.rmem_max`.
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;

/// The two ends of a client's datagrams. On an IPv6 socket, IPv4 addresses are in mapped form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Ends {
    pub client: SocketAddr,
    pub local: IpAddr,
}

pub struct ClientSocket {
    socket: UdpSocket,
    pub port: u16,
}

impl ClientSocket {
    pub fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        let address = socket.local_addr()?;
        if address.is_ipv4() {
            setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
        } else {
            setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
        }
        SockRef::from(&socket).set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket: UdpSocket::from_std(socket)?, port: address.port() })
    }

    /// Returns the size of the next datagram. Cancel safe.
    pub async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, Ends)> {
        self.socket.async_io(Interest::READABLE, || self.try_receive(buffer)).await
    }

    fn try_receive(&self, buffer: &mut [u8]) -> io::Result<(usize, Ends)> {
        let mut control = nix::cmsg_space!(in6_pktinfo);
        let mut slices = [IoSliceMut::new(buffer)];
        let message = recvmsg::<SockaddrStorage>(
            self.socket.as_raw_fd(),
            &mut slices,
            Some(&mut control[..]),
            MsgFlags::empty(),
        )?;
        let local = message.cmsgs()?.find_map(|it| match it {
            ControlMessageOwned::Ipv4PacketInfo(info) => {
                Some(IpAddr::V4(Ipv4Addr::from(info.ipi_addr.s_addr.to_ne_bytes())))
            }
            ControlMessageOwned::Ipv6PacketInfo(info) => {
                Some(IpAddr::V6(Ipv6Addr::from(info.ipi6_addr.s6_addr)))
            }
            _ => None,
        });
        let client = message.address.as_ref().and_then(socket_address);
        let (client, local) =
            client.zip(local).ok_or_else(|| io::Error::other("a datagram has no addresses"))?;
        Ok((message.bytes, Ends { client, local }))
    }

    /// Sends a datagram to a client without waiting.
    pub fn reply(&self, data: &[u8], Ends { client, local }: Ends) -> io::Result<usize> {
        let client = SockaddrStorage::from(client);
        let send = |source: ControlMessage<'_>| {
            let descriptor = self.socket.as_raw_fd();
            let slices = [IoSlice::new(data)];
            sendmsg(descriptor, &slices, &[source], MsgFlags::empty(), Some(&client))
        };
        let sent = match local {
            IpAddr::V4(local) => send(ControlMessage::Ipv4PacketInfo(&in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: in_addr { s_addr: u32::from_ne_bytes(local.octets()) },
                ipi_addr: in_addr { s_addr: 0 },
            })),
            IpAddr::V6(local) => send(ControlMessage::Ipv6PacketInfo(&in6_pktinfo {
                ipi6_addr: in6_addr { s6_addr: local.octets() },
                ipi6_ifindex: 0,
            })),
        };
        sent.map_err(io::Error::from)
    }
}

fn socket_address(address: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = address.as_sockaddr_in().map(|it| SocketAddr::V4(SocketAddrV4::from(*it)));
    v4.or_else(|| address.as_sockaddr_in6().map(|it| SocketAddr::V6(SocketAddrV6::from(*it))))
}
