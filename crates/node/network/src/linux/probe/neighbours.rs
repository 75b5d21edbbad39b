//! Kernel operations for monitoring other machines. Sends ICMP echoes and collects the replies
//! without blocking, and deletes the conntrack entries that lead to a machine that is gone.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, UdpSocket};

use kontiki_base::random::{Random as _, SystemRandom};
use socket2::{SockFilter, Socket};

use super::echo::{self, Token};
use crate::ipam::Ipam;
use crate::linux::{kernel, sweep};
use crate::services::flows::contains;
use crate::{Address, Cidr, Result};

/// More than the socket's buffer holds, so that only a flood ends the reading early.
const MAX_REPLIES: usize = 4096;
/// The offset of the source address in an IPv4 header.
const SOURCE_OFFSET: usize = 12;

/// The address of the bridge of the node with this pod CIDR. Nodes' firewalls accept echo requests
/// from one bridge to another.
pub fn bridge_address(pod_cidr: Cidr) -> Ipv4Addr {
    Ipam::gateway(pod_cidr)
}

/// Sends ICMP echo requests from one address. The peer's kernel answers them, so they do not depend
/// on its agent.
pub struct Pinger {
    /// A raw socket sends and receives datagrams with the same calls as a UDP socket.
    socket: UdpSocket,
    /// The token is the same in all requests, so that each target needs only one conntrack entry.
    token: Token,
}

impl Pinger {
    /// Opens a socket in the network namespace of the calling thread.
    pub fn new(source: Ipv4Addr) -> Result<Self> {
        let token = SystemRandom.bits().to_be_bytes();
        let open = || {
            let socket = Socket::from(echo::open(source)?);
            socket.attach_filter(&only_replies(token))?;
            io::Result::Ok(socket.into())
        };
        let socket = open().map_err(|error| kernel("open an ICMP socket", &error))?;
        Ok(Self { socket, token })
    }

    /// A request that cannot be sent, for lack of a route or of a carrier, is as good as lost.
    pub fn send(&self, to: Ipv4Addr) {
        drop(self.socket.send_to(&echo::request(self.token, 0), (to, 0)));
    }

    /// The addresses that have replied since the last call.
    pub fn take_replies(&self) -> BTreeSet<Ipv4Addr> {
        let mut packet = [0; echo::REPLY_BYTES];
        let mut sources = BTreeSet::new();
        for _ in 0..MAX_REPLIES {
            let Ok(length) = self.socket.recv(&mut packet) else {
                break;
            };
            if echo::reply_token(&packet[..length]) == Some(self.token) {
                sources.extend(
                    packet[SOURCE_OFFSET..].first_chunk::<4>().copied().map(Ipv4Addr::from),
                );
            }
        }
        sources
    }
}

/// A classic BPF program that accepts only echo replies with the token's identifier. A raw socket
/// gets all of the machine's ICMP packets, which could otherwise fill its buffer between two reads.
fn only_replies(token: Token) -> [SockFilter; 7] {
    const LOAD_HEADER_LENGTH: u16 = 0xb1;
    const LOAD_BYTE_AFTER_HEADER: u16 = 0x50;
    const LOAD_HALF_WORD_AFTER_HEADER: u16 = 0x48;
    const JUMP_IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    let identifier = u16::from_be_bytes([token[0], token[1]]);
    [
        SockFilter::new(LOAD_HEADER_LENGTH, 0, 0, 0),
        SockFilter::new(LOAD_BYTE_AFTER_HEADER, 0, 0, 0),
        SockFilter::new(JUMP_IF_EQUAL, 0, 3, echo::ECHO_REPLY.into()),
        SockFilter::new(LOAD_HALF_WORD_AFTER_HEADER, 0, 0, 4),
        SockFilter::new(JUMP_IF_EQUAL, 0, 1, identifier.into()),
        SockFilter::new(RETURN, 0, 0, u32::MAX),
        SockFilter::new(RETURN, 0, 0, 0),
    ]
}

/// Deletes the flows that Services have led to these pods and that never got a reply. Otherwise a
/// repeated SYN, and any new connection that reuses the client's port within two minutes, would go
/// to the same pod. Established connections are left alone.
pub async fn forget_unanswered_flows(pods: Cidr, ipv6_pods: Option<Cidr<Ipv6Addr>>) {
    forget_unanswered(pods).await;
    if let Some(pods) = ipv6_pods {
        forget_unanswered(pods).await;
    }
}

async fn forget_unanswered<A: Address>(pods: Cidr<A>) {
    let forget = move || {
        sweep::forget::<A>(|flow| {
            !flow.has_reply
                && flow.destination != flow.endpoint
                && contains(pods, flow.endpoint.ip())
        })
    };
    sweep::blocking(forget).await;
}
