//! A VXLAN tunnel to the pods of nodes that are behind a router.
//!
//! No addresses are learned or resolved. Each node's end has the first address of its pod prefix and a hardware address derived
//! from it, so everything about a peer follows from its prefix and its address.

use std::net::{IpAddr, Ipv4Addr};

use nix::errno::Errno;
use rtnetlink::packet_route::neighbour::{NeighbourFlags, NeighbourState};
use rtnetlink::{Handle, LinkUnspec, LinkVxlan};

use super::check;
use super::links::{delete, hardware_address, index_of};
use crate::{Cidr, NodeNetwork, Result, short_hash};

/// Linux's default port, from before the official one was assigned. Firewall rules of clouds for pod networks usually allow it.
const PORT: u16 = 8472;
const OVERHEAD_BYTES: u32 = 50;

/// This node's VXLAN interface, which serves all peers.
#[derive(Debug, Clone)]
pub struct Tunnel {
    name: String,
    /// The same on all nodes of the cluster.
    id: u32,
    mtu: u32,
}

impl Tunnel {
    /// Does not touch the kernel.
    pub fn new(cluster_id: &str, node_hash: &str, mtu: u32) -> Self {
        let id = u32::from_str_radix(&short_hash(cluster_id, 6), 16).unwrap_or(0);
        Self {
            name: format!("ktv{node_hash}"),
            id: id.max(1),
            mtu: mtu.saturating_sub(OVERHEAD_BYTES),
        }
    }

    /// Creates the interface with its address and brings it up. Returns its index.
    pub async fn ensure(&self, handle: &Handle, network: &NodeNetwork) -> Result<u32> {
        let (name, own) = (&self.name, network.pod_cidr.network());
        let link = LinkVxlan::new(name, self.id)
            .port(PORT)
            .learning(false)
            .address(hardware_address(own))
            .mtu(self.mtu)
            .build();
        let added = handle.link().add(link).execute().await;
        check(added, &[Errno::EEXIST], format!("create tunnel {name}"))?;
        let index = index_of(handle, name).await?.unwrap_or(0);
        let address = handle.address().add(index, IpAddr::V4(own), 32);
        let added = address.execute().await;
        check(added, &[Errno::EEXIST], format!("address of {name}"))?;
        let up = LinkUnspec::new_with_index(index).up().build();
        let up = handle.link().set(up).execute().await;
        check(up, &[], format!("set {name} up"))?;
        Ok(index)
    }

    /// Adds the neighbour and forwarding entries of a peer. Returns the gateway address for its pods.
    pub async fn add_peer(
        &self,
        handle: &Handle,
        index: u32,
        peer: (Cidr, Ipv4Addr),
    ) -> Result<Ipv4Addr> {
        let (pods, node) = peer;
        let (address, hardware) = (pods.network(), hardware_address(pods.network()));
        let what = || format!("the tunnel to {node}");
        let neighbour = handle
            .neighbours()
            .add(index, IpAddr::V4(address))
            .link_layer_address(&hardware)
            .state(NeighbourState::Permanent);
        check(neighbour.replace().execute().await, &[], what())?;
        let fdb_entry = handle
            .neighbours()
            .add_bridge(index, &hardware)
            .destination(IpAddr::V4(node))
            .flags(NeighbourFlags::Own);
        check(fdb_entry.replace().execute().await, &[], what())?;
        Ok(address)
    }

    pub async fn remove(&self, handle: &Handle) -> Result<()> {
        delete(handle, &self.name).await
    }
}
