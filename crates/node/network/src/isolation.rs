//! Translates NetworkPolicies into nftables rules.
//!
//! There are three levels of chains: the chain of an isolated pod jumps to a chain for each policy,
//! which jumps to a chain for each rule. A rule's chain returns if the peer does not match, and
//! then accepts the rule's ports. Its size is therefore the sum of peers and ports, not their
//! product.
//!
//! The rules apply after Service addresses have been translated, and only to packets that open a
//! connection, so existing connections are not interrupted. A pod can always be reached from its
//! own node, and can always reach itself and the node's DNS.
//!
//! The Ingress proxy needs special handling:
//!
//! - The proxy of another node has the same source address as that node's masqueraded traffic. As
//!   in RFC 5082, the proxy is recognized by sending with a TTL of 255, which no forwarded packet
//!   has.
//! - Any namespace can point this node's proxy at any address. The proxy therefore only counts as
//!   the node when it connects to a Service's own pods. Its other sockets are marked with
//!   [`PROXY_PRIORITY`], and policies apply to them.

mod ranges;
#[cfg(test)]
mod tests;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use kontiki_apimachinery::network_policy::{Peers, Policy, Port, PortNumbers, Rule};

use self::ranges::Ranges;
use crate::services::rules::Rules;
use crate::{Address, Protocol, Warning, short_hash};

/// The maximum number of addresses and ports that one policy may put into the kernel.
const MAX_ENTRIES: usize = 500_000;
/// How many entries one rule counts as. A rule's chain costs the kernel much more than an address.
const ENTRIES_PER_RULE: usize = 32;
/// Lists of up to this length are written without a set. The kernel's time for creating a set grows
/// with the number of sets.
const MAX_INLINE: usize = 16;
/// The set of the addresses from which the proxies of other nodes connect. All policies share it.
const PROXIES: &str = "proxies";
/// The TTL that packets from another node's proxy have when this node forwards them.
const PROXY_TTL: u8 = u8::MAX - 1;
/// The `SO_PRIORITY` that marks the local sockets to which policies apply.
///
/// A packet mark cannot be used, because choosing a Service's endpoint overwrites the mark. The
/// value does not affect queueing, because its low bits mean best effort. Pods cannot forge it,
/// because the kernel clears the priority of packets that leave a pod.
pub const PROXY_PRIORITY: i32 = 0x6b74_0000;

/// [`PROXY_PRIORITY`] in the syntax of nftables.
pub(crate) fn proxy_class() -> String {
    format!("{:x}:0", PROXY_PRIORITY >> 16)
}

#[derive(Debug, Clone, PartialEq)]
pub struct Isolation {
    /// `NAMESPACE/NAME`.
    pub name: String,
    pub policy: Policy,
    /// The uid and the named ports of each selected pod.
    pub pods: Vec<(String, NamedPorts)>,
    /// The indexes of the ingress rules whose peers include the Ingress proxy.
    pub proxy_rules: BTreeSet<usize>,
    /// Why the control plane has sent the policy without its rules.
    pub set_aside: Option<String>,
}

/// The protocol, name and number of each port.
pub type NamedPorts = Arc<[(String, String, u16)]>;

/// The rules of all policies, in parts, so that one policy can be left out.
#[derive(Debug, Default)]
pub struct PolicyRules {
    /// Isolates the pods, and allows nothing.
    pub base: Rules,
    /// The rules that allow each policy's traffic, by policy name. These rules replace empty chains
    /// of `base`.
    pub allowed: BTreeMap<String, Rules>,
    /// The policies that are missing from `allowed`.
    pub warnings: Vec<Warning>,
}

impl PolicyRules {
    /// The rules for the kernel. A policy that is not included still isolates its pods.
    pub fn merge(self, is_included: impl Fn(&str) -> bool) -> Rules {
        let mut rules = self.base;
        for (name, allowed) in self.allowed {
            if is_included(&name) {
                rules.extend(allowed);
            }
        }
        rules
    }
}

