//! Chains that choose one of N endpoints at random. All services with the same number of endpoints
//! share them.

use std::fmt;
use std::net::Ipv4Addr;

use crate::{Address, Cidr};

/// Bit of the packet mark that asks for masquerading.
pub const MARK: &str = "0x00200000";
pub const MARK_INVERSE: &str = "0xffdfffff";
/// Marks from here on contain the number of the chosen endpoint. The mark is removed when the
/// packet leaves.
pub const PICKED: u32 = 0x0040_0000;
/// Like `PICKED`, for the endpoints on this node.
pub const PICKED_HERE: u32 = 0x0050_0000;
/// Like `PICKED`, combined with `MARK`.
pub const MASQUERADED: u32 = 0x0060_0000;

/// Where a Service's port is exposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrontendKind<A = Ipv4Addr> {
    Address(A),
    Node,
}

impl<A: Address> FrontendKind<A> {
    /// The map from a frontend to its chain.
    pub fn frontend_map(self) -> &'static str {
        match self {
            FrontendKind::Address(_) => "services",
            FrontendKind::Node => "node_ports",
        }
    }

    /// The map from a frontend and a slot number to an endpoint.
    pub fn endpoints(self) -> &'static str {
        match self {
            FrontendKind::Address(_) => "endpoints",
            FrontendKind::Node => "node_endpoints",
        }
    }

    /// The map of frontends without usable endpoints.
    pub fn refusals(self) -> &'static str {
        match self {
            FrontendKind::Address(_) => "refused",
            FrontendKind::Node => "refused_node_ports",
        }
    }
}

/// A chain that picks an endpoint. Its `Display` is the chain's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pick {
    on_node: bool,
    how: PickMode,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PickMode {
    Any(usize),
    Masqueraded(usize),
    ByOrigin(usize, usize),
}

impl Pick {
    fn new<A: Address>(kind: &FrontendKind<A>, n: usize, how: PickMode) -> Option<Self> {
        let on_node = *kind == FrontendKind::Node;
        (n > 0).then_some(Self { on_node, how })
    }

    /// Picks any of `n` endpoints. `None` if there are none.
    pub fn any<A: Address>(kind: &FrontendKind<A>, n: usize) -> Option<Self> {
        Self::new(kind, n, PickMode::Any(n))
    }

    /// Like `any`, with masquerading, so that replies return through this node.
    pub fn masqueraded<A: Address>(kind: &FrontendKind<A>, n: usize) -> Option<Self> {
        Self::new(kind, n, PickMode::Masqueraded(n))
    }

    /// Clients within the cluster get any of the `all` endpoints, like in upstream. Other clients,
    /// whose addresses are preserved, get one of the `here` endpoints on this node.
    pub fn by_origin<A: Address>(kind: &FrontendKind<A>, all: usize, here: usize) -> Option<Self> {
        Self::new(kind, all, PickMode::ByOrigin(all, here))
    }

    /// The chain that this one jumps to.
    pub fn next(self) -> Option<Self> {
        let PickMode::ByOrigin(n, _) = self.how else {
            return None;
        };
        let how = PickMode::Any(n);
        Some(Self { how, ..self })
    }

    pub fn rules<A: Address>(self, cluster_cidr: Cidr<A>) -> Vec<String> {
        let ip = A::NFT_FAMILY;
        let (key, map) = if self.on_node {
            (String::new(), "node_endpoints")
        } else {
            (format!("{ip} daddr . "), "endpoints")
        };
        // `nft` 1.0 rejects `numgen` in the key of an existing map, but accepts a mark.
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
            PickMode::Any(n) => dnat(n, PICKED).into(),
            PickMode::Masqueraded(n) => dnat(n, MASQUERADED).into(),
            PickMode::ByOrigin(_, here) => {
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
        let prefix = if self.on_node { "node_" } else { "" };
        match self.how {
            PickMode::Any(n) => write!(formatter, "{prefix}any_{n}"),
            PickMode::Masqueraded(n) => write!(formatter, "{prefix}masqueraded_{n}"),
            PickMode::ByOrigin(all, here) => write!(formatter, "{prefix}by_origin_{all}_{here}"),
        }
    }
}
