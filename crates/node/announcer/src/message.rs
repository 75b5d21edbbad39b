//! The broadcast in which a node or a replica lists the addresses that it holds or bids for.
//!
//! ```text
//! "KTK" version:1 cluster:8 node:8 priority:1 wants_reply:1 count:1 (claim:1 length:1 address)*
//! draining:1*
//! ```
//!
//! The upper half of a claim's byte has the sender's [`Penalty`] for that address. Its flag
//! `is_draining` follows the addresses, as one byte for each, unless it is set for none. Further
//! bytes are ignored, so a later release can append fields.

use std::net::IpAddr;

use sha2::{Digest as _, Sha256};

const PREFIX: &[u8] = b"KTK\x01";
/// With this many IPv6 addresses, a message fits the smallest MTU that IPv6 allows.
const MAX_CLAIMS: usize = 64;
const CLAIM_MASK: u8 = 0x0f;
const DEGRADED: u8 = 0x10;
const STALE: u8 = 0x20;
const NO_ROUTE: u8 = 0x40;
const CUT_OFF: u8 = 0x80;

/// The id of a cluster or a node in messages.
pub fn id(name: &str) -> u64 {
    Sha256::digest(name).iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte))
}

/// Of two holders of an address, the one with the higher priority keeps it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// The node has just been paused or restarted, so it may have been replaced.
    Resumed = 0,
    /// The node has recently heard nobody, so clients have probably not reached it either.
    Isolated = 1,
    Connected = 2,
    Replica = 3,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    /// The sender will take the address unless somebody objects.
    Bid = 0,
    /// A bid from the last holder's machine, where connections would survive.
    LocalBid = 1,
    Holding = 2,
    /// The sender still has the address, and waits for a successor.
    Leaving = 3,
    /// The sender has given way to another holder, which should announce the address again.
    Yielded = 4,
}

/// Why a node is a poor holder of an address. The node with the smaller penalty is preferred. The
/// order is derived, so the fields are listed from the worst to the mildest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Penalty {
    pub is_cut_off: bool,
    pub is_stale: bool,
    pub is_degraded: bool,
    /// Without a default route, the node can only answer clients on its own links.
    pub lacks_route: bool,
    pub is_draining: bool,
}

impl Penalty {
    pub const NONE: Self = Self::from_bits(0);

    fn bits(self) -> u8 {
        (u8::from(self.is_cut_off) * CUT_OFF)
            | (u8::from(self.is_stale) * STALE)
            | (u8::from(self.is_degraded) * DEGRADED)
            | (u8::from(self.lacks_route) * NO_ROUTE)
    }

