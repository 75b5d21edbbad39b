//! The implementation for the Linux kernel: rtnetlink for links, addresses and routes, nftables for services.
//!
//! Everything bears the node's hash in its name, so that agents on one machine do not meet and cleanup takes away
//! exactly what was made.

pub mod cni;
mod conntrack;
mod fence;
mod forwarding;
mod links;
mod namespace;
mod programs;
pub mod reset;
pub mod routes;
mod stack;
mod tunnel;
pub mod virtual_ip;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::sync::{Arc, Once};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kontiki_base::task::{TaskKind, spawn};
use parking_lot::Mutex;
use rtnetlink::Handle;
use tokio::net::TcpStream;

use self::cni::{Cni, Plugins};
use self::forwarding::Pods;
use self::namespace::Has;
use self::routes::Ways;
use self::stack::Stack;
use self::tunnel::Tunnel;
use crate::health::Checks;
use crate::ipam::Ipam;
use crate::localhost::Localhost;
use crate::services::frame::Frame;
use crate::{
    Change, End, Error, HostPort, Isolation, NodeNetwork, Peer, PodNetwork, PodPort, Result,
    Second, dns, isolation, node_hash, short_hash,
};

/// The machine's resolvers.
const RESOLV_CONF: &str = "/etc/resolv.conf";

/// How this node's links look.
#[derive(Debug, Clone)]
struct Names {
    hash: String,
    bridge: String,
    table: String,
}

/// The network of one node.
pub struct Linux {
    names: Names,
    /// What connects pods, if that is not done here.
    plugins: Option<Arc<Plugins>>,
    tunnel: Tunnel,
    mtu: u32,
    ipam: Mutex<Ipam>,
    network: Mutex<Option<NodeNetwork>>,
    first: Stack<Ipv4Addr>,
    second: Stack<Ipv6Addr>,
    policies: Mutex<Vec<Isolation>>,
    /// By pod uid.
    host_ports: Mutex<BTreeMap<String, Vec<HostPort>>>,
    dns: tokio::sync::Mutex<Option<dns::Server>>,
    checks: tokio::sync::Mutex<Checks>,
    /// None where Services do not answer at 127.0.0.1.
    localhost: Option<Mutex<Localhost>>,
}

impl Linux {
    /// The network of a node; the kernel is untouched until it is configured.
    pub fn new(cluster_id: &str, node_name: &str, mtu: u32, plugins: Option<Cni>) -> Self {
        let hash = node_hash(cluster_id, node_name);
        Self {
            plugins: plugins.map(|paths| Arc::new(Plugins::new(paths))),
            tunnel: Tunnel::new(cluster_id, &hash, mtu),
            names: Names {
                bridge: format!("ktk{hash}"),
                table: format!("kontiki_{hash}"),
                hash,
            },
            mtu,
            ipam: Mutex::default(),
            network: Mutex::default(),
            first: Stack::default(),
            second: Stack::default(),
            policies: Mutex::default(),
            host_ports: Mutex::default(),
            dns: tokio::sync::Mutex::default(),
            checks: tokio::sync::Mutex::default(),
            localhost: None,
        }
    }

    /// Opens the ports of Services at 127.0.0.1 too.
    pub fn with_localhost(self) -> Self {
        Self {
            localhost: Some(Mutex::default()),
            ..self
        }
    }

    fn host_link(&self, pod_uid: &str) -> String {
        format!(
            "ktp{}",
            short_hash(&format!("{}/{pod_uid}", self.names.hash), 11)
        )
    }

    /// Where this node is for its pods.
    fn own_address(&self, network: &NodeNetwork) -> Ipv4Addr {
        match self.plugins {
            Some(_) => network.node_ip,
            None => Ipam::gateway(network.pod_cidr),
        }
    }

    async fn configure_inner(&self, mut network: NodeNetwork) -> Result<()> {
        programs::set_sysctl("net/ipv4/ip_forward", "1")?;
        if self.plugins.is_some() {
            // An address of the other family would have to be theirs too.
            network.second = None;
            let pods = Pods::at(network.cluster_cidr, &self.names.bridge);
            forwarding::ensure(forwarding::IPV4, &pods).await?;
        } else {
            self.connect_nodes(&network).await?;
        }
        let second = network.second.as_ref().map(|second| second.pod_cidr);
        self.ipam.lock().set_cidr(network.pod_cidr, second);
        // Other nodes come and go: names have nothing to do with them.
        let alone = |network: &NodeNetwork| NodeNetwork {
            peers: Vec::new(),
            ..network.clone()
        };
        let served = self.network.lock().as_ref().map(alone);
        if served != Some(alone(&network)) {
            self.serve_names(self.own_address(&network), &network)
                .await?;
        }
        *self.network.lock() = Some(network);
        self.update_rules().await?;
        // Last: what brings plugins to the node may be a pod that needs Services.
        match &self.plugins {
            Some(plugins) => plugins.ready().await,
            None => Ok(()),
        }
    }

