//! Deletes entries of the kernel's connection tracking. An entry keeps sending a client's packets to the same endpoint, even
//! after that endpoint is gone.

use netlink_sys::protocols::NETLINK_NETFILTER;
use netlink_sys::{Socket, SocketAddr};

use crate::{Address, Protocol, SocketAddress};

/// `NFNL_SUBSYS_CTNETLINK` with `IPCTNL_MSG_CT_GET` and `IPCTNL_MSG_CT_DELETE`.
const GET: u16 = 0x101;
const DELETE: u16 = 0x102;
const REQUEST: u16 = 0x1;
const DUMP: u16 = 0x300;
/// Types of messages that end a dump.
const ERROR: u16 = 2;
const DONE: u16 = 3;
/// Length of `nlmsghdr`, and of `nfgenmsg` behind it.
const HEAD: usize = 16;
const FAMILY: usize = 4;
/// The type of an attribute without its flags.
const TYPE: u16 = 0x3fff;
const TCP: u8 = 6;
const UDP: u8 = 17;
/// The kernel sends at most this much in one datagram.
const ANSWER_BYTES: usize = 32 * 1024;

pub struct Flow<A> {
    pub protocol: Protocol,
    pub client: SocketAddress<A>,
    /// The original destination, before DNAT.
    pub destination: SocketAddress<A>,
    /// The source of replies.
    pub endpoint: SocketAddress<A>,
}

/// Deletes the TCP and UDP flows for which `is_stale` returns true, and returns them.
pub fn forget<A: Address>(is_stale: impl Fn(&Flow<A>) -> bool) -> std::io::Result<Vec<Flow<A>>> {
    let mut socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    socket.send(&message::<A>(GET, REQUEST | DUMP, &[]), 0)?;
    let mut stale = Vec::new();
    let mut buffer = Vec::with_capacity(ANSWER_BYTES);
    'dump: loop {
        buffer.clear();
        socket.recv(&mut buffer, 0)?;
        for (kind, body) in parts(&buffer, HEAD, |head| (u32_at(head, 0), u16_at(head, 4))) {
            if kind == DONE || kind == ERROR {
                break 'dump;
            }
            let attributes = body.get(FAMILY..).unwrap_or_default();
            let (original, reply) = (attribute(attributes, 1), attribute(attributes, 2));
            let (Some(original), Some(reply)) = (original, reply) else {
                continue;
            };
            if let Some(flow) = flow(original, reply).filter(&is_stale) {
                stale.push((flow, nested(1, original)));
            }
        }
    }
    for (_, tuple) in &stale {
        // It does not matter if the entry has expired meanwhile.
        socket.send(&message::<A>(DELETE, REQUEST, tuple), 0)?;
    }
    Ok(stale.into_iter().map(|(flow, _)| flow).collect())
}

fn message<A: Address>(kind: u16, flags: u16, attributes: &[u8]) -> Vec<u8> {
    let length = (HEAD + FAMILY + attributes.len()) as u32;
    let mut message = Vec::with_capacity(length as usize);
    message.extend(length.to_ne_bytes());
    message.extend(kind.to_ne_bytes());
    message.extend(flags.to_ne_bytes());
    // Sequence number and port id, then the family, version and resource id.
    message.extend([0; 8]);
    message.extend([A::FAMILY, 0, 0, 0]);
    message.extend(attributes);
    message
}

fn nested(kind: u16, body: &[u8]) -> Vec<u8> {
    let length = (4 + body.len()) as u16;
    let head = [length.to_ne_bytes(), (kind | 0x8000).to_ne_bytes()].concat();
    [head.as_slice(), body].concat()
}

/// Splits netlink messages or attributes, which start with a length and a type and are padded to four bytes.
fn parts(
    bytes: &[u8],
    head: usize,
    read: impl Fn(&[u8]) -> (usize, u16),
) -> impl Iterator<Item = (u16, &[u8])> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        if rest.len() < head {
            return None;
        }
        let (length, kind) = read(rest);
        let body = rest.get(head..length)?;
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, body))
    })
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_ne_bytes([bytes[at], bytes[at + 1]])
}

fn u32_at(bytes: &[u8], at: usize) -> usize {
    u32::from_ne_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]) as usize
}

fn attribute(bytes: &[u8], attribute_type: u16) -> Option<&[u8]> {
    let read = |head: &[u8]| (usize::from(u16_at(head, 0)), u16_at(head, 2) & TYPE);
    parts(bytes, 4, read).find_map(|(kind, body)| (kind == attribute_type).then_some(body))
}

/// Parses a flow from its original and reply tuples.
fn flow<A: Address>(original: &[u8], reply: &[u8]) -> Option<Flow<A>> {
    let (source, destination) = A::TRACKED;
    let protocol = match attribute(attribute(original, 2)?, 1)? {
        [TCP] => Protocol::Tcp,
        [UDP] => Protocol::Udp,
        _ => return None,
    };
    Some(Flow {
        protocol,
        client: end(original, source, 2)?,
        destination: end(original, destination, 3)?,
        endpoint: end(reply, source, 2)?,
    })
}

/// Parses the address and port with these attribute types from a tuple.
fn end<A: Address>(tuple: &[u8], ip: u16, port: u16) -> Option<SocketAddress<A>> {
    let (addresses, protocol) = (attribute(tuple, 1)?, attribute(tuple, 2)?);
    let port: [u8; 2] = attribute(protocol, port)?.try_into().ok()?;
    Some(SocketAddress {
        ip: A::from_bytes(attribute(addresses, ip)?)?,
        port: u16::from_be_bytes(port),
    })
}
