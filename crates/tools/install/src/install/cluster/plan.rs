//! Decides what each machine becomes, and finds the machines that do not fit. It does no I/O.
//!
//! The first machine determines the cluster. It either is a replica of an existing cluster, or
//! founds a new one.

#[cfg(test)]
pub mod tests;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_apimachinery::names::dns1123_subdomain;
use kontiki_config::ServerConfig;
use kontiki_local::words::counted;

use super::flags::ClusterFlags;
use crate::install::protocol::{ClusterState, Facts, Membership, Networks};

/// The smallest number of replicas that survives the loss of one.
pub const HIGHLY_AVAILABLE: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A replica, which is a node too unless it was installed without one.
    Replica,
    Node,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Check,
    Install,
}

#[derive(Debug)]
pub struct Plan {
    /// The machines, in the order of the command line.
    pub machines: Vec<Planned>,
    pub networks: Networks,
    /// The backend of the pod network, unless it is the default.
    pub pod_network: Option<String>,
}

#[derive(Debug)]
pub struct Planned {
    pub facts: Facts,
    pub role: Role,
    /// The address at which the other machines reach this one.
    pub address: Ipv4Addr,
    /// The interface of `address`, if it was chosen by its name.
    interface: Option<String>,
}

/// Plans the machines of `flags`, whose facts are in the same order. `cluster` is the state of the
/// first machine's cluster, if that is running. The error has one entry for each problem.
pub fn make(
    flags: &ClusterFlags,
    facts: &[Facts],
    cluster: Option<&ClusterState>,
) -> Result<Plan, Vec<String>> {
    let roles = roles(flags, facts, cluster).map_err(|error| vec![error.to_string()])?;
    let first = &facts[0];
    let mut machines: Vec<Planned> = Vec::new();
    let mut problems = Vec::new();
    for ((destination, facts), role) in flags.machines.iter().zip(facts).zip(roles) {
        let planned = plan_machine(flags, first, facts, role).and_then(|machine| {
            check_membership(first, facts)?;
            check_unique(&machine, &machines, cluster)?;
            check_needs(flags, &machine)?;
            Ok(machine)
        });
        match planned {
            Ok(machine) => machines.push(machine),
            Err(error) => problems.push(format!("{destination}: {error}")),
        }
    }
    if !problems.is_empty() {
        return Err(problems);
    }
    let defaults = ServerConfig::default();
    let installed = first.replica.as_ref().map(|it| it.networks.clone());
    let installed = installed
        .unwrap_or(Networks { pods: defaults.cluster_cidr, services: defaults.service_cidr });
    let networks = Networks {
        pods: flags.cluster_cidr.clone().unwrap_or(installed.pods),
        services: flags.service_cidr.clone().unwrap_or(installed.services),
    };
    let inherited = facts.iter().find_map(|it| it.node.as_ref()?.pod_network.clone());
    Ok(Plan { machines, networks, pod_network: flags.pod_network.clone().or(inherited) })
}

/// Replicas stay replicas. The other machines become replicas in their order, until there are
/// enough.
fn roles(
    flags: &ClusterFlags,
    facts: &[Facts],
    cluster: Option<&ClusterState>,
) -> Result<Vec<Role>> {
    let members = cluster.iter().flat_map(|it| &it.members).map(|it| &it.name);
    let installed = facts.iter().filter(|it| it.replica.is_some()).map(|it| &it.name);
    let n_existing = members.chain(installed).collect::<BTreeSet<_>>().len();
    let n_possible = n_existing + facts.iter().filter(|it| it.replica.is_none()).count();
    let n_wanted = match flags.replicas.map(usize::from) {
        Some(n_wanted) => n_wanted,
        None if n_possible >= HIGHLY_AVAILABLE => n_existing.max(HIGHLY_AVAILABLE),
        None => n_existing.max(1),
    };
    ensure!(
        n_wanted <= n_possible,
        "--replicas {n_wanted} needs more machines. These are enough for {}.",
        counted(n_possible, "replica")
    );
    ensure!(
        n_wanted >= n_existing,
        "the cluster has {n_existing} replicas, and this command removes none. Leave out \
         --replicas, or run `sudo kontiki uninstall server` on a replica first."
    );
    let mut n_missing = n_wanted - n_existing;
    let role = |facts: &Facts| match facts.replica {
        Some(_) => Role::Replica,
        None if n_missing > 0 => {
            n_missing -= 1;
            Role::Replica
        }
        None => Role::Node,
    };
    Ok(facts.iter().map(role).collect())
}

