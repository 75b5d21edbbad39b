//! Sets the routes to other nodes for one address family: first the direct routes, and later those
//! through tunnels.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use rtnetlink::Handle;

use crate::ipam::Ipam;
use crate::linux::routes::{Hop, Routes};
use crate::linux::tunnel;
use crate::linux::wireguard::WireGuard;
use crate::paths::{Choice, Tunnel};
use crate::{Address, Cidr, Obstacle, Path, Peer, Result};

/// The tunnels that are up, with their indexes.
#[derive(Default)]
pub struct Devices<'a> {
    pub vxlan: Option<u32>,
    pub wireguard: Option<(&'a WireGuard, u32)>,
}

/// A node on another machine, in the family `A`.
#[derive(Clone, Copy)]
pub struct Target<'a, A> {
    pub peer: &'a Peer,
    pub pods: Cidr<A>,
    pub node: A,
    /// The next hop of routes to the node through VXLAN.
    pub gateway: A,
}

pub struct Family<'a, A> {
    routes: Routes<A>,
    /// The targets that wait for their tunnel.
    tunnelled: Vec<(Target<'a, A>, Tunnel)>,
    settled: Vec<(&'a Peer, Path)>,
}

impl<'a, A: Address> Family<'a, A> {
    pub fn new(routes: Routes<A>) -> Self {
        Self { routes, tunnelled: Vec::new(), settled: Vec::new() }
    }

    /// Adds a route for the Service CIDR. Service addresses are always translated before a packet
    /// leaves, but a machine without a default route could not send such a packet at all.
    pub async fn add_services(
        &mut self,
        services: Cidr<A>,
        bridge: u32,
        pod_cidr: Cidr<A>,
    ) -> Result<()> {
        let hop = Hop::Bridge { index: bridge, source: Ipam::gateway(pod_cidr) };
        self.routes.set(services, hop).await
    }

    /// Keeps packets to pods without a route of their own from leaving in clear text by the default
    /// route.
    pub async fn block_unknown(&mut self, cluster_cidr: Cidr<A>) -> Result<()> {
        self.routes.set(cluster_cidr, Hop::Unreachable).await
    }

    pub async fn add(&mut self, target: Target<'a, A>, choice: Choice) -> Result<()> {
        // The kernel rejects a gateway that is not on a directly attached link.
        if choice.prefers_route
            && self.routes.set_peer(target.pods, Hop::Machine(target.node)).await.is_ok()
        {
            self.settled.push((target.peer, Path::Route));
            return Ok(());
        }
        match choice.tunnel {
            Ok(tunnel) => self.tunnelled.push((target, tunnel)),
            Err(obstacle) => self.block(target, obstacle).await?,
        }
        Ok(())
    }

    async fn block(&mut self, target: Target<'a, A>, obstacle: Obstacle) -> Result<()> {
        self.settled.push((target.peer, Path::Blocked(obstacle)));
        self.routes.set_peer(target.pods, Hop::Unreachable).await
    }

    pub fn tunnels(&self) -> impl Iterator<Item = Tunnel> {
        self.tunnelled.iter().map(|(_, tunnel)| *tunnel)
    }

    pub fn tunnelled_peers(&self) -> impl Iterator<Item = &Peer> {
        self.tunnelled.iter().map(|(target, _)| target.peer)
    }

    pub fn has_routes(&self) -> bool {
        self.settled.iter().any(|(_, path)| *path == Path::Route)
    }

    /// Sets the routes through tunnels. The entries of `unchanged` peers are kept if their routes
    /// are still there: both disappear when a tunnel goes down.
    pub async fn enter_tunnels(
        &mut self,
        handle: &Handle,
        devices: &Devices<'_>,
        unchanged: &BTreeSet<Peer>,
    ) -> Result<()> {
        for (target, tunnel) in std::mem::take(&mut self.tunnelled) {
            let is_unchanged = unchanged.contains(target.peer);
            let entered = self.enter(handle, devices, target, tunnel, is_unchanged).await;
            // One unreachable node must not affect the others.
            let path = entered.unwrap_or_else(|error| {
                tracing::warn!(%error, node = %target.node, "failed to add a tunnel route to the pods of a node");
                None
            });
            match (path, tunnel) {
                (Some(path), _) => self.settled.push((target.peer, path)),
                (None, Tunnel::WireGuard(_)) => self.block(target, Obstacle::TunnelFailed).await?,
                (None, Tunnel::Vxlan(_)) => {
                    let fallback =
                        Choice { prefers_route: true, tunnel: Err(Obstacle::TunnelFailed) };
                    self.add(target, fallback).await?;
                }
            }
        }
        Ok(())
    }

    /// `None` if the tunnel is not up.
    async fn enter(
        &mut self,
        handle: &Handle,
        devices: &Devices<'_>,
        target: Target<'a, A>,
        tunnel: Tunnel,
        is_unchanged: bool,
    ) -> Result<Option<Path>> {
        let Target { peer, pods, gateway, .. } = target;
        match (tunnel, devices.vxlan, devices.wireguard) {
            (Tunnel::Vxlan(end), Some(index), _) => {
                if !(is_unchanged && self.routes.keep(pods, index)) {
                    tunnel::add_peer(handle, index, peer, end, gateway.into()).await?;
                    let gateway = Some(gateway);
                    self.routes.set_peer(pods, Hop::Tunnel { index, gateway }).await?;
                }
                Ok(Some(Path::Vxlan))
            }
            (Tunnel::WireGuard(end), _, Some((wireguard, index))) => {
                if !(is_unchanged && self.routes.keep(pods, index)) {
                    wireguard.add_peer(peer, end)?;
                    let gateway = None;
                    self.routes.set_peer(pods, Hop::Tunnel { index, gateway }).await?;
                }
                Ok(Some(Path::WireGuard { port: end.port }))
            }
            _ => Ok(None),
        }
    }

    /// The addresses of the nodes without a path, each with the reason.
    pub fn blocked(&self) -> BTreeSet<(Obstacle, Ipv4Addr)> {
        let obstacle = |(peer, path): &(&Peer, Path)| match path {
            Path::Blocked(obstacle) => Some((*obstacle, peer.node_ip)),
            _ => None,
        };
        self.settled.iter().filter_map(obstacle).collect()
    }

    /// Removes the routes to nodes that are gone. Returns the paths by IPv4 pod CIDR.
    pub async fn finish(self) -> Result<BTreeMap<Cidr, Path>> {
        self.routes.finish().await?;
        let paths = self.settled.into_iter();
        Ok(paths.map(|(peer, path)| (peer.pod_cidr, path)).collect())
    }
}
