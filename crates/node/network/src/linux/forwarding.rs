//! Adds iptables rules that accept the packets of pods.
//!
//! Docker sets the policy of the FORWARD chain to DROP, and ufw does so for INPUT too. An accept in
//! our own nftables table does not override this. Machines without iptables have no such policy.
//!
//! Each rule contains the name of the node's bridge, by which it is found again.

use kontiki_apimachinery::volumes::LEASE_PORT;

use super::firewall::{NftTables, Openings, legacy_tables};
use super::programs::{require, run};
use crate::{Address, Cidr, Result};

/// The commands of one address family.
pub struct Family {
    default: &'static str,
    legacy: &'static str,
    nft: &'static str,
    /// The family's number in nftables.
    number: u8,
    /// The file of `/proc/net` that lists the legacy tables in use.
    pub legacy_list: &'static str,
    /// Matches an ICMP echo request.
    ping: &'static str,
}

pub const IPV4: Family = Family {
    default: "iptables",
    legacy: "iptables-legacy",
    nft: "iptables-nft",
    number: 2,
    legacy_list: "ip_tables_names",
    ping: "-p icmp -m icmp --icmp-type 8",
};
pub const IPV6: Family = Family {
    default: "ip6tables",
    legacy: "ip6tables-legacy",
    nft: "ip6tables-nft",
    number: 10,
    legacy_list: "ip6_tables_names",
    ping: "-p ipv6-icmp -m icmp6 --icmpv6-type 128",
};

impl Family {
    /// The default program, and the other variant if it is in use too. That happens if Docker comes
    /// with an iptables of its own, and then both variants filter the same packets.
    fn programs(&self, nft_tables: &NftTables) -> Vec<&'static str> {
        let has_legacy = legacy_tables(self).lines().any(|it| it == "filter");
        let has_nft = nft_tables.handle(self.number, "filter").is_some();
        let variants = [(self.legacy, has_legacy), (self.nft, has_nft)];
        let in_use = variants.into_iter().filter_map(|(it, is_used)| is_used.then_some(it));
        [self.default].into_iter().chain(in_use).collect()
    }
}

/// The addresses of a node's pods in one family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pods<A> {
    pub cluster_cidr: Cidr<A>,
    /// The bridge's address. `None` if CNI plugins connect the pods, whose links can have any name.
    pub gateway: Option<A>,
}

/// Rules as `iptables -S` prints them.
#[derive(Debug, Default, PartialEq, Eq)]
struct Rules {
    /// Without these, the node's pods have no network.
    essential: Vec<String>,
    others: Vec<String>,
    raw: Vec<String>,
}

