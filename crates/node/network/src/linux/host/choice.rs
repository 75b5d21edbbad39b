//! Decides which of a machine's addresses is the node's.
//!
//! A change of address interrupts the traffic between nodes, so a node keeps an address that still
//! works. It only moves to an address of a higher rank, back to its first address, or away from an
//! address that stays lost.

use std::cmp::Reverse;
use std::net::IpAddr;

/// For this many polls a lost address is kept, so that a link that flaps or a renewed lease changes
/// nothing.
const LOST_POLLS: u32 = 3;
/// The name prefixes of Kontiki's own interfaces, whose addresses belong to the pod network.
const OWN_INTERFACES: [&str; 4] = ["ktk", "ktp", "ktv", "ktw"];
/// The name prefixes of interfaces that only lead to containers and virtual machines.
const INTERNAL_INTERFACES: [&str; 9] =
    ["cali", "cilium", "cni", "docker", "flannel", "lxcbr", "lxdbr", "podman", "virbr"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterfaceAddress {
    pub ip: IpAddr,
    pub index: u32,
    pub interface: String,
    pub is_up: bool,
    pub has_carrier: bool,
    /// An additional, temporary or expiring address.
    pub is_secondary: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DefaultRoute {
    pub is_ipv4: bool,
    /// The index of the route's interface.
    pub index: u32,
    pub metric: u32,
    pub source: Option<IpAddr>,
}

/// How suitable an address is for a node, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// Only this machine and its containers reach the address, which is enough for a laptop without
    /// a network.
    Internal,
    Connected,
    DefaultRoute,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidate {
    pub ip: IpAddr,
    rank: Rank,
}

/// The addresses that a node can have, the best first. With `only`, those of that interface.
pub fn candidates(
    addresses: &[InterfaceAddress],
    routes: &[DefaultRoute],
    only: Option<&str>,
) -> Vec<Candidate> {
    let mut found = Vec::new();
    for address in addresses {
        let InterfaceAddress { ip, interface, .. } = address;
        let routes =
            routes.iter().filter(|it| it.index == address.index && it.is_ipv4 == ip.is_ipv4());
        let route = routes.min_by_key(|route| route.metric);
        let rank = match route {
            Some(_) => Rank::DefaultRoute,
            None if is_internal(interface) => Rank::Internal,
            None => Rank::Connected,
        };
        let is_usable = match only {
            Some(only) => interface == only,
            // A bridge without containers has no carrier.
            None => {
                address.is_up
                    && (address.has_carrier || rank == Rank::Internal)
                    && !is_own_interface(interface)
            }
        };
        if is_usable {
            let is_source = route.is_some_and(|route| route.source == Some(*ip));
            let metric = route.map(|route| route.metric);
            let order = (Reverse(rank), metric, !is_source, address.is_secondary);
            found.push((order, Candidate { ip: *ip, rank }));
        }
    }
    found.sort_by_key(|(order, _)| *order);
    found.into_iter().map(|(_, candidate)| candidate).collect()
}

pub fn is_own_interface(interface: &str) -> bool {
    OWN_INTERFACES.iter().any(|it| interface.starts_with(it))
}

fn is_internal(interface: &str) -> bool {
    // Docker names the bridge of a network after its id. Other names with this prefix, such as
    // `br-lan`, are real networks.
    let is_id = |id: &str| id.len() == 12 && id.bytes().all(|it| it.is_ascii_hexdigit());
    let mut known = INTERNAL_INTERFACES.iter();
    interface == "lo"
        || interface.strip_prefix("br-").is_some_and(is_id)
        || known.any(|it| interface.starts_with(it))
}

/// The node's address of one family.
#[derive(Debug, Default)]
pub struct Choice {
    /// The chosen address, with the highest rank that it has had, so that a VPN that replaces the
    /// default route does not displace it.
    current: Option<Candidate>,
    first: Option<IpAddr>,
    n_lost_polls: u32,
}

impl Choice {
    pub fn current(&self) -> Option<IpAddr> {
        self.current.map(|current| current.ip)
    }

    /// Takes the candidates of one poll, the best first.
    pub fn update(&mut self, candidates: &[Candidate]) {
        let find = |ip: Option<IpAddr>| candidates.iter().find(|it| Some(it.ip) == ip).copied();
        let best = candidates.first().copied();
        let (Some(mut current), Some(present)) = (self.current, find(self.current())) else {
            self.n_lost_polls = self.n_lost_polls.saturating_add(1);
            if best.is_some() && (self.current.is_none() || self.n_lost_polls > LOST_POLLS) {
                self.current = best;
                self.n_lost_polls = 0;
                self.first = self.first.or(self.current());
            }
            return;
        };
        self.n_lost_polls = 0;
        current.rank = current.rank.max(present.rank);
        let returned = find(self.first).filter(|first| first.rank >= current.rank);
        let better = best.filter(|best| best.rank > current.rank);
        self.current = better.or(returned).or(Some(current));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCKER: &str = "docker0 172.17.0.1 no-carrier";

    /// Each line is an interface, its address, and options. A number is the metric of a default
    /// route.
    fn machine(lines: &[&str], only: Option<&str>) -> Vec<Candidate> {
        let mut addresses = Vec::new();
        let mut routes = Vec::new();
        for line in lines {
            let words: Vec<&str> = line.split(' ').collect();
            let index = lines.iter().position(|it| it.starts_with(words[0]));
            let index = index.unwrap() as u32;
            let ip = words[1].parse().unwrap();
            addresses.push(InterfaceAddress {
                ip,
                index,
                interface: words[0].to_owned(),
                is_up: true,
                has_carrier: !words.contains(&"no-carrier"),
                is_secondary: words.contains(&"secondary"),
            });
            let metric = words.iter().find_map(|word| word.parse().ok());
            routes.extend(metric.map(|metric| DefaultRoute {
                is_ipv4: true,
                index,
                metric,
                source: words.contains(&"source").then_some(ip),
            }));
        }
        candidates(&addresses, &routes, only)
    }

    fn poll(choice: &mut Choice, n_polls: u32, lines: &[&str]) -> String {
        for _ in 0..n_polls {
            choice.update(&machine(lines, None));
        }
        let current = choice.current().map(|ip| ip.to_string());
        current.unwrap_or_default()
    }

    #[test]
    fn default_route_wins_over_other_networks_and_those_over_container_bridges() {
        for lines in [
            &[DOCKER, "tun0 10.8.0.6", "wlan0 192.0.2.2 600"][..],
            &["wlan0 10.0.0.2 600", "eth0 192.0.2.2 100"],
            &["eth0 10.0.0.2 100 no-carrier", "wlan0 192.0.2.2 600"],
            &["eth0 192.0.2.99 secondary", "eth0 192.0.2.2 0"],
            &["eth0 192.0.2.3", "eth0 192.0.2.2 0 source"],
            &[DOCKER, "br-0123456789ab 172.18.0.1", "br-lan 192.0.2.2"],
            &["ktk0a1b2c3d 10.244.0.1", "docker0 192.0.2.2 no-carrier"],
        ] {
            let chosen = poll(&mut Choice::default(), 1, lines);
            assert_eq!(chosen, "192.0.2.2", "{lines:?}");
        }
        assert_eq!(poll(&mut Choice::default(), 1, &[]), "");
    }

    #[test]
    fn named_interface_excludes_all_others() {
        let lines = ["eth0 192.0.2.2 0", "wg0 10.9.0.2"];
        let found = machine(&lines, Some("wg0"));
        assert_eq!(found, machine(&lines[1..], None));
        assert!(machine(&lines, Some("eth1")).is_empty());
    }

    #[test]
    fn working_address_is_kept_when_a_vpn_takes_the_default_route() {
        let mut choice = Choice::default();
        poll(&mut choice, 1, &["wlan0 192.0.2.2 600"]);
        for wifi in ["wlan0 192.0.2.2 600", "wlan0 192.0.2.2"] {
            let chosen = poll(&mut choice, 10, &[wifi, "tun0 10.8.0.6 50"]);
            assert_eq!(chosen, "192.0.2.2");
        }
    }

    #[test]
    fn lost_address_is_replaced_after_a_while_and_a_better_one_at_once() {
        let mut choice = Choice::default();
        for _ in 0..2 {
            poll(&mut choice, 1, &[DOCKER, "wlan0 192.0.2.2 600"]);
            assert_eq!(poll(&mut choice, LOST_POLLS, &[DOCKER]), "192.0.2.2");
        }
        assert_eq!(poll(&mut choice, 1, &[DOCKER]), "172.17.0.1");
        let elsewhere = [DOCKER, "wlan0 198.51.100.2 600"];
        assert_eq!(poll(&mut choice, 1, &elsewhere), "198.51.100.2");
        assert_eq!(poll(&mut choice, 10, &[]), "198.51.100.2");
    }

    #[test]
    fn node_returns_to_its_first_address() {
        let both = ["eth0 192.0.2.2", "eth1 10.0.0.2"];
        let mut choice = Choice::default();
        poll(&mut choice, 1, &both);
        assert_eq!(poll(&mut choice, 10, &both[1..]), "10.0.0.2");
        assert_eq!(poll(&mut choice, 1, &both), "192.0.2.2");
    }
}
