//! Ends TCP connections whose server is gone without having closed them.
//!
//! A client that only waits for data, like a watch, would never notice. Nobody can send it a reset
//! either, because that needs the right sequence number. But a stray SYN makes the client send an
//! ACK (RFC 5961, section 4.2). That ACK reaches the machine that now has the server's address,
//! which does not know the connection and answers with the reset.

use std::net::SocketAddrV4;
use std::os::fd::AsRawFd as _;

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn, sendto, socket,
};

use super::kernel;
use crate::Result;

const TCP: u8 = 6;
const TCP_HEADER_BYTES: u8 = 20;
/// With ACK set, conntrack treats the packet as invalid. A plain SYN would create an entry that
/// diverts the client's reply.
const SYN_ACK: u8 = 0x12;

/// Provokes the reset of connections, each given as server and client. Healthy connections are not
/// affected.
pub fn provoke(connections: impl IntoIterator<Item = (SocketAddrV4, SocketAddrV4)>) -> Result<()> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let raw = socket(AddressFamily::Inet, SockType::Raw, flags, SockProtocol::Raw)
        .map_err(|error| kernel("open a raw socket", &error))?;
    for (server, client) in connections {
        let packet = packet(server, client);
        let to = SockaddrIn::from(client);
        if let Err(error) = sendto(raw.as_raw_fd(), &packet, &to, MsgFlags::empty()) {
            tracing::debug!(%error, %client, "failed to reset a stale connection");
        }
    }
    Ok(())
}

/// An IPv4 packet with an empty segment. The kernel fills in the length, the id and the checksum of
/// the IP header (raw(7)).
fn packet(from: SocketAddrV4, to: SocketAddrV4) -> Vec<u8> {
    let addresses = [from.ip().octets(), to.ip().octets()].concat();
    let mut segment = [0; TCP_HEADER_BYTES as usize];
    segment[..2].copy_from_slice(&from.port().to_be_bytes());
    segment[2..4].copy_from_slice(&to.port().to_be_bytes());
    segment[12] = (TCP_HEADER_BYTES / 4) << 4;
    segment[13] = SYN_ACK;
    let pseudo_header = [0, TCP, 0, TCP_HEADER_BYTES];
    let checksum = checksum(&[&addresses[..], &pseudo_header, &segment].concat());
    segment[16..18].copy_from_slice(&checksum.to_be_bytes());
    let version_and_length = 0x45;
    let time_to_live = 64;
    let mut header = [0; 12];
    (header[0], header[8], header[9]) = (version_and_length, time_to_live, TCP);
    [&header[..], &addresses, &segment].concat()
}

/// The Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.as_chunks().0.iter().copied().map(u16::from_be_bytes);
    !words.fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_that_of_the_example_in_rfc_1071() {
        let bytes = [0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7];
        assert_eq!(checksum(&bytes), !0xddf2);
    }
}