/// Accepts all packets from and to pods, those from pods to Services that the machine itself
/// provides, such as the cluster's DNS, and those of tunnels. Everything else on the machine
/// remains protected by its firewall.
fn rules<A: Address>(
    family: &Family,
    openings: &Openings,
    pods: Option<Pods<A>>,
    listed: &str,
) -> Rules {
    let has = |line: &str| listed.lines().any(|it| it == line);
    // Docker evaluates DOCKER-USER first, and preserves that chain when it restarts.
    let forward = if has("-A FORWARD -j DOCKER-USER") { "DOCKER-USER" } else { "FORWARD" };
    let bridge = &openings.bridge;
    let tag = format!("-m comment --comment {bridge}");
    let translated = "-m conntrack --ctstate DNAT";
    let (from, to) = match pods {
        Some(Pods { cluster_cidr, gateway: None }) => {
            (format!("-s {cluster_cidr} {tag}"), format!("-d {cluster_cidr} {tag}"))
        }
        _ => (format!("-i {bridge}"), format!("-o {bridge}")),
    };
    let mut rules = Rules::default();
    rules.essential.extend([
        format!("{forward} {from} -j ACCEPT"),
        format!("{forward} {to} -j ACCEPT"),
        format!("INPUT {from} {translated} -j ACCEPT"),
    ]);
    // Tunnels run over IPv4.
    if A::BITS == 32 {
        let open = |port| format!("INPUT -p udp -m udp --dport {port} {tag} -j ACCEPT");
        rules.others.extend(openings.udp_ports.iter().map(open));
    }
    if let Some(Pods { cluster_cidr, gateway: Some(gateway) }) = pods {
        let gateway = Cidr::new(gateway, A::BITS);
        let ping = family.ping;
        rules.others.extend([
            // A connection to a NodePort whose pod is on another node never passes the bridge.
            format!("{forward} -d {cluster_cidr} {translated} {tag} -j ACCEPT"),
            format!("{forward} -s {cluster_cidr} {translated} {tag} -j ACCEPT"),
            // Other nodes probe the bridge's address.
            format!("INPUT -s {cluster_cidr} -d {gateway} {ping} {tag} -j ACCEPT"),
        ]);
        if A::BITS == 32 {
            rules.others.push(format!(
                "INPUT -d {gateway} -p udp -m udp --dport {LEASE_PORT} {tag} -j ACCEPT"
            ));
        }
        // Docker 28, which introduced the chain DOCKER-FORWARD, drops packets to its containers'
        // addresses in the raw table unless the machine itself sends them. Pods can reach those
        // addresses under earlier versions, and this rule keeps it so.
        if has("-N DOCKER-FORWARD") {
            rules.raw.push(format!("PREROUTING {from} -j ACCEPT"));
        }
    }
    rules
}

/// Adds the missing rules, and removes those that are no longer needed. Fails if the pods have no
/// network, and adds less serious failures to `problems`.
pub async fn ensure<A: Address>(
    family: &Family,
    nft_tables: &NftTables,
    openings: &Openings,
    pods: Option<Pods<A>>,
    problems: &mut Vec<String>,
) -> Result<()> {
    for program in family.programs(nft_tables) {
        let Some(filter) = Table::list(program, "filter").await? else {
            tracing::debug!(program, "the program is not installed");
            continue;
        };
        let rules = rules(family, openings, pods, &filter.listed);
        let mut failures = filter.insert(&rules.essential).await;
        if program == family.default && !failures.is_empty() {
            return Err(failures.remove(0));
        }
        failures.extend(filter.insert(&rules.others).await);
        let desired = [rules.essential, rules.others].concat();
        failures.extend(filter.prune(&openings.bridge, &desired).await.err());
        if !rules.raw.is_empty()
            && let Some(raw) = Table::list(program, "raw").await?
            // If the kernel has no raw table, Docker has no rules in it either.
            && !raw.listed.is_empty()
        {
            failures.extend(raw.insert(&rules.raw).await);
        }
        let describe = |error| format!("the firewall may block pods: {error}");
        problems.extend(failures.first().map(describe));
    }
    Ok(())
}

pub async fn remove(family: &Family, nft_tables: &NftTables, bridge: &str) -> Result<()> {
    for program in family.programs(nft_tables) {
        for name in ["filter", "raw"] {
            if let Some(table) = Table::list(program, name).await? {
                table.prune(bridge, &[]).await?;
            }
        }
    }
    Ok(())
}

struct Table {
    program: &'static str,
    name: &'static str,
    /// Empty if the table cannot be listed, for example because another program has added rules
    /// that iptables cannot print.
    listed: String,
}

impl Table {
    /// `None` if the program is not installed.
    async fn list(program: &'static str, name: &'static str) -> Result<Option<Self>> {
        let outcome = run(program, &["-w", "-t", name, "-S"]).await?;
        Ok(outcome.map(|it| Self { program, name, listed: it.stdout }))
    }

    fn rules(&self) -> impl Iterator<Item = &str> {
        self.listed.lines().filter_map(|line| line.strip_prefix("-A "))
    }

