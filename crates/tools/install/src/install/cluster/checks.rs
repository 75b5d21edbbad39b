//! Runs the checks that need the machines: each machine's own preflight checks, and whether the
//! machines reach each other. They leave nothing behind.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::Result;
use futures::future::join_all;
use kontiki_io::output;

use super::flags::ClusterFlags;
use super::plan::{Plan, Planned, Purpose, Role, default_ports};
use super::settings::ADDRESS_POOL;
use super::ssh::Session;
use crate::install::protocol::{ClusterState, Reachability, Request, Target};

const VXLAN_PORT: u16 = 8472;
const WIREGUARD_PORT: u16 = 8473;

pub struct Checks<'a> {
    pub flags: &'a ClusterFlags,
    pub plan: &'a Plan,
    pub cluster: Option<&'a ClusterState>,
    /// The destination of backups, if it is a directory.
    pub backup_dir: Option<&'a Path>,
}

impl Checks<'_> {
    /// Returns the problems that rule out an installation, and prints warnings about lesser ones.
    pub async fn run(&self, sessions: &mut [Session]) -> Vec<String> {
        let machines = &self.plan.machines;
        let pairs = sessions.iter_mut().zip(machines);
        let prepared =
            join_all(pairs.map(|(session, it)| self.check_and_listen(session, it))).await;
        let mut problems = Vec::new();
        let mut echoes = Vec::new();
        for (outcome, destination) in prepared.into_iter().zip(&self.flags.machines) {
            match outcome {
                Ok(echo) => echoes.extend(echo),
                Err(error) => problems.push(format!("{destination}: {error:#}")),
            }
        }
        if !problems.is_empty() {
            return problems;
        }
        let pairs = sessions.iter_mut().zip(machines);
        let probed = join_all(pairs.map(|(session, it)| self.probe(session, it, &echoes))).await;
        for (outcome, destination) in probed.into_iter().zip(&self.flags.machines) {
            let found = outcome.unwrap_or_else(|error| vec![format!("{error:#}")]);
            problems.extend(found.iter().map(|problem| format!("{destination}: {problem}")));
        }
        problems
    }

    /// Returns the address at which the machine now echoes datagrams, if there is one.
    async fn check_and_listen(
        &self,
        session: &mut Session,
        machine: &Planned,
    ) -> Result<Option<SocketAddr>> {
        let is_replica = machine.role == Role::Replica;
        let check = Request::Check {
            arguments: self.plan.arguments(self.flags, machine, Purpose::Check),
            networks: machine.is_new_node().then(|| self.plan.networks.clone()),
            backup_dir: if is_replica { self.backup_dir.map(Path::to_owned) } else { None },
        };
        session.call::<()>(check).await?;
        if machine.facts.node.is_none() && machine.runs_pods() {
            for port in &machine.facts.busy_web_ports {
                output::warn(&format!(
                    "another program on {} listens on port {port}. The machine cannot serve your \
                     sites until you stop that program.",
                    machine.facts.name
                ));
            }
        }
        let udp_port = match self.plan.pod_network.as_deref() {
            // The agent opens such a firewall for the tunnel by itself.
            _ if !machine.is_new_node() || machine.facts.has_firewall => None,
            None | Some("vxlan") => Some(VXLAN_PORT),
            Some("wireguard") => Some(WIREGUARD_PORT),
            Some(_) => None,
        };
        let tcp_ports = if is_replica { default_ports().to_vec() } else { Vec::new() };
        let echoes: bool = session.call(Request::Listen { tcp_ports, udp_port }).await?;
        Ok(udp_port.and_then(|port| echoes.then(|| SocketAddr::from((machine.address, port)))))
    }

    /// Probes from one machine all ports that it will need.
    async fn probe(
        &self,
        session: &mut Session,
        machine: &Planned,
        echoes: &[SocketAddr],
    ) -> Result<Vec<String>> {
        let mut targets = self.replica_targets(machine);
        if machine.runs_pods() {
            let others = echoes.iter().filter(|it| it.ip() != machine.address);
            targets.extend(others.copied().map(Target::Udp));
        }
        let request = Request::Probe { targets: targets.clone() };
        let outcomes: Vec<Reachability> = session.call(request).await?;
        let mut problems = Vec::new();
        for (target, outcome) in targets.iter().zip(outcomes) {
            let reason = match outcome {
                Reachability::Open => continue,
                Reachability::Refused => "connection refused".to_owned(),
                Reachability::Silent(reason) => reason,
            };
            match target {
                Target::Tcp(endpoint) => problems.push(format!(
                    "cannot reach {endpoint} ({reason}). Open that TCP port between the machines, \
                     or choose another network with --interface. See `kontiki help \
                     operate/firewalls`."
                )),
                // This is only a warning, because the agent opens iptables' rules by itself.
                Target::Udp(address) => output::warn(&format!(
                    "{} cannot reach the UDP port {address} ({reason}). Pods on different machines \
                     need that port. See `kontiki help operate/firewalls`.",
                    machine.facts.name
                )),
            }
        }
        if machine.address == self.plan.machines[0].address
            && let Some(virtual_ip) = self.new_virtual_ip()
        {
            // Any machine that has the address accepts or refuses the connection.
            let targets = vec![Target::Tcp(format!("{virtual_ip}:{}", default_ports()[0]))];
            let outcomes: Vec<Reachability> = session.call(Request::Probe { targets }).await?;
            if !matches!(outcomes[..], [Reachability::Silent(_)]) {
                problems.push(format!(
                    "another machine answers at --virtual-ip {virtual_ip}. Choose an unused address."
                ));
            }
        }
        Ok(problems)
    }

    /// Every machine needs the API of all replicas, and a replica also needs their peer ports.
    fn replica_targets(&self, machine: &Planned) -> Vec<Target> {
        let planned = self.plan.machines.iter().filter(|it| it.role == Role::Replica);
        let mut replicas = Vec::from_iter(planned.map(|it| (&it.facts.name, it.endpoints())));
        for member in self.cluster.iter().flat_map(|it| &it.members) {
            if !member.is_away && replicas.iter().all(|(name, _)| **name != member.name) {
                let endpoints = [member.api_endpoint.clone(), member.peer_endpoint.clone()];
                replicas.push((&member.name, endpoints));
            }
        }
        replicas.retain(|(name, _)| **name != machine.facts.name);
        let mut targets = Vec::new();
        for (_, [api, peer]) in replicas {
            targets.push(Target::Tcp(api));
            if machine.role == Role::Replica {
                targets.push(Target::Tcp(peer));
            }
        }
        targets
    }

    /// The address of `--virtual-ip`, unless the cluster may hold it already.
    fn new_virtual_ip(&self) -> Option<Ipv4Addr> {
        let virtual_ip = self.flags.virtual_ip?;
        let mut replicas = self.plan.machines.iter().filter_map(|it| it.facts.replica.as_ref());
        let is_configured = replicas.any(|it| it.virtual_ip == Some(virtual_ip));
        let is_used = self.cluster.is_some_and(|cluster| {
            cluster.api_endpoint.starts_with(&format!("{virtual_ip}:"))
                || cluster.settings.contains_key(ADDRESS_POOL)
        });
        (!is_configured && !is_used).then_some(virtual_ip)
    }
}
