//! A VXLAN tunnel to the pods of nodes that are behind a router.
//!
//! No addresses are learned or resolved. Each node's end has the first address of its pod prefix and a hardware address derived
//! from it, so everything about a peer follows from its prefix and its address.

use std::net::{IpAddr, Ipv4Addr};

use nix::errno::Errno;
use rtnetlink::packet_route::neighbour::{NeighbourFlags, NeighbourState};
use rtnetlink::{Handle, LinkUnspec, LinkVxlan};

use super::links::{delete, hardware_address, index_of};
use super::unless;
use crate::{Cidr, NodeNetwork, Result, short_hash};

/// Linux's default port, from before the official one was assigned. Firewall rules of clouds for pod networks usually allow it.
const PORT: u16 = 8472;
/// The overhead of the outer packet.
const OVERHEAD_BYTES: u32 = 50;

/// A node's end of all tunnels.
#[derive(Debug, Clone)]
pub struct Tunnel {
    name: String,
    /// The same on all nodes of the cluster.
    id: u32,
    mtu: u32,
}

impl Tunnel {
    /// The end of a node with this hash; the kernel is untouched.
    pub fn new(cluster_id: &str, node_hash: &str, mtu: u32) -> Self {
        let id = u32::from_str_radix(&short_hash(cluster_id, 6), 16).unwrap_or(0);
        Self {
            name: format!("ktv{node_hash}"),
            id: id.max(1),
            mtu: mtu.saturating_sub(OVERHEAD_BYTES),
        }
    }

    /// The link, up and with its address; returns its index.
    pub async fn ensure(&self, handle: &Handle, network: &NodeNetwork) -> Result<u32> {
        let (name, own) = (&self.name, end(network.pod_cidr.network()));
        let link = LinkVxlan::new(name, self.id)
            .port(PORT)
            .learning(false)
            .address(own.1)
            .mtu(self.mtu)
            .build();
        let added = handle.link().add(link).execute().await;
        unless(added, &[Errno::EEXIST], format!("create tunnel {name}"))?;
        let index = index_of(handle, name).await?.unwrap_or(0);
        let address = handle.address().add(index, IpAddr::V4(own.0), 32);
        let added = address.execute().await;
        unless(added, &[Errno::EEXIST], format!("address of {name}"))?;
        let up = LinkUnspec::new_with_index(index).up().build();
        let up = handle.link().set(up).execute().await;
        unless(up, &[], format!("set {name} up"))?;
        Ok(index)
    }

    /// Tells the kernel where a peer's end is; returns its address, by which its pods are reached.
    pub async fn meet(
        &self,
        handle: &Handle,
        index: u32,
        peer: (Cidr, Ipv4Addr),
    ) -> Result<Ipv4Addr> {
        let (pods, node) = peer;
        let (address, hardware) = end(pods.network());
        let what = || format!("the tunnel to {node}");
        let neighbour = handle
            .neighbours()
            .add(index, IpAddr::V4(address))
            .link_layer_address(&hardware)
            .state(NeighbourState::Permanent);
        unless(neighbour.replace().execute().await, &[], what())?;
        let way = handle
            .neighbours()
            .add_bridge(index, &hardware)
            .destination(IpAddr::V4(node))
            .flags(NeighbourFlags::Own);
        unless(way.replace().execute().await, &[], what())?;
        Ok(address)
    }

    /// Takes the link away.
    pub async fn remove(&self, handle: &Handle) -> Result<()> {
        delete(handle, &self.name).await
    }
}

/// The IP address and the hardware address of the tunnel's end at the node with this prefix.
fn end(first: Ipv4Addr) -> (Ipv4Addr, Vec<u8>) {
    (first, hardware_address(first))
}
