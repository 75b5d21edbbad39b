//! Docker sets the policy of the FORWARD chain to DROP, and other firewalls do so for INPUT. An accept in our own nftables
//! table does not override this, so packets of pods have to be accepted in iptables. Machines without iptables don't have such
//! a policy.

use super::programs::{listed, tables};
use crate::{Cidr, Error, Result};

/// The program of IPv4.
pub const IPV4: &str = "iptables";
/// The program of IPv6.
pub const IPV6: &str = "ip6tables";

/// How rules know packets from a node's pods, and to them. Each has the name of the node's bridge in it.
pub struct Pods {
    from: String,
    to: String,
}

impl Pods {
    /// Those on the bridge.
    pub fn behind(bridge: &str) -> Self {
        Self {
            from: format!("-i {bridge}"),
            to: format!("-o {bridge}"),
        }
    }

    /// For pods that plugins connect, whose links can have any name.
    pub fn at(addresses: Cidr, bridge: &str) -> Self {
        let node = format!("-m comment --comment {bridge}");
        Self {
            from: format!("-s {addresses} {node}"),
            to: format!("-d {addresses} {node}"),
        }
    }

    /// The accepted packets: all from and to pods (in the chain `forward`), and those from pods to services that the machine
    /// itself provides, such as the cluster's DNS. Everything else on the machine remains protected by its firewall.
    fn rules(&self, forward: &str) -> [String; 3] {
        let Self { from, to } = self;
        [
            format!("{forward} {from} -j ACCEPT"),
            format!("{forward} {to} -j ACCEPT"),
            format!("INPUT {from} -m conntrack --ctstate DNAT -j ACCEPT"),
        ]
    }
}

/// Does something with a rule; whether it succeeded.
async fn with(program: &'static str, verb: &str, rule: &str) -> Result<bool> {
    let arguments: Vec<&str> = [verb].into_iter().chain(rule.split(' ')).collect();
    tables(program, &arguments).await
}

/// Lets pods' packets pass, by the program of a family.
pub async fn ensure(program: &'static str, pods: &Pods) -> Result<()> {
    if let Err(Error::Program { why, .. }) = tables(program, &["-n", "-L", "FORWARD"]).await {
        tracing::debug!(why, program, "not here");
        return Ok(());
    }
    // Docker keeps what is in DOCKER-USER and puts it first, also when it restarts.
    let docker = tables(program, &["-n", "-L", "DOCKER-USER"]).await?;
    let forward = if docker { "DOCKER-USER" } else { "FORWARD" };
    for rule in pods.rules(forward) {
        if !with(program, "-C", &rule).await? && !with(program, "-I", &rule).await? {
            let why = format!("cannot insert {rule}");
            return Err(Error::Program { program, why });
        }
    }
    Ok(())
}

/// Takes a node's rules away.
pub async fn remove(program: &'static str, bridge: &str) -> Result<()> {
    let Ok(rules) = listed(program).await else {
        return Ok(());
    };
    for rule in rules.lines().filter_map(|rule| rule.strip_prefix("-A ")) {
        if rule.split(' ').any(|word| word == bridge) {
            with(program, "-D", rule).await?;
        }
    }
    Ok(())
}