    const fn from_bits(bits: u8) -> Self {
        Self {
            is_cut_off: bits & CUT_OFF != 0,
            is_stale: bits & STALE != 0,
            is_degraded: bits & DEGRADED != 0,
            lacks_route: bits & NO_ROUTE != 0,
            is_draining: false,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    pub cluster: u64,
    pub node: u64,
    pub priority: Priority,
    /// The sender has not heard another machine for a while.
    pub wants_reply: bool,
    pub claims: Vec<(IpAddr, Claim, Penalty)>,
}

impl Message {
    /// Returns one or more payloads, each of which is a message by itself.
    pub fn encode(&self) -> Vec<Vec<u8>> {
        let encode = |claims: &[(IpAddr, Claim, Penalty)]| {
            let flags = [self.priority as u8, self.wants_reply.into(), claims.len() as u8];
            let mut bytes =
                [PREFIX, &self.cluster.to_be_bytes(), &self.node.to_be_bytes(), &flags].concat();
            for (address, claim, penalty) in claims {
                let octets = match address {
                    IpAddr::V4(ip) => &ip.octets()[..],
                    IpAddr::V6(ip) => &ip.octets()[..],
                };
                bytes.extend([*claim as u8 | penalty.bits(), octets.len() as u8]);
                bytes.extend(octets);
            }
            if claims.iter().any(|(.., penalty)| penalty.is_draining) {
                bytes.extend(claims.iter().map(|(.., penalty)| u8::from(penalty.is_draining)));
            }
            bytes
        };
        if self.claims.is_empty() {
            return vec![encode(&[])];
        }
        self.claims.chunks(MAX_CLAIMS).map(encode).collect()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        use Claim::{Bid, Holding, Leaving, LocalBid, Yielded};
        use Priority::{Connected, Isolated, Replica, Resumed};
        let (cluster, rest) = bytes.strip_prefix(PREFIX)?.split_first_chunk()?;
        let (node, rest) = rest.split_first_chunk()?;
        let (&[priority, wants_reply, count], mut rest) = rest.split_first_chunk()?;
        let mut claims = Vec::new();
        for _ in 0..count {
            let (&[bits, length], tail) = rest.split_first_chunk()?;
            let (octets, tail) = tail.split_at_checked(length.into())?;
            let address = match <[u8; 4]>::try_from(octets) {
                Ok(octets) => IpAddr::from(octets),
                Err(_) => IpAddr::from(<[u8; 16]>::try_from(octets).ok()?),
            };
            let claim =
                *[Bid, LocalBid, Holding, Leaving, Yielded].get(usize::from(bits & CLAIM_MASK))?;
            claims.push((address, claim, Penalty::from_bits(bits)));
            rest = tail;
        }
        // If the flags are absent, these bytes may be the padding of a short frame, which is all
        // zeros.
        let draining = rest.get(..claims.len()).unwrap_or_default();
        for ((.., penalty), byte) in claims.iter_mut().zip(draining) {
            penalty.is_draining = *byte == 1;
        }
        Some(Self {
            cluster: u64::from_be_bytes(*cluster),
            node: u64::from_be_bytes(*node),
            priority: *[Resumed, Isolated, Connected, Replica].get(usize::from(priority))?,
            wants_reply: wants_reply != 0,
            claims,
        })
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::fuzz;

    use super::*;

    fn message(claims: Vec<(IpAddr, Claim, Penalty)>) -> Message {
        Message { cluster: 1, node: 2, priority: Priority::Connected, wants_reply: true, claims }
    }

    #[test]
    fn format_is_stable_and_damaged_messages_are_refused() {
        let bytes = b"KTK\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\x02\x01\x01\x23\x04\x0a\0\0\x09";
        let stale = Penalty { is_stale: true, ..Penalty::NONE };
        let message = message(vec![([10, 0, 0, 9].into(), Claim::Leaving, stale)]);
        assert_eq!(message.encode(), [bytes]);
        assert_eq!(Message::decode(&[&bytes[..], &[0; 20]].concat()), Some(message));
        for length in 0..bytes.len() {
            assert_eq!(Message::decode(&bytes[..length]), None);
        }
        // The version, the priority, the count, the claim and the length.
        for at in [3, 20, 22, 23, 24] {
            let mut damaged = *bytes;
            damaged[at] = 0xff;
            assert_eq!(Message::decode(&damaged), None, "{at}");
        }
        assert_eq!(id("abc"), 0xba78_16bf_8f01_cfea);
    }

    #[test]
    fn newer_penalties_use_only_what_earlier_releases_ignore() {
        let encode = |penalty: Penalty| {
            let message = message(vec![([10, 0, 0, 9].into(), Claim::Holding, penalty)]);
            let bytes = message.encode().concat();
            assert_eq!(Message::decode(&bytes), Some(message));
            bytes
        };
        let mut expected = encode(Penalty::NONE);
        expected[23] |= 0xc0;
        expected.push(1);
        let all =
            Penalty { is_cut_off: true, lacks_route: true, is_draining: true, ..Penalty::NONE };
        assert_eq!(encode(all), expected);
    }

    #[test]
    fn many_addresses_are_split_into_small_messages() {
        let draining = Penalty { is_draining: true, ..Penalty::NONE };
        let claims: Vec<_> =
            (0..200).map(|n| (IpAddr::from([n; 16]), Claim::Holding, draining)).collect();
        let parts = message(claims.clone()).encode();
        assert!(parts.iter().all(|part| part.len() <= 1280));
        let decoded = parts.iter().flat_map(|part| Message::decode(part).unwrap().claims);
        assert_eq!(decoded.collect::<Vec<_>>(), claims);
    }

    #[test]
    fn mutated_messages_round_trip() {
        let claims = vec![
            (IpAddr::from([10, 0, 0, 9]), Claim::Bid, Penalty::NONE),
            (IpAddr::from([7_u8; 16]), Claim::Yielded, Penalty::from_bits(STALE)),
        ];
        fuzz::run(&message(claims).encode(), fuzz::BYTES, 20_000, |input| {
            let Some(decoded) = Message::decode(input).filter(|it| it.claims.len() <= MAX_CLAIMS)
            else {
                return;
            };
            let encoded = decoded.encode().concat();
            assert!(encoded.len() <= input.len());
            assert_eq!(Message::decode(&encoded), Some(decoded));
        });
    }
}
