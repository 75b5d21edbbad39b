//! Gathers the inputs for the nftables tables of both address families, and updates the tables.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use super::listeners::Listeners;
use super::{Linux, programs};
use crate::ipam::Ipam;
use crate::isolation::{self, Addresses, PolicyRules};
use crate::services::frame::Frame;
use crate::services::ownership::Machine;
use crate::{
    Address, Ipv6Config, NodeNetwork, PodNetwork as _, Protocol, Result, SocketAddress, localhost,
};

impl Linux {
    pub(super) async fn update_rules(&self) -> Result<()> {
        let Some(network) = self.network.lock().clone() else {
            return Ok(());
        };
        // Another implementation of Services needs their ports.
        let has_services = self.features().services;
        let served = if has_services { Arc::clone(&self.ipv4.catalog) } else { Arc::default() };
        let mut checks = self.checks.lock().await;
        checks.follow(network.node_ip, &served).await;
        drop(checks);
        self.update_lan_filter().await?;
        let machine = self.machine_ports(&network);
        self.update_ipv4(&network, &machine).await?;
        if let Some(localhost) = &self.localhost {
            let host_ports = localhost::relayed(self.host_ports.lock().values().flatten());
            let ip = self.own_address(&network);
            let catalog = served.read();
            localhost.lock().follow(ip, &catalog, &host_ports);
        }
        if self.is_built_in() && !self.host_ports.lock().is_empty() {
            // Lets local programs reach host ports from 127.0.0.1. The rules that keep pods away
            // from loopback addresses must be in place first.
            let bridge = &self.names.bridge;
            programs::set_sysctl(&format!("net/ipv4/conf/{bridge}/route_localnet"), "1")?;
        }
        match &network.ipv6 {
            Some(ipv6) => self.update_ipv6(&network, ipv6, &machine).await,
            None => Ok(()),
        }
    }

    async fn update_ipv4(&self, network: &NodeNetwork, machine: &Machine) -> Result<()> {
        let dns_server = *self.dns_server.lock();
        let dns_server = dns_server.map(|it| SocketAddress { ip: *it.ip(), port: it.port() });
        let frame = Frame {
            features: self.features(),
            lan_access: self.lan_filter.is_none(),
            table: self.names.table.clone(),
            bridge: self.names.bridge.clone(),
            pod_cidr: network.pod_cidr,
            n_pods: self.n_pods(network),
            cluster_cidr: network.cluster_cidr,
            service_cidr: network.service_cidr,
            dns: dns_server.map(|server| (network.dns_ip, server)),
        };
        let isolation = || {
            let ipam = self.ipam.lock();
            let pod = |uid: &str| ipam.address(uid);
            // A node's tunnels have the first address of its pod CIDR.
            let tunnels = network.remote_peers().map(|it| (it.node_ip, it.pod_cidr.network()));
            let own =
                self.is_built_in().then(|| (network.node_ip, Ipam::gateway(network.pod_cidr)));
            let addresses = Addresses {
                pod: &pod,
                peer: &Some,
                tunnels: sorted(tunnels.chain(own)),
                are_nodes_adjacent: self.is_built_in(),
            };
            let mut rules = self.policy_rules(&addresses);
            rules.base.add_host_ports(&self.host_ports.lock(), pod);
            if !self.is_built_in() {
                rules.base.add_hairpins(ipam.addresses());
            }
            rules
        };
        self.ipv4.update(frame, machine, isolation).await
    }

    async fn update_ipv6(
        &self,
        network: &NodeNetwork,
        ipv6: &Ipv6Config,
        machine: &Machine,
    ) -> Result<()> {
        let frame = Frame {
            features: self.features(),
            lan_access: self.lan_filter.is_none(),
            table: self.names.table.clone(),
            bridge: self.names.bridge.clone(),
            pod_cidr: ipv6.pod_cidr,
            n_pods: self.n_pods(network),
            cluster_cidr: ipv6.cluster_cidr,
            service_cidr: ipv6.service_cidr,
            dns: None,
        };
        let isolation = || {
            let ipam = self.ipam.lock();
            let pod = |uid: &str| ipam.ipv6_address(ipam.address(uid)?);
            // A node's tunnels use the address of its bridge. Policies identify that address by the
            // corresponding IPv4 address.
            let tunnels = network
                .remote_peers()
                .filter_map(|it| Some((it.ipv6?.1, Ipam::gateway(it.pod_cidr))));
            let own = self.is_built_in().then(|| (ipv6.node_ip, Ipam::gateway(network.pod_cidr)));
            let addresses = Addresses {
                pod: &pod,
                peer: &|ip| network.counterpart(ip),
                tunnels: sorted(tunnels.chain(own)),
                are_nodes_adjacent: self.is_built_in(),
            };
            let mut rules = self.policy_rules(&addresses);
            rules.base.add_host_ports(&self.host_ports.lock(), pod);
            rules
        };
        self.ipv6.update(frame, machine, isolation).await
    }

    fn policy_rules<A: Address>(&self, addresses: &Addresses<'_, A>) -> PolicyRules {
        let is_enforced = self.features().network_policies;
        let policies = self.policies.lock();
        isolation::rules(if is_enforced { &policies } else { &[] }, addresses)
    }

    fn n_pods(&self, network: &NodeNetwork) -> u64 {
        if self.is_built_in() { network.pod_cidr.size() } else { 0 }
    }

    /// The machine's sockets are only read again if Services ask for other ports, because that
    /// takes milliseconds.
    fn machine_ports(&self, network: &NodeNetwork) -> Machine {
        let mut wanted = self.ipv4.external_ports();
        wanted.extend(self.ipv6.external_ports());
        let mut listeners = self.listeners.lock();
        if listeners.wanted != wanted {
            *listeners = Listeners::find(wanted);
        }
        if listeners.wanted.is_empty() {
            return Machine::default();
        }
        let ipv6 = network.ipv6.as_ref().map(|it| IpAddr::from(it.node_ip));
        let own: Vec<IpAddr> = ipv6.into_iter().chain([network.node_ip.into()]).collect();
        let specific = |ip: IpAddr| (!ip.is_unspecified() && !own.contains(&ip)).then_some(ip);
        let sockets = listeners.sockets.iter();
        let mut ports: BTreeSet<(Option<IpAddr>, Protocol, u16)> =
            sockets.map(|&(ip, protocol, port)| (specific(ip), protocol, port)).collect();
        for port in self.host_ports.lock().values().flatten() {
            ports.insert((port.ip.and_then(specific), port.protocol, port.port));
        }
        let peers = network.peers.iter().flat_map(|peer| {
            let ipv6 = peer.ipv6.map(|(_, ip)| IpAddr::from(ip));
            ipv6.into_iter().chain([peer.node_ip.into()])
        });
        Machine {
            node_ips: peers.chain(own.iter().copied()).collect(),
            own_ips: listeners.own_ips.clone(),
            ports,
        }
    }

    /// Reads the machine's sockets again. Returns whether a program has opened or closed a port
    /// that a Service asks for.
    pub(super) fn refresh_listeners(&self) -> bool {
        let mut listeners = self.listeners.lock();
        let now = Listeners::find(listeners.wanted.clone());
        std::mem::replace(&mut *listeners, now) != *listeners
    }
}

fn sorted<A: Ord>(tunnels: impl Iterator<Item = (A, Ipv4Addr)>) -> Vec<(A, Ipv4Addr)> {
    let mut tunnels: Vec<_> = tunnels.collect();
    tunnels.sort_unstable();
    tunnels
}
