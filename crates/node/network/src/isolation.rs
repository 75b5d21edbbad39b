//! Translates NetworkPolicies into nftables rules: one chain for each policy and direction, and one for each isolated pod,
//! which jumps to those.
//!
//! The rules apply after the translation of service addresses, and only to packets that open a connection, so existing
//! connections are not interrupted. A pod can always be reached from its own node, and can always reach itself and the node's
//! DNS.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::IpNet;
use kontiki_apimachinery::network_policy::{Peers, Policy, Port, PortNumbers, Rule};

use crate::services::rules::Rules;
use crate::{Address, short_hash};

#[derive(Debug, Clone, PartialEq)]
pub struct Isolation {
    pub name: String,
    pub policy: Policy,
    /// The uid and the named ports of each selected pod.
    pub pods: Vec<(String, NamedPorts)>,
}

pub type NamedPorts = Vec<(String, String, u16)>;
/// Finds the addresses and numbers of a named port, by protocol and name.
type Named<'a, A> = &'a dyn Fn(&str, &str) -> Vec<(A, u16)>;

#[derive(Clone, Copy)]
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

/// The rules of all policies for one address family. `address` looks up a local pod by uid; a pod without an address has no
/// traffic yet. Policies identify peers by IPv4 address, which `peer` translates to the family `A`.
pub fn rules<A: Address>(
    all: &[Isolation],
    address: impl Fn(&str) -> Option<A>,
    peer: impl Fn(Ipv4Addr) -> Option<A>,
) -> Rules {
    let mut rules = Rules::default();
    let mut by_pod: BTreeMap<(&'static str, A), Vec<String>> = BTreeMap::new();
    for isolation in all {
        let pods: Vec<_> = isolation
            .pods
            .iter()
            .filter_map(|(uid, ports)| Some((address(uid)?, ports)))
            .collect();
        let policy = &isolation.policy;
        for (direction, desired) in [
            (Direction::In, &policy.ingress),
            (Direction::Out, &policy.egress),
        ] {
            let Some(desired) = desired else { continue };
            let id = format!("{}/{}", isolation.name, direction.as_str());
            let chain = format!("policy_{}", short_hash(&id, 12));
            let named = |protocol: &str, name: &str| -> Vec<(A, u16)> {
                let endpoint = |(ip, ports): &(A, &NamedPorts)| {
                    let port = ports.iter().find(|it| it.0 == protocol && it.1 == name)?;
                    Some((*ip, port.2))
                };
                pods.iter().filter_map(endpoint).collect()
            };
            let mut lines = Vec::new();
            for (idx, rule) in desired.iter().enumerate() {
                let set = format!("peers_{}", short_hash(&format!("{id}/{idx}"), 12));
                let peers = peers(&mut rules, direction, &set, rule, &peer);
                let ports = ports(rule, &named, &peer);
                let both = |peer| ports.iter().map(move |port| format!("{peer}{port}accept"));
                lines.extend(peers.iter().flat_map(both));
            }
            rules.chains.insert(chain.clone(), lines);
            for (ip, _) in &pods {
                let key = (direction.as_str(), *ip);
                by_pod.entry(key).or_default().push(format!("jump {chain}"));
            }
        }
    }
    for ((direction, ip), mut lines) in by_pod {
        lines.push("drop".to_owned());
        let chain = format!("{direction}_{}", ip.dashed().replace('-', "_"));
        let key = (format!("isolated_{direction}").into(), ip.to_string());
        rules.elements.insert(key, format!("goto {chain}"));
        rules.chains.insert(chain, lines);
    }
    rules
}

/// Alternative conditions on the peer. Pod addresses go into a set, which can be updated without touching the chain.
fn peers<A: Address>(
    rules: &mut Rules,
    direction: Direction,
    set: &str,
    rule: &Rule,
    peer: &impl Fn(Ipv4Addr) -> Option<A>,
) -> Vec<String> {
    let Some(Peers { pods, blocks }) = &rule.peers else {
        return vec![String::new()];
    };
    let side = format!("{} {}", A::NFT_FAMILY, direction.peer());
    let mut conditions = Vec::new();
    if !pods.is_empty() {
        let declaration = format!("{{ type {}; }}", A::TYPE);
        rules.sets.insert(set.to_owned(), declaration);
        for ip in pods.iter().filter_map(|ip| peer(*ip)) {
            let key = (set.to_owned().into(), ip.to_string());
            rules.elements.insert(key, String::new());
        }
        conditions.push(format!("{side} @{set} "));
    }
    let blocks = blocks
        .iter()
        .filter_map(|(cidr, except)| parse_block(cidr, except));
    let is_same_family = |net: &IpNet| net.max_prefix_len() == A::BITS;
    for (block, except) in blocks.filter(|(block, _)| is_same_family(block)) {
        let except = except.into_iter().filter(is_same_family);
        let except: Vec<String> = except.map(|net| net.to_string()).collect();
        conditions.push(if except.is_empty() {
            format!("{side} {block} ")
        } else {
            format!("{side} {block} {side} != {{ {} }} ", except.join(", "))
        });
    }
    conditions
}

/// Parses an `ipBlock`. If any of its prefixes is invalid, the whole block is dropped, so that it never allows too much.
fn parse_block(cidr: &str, except: &[String]) -> Option<(IpNet, Vec<IpNet>)> {
    let parse = |text: &str| {
        let net = text.parse::<IpNet>();
        if let Err(error) = &net {
            tracing::warn!(%error, cidr = text, "ignoring an ipBlock of a NetworkPolicy");
        }
        Some(net.ok()?.trunc())
    };
    parse(cidr).zip(except.iter().map(|text| parse(text)).collect())
}

/// Alternative conditions on the port.
fn ports<A: Address>(
    rule: &Rule,
    named: Named<'_, A>,
    peer: &impl Fn(Ipv4Addr) -> Option<A>,
) -> Vec<String> {
    let Some(ports) = &rule.ports else {
        return vec![String::new()];
    };
    let condition = |Port { protocol, to }: &Port| {
        let keyword = match protocol.as_str() {
            "TCP" => "tcp",
            "UDP" => "udp",
            "SCTP" => "sctp",
            _ => return None,
        };
        let to_endpoints = |endpoints: Vec<(A, u16)>| {
            let pairs = endpoints.iter().map(|(ip, port)| format!("{ip} . {port}"));
            let (ip, pairs) = (A::NFT_FAMILY, pairs.collect::<Vec<_>>().join(", "));
            (!pairs.is_empty()).then(|| format!("{ip} daddr . {keyword} dport {{ {pairs} }} "))
        };
        match to {
            PortNumbers::Any => Some(format!("meta l4proto {keyword} ")),
            PortNumbers::Range(first, last) if first < last => {
                Some(format!("{keyword} dport {first}-{last} "))
            }
            PortNumbers::Range(port, _) => Some(format!("{keyword} dport {port} ")),
            PortNumbers::Named(name) => to_endpoints(named(protocol, name)),
            PortNumbers::At(endpoints) => {
                let translate = |&(ip, port): &(Ipv4Addr, u16)| Some((peer(ip)?, port));
                to_endpoints(endpoints.iter().filter_map(translate).collect())
            }
        }
    };
    ports.iter().filter_map(condition).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policies_become_chains_that_pod_chains_jump_to() {
        let web = Rule {
            peers: Some(Peers {
                pods: vec![Ipv4Addr::new(10, 244, 2, 7)],
                blocks: vec![
                    ("10.0.0.0/8".into(), vec!["10.1.0.0/16".into()]),
                    ("11.0.0.0/8".into(), vec!["invalid".into()]),
                ],
            }),
            ports: Some(vec![
                Port {
                    protocol: "TCP".into(),
                    to: PortNumbers::Named("http".into()),
                },
                Port {
                    protocol: "UDP".into(),
                    to: PortNumbers::Range(53, 60),
                },
            ]),
        };
        let isolation = |name: &str, ingress| Isolation {
            name: name.into(),
            policy: Policy {
                ingress: Some(ingress),
                ..Policy::default()
            },
            pods: vec![
                ("a".into(), vec![("TCP".into(), "http".into(), 8080)]),
                ("not-here-yet".into(), Vec::new()),
            ],
        };
        let all = [isolation("d/web", vec![web]), isolation("d/none", vec![])];
        let here = Ipv4Addr::new(10, 244, 1, 2);
        let rules = rules(&all, |uid| (uid == "a").then_some(here), Some);
        let pod = &rules.chains["in_10_244_1_2"];
        assert_eq!((pod.len(), pod[2].as_str()), (3, "drop"));
        let web = &rules.chains[pod[0].strip_prefix("jump ").unwrap()];
        let set = rules.sets.keys().next().unwrap();
        similar_asserts::assert_eq!(
            *web,
            [
                format!("ip saddr @{set} ip daddr . tcp dport {{ 10.244.1.2 . 8080 }} accept"),
                format!("ip saddr @{set} udp dport 53-60 accept"),
                "ip saddr 10.0.0.0/8 ip saddr != { 10.1.0.0/16 } \
                 ip daddr . tcp dport { 10.244.1.2 . 8080 } accept"
                    .to_owned(),
                "ip saddr 10.0.0.0/8 ip saddr != { 10.1.0.0/16 } udp dport 53-60 accept".to_owned(),
            ]
        );
        assert!(!rules.elements.keys().any(|(map, _)| map == "isolated_out"));
    }
}
