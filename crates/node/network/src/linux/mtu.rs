//! Finds the links that the pods' packets leave the machine by, and keeps the pods' MTU within the
//! MTU of those links.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;
use rtnetlink::Handle;

use super::links::{self, Link};
use super::namespace::{self, Plan, PodLinkState};
use super::routes;
use crate::{NodeNetwork, Result};

/// Ethernet's MTU, for a machine without any uplink.
pub const DEFAULT: u32 = 1500;
/// The kernel disables IPv6 on a link with a smaller MTU. Tunnels fragment their outer packets
/// instead.
const IPV6_MIN: u32 = 1280;
/// Stands for the Internet in a route lookup. It is reserved for documentation, and nothing is sent
/// to it.
const INTERNET_ADDRESS: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);
/// The routes to this many peers are looked up. Large clusters reach all their nodes by the same
/// few links.
const MAX_SAMPLED_PEERS: usize = 16;

/// The machine's links to the outside.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Uplinks {
    /// Whether the node's address is one of the machine's, rather than that of a NAT router.
    pub has_node_ip: bool,
    /// The link with the node's address, and those that lead to other nodes.
    pub to_nodes: BTreeSet<Link>,
    /// The link of the default route, or of a VPN that overrides it.
    pub to_internet: Option<Link>,
}

impl Uplinks {
    pub async fn find(handle: &Handle, network: &NodeNetwork) -> Result<Self> {
        let node_ip = IpAddr::from(network.node_ip);
        let addresses = links::addresses(handle).await?;
        let own = addresses.iter().find(|address| {
            address.attributes.iter().filter_map(routes::local).any(|ip| ip == node_ip)
        });
        let mut indexes: BTreeSet<u32> = own.iter().map(|it| it.header.index).collect();
        for peer in network.remote_peers().take(MAX_SAMPLED_PEERS) {
            indexes.extend(routes::link_towards(handle, peer.node_ip).await);
        }
        let mut uplinks = Self { has_node_ip: own.is_some(), ..Self::default() };
        for index in indexes {
            uplinks.to_nodes.extend(uplink(handle, index).await);
        }
        if let Some(index) = routes::link_towards(handle, INTERNET_ADDRESS).await {
            uplinks.to_internet = uplink(handle, index).await;
        }
        Ok(uplinks)
    }

    /// The MTU of a tunnel that adds `overhead` bytes.
    pub fn tunnel_mtu(&self, overhead: u32, limits: Limits) -> u32 {
        let between_nodes = self.to_nodes.iter().map(|link| link.mtu).min();
        let link = between_nodes.or(self.to_internet.as_ref().map(|link| link.mtu));
        let mtu = link.unwrap_or(DEFAULT).saturating_sub(overhead);
        limits.at_least_minimum(limits.fixed.map_or(mtu, |fixed| mtu.min(fixed)))
    }

    /// The MTU of pods, if the largest overhead of the tunnels in use is `overhead`.
    pub fn pod_mtu(&self, overhead: u32, limits: Limits) -> u32 {
        let to_nodes = self.tunnel_mtu(overhead, limits);
        let to_internet = self.to_internet.as_ref().map_or(to_nodes, |link| link.mtu);
        limits.at_least_minimum(limits.fixed.unwrap_or(to_nodes.min(to_internet)))
    }
}

/// `None` for the loopback interface and the links of nodes, whose MTU says nothing about the
/// outside.
async fn uplink(handle: &Handle, index: u32) -> Option<Link> {
    let link = links::by_index(handle, index).await?;
    let is_of_a_node = ["ktk", "ktv", "ktw"].iter().any(|it| link.name.starts_with(it));
    (link.name != "lo" && !is_of_a_node).then_some(link)
}

#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The configured MTU of pods.
    pub fixed: Option<u32>,
    pub has_ipv6: bool,
}

impl Limits {
    fn at_least_minimum(self, mtu: u32) -> u32 {
        let least = if self.has_ipv6 { IPV6_MIN } else { *crate::MTU_RANGE.start() };
        mtu.max(least)
    }

    /// A message if the configured MTU cannot be used.
    pub fn problem(self) -> Option<String> {
        let fixed = self.fixed.filter(|it| self.has_ipv6 && *it < IPV6_MIN)?;
        Some(format!("mtu = {fixed} is too small for IPv6, so pods get an MTU of {IPV6_MIN}"))
    }
}

/// The links of the connected pods.
pub struct PodLinks {
    bridge: String,
    mtu: AtomicU32,
    /// The pod's network namespace and the plan of its link, by pod uid.
    pods: Mutex<BTreeMap<String, (PathBuf, Plan)>>,
    /// Held while MTUs change, so that an older value never overwrites a newer one.
    resizing: tokio::sync::Mutex<()>,
}

impl PodLinks {
    pub fn new(bridge: &str) -> Self {
        Self {
            bridge: bridge.to_owned(),
            mtu: AtomicU32::new(DEFAULT),
            pods: Mutex::default(),
            resizing: tokio::sync::Mutex::default(),
        }
    }

    /// The MTU for a new pod.
    pub fn mtu(&self) -> u32 {
        self.mtu.load(Ordering::SeqCst)
    }