fn plan_machine(flags: &ClusterFlags, first: &Facts, facts: &Facts, role: Role) -> Result<Planned> {
    let has_joined = memberships(facts).any(|it| it.has_joined);
    let current = facts.configured_address.or(facts.primary_address);
    let mut interface = flags.interface.clone();
    if interface.is_none() && !has_joined && facts.configured_address.is_none() {
        interface = first.node.as_ref().and_then(|it| it.interface.clone());
    }
    let address = match &interface {
        Some(interface) => {
            let found = facts.addresses.iter().find(|(name, _)| name == interface);
            let missing = || {
                format!(
                    "this machine has no interface {interface} with an IPv4 address. Choose \
                     another one with --interface."
                )
            };
            found.with_context(missing)?.1.addr()
        }
        None => current.context(
            "this machine has no default route for IPv4. Name the interface over which the \
             machines reach each other with --interface.",
        )?,
    };
    if let Some(current) = current {
        ensure!(
            !has_joined || address == current,
            "this machine has joined the cluster as {current}, and this command cannot move it to \
             {address}. Leave out --interface."
        );
    }
    Ok(Planned { facts: facts.clone(), role, address, interface })
}

fn memberships(facts: &Facts) -> impl Iterator<Item = &Membership> {
    let replica = facts.replica.iter().map(|it| &it.membership);
    replica.chain(facts.node.iter().map(|it| &it.membership))
}

/// The digests of the CAs of the cluster in which this machine is a replica. There are none if it
/// is no replica yet.
pub fn authorities(facts: &Facts) -> &[String] {
    match &facts.replica {
        Some(replica) if replica.membership.has_joined => &replica.membership.authorities,
        _ => &[],
    }
}

fn check_membership(first: &Facts, facts: &Facts) -> Result<()> {
    let own = authorities(first);
    let is_foreign = |it: &Membership| {
        !it.authorities.is_empty() && !it.authorities.iter().any(|digest| own.contains(digest))
    };
    ensure!(
        !memberships(facts).any(is_foreign),
        "this machine belongs to another cluster. To add machines to that cluster, name one of \
         its replicas first. To reuse the machine, run `sudo kontiki uninstall` on it, which \
         deletes its data."
    );
    Ok(())
}

fn check_unique(
    machine: &Planned,
    earlier: &[Planned],
    cluster: Option<&ClusterState>,
) -> Result<()> {
    const RENAME: &str = "Give it a name of its own with `sudo hostnamectl set-hostname NAME`.";
    let Planned { facts, address, .. } = machine;
    let name = &facts.name;
    ensure!(
        dns1123_subdomain(name).is_empty(),
        "this machine's host name {name:?} is not a valid name for a node. {RENAME}"
    );
    for other in earlier {
        match (other.facts.name == *name, other.address == *address) {
            (true, true) => bail!("this machine, {name}, is named twice."),
            (true, false) => bail!("{} has the host name {name} too. {RENAME}", other.address),
            (false, true) => bail!(
                "{} has the address {address} too. Name the interface over which the machines \
                 reach each other with --interface.",
                other.facts.name
            ),
            (false, false) => {}
        }
    }
    let Some(cluster) = cluster else { return Ok(()) };
    let is_replica_taken =
        facts.replica.is_none() && cluster.members.iter().any(|it| it.name == *name);
    let is_node_taken = memberships(facts).next().is_none() && cluster.ready_nodes.contains(name);
    ensure!(
        !is_replica_taken && !is_node_taken,
        "the cluster already has a machine named {name}. If this machine replaces it, run \
         `kontiki retire {name}` first. Otherwise: {RENAME}"
    );
    Ok(())
}