    /// The bridge of this node's pods, and the ways to others'.
    async fn connect_nodes(&self, network: &NodeNetwork) -> Result<()> {
        let handle = connect()?;
        let gateway = Ipam::gateway(network.pod_cidr);
        let bridge = &self.names.bridge;
        let index =
            links::ensure_bridge(&handle, bridge, gateway, network.pod_cidr, self.mtu).await?;
        programs::set_sysctl(&format!("net/ipv4/conf/{bridge}/send_redirects"), "0")?;
        if let Err(error) = fence::ensure(&handle, &self.names).await {
            static TOLD: Once = Once::new();
            let what = "pods that forge frames reach their neighbours past NetworkPolicies";
            TOLD.call_once(|| tracing::warn!(%error, "{what}"));
        }
        let ways = Ways {
            gateway,
            services: network.service_cidr,
            peers: network.elsewhere().map(Peer::first).collect(),
        };
        let (hash, tunnel) = (&self.names.hash, &self.tunnel);
        let behind_routers = routes::ensure(&handle, hash, index, ways).await?;
        let tunneled =
            routes::ensure_by_tunnel(&handle, hash, tunnel, network, behind_routers).await;
        if let Err(error) = tunneled {
            // A kernel without tunnels has the nodes next to it still.
            tracing::warn!(%error, "pods of nodes behind routers cannot be reached");
        }
        forwarding::ensure(forwarding::IPV4, &Pods::behind(bridge)).await?;
        match &network.second {
            Some(second) => self.connect_second(&handle, index, network, second).await,
            None => Ok(()),
        }
    }

    async fn connect_second(
        &self,
        handle: &Handle,
        index: u32,
        network: &NodeNetwork,
        second: &Second,
    ) -> Result<()> {
        let bridge = &self.names.bridge;
        let gateway = Ipam::gateway(second.pod_cidr);
        for (setting, value) in [("disable_ipv6", "0"), ("accept_dad", "0")] {
            programs::set_sysctl(&format!("net/ipv6/conf/{bridge}/{setting}"), value)?;
        }
        links::add_address(handle, index, gateway.into(), second.pod_cidr.length()).await?;
        programs::forward_ipv6()?;
        let ways = Ways {
            gateway,
            services: second.service_cidr,
            peers: network.elsewhere().filter_map(|peer| peer.second).collect(),
        };
        for (_, node) in routes::ensure(handle, &self.names.hash, index, ways).await? {
            tracing::warn!(%node, "no link leads to this node, nor to its pods by IPv6");
        }
        forwarding::ensure(forwarding::IPV6, &Pods::behind(bridge)).await
    }

    /// Answers for the cluster's DNS at the bridge's address, with the domain and prefixes of now.
    async fn serve_names(&self, gateway: Ipv4Addr, network: &NodeNetwork) -> Result<()> {
        let failed = |error: &dyn std::fmt::Display| kernel(format!("DNS at {gateway}"), error);
        let mut dns = self.dns.lock().await;
        let first = dns::names::Family {
            own: [network.cluster_cidr, network.service_cidr],
            catalog: Arc::clone(&self.first.catalog),
        };
        let second = network.second.as_ref().map(|second| dns::names::Family {
            own: [second.cluster_cidr, second.service_cidr],
            catalog: Arc::clone(&self.second.catalog),
        });
        let zone = dns::names::Zone::new(&network.domain, network.dns_ip, first, second);
        let zone = zone.map_err(|error| failed(&error))?;
        let server = dns::Server::start(gateway, zone, network.dns_ip, Path::new(RESOLV_CONF));
        // The previous server continues until then, and occupies the default port in the meantime.
        *dns = Some(server.await.map_err(|error| failed(&error))?);
        Ok(())
    }