    /// Records a connected pod, and corrects its MTU if it has been connected with another one.
    pub async fn add(
        &self,
        handle: &Handle,
        pod_uid: &str,
        namespace: &Path,
        plan: Plan,
    ) -> Result<()> {
        let pod = (namespace.to_owned(), plan.clone());
        self.pods.lock().insert(pod_uid.to_owned(), pod);
        let link = Link::from(&links::get(handle, &plan.host_link).await?);
        if link.mtu == self.mtu() {
            return Ok(());
        }
        self.resize(handle).await
    }

    /// Whether this agent has connected a pod in a namespace.
    pub fn has(&self, pod_uid: &str, namespace: &Path, address: Ipv4Addr) -> bool {
        let pods = self.pods.lock();
        pods.get(pod_uid).is_some_and(|(known, plan)| known == namespace && plan.address == address)
    }

    pub fn pods(&self) -> Vec<String> {
        self.pods.lock().keys().cloned().collect()
    }

    pub fn remove(&self, pod_uid: &str) {
        self.pods.lock().remove(pod_uid);
    }

    /// Raises the MTU to IPv6's minimum, for a cluster that has become dual-stack.
    pub async fn allow_ipv6(&self, handle: &Handle) -> Result<()> {
        let bridge = Link::from(&links::get(handle, &self.bridge).await?);
        if bridge.mtu >= IPV6_MIN {
            return Ok(());
        }
        self.set_mtu(handle, IPV6_MIN).await
    }

    /// Sets the MTU of the bridge and of all pods.
    pub async fn set_mtu(&self, handle: &Handle, mtu: u32) -> Result<()> {
        self.mtu.store(mtu, Ordering::SeqCst);
        self.resize(handle).await
    }

    /// The bridge never has a larger MTU than a pod: the kernel answers a packet that is too large
    /// for the bridge with ICMP, but silently drops one that is only too large for the pod. So the
    /// bridge shrinks first and grows last.
    async fn resize(&self, handle: &Handle) -> Result<()> {
        let _guard = self.resizing.lock().await;
        let mtu = self.mtu();
        let ports = links::ports(handle, &self.bridge).await?;
        let smallest = ports.iter().map(|port| port.mtu).fold(mtu, u32::min);
        // The bridge would lose its IPv6 addresses if it shrank below IPv6's minimum for a pod that
        // is still to be resized.
        let least = mtu.min(IPV6_MIN);
        links::set_mtu(handle, &self.bridge, smallest.max(least)).await?;
        let mut for_bridge = mtu;
        for port in ports.iter().filter(|port| port.mtu != mtu) {
            let is_its_pod = |pod: &&(PathBuf, Plan)| pod.1.host_link == port.name;
            let pod = self.pods.lock().values().find(is_its_pod).cloned();
            let is_resized = match pod {
                // This pod has not been adopted yet. Its adoption will resize it.
                None => false,
                Some((path, plan)) => resize_pod(handle, &path, &plan, mtu).await.unwrap_or_else(|error| {
                    tracing::warn!(%error, link = port.name, "failed to change the MTU of a pod");
                    false
                }),
            };
            if !is_resized {
                for_bridge = for_bridge.min(port.mtu);
            }
        }
        links::set_mtu(handle, &self.bridge, for_bridge.max(least)).await
    }
}

/// Returns false if the namespace is no longer the pod's, because a process id has been reused.
async fn resize_pod(handle: &Handle, namespace: &Path, plan: &Plan, mtu: u32) -> Result<bool> {
    if namespace::has(namespace, plan).await? == PodLinkState::Missing {
        return Ok(false);
    }
    namespace::within(namespace, move |handle, _host| async move {
        links::set_mtu(&handle, namespace::POD_LINK, mtu).await
    })
    .await?;
    links::set_mtu(handle, &plan.host_link, mtu).await?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mtu_follows_the_smallest_link_unless_it_is_fixed() {
        let link = |mtu| Link { index: mtu, name: String::new(), mtu };
        // The links to nodes and to the Internet, the overhead, the key `mtu`, IPv6; then the MTUs
        // of tunnel and pods.
        for (nodes, internet, overhead, fixed, has_ipv6, expected) in [
            (&[][..], None, 0, None, false, (1500, 1500)),
            (&[], Some(1400), 50, None, false, (1350, 1350)),
            (&[9001], Some(9001), 50, None, false, (8951, 8951)),
            (&[9000, 1500], None, 60, None, false, (1440, 1440)),
            (&[1500], Some(1420), 50, None, false, (1450, 1420)),
            (&[1280], Some(1500), 50, None, false, (1230, 1230)),
            (&[1280], Some(1500), 50, None, true, (1280, 1280)),
            (&[1500], Some(1500), 50, Some(1300), false, (1300, 1300)),
            (&[1500], Some(1500), 50, Some(9000), false, (1450, 9000)),
            (&[1500], Some(1500), 50, Some(1000), true, (1280, 1280)),
        ] {
            let uplinks = Uplinks {
                has_node_ip: true,
                to_nodes: nodes.iter().copied().map(link).collect(),
                to_internet: internet.map(link),
            };
            let limits = Limits { fixed, has_ipv6 };
            let found = (uplinks.tunnel_mtu(overhead, limits), uplinks.pod_mtu(overhead, limits));
            assert_eq!(found, expected, "{uplinks:?} {limits:?}");
            assert_eq!(limits.problem().is_some(), fixed == Some(1000));
        }
    }
}