fn check_needs(flags: &ClusterFlags, machine: &Planned) -> Result<()> {
    let facts = &machine.facts;
    ensure!(
        !machine.lacks_nftables() || facts.has_package_manager,
        "the program nft is missing. Install the package nftables."
    );
    if let Some(virtual_ip) = flags.virtual_ip {
        ensure!(
            machine.address != virtual_ip,
            "--virtual-ip {virtual_ip} is this machine's own address. Choose an unused one."
        );
        let is_on_link = facts.addresses.iter().any(|(_, it)| it.contains(&virtual_ip));
        ensure!(
            is_on_link || machine.role == Role::Node,
            "--virtual-ip {virtual_ip} is in none of this machine's subnets. Choose an unused \
             address of the replicas' subnet, or see `kontiki help operate/rented-machines`."
        );
    }
    Ok(())
}

impl Planned {
    pub fn has_joined_as_replica(&self) -> bool {
        self.facts.replica.as_ref().is_some_and(|it| it.membership.has_joined)
    }

    pub fn has_joined_as_node(&self) -> bool {
        self.facts.node.as_ref().is_some_and(|it| it.membership.has_joined)
    }

    /// Whether the machine already has its role in the cluster.
    pub fn has_joined(&self) -> bool {
        match self.role {
            Role::Replica => self.has_joined_as_replica(),
            Role::Node => self.has_joined_as_node(),
        }
    }

    pub fn is_stopped_replica(&self) -> bool {
        self.facts.replica.as_ref().is_some_and(|it| it.membership.has_joined && !it.is_running)
    }

    pub fn runs_pods(&self) -> bool {
        self.facts.node.is_some() || !self.has_joined_as_replica()
    }

    pub fn is_new_node(&self) -> bool {
        self.runs_pods() && !self.has_joined_as_node()
    }

    pub fn lacks_nftables(&self) -> bool {
        self.runs_pods() && !self.facts.has_nftables
    }

    /// The `host:port` of a replica's API, and that of its port for other replicas.
    pub fn endpoints(&self) -> [String; 2] {
        match &self.facts.replica {
            Some(it) if it.membership.has_joined => {
                [it.api_endpoint.clone(), it.peer_endpoint.clone()]
            }
            _ => default_ports().map(|port| format!("{}:{port}", self.address)),
        }
    }

    pub fn describe_role(&self) -> &'static str {
        match self.role {
            Role::Replica if self.runs_pods() => "replica and node",
            Role::Replica => "replica",
            Role::Node => "node",
        }
    }
}

/// The default ports of a replica: for its API, and for other replicas.
pub fn default_ports() -> [u16; 2] {
    let defaults = ServerConfig::default();
    [defaults.listen.port(), defaults.peer_listen.port()]
}

impl Plan {
    /// The arguments of `kontiki install` for a machine, without those for joining.
    pub fn arguments(
        &self,
        flags: &ClusterFlags,
        machine: &Planned,
        purpose: Purpose,
    ) -> Vec<String> {
        let mut options = Vec::new();
        let is_default_address =
            machine.interface.is_none() && machine.facts.primary_address == Some(machine.address);
        let mut has_node = machine.runs_pods();
        if machine.role == Role::Replica {
            options.extend([
                ("virtual-ip", flags.virtual_ip.map(|it| it.to_string())),
                ("control-plane-endpoint", flags.control_plane_endpoint.clone()),
                ("cluster-cidr", flags.cluster_cidr.clone()),
                ("service-cidr", flags.service_cidr.clone()),
            ]);
            if !machine.has_joined_as_replica() {
                options.push(("name", Some(machine.facts.name.clone())));
                if !is_default_address {
                    let [api, peer] = machine.endpoints();
                    options.extend([("advertise", Some(api)), ("advertise-peer", Some(peer))]);
                }
                // The check has no token, and would take the node for that of another cluster.
                has_node &= purpose == Purpose::Install || !machine.has_joined_as_node();
            }
        }
        if has_node {
            options.push(("runtime", flags.runtime.as_ref().map(ToString::to_string)));
            if machine.has_joined_as_node() {
                options.push(("pod-network", flags.pod_network.clone()));
            } else {
                options.push(("pod-network", self.pod_network.clone()));
                options.push(("node-interface", machine.interface.clone()));
            }
        }
        let command = if machine.role == Role::Replica { "server" } else { "agent" };
        let mut arguments = vec![command.to_owned()];
        arguments
            .extend(options.into_iter().filter_map(|(flag, it)| Some(format!("--{flag}={}", it?))));
        if !has_node {
            arguments.push("--no-node".to_owned());
        }
        arguments
    }
}