    /// Opens the node's ports of a pod that is connected, unless plugins do.
    async fn open_ports(&self, port: &PodPort) -> Result<()> {
        let wanted = port.host_ports.clone();
        let plugins = self.plugins.as_ref();
        if wanted.is_empty()
            || self.host_ports.lock().get(&port.pod_uid) == Some(&wanted)
            || plugins.is_some_and(|plugins| plugins.know_ports(port))
        {
            return Ok(());
        }
        self.host_ports.lock().insert(port.pod_uid.clone(), wanted);
        self.update_rules().await
    }

    async fn attach_inner(&self, port: &PodPort) -> Result<Ipv4Addr> {
        let network = self.network.lock().clone().ok_or(Error::NotConfigured)?;
        if let Some(plugins) = &self.plugins {
            let address = plugins.add(port).await?;
            self.ipam.lock().adopt(&port.pod_uid, address);
            // The rules depend on the pod's address, which has only been known since now.
            self.update_rules().await?;
            return Ok(address);
        }
        let address = port.address.ok_or(Error::NotConfigured)?;
        let handle = connect()?;
        let host_link = self.host_link(&port.pod_uid);
        let gateway = network.second.as_ref();
        let gateway = gateway.map(|second| Ipam::gateway(second.pod_cidr));
        let plan = namespace::Plan {
            host_link: host_link.clone(),
            address,
            gateway: Ipam::gateway(network.pod_cidr),
            second: self.second(address).zip(gateway),
            mtu: self.mtu,
        };
        match (namespace::has(port.pid, &plan).await?, plan.second) {
            (Has::Nothing, _) => {
                links::delete(&handle, &host_link).await?;
                namespace::connect(port.pid, plan).await?;
            }
            // It was connected before the cluster had both families.
            (Has::First, Some((address, gateway))) => {
                namespace::connect_second(port.pid, address, gateway).await?;
            }
            _ => {}
        }
        let Names { hash, bridge, .. } = &self.names;
        links::join_bridge(&handle, &host_link, bridge, fence::group(hash)).await?;
        Ok(address)
    }

    async fn update_rules(&self) -> Result<()> {
        let Some(network) = self.network.lock().clone() else {
            return Ok(());
        };
        let mut checks = self.checks.lock().await;
        checks.follow(network.node_ip, &self.first.catalog).await;
        drop(checks);
        let dns = self.dns.lock().await.as_ref().map(|dns| End {
            ip: *dns.address.ip(),
            port: dns.address.port(),
        });
        let ip = self.own_address(&network);
        let n_pods = match self.plugins {
            Some(_) => 0,
            None => network.pod_cidr.size(),
        };
        let frame = Frame {
            table: self.names.table.clone(),
            bridge: self.names.bridge.clone(),
            pod_cidr: network.pod_cidr,
            n_pods,
            cluster_cidr: network.cluster_cidr,
            dns: Some((network.dns_ip, dns.unwrap_or(End { ip, port: 53 }))),
        };
        let isolation = || {
            let ipam = self.ipam.lock();
            let address = |uid: &str| ipam.address(uid);
            let mut rules = isolation::rules(&self.policies.lock(), address, Some);
            rules.add_host_ports(&self.host_ports.lock(), address);
            if self.plugins.is_some() {
                rules.add_hairpins(ipam.addresses());
            }
            rules
        };
        self.first.update(frame, isolation).await?;
        if let Some(localhost) = &self.localhost {
            localhost.lock().follow(ip, &self.first.catalog.read());
        }
        if self.plugins.is_none() && !self.host_ports.lock().is_empty() {
            // For the machine's programs that call from 127.0.0.1. The rules that keep pods from there have to be in place.
            let bridge = &self.names.bridge;
            programs::set_sysctl(&format!("net/ipv4/conf/{bridge}/route_localnet"), "1")?;
        }
        let Some(second) = &network.second else {
            return Ok(());
        };
        let frame = Frame {
            table: self.names.table.clone(),
            bridge: self.names.bridge.clone(),
            pod_cidr: second.pod_cidr,
            n_pods,
            cluster_cidr: second.cluster_cidr,
            dns: None,
        };
        let isolation = || {
            let ipam = self.ipam.lock();
            let address = |uid: &str| ipam.second(ipam.address(uid)?);
            let peer = |ip| network.counterpart(ip);
            let mut rules = isolation::rules(&self.policies.lock(), address, peer);
            rules.add_host_ports(&self.host_ports.lock(), address);
            rules
        };
        self.second.update(frame, isolation).await
    }

