//! Docker sets the policy of the FORWARD chain to DROP, and other firewalls do so for INPUT. An accept in our own nftables
//! table does not override this, so packets of pods have to be accepted in iptables. Machines without iptables don't have such
//! a policy.

use super::programs::{listed, tables};
use crate::{Cidr, Error, Result};

pub const IPV4: &str = "iptables";
pub const IPV6: &str = "ip6tables";

/// iptables matches for packets from and to a node's pods. Each contains the name of the node's bridge.
pub struct Pods {
    from: String,
    to: String,
}

impl Pods {
    /// For pods on the bridge.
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

/// Runs an iptables command such as `-C` on a rule. Returns whether it succeeded.
async fn with(program: &'static str, verb: &str, rule: &str) -> Result<bool> {
    let arguments: Vec<&str> = [verb].into_iter().chain(rule.split(' ')).collect();
    tables(program, &arguments).await
}

/// Adds the rules that accept the packets of pods.
pub async fn ensure(program: &'static str, pods: &Pods) -> Result<()> {
    if let Err(Error::Program { reason, .. }) = tables(program, &["-n", "-L", "FORWARD"]).await {
        tracing::debug!(reason, program, "the program is not installed");
        return Ok(());
    }
    // Docker evaluates DOCKER-USER first, and preserves that chain when it restarts.
    let docker = tables(program, &["-n", "-L", "DOCKER-USER"]).await?;
    let forward = if docker { "DOCKER-USER" } else { "FORWARD" };
    for rule in pods.rules(forward) {
        if !with(program, "-C", &rule).await? && !with(program, "-I", &rule).await? {
            let reason = format!("cannot insert {rule}");
            return Err(Error::Program { program, reason });
        }
    }
    Ok(())
}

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