/// Looks up the addresses that policies refer to, in one address family.
pub struct Addresses<'a, A> {
    /// The address of a local pod, by uid. A pod without an address has no traffic yet.
    pub pod: &'a dyn Fn(&str) -> Option<A>,
    /// Translates the IPv4 address by which policies identify a peer.
    pub peer: &'a dyn Fn(Ipv4Addr) -> Option<A>,
    /// Pairs of each other node's address and its source address in tunnels, sorted. The second is
    /// an IPv4 address, as for peers.
    ///
    /// The Ingress proxy, NodePorts and pods on the host network connect from the tunnel address,
    /// so an `ipBlock` that allows a node has to allow that address too. This node is listed with
    /// the address of its bridge, from which the local proxy connects.
    pub tunnels: Vec<(A, Ipv4Addr)>,
    /// Whether packets from other nodes reach pods without passing a router, except inside a
    /// tunnel. That is unknown with CNI plugins.
    pub are_nodes_adjacent: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    In,
    Out,
}

impl Direction {
    const fn as_str(self) -> &'static str {
        match self {
            Direction::In => "in",
            Direction::Out => "out",
        }
    }

    /// The packet field with the peer's address.
    const fn peer(self) -> &'static str {
        match self {
            Direction::In => "saddr",
            Direction::Out => "daddr",
        }
    }
}