    async fn cleanup_inner(&self) -> Result<()> {
        if let Some(plugins) = &self.plugins {
            plugins.clean_up().await;
        }
        let handle = connect()?;
        for program in [forwarding::IPV4, forwarding::IPV6] {
            forwarding::remove(program, &self.names.bridge).await?;
        }
        routes::remove_all::<Ipv4Addr>(&handle, &self.names.hash).await?;
        routes::remove_all::<Ipv6Addr>(&handle, &self.names.hash).await?;
        links::delete_ports(&handle, &self.names.bridge).await?;
        links::delete(&handle, &self.names.bridge).await?;
        self.tunnel.remove(&handle).await?;
        if let Err(error) = fence::remove(&self.names.table).await {
            tracing::debug!(%error, "no rules of bridges here");
        }
        if let Err(error) = self.second.remove(&self.names.table).await {
            tracing::debug!(%error, "no rules of IPv6 here");
        }
        self.first.remove(&self.names.table).await
    }
}

impl PodNetwork for Linux {
    fn configure(&self, network: NodeNetwork) -> BoxFuture<'_, Result<()>> {
        self.configure_inner(network).boxed()
    }

    fn allocate(&self, pod_uid: &str) -> Result<Option<Ipv4Addr>> {
        match self.plugins {
            Some(_) => Ok(None),
            None => self.ipam.lock().allocate(pod_uid).map(Some),
        }
    }

    fn second(&self, address: Ipv4Addr) -> Option<Ipv6Addr> {
        self.ipam.lock().second(address)
    }

    fn adopt(&self, pod_uid: &str, address: Ipv4Addr) {
        self.ipam.lock().adopt(pod_uid, address);
    }

    fn release(&self, pod_uid: &str) {
        self.ipam.lock().release(pod_uid);
        self.host_ports.lock().remove(pod_uid);
        if let Some(plugins) = self.plugins.clone() {
            // Only the current records, because the pod may be connected again in the meantime.
            let notes = plugins.notes(pod_uid);
            spawn(TaskKind::Network, async move {
                plugins.undo(notes).await;
            });
        }
    }

    fn held(&self) -> BTreeSet<String> {
        let plugins = self.plugins.as_ref();
        plugins.map(|it| it.pods()).unwrap_or_default()
    }

    fn attach<'a>(&'a self, port: &'a PodPort) -> BoxFuture<'a, Result<Ipv4Addr>> {
        async move {
            let address = self.attach_inner(port).await?;
            self.open_ports(port).await?;
            Ok(address)
        }
        .boxed()
    }

    fn dial_within(&self, pid: u32, port: u16) -> BoxFuture<'_, Result<TcpStream>> {
        namespace::dial(pid, port).boxed()
    }

    fn apply_services(
        &self,
        complete: bool,
        changes: Vec<Change>,
        second: Vec<Change<Ipv6Addr>>,
    ) -> BoxFuture<'_, Result<()>> {
        self.first.apply(complete, changes);
        self.second.apply(complete, second);
        self.update_rules().boxed()
    }

    fn apply_policies(&self, policies: Vec<Isolation>) -> BoxFuture<'_, Result<()>> {
        *self.policies.lock() = policies;
        self.update_rules().boxed()
    }

    fn cleanup(&self) -> BoxFuture<'_, Result<()>> {
        self.cleanup_inner().boxed()
    }
}

/// A netlink connection in the caller's network namespace; it ends with its handle.
fn connect() -> Result<rtnetlink::Handle> {
    let (connection, handle, _) =
        rtnetlink::new_connection().map_err(|error| kernel("open netlink", &error))?;
    spawn(TaskKind::Network, connection);
    Ok(handle)
}

fn kernel(what: impl Into<String>, why: &dyn std::fmt::Display) -> Error {
    Error::Kernel {
        what: what.into(),
        why: why.to_string(),
    }
}

/// The error number that the kernel answered with.
fn errno(error: &rtnetlink::Error) -> Option<i32> {
    match error {
        rtnetlink::Error::NetlinkError(message) => Some(-message.raw_code()),
        _ => None,
    }
}

/// "It is so already" is success.
fn unless(
    result: std::result::Result<(), rtnetlink::Error>,
    forgiven: &[nix::errno::Errno],
    what: impl Into<String>,
) -> Result<()> {
    match result {
        Ok(()) => Ok(()),
        Err(error) if forgiven.iter().any(|no| errno(&error) == Some(*no as i32)) => Ok(()),
        Err(error) => Err(kernel(what, &error)),
    }
}
