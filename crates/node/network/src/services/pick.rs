//! Chains that choose one of N endpoints at random. All services with the same number of endpoints share them.

use std::fmt;
use std::net::Ipv4Addr;

use crate::{Address, Cidr};

/// Bit of the packet mark that asks for masquerading.
pub const MARK: &str = "0x00200000";
/// All the others.
pub const MARK_INVERSE: &str = "0xffdfffff";
/// Marks from here on contain the number of the chosen endpoint. The mark is removed when the packet leaves.
pub const PICKED: u32 = 0x0040_0000;
/// The same among the endpoints of this node.
pub const PICKED_HERE: u32 = 0x0050_0000;
/// The same with `MARK`.
pub const MASQUERADED: u32 = 0x0060_0000;

/// Where a service is found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place<A = Ipv4Addr> {
    /// At an address.
    Address(A),
    /// At a port of every node.
    Node,
}

impl<A: Address> Place<A> {
    /// Map from a way in to its chain.
    pub fn fronts(self) -> &'static str {
        match self {
            Place::Address(_) => "services",
            Place::Node => "node_ports",
        }
    }

    /// Map from a way in and a number to an endpoint.
    pub fn endpoints(self) -> &'static str {
        match self {
            Place::Address(_) => "endpoints",
            Place::Node => "node_endpoints",
        }
    }

    /// Map of the ways that lead nowhere.
    pub fn refusals(self) -> &'static str {
        match self {
            Place::Address(_) => "refused",
            Place::Node => "refused_node_ports",
        }
    }
}

/// A chain that picks an endpoint; it is named after what it does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pick {
    on_node: bool,
    how: How,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum How {
    Any(usize),
    Masqueraded(usize),
    ByOrigin(usize, usize),
}

impl Pick {
    fn new<A: Address>(place: &Place<A>, n: usize, how: How) -> Option<Self> {
        let on_node = *place == Place::Node;
        (n > 0).then_some(Self { on_node, how })
    }

    /// Any of `n`; none when there is none.
    pub fn any<A: Address>(place: &Place<A>, n: usize) -> Option<Self> {
        Self::new(place, n, How::Any(n))
    }

    /// Any of `n`, which see the node as their client: only so the answer finds its way back through it.
    pub fn masqueraded<A: Address>(place: &Place<A>, n: usize) -> Option<Self> {
        Self::new(place, n, How::Masqueraded(n))
    }

    /// Clients within the cluster get any of the `all` endpoints, like in upstream. Other clients, whose addresses are
    /// preserved, get one of the `here` endpoints on this node.
    pub fn by_origin<A: Address>(place: &Place<A>, all: usize, here: usize) -> Option<Self> {
        Self::new(place, all, How::ByOrigin(all, here))
    }

    /// The chain that this one leads to.
    pub fn next(self) -> Option<Self> {
        let How::ByOrigin(n, _) = self.how else {
            return None;
        };
        let how = How::Any(n);
        Some(Self { how, ..self })
    }

    /// Its rules.
    pub fn rules<A: Address>(self, cluster_cidr: Cidr<A>) -> Vec<String> {
        let ip = A::WORD;
        let (key, map) = if self.on_node {
            (String::new(), "node_endpoints")
        } else {
            (format!("{ip} daddr . "), "endpoints")
        };
        // `nft` 1.0 takes no rule with a random number in a key once the map is there; a mark it does.
        let dnat = |n: usize, first: u32| {
            [
                format!("meta mark set numgen random mod {n} offset {first}"),
                format!(
                    "meta l4proto {{ tcp, udp, sctp }} dnat {ip} to {key}meta l4proto . th dport . meta mark map @{map}"
                ),
            ]
        };
        let next = self.next().map(|next| next.to_string()).unwrap_or_default();
        match self.how {
            How::Any(n) => dnat(n, PICKED).into(),
            How::Masqueraded(n) => dnat(n, MASQUERADED).into(),
            How::ByOrigin(_, here) => {
                let mut rules = vec![
                    format!("{ip} saddr {cluster_cidr} goto {next}"),
                    format!("fib saddr type local goto {next}"),
                ];
                if here > 0 {
                    rules.extend(dnat(here, PICKED_HERE));
                }
                rules
            }
        }
    }
}

impl fmt::Display for Pick {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = if self.on_node { "node_" } else { "" };
        match self.how {
            How::Any(n) => write!(formatter, "{place}any_{n}"),
            How::Masqueraded(n) => write!(formatter, "{place}masqueraded_{n}"),
            How::ByOrigin(all, here) => write!(formatter, "{place}by_origin_{all}_{here}"),
        }
    }
}