/// The rules of all policies for one address family.
pub fn rules<A: Address>(all: &[Isolation], addresses: &Addresses<'_, A>) -> PolicyRules {
    let mut rules = PolicyRules::default();
    let mut by_pod: BTreeMap<(&'static str, A), Vec<String>> = BTreeMap::new();
    for isolation in all {
        let pods: Vec<_> = isolation
            .pods
            .iter()
            .filter_map(|(uid, ports)| Some(((addresses.pod)(uid)?, ports)))
            .collect();
        let mut builder = Builder {
            addresses,
            pods: &pods,
            proxy_rules: &isolation.proxy_rules,
            named_ports: &OnceCell::new(),
            rules: Rules::default(),
            n_entries: 0,
        };
        let mut outcome = Ok(());
        for (direction, desired) in
            [(Direction::In, &isolation.policy.ingress), (Direction::Out, &isolation.policy.egress)]
        {
            let Some(desired) = desired else { continue };
            let id = format!("{}/{}", isolation.name, direction.as_str());
            let chain = format!("policy_{}", short_hash(&id, 12));
            for (ip, _) in &pods {
                let key = (direction.as_str(), *ip);
                by_pod.entry(key).or_default().push(format!("jump {chain}"));
            }
            outcome = outcome.and_then(|()| builder.add_chain(&chain, direction, desired));
            rules.base.chains.insert(chain, Vec::new());
        }
        let name = &isolation.name;
        match (&isolation.set_aside, outcome) {
            (Some(cause), _) => rules.warnings.push(Warning::policy_set_aside(name, cause)),
            (None, Err(cause)) => rules.warnings.push(Warning::policy_set_aside(name, &cause)),
            (None, Ok(())) => drop(rules.allowed.insert(name.clone(), builder.rules)),
        }
    }
    if all.iter().any(|it| !it.proxy_rules.is_empty()) {
        add_proxies(&mut rules.base, addresses);
    }
    for ((direction, ip), mut lines) in by_pod {
        lines.push("drop".to_owned());
        let chain = format!("{direction}_{}", ip.dashed().replace('-', "_"));
        let key = (format!("isolated_{direction}").into(), ip.to_string());
        rules.base.elements.insert(key, format!("goto {chain}"));
        rules.base.chains.insert(chain, lines);
    }
    rules
}

fn add_proxies<A: Address>(rules: &mut Rules, addresses: &Addresses<'_, A>) {
    rules.sets.insert(PROXIES.to_owned(), format!("{{ type {}; }}", A::TYPE));
    for &(node, tunnel) in &addresses.tunnels {
        for ip in [node].into_iter().chain((addresses.peer)(tunnel)) {
            rules.elements.insert((PROXIES.into(), ip.to_string()), String::new());
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the rules expand to more than {MAX_ENTRIES} addresses and ports. Use fewer rules.")]
struct TooLarge;

/// The addresses and numbers of the pods' named ports, by protocol and name.
type PortsByName<'a, A> = BTreeMap<(&'a str, &'a str), Vec<(A, u16)>>;

/// Builds the rules that one policy allows.
struct Builder<'a, 'p, A> {
    addresses: &'a Addresses<'a, A>,
    pods: &'a [(A, &'p NamedPorts)],
    proxy_rules: &'a BTreeSet<usize>,
    named_ports: &'a OnceCell<PortsByName<'p, A>>,
    rules: Rules,
    n_entries: usize,
}

impl<'a, 'p, A: Address> Builder<'a, 'p, A> {
    /// Counts entries before they are built.
    fn reserve(&mut self, n_entries: usize) -> Result<(), TooLarge> {
        self.n_entries += n_entries;
        if self.n_entries > MAX_ENTRIES {
            return Err(TooLarge);
        }
        Ok(())
    }

    fn add_chain(
        &mut self,
        name: &str,
        direction: Direction,
        desired: &[Rule],
    ) -> Result<(), TooLarge> {
        self.reserve(desired.len() * ENTRIES_PER_RULE)?;
        let mut jumps = Vec::new();
        for (idx, rule) in desired.iter().enumerate() {
            let chain = format!("{name}_{idx}");
            if direction == Direction::In && self.proxy_rules.contains(&idx) {
                self.reserve(ENTRIES_PER_RULE)?;
                jumps.push(self.add_rule(
                    format!("{chain}_proxy"),
                    self.other_than_proxy(),
                    rule,
                )?);
            }
            let mut lines = Vec::new();
            if let Some(peers) = &rule.peers {
                let conditions = self.other_peers(&format!("peers_{chain}"), direction, peers)?;
                if conditions.is_empty() {
                    continue;
                }
                lines.push(format!("{} return", conditions.join(" ")));
            }
            jumps.push(self.add_rule(chain, lines, rule)?);
        }
        self.rules.chains.insert(name.to_owned(), jumps);
        Ok(())
    }

    /// Adds a chain that accepts a rule's ports after `lines`. Returns the jump to it.
    fn add_rule(
        &mut self,
        chain: String,
        mut lines: Vec<String>,
        rule: &Rule,
    ) -> Result<String, TooLarge> {
        match &rule.ports {
            Some(ports) => lines.extend(self.ports(ports)?),
            None => lines.push("accept".to_owned()),
        }
        let jump = format!("jump {chain}");
        self.rules.chains.insert(chain, lines);
        Ok(jump)
    }

    /// The nftables lines that leave the chain unless the packet comes from the proxy of some node.
    fn other_than_proxy(&self) -> Vec<String> {
        let ip = A::NFT_FAMILY;
        let is_remote = format!("meta priority != {}", proxy_class());
        let mut lines = vec![format!("{is_remote} {ip} saddr != @{PROXIES} return")];
        if self.addresses.are_nodes_adjacent {
            let ttl = if A::BITS == 32 { "ttl" } else { "hoplimit" };
            lines.push(format!("{is_remote} {ip} {ttl} != {PROXY_TTL} return"));
        }
        lines
    }

    /// The conditions that together match a packet whose peer is not in `peers`; empty if `peers`
    /// has no addresses. Pod addresses go into a set, which can be updated without touching the
    /// chain.
    fn other_peers(
        &mut self,
        set: &str,
        direction: Direction,
        peers: &Peers,
    ) -> Result<Vec<String>, TooLarge> {
        let blocks = Ranges::of_blocks::<A>(&peers.blocks);
        let addresses = self.addresses;
        let mut pods = peers.pods.clone();
        if direction == Direction::In {
            let nodes = blocks.select(&addresses.tunnels, |(ip, _)| ip.number());
            pods.extend(nodes.map(|(_, source)| source));
        }
        self.reserve(pods.len() + blocks.len())?;
        let mut values = alternatives(blocks.texts(|number| A::from_number(number).to_string()));
        if !pods.is_empty() {
            let declaration = format!("{{ type {}; }}", A::TYPE);
            self.rules.sets.insert(set.to_owned(), declaration);
            for ip in pods.into_iter().filter_map(addresses.peer) {
                let key = (set.to_owned().into(), ip.to_string());
                self.rules.elements.insert(key, String::new());
            }
            values.push(format!("@{set}"));
        }
        let ip = A::NFT_FAMILY;
        let field = direction.peer();
        let condition = |value| format!("{ip} {field} != {value}");
        Ok(values.into_iter().map(condition).collect())
    }

    /// The lines that accept a rule's ports.
    fn ports(&mut self, ports: &[Port]) -> Result<Vec<String>, TooLarge> {
        self.reserve(ports.len())?;
        let mut lines = Vec::new();
        for protocol in [Protocol::Tcp, Protocol::Udp, Protocol::Sctp] {
            let keyword = protocol.as_str();
            let mut is_any = false;
            let mut numbers = Vec::new();
            let mut endpoints = BTreeSet::new();
            for port in ports {
                match &port.to {
                    _ if !port.protocol.eq_ignore_ascii_case(keyword) => {}
                    PortNumbers::Any => is_any = true,
                    PortNumbers::Range(first, last) => {
                        numbers.push((u128::from(*first), u128::from(*first.max(last))));
                    }
                    PortNumbers::Named(name) => {
                        let named = self.named_ports().get(&(&*port.protocol, &**name));
                        self.reserve(named.map_or(0, Vec::len))?;
                        endpoints.extend(named.into_iter().flatten().copied());
                    }
                    PortNumbers::At(at) => {
                        self.reserve(at.len())?;
                        let peer = self.addresses.peer;
                        let translate = |&(ip, port): &(Ipv4Addr, u16)| Some((peer(ip)?, port));
                        endpoints.extend(at.iter().filter_map(translate));
                    }
                }
            }
            if is_any {
                lines.push(format!("meta l4proto {keyword} accept"));
                continue;
            }
            let numbers = alternatives(Ranges::new(numbers).texts(|number| number.to_string()));
            lines.extend(numbers.iter().map(|it| format!("{keyword} dport {it} accept")));
            lines.extend(accept_endpoints(keyword, &endpoints));
        }
        Ok(lines)
    }

    fn named_ports(&self) -> &'a PortsByName<'p, A> {
        self.named_ports.get_or_init(|| {
            let mut by_name = PortsByName::new();
            for &(ip, ports) in self.pods {
                for (protocol, name, number) in ports.iter() {
                    let endpoints = by_name.entry((&**protocol, &**name)).or_default();
                    // If two containers use a name, the first one counts.
                    if endpoints.last().is_none_or(|(last, _)| *last != ip) {
                        endpoints.push((ip, *number));
                    }
                }
            }
            by_name
        })
    }
}

/// Returns a short list of values unchanged, and combines a long list into one nftables set.
fn alternatives(values: Vec<String>) -> Vec<String> {
    if values.len() <= MAX_INLINE {
        return values;
    }
    vec![format!("{{ {} }}", values.join(", "))]
}

fn accept_endpoints<A: Address>(protocol: &str, endpoints: &BTreeSet<(A, u16)>) -> Vec<String> {
    let ip = A::NFT_FAMILY;
    if endpoints.len() <= MAX_INLINE {
        let line =
            |(to, port): &(A, u16)| format!("{ip} daddr {to} {protocol} dport {port} accept");
        return endpoints.iter().map(line).collect();
    }
    let pairs =
        endpoints.iter().map(|(to, port)| format!("{to} . {port}")).collect::<Vec<_>>().join(", ");
    vec![format!("{ip} daddr . {protocol} dport {{ {pairs} }} accept")]
}
