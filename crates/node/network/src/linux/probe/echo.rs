//! ICMP echoes (RFC 792) over a raw socket, many at a time.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::time::Duration;

use futures::future::join_all;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_base::retry::Policy;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockProtocol, SockType, SockaddrIn, bind, setsockopt, socket, sockopt,
};
use parking_lot::Mutex;
use tokio::net::UdpSocket;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// A target counts as unreachable when this many echoes in a row stay unanswered.
const ATTEMPTS: u32 = 3;
/// The time between two attempts. A late reply to an earlier one still counts.
const REPLY_TIMEOUT: Duration = Duration::from_millis(700);
/// Room for the replies to a round of jumbo frames, and for the requests of other nodes, which a
/// raw socket receives too.
const RECEIVE_BUFFER_BYTES: usize = 1 << 20;
const IP_HEADER_BYTES: usize = 20;
const ICMP_HEADER_BYTES: usize = 8;
/// The longest IP header, the ICMP header and a token. The rest of a reply is not read.
pub const REPLY_BYTES: usize = 60 + ICMP_HEADER_BYTES + size_of::<Token>();
const ECHO_REQUEST: u8 = 8;
pub const ECHO_REPLY: u8 = 0;

/// Random bytes at the start of the payload, by which a reply is recognized.
pub type Token = [u8; 8];

/// Opens a raw ICMP socket with a source address, in the network namespace of the calling thread.
pub fn open(source: Ipv4Addr) -> io::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let family = AddressFamily::Inet;
    let protocol = SockProtocol::Icmp;
    let raw = socket(family, SockType::Raw, flags, protocol)?;
    setsockopt(&raw, sockopt::RcvBuf, &RECEIVE_BUFFER_BYTES)?;
    let source = SockaddrIn::from(SocketAddrV4::new(source, 0));
    bind(raw.as_raw_fd(), &source)?;
    Ok(raw)
}

pub struct EchoSocket {
    /// A raw socket sends and receives datagrams with the same calls as a UDP socket.
    socket: UdpSocket,
    waiting: Mutex<BTreeMap<Token, oneshot::Sender<()>>>,
}

impl EchoSocket {
    pub fn new(raw: OwnedFd) -> io::Result<Self> {
        Ok(Self { socket: UdpSocket::from_std(raw.into())?, waiting: Mutex::default() })
    }

    /// Whether each target answers IP packets of the size that `size_bytes` gives for it.
    pub async fn ping(&self, all: &[Ipv4Addr], size_bytes: impl Fn(Ipv4Addr) -> u16) -> Vec<bool> {
        join_all(all.iter().map(|to| self.exchange(*to, || size_bytes(*to)))).await
    }

    pub async fn reaches(&self, to: Ipv4Addr, size_bytes: u16) -> bool {
        self.exchange(to, || size_bytes).await
    }

    async fn exchange(&self, to: Ipv4Addr, size_bytes: impl Fn() -> u16) -> bool {
        let token = SystemRandom.bits().to_be_bytes();
        let (sender, mut replied) = oneshot::channel();
        self.waiting.lock().insert(token, sender);
        let mut attempts = Policy::attempts(ATTEMPTS).start();
        while attempts.next().await {
            let attempt = async {
                // A packet that cannot be sent, for lack of a route or because of a firewall, is as
                // good as lost.
                let packet = request(token, size_bytes());
                drop(self.socket.send_to(&packet, (to, 0)).await);
                tokio::select! {
                    biased;
                    _ = &mut replied => {}
                    () = self.receive() => {}
                }
            };
            if timeout(REPLY_TIMEOUT, attempt).await.is_ok() {
                return true;
            }
        }
        // Another exchange may have read this one's reply at the last moment.
        self.waiting.lock().remove(&token).is_none()
    }

    /// Hands replies to the exchanges that wait for them. It never returns.
    async fn receive(&self) {
        let mut packet = [0; REPLY_BYTES];
        loop {
            let Ok(length) = self.socket.recv(&mut packet).await else {
                return std::future::pending().await;
            };
            let token = reply_token(&packet[..length]);
            if let Some(sender) = token.and_then(|token| self.waiting.lock().remove(&token)) {
                let _ = sender.send(());
            }
        }
    }
}

/// An echo request that fills an IP packet of `size_bytes`.
pub fn request(token: Token, size_bytes: u16) -> Vec<u8> {
    // The identifier is random too, so that connection tracking never takes an echo for part of an
    // old exchange.
    let mut message = [&[ECHO_REQUEST, 0, 0, 0], &token[..4], &token[..]].concat();
    // The padding is zero and adds nothing to the checksum (RFC 1071).
    let words = message.as_chunks().0.iter().copied();
    let sum = words.map(u16::from_be_bytes).fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    message[2..4].copy_from_slice(&(!sum).to_be_bytes());
    let length = usize::from(size_bytes).saturating_sub(IP_HEADER_BYTES);
    message.resize(length.max(message.len()), 0);
    message
}

/// The token of an IP packet, if it is an echo reply.
pub fn reply_token(packet: &[u8]) -> Option<Token> {
    let header_bytes = usize::from(packet.first()? & 0x0f) * 4;
    let (header, payload) = packet.get(header_bytes..)?.split_first_chunk::<ICMP_HEADER_BYTES>()?;
    if header[0] == ECHO_REPLY { payload.first_chunk().copied() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_echo_replies_have_a_token() {
        let token = *b"12345678";
        let message = request(token, 1500);
        let mut packet = [&[0x45; IP_HEADER_BYTES][..], &message].concat();
        assert_eq!(packet.len(), 1500);
        assert_eq!(reply_token(&packet), None, "another node's request");
        packet[IP_HEADER_BYTES] = ECHO_REPLY;
        assert_eq!(reply_token(&packet), Some(token));
        for length in 0..36 {
            assert_eq!(reply_token(&packet[..length]), None);
        }
    }
}