    async fn command(&self, verb: &str, rule: &str) -> Result<()> {
        let mut arguments = vec!["-w", "-t", self.name, verb];
        arguments.extend(rule.split(' '));
        require(self.program, &arguments).await.map(drop)
    }

    /// Inserts the rules that are missing, and returns the failures.
    async fn insert(&self, rules: &[String]) -> Vec<crate::Error> {
        let mut failures = Vec::new();
        for rule in rules {
            let exists = self.rules().any(|it| it == rule)
                || self.listed.is_empty() && self.command("-C", rule).await.is_ok();
            if !exists {
                failures.extend(self.command("-I", rule).await.err());
            }
        }
        failures
    }

    /// Deletes the node's rules, except for those in `desired`.
    async fn prune(&self, bridge: &str, desired: &[String]) -> Result<()> {
        let is_ours = |rule: &&str| is_ours(rule, bridge);
        let ours: Vec<&str> = self.rules().filter(is_ours).collect();
        for rule in ours {
            if !desired.iter().any(|it| it == rule) {
                self.command("-D", rule).await?;
            }
        }
        Ok(())
    }
}

/// Whether a rule has one of the forms that [`rules`] makes. An administrator's rules may name the
/// bridge too.
fn is_ours(rule: &str, bridge: &str) -> bool {
    let Some((chain, matches)) = rule.strip_suffix(" -j ACCEPT").and_then(|it| it.split_once(' '))
    else {
        return false;
    };
    let words: Vec<&str> = matches.split(' ').collect();
    match (chain, words.as_slice()) {
        ("FORWARD" | "DOCKER-USER" | "PREROUTING", ["-i" | "-o", link])
        | ("INPUT", ["-i", link, "-m", "conntrack", "--ctstate", "DNAT"]) => *link == bridge,
        _ => words.windows(2).any(|it| it == ["--comment", bridge]),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn rules_with(listed: &str, gateway: Option<Ipv4Addr>) -> Rules {
        let openings =
            Openings { bridge: "ktk1".into(), udp_ports: vec![8472], ..Openings::default() };
        let pods = Pods { cluster_cidr: "10.244.0.0/16".parse().unwrap(), gateway };
        rules(&IPV4, &openings, Some(pods), listed)
    }

    #[test]
    fn rules_go_where_each_version_of_docker_looks_first() {
        let gateway = Some(Ipv4Addr::new(10, 244, 1, 1));
        let docker = "-N DOCKER-USER\n-A FORWARD -j DOCKER-USER\n";
        let docker_28 = format!("-N DOCKER-FORWARD\n{docker}");
        for (listed, chain, n_raw) in [
            ("", "FORWARD", 0),
            // After `iptables -F`, nothing jumps to the chain.
            ("-N DOCKER-USER\n", "FORWARD", 0),
            (docker, "DOCKER-USER", 0),
            (&docker_28, "DOCKER-USER", 1),
        ] {
            let rules = rules_with(listed, gateway);
            assert_eq!(rules.essential[0], format!("{chain} -i ktk1 -j ACCEPT"));
            assert_eq!(rules.raw.len(), n_raw, "{listed}");
        }
    }

    #[test]
    fn only_our_own_rules_are_recognized() {
        for gateway in [None, Some(Ipv4Addr::new(10, 244, 1, 1))] {
            let rules = rules_with("-N DOCKER-FORWARD", gateway);
            for rule in [rules.essential, rules.others, rules.raw].concat() {
                assert!(is_ours(&rule, "ktk1") && !is_ours(&rule, "ktk2"), "{rule}");
            }
        }
        for rule in [
            "INPUT -i ktk1 -j ACCEPT",
            "ufw-user-input -i ktk1 -j ACCEPT",
            "DOCKER-USER -d 169.254.0.0/16 -i ktk1 -j DROP",
        ] {
            assert!(!is_ours(rule, "ktk1"), "{rule}");
        }
    }
}
