//! Routes to the pods of other nodes and to services.
//!
//! Our routes are recognized by their protocol number, and by a metric that is specific to this node.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures::TryStreamExt as _;
use nix::errno::Errno;
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteScope,
};
use rtnetlink::{Handle, RouteMessageBuilder};

use super::tunnel::Tunnel;
use super::{kernel, unless};
use crate::{Address, Cidr, NodeNetwork, Result};

/// Marks a route as Kontiki's; any number that no routing daemon uses.
const PROTOCOL: RouteProtocol = RouteProtocol::Other(107);

/// Where the addresses of one family are.
pub struct Ways<A> {
    /// The bridge's address.
    pub gateway: A,
    /// Addresses of services.
    pub services: Cidr<A>,
    /// Other nodes: their pods' addresses and their own.
    pub peers: Vec<(Cidr<A>, A)>,
}

/// Routes to peers by their address and to the services' prefix. Returns the peers that no link of ours leads to.
pub async fn ensure<A: Address>(
    handle: &Handle,
    hash: &str,
    bridge: u32,
    ways: Ways<A>,
) -> Result<Vec<(Cidr<A>, A)>> {
    let metric = metric(hash);
    let mut wanted = BTreeSet::from([ways.services]);
    // Services' addresses are always translated before they leave; without a route, a machine without a default
    // route could not even try.
    let services = builder(ways.services, metric)?
        .output_interface(bridge)
        .pref_source(ways.gateway.into())
        .map_err(|error| kernel("route to services", &error))?
        .scope(RouteScope::Link)
        .build();
    let added = handle.route().add(services).replace().execute().await;
    unless(added, &[Errno::EEXIST], "route to services")?;

    let mut behind_routers = Vec::new();
    for (pods, node) in ways.peers {
        wanted.insert(pods);
        let route = builder(pods, metric)?
            .gateway(node.into())
            .map_err(|error| kernel(format!("route to {pods}"), &error))?
            .build();
        let added = handle.route().add(route).replace().execute().await;
        // The kernel takes no gateway that is not next to us.
        if unless(added, &[Errno::EEXIST], format!("route to {pods}")).is_err() {
            behind_routers.push((pods, node));
        }
    }
    for (prefix, route) in ours(handle, metric).await? {
        if !wanted.contains(&prefix) {
            let gone = handle.route().del(route).execute().await;
            unless(gone, &[Errno::ESRCH], format!("remove route to {prefix}"))?;
        }
    }
    Ok(behind_routers)
}

/// Leads to the pods of exactly these nodes through the tunnel.
pub async fn ensure_by_tunnel(
    handle: &Handle,
    hash: &str,
    tunnel: &Tunnel,
    network: &NodeNetwork,
    peers: Vec<(Cidr, Ipv4Addr)>,
) -> Result<()> {
    if peers.is_empty() {
        return tunnel.remove(handle).await;
    }
    let end = tunnel.ensure(handle, network).await?;
    for (pods, node) in peers {
        if let Err(error) = lead(handle, metric(hash), tunnel, end, (pods, node)).await {
            // One node out of reach must not take the network from the others.
            tracing::warn!(%error, %node, "the pods of a node cannot be reached");
        }
    }
    Ok(())
}

async fn lead(
    handle: &Handle,
    metric: u32,
    tunnel: &Tunnel,
    end: u32,
    peer: (Cidr, Ipv4Addr),
) -> Result<()> {
    let far_end = tunnel.meet(handle, end, peer).await?;
    let what = format!("route to {} by the tunnel", peer.0);
    let route = builder(peer.0, metric)?
        .gateway(far_end.into())
        .map_err(|error| kernel(&*what, &error))?
        .output_interface(end)
        .onlink()
        .build();
    let added = handle.route().add(route).replace().execute().await;
    unless(added, &[Errno::EEXIST], what)
}

/// Removes all routes of this node's agent.
pub async fn remove_all<A: Address>(handle: &Handle, hash: &str) -> Result<()> {
    for (prefix, route) in ours::<A>(handle, metric(hash)).await? {
        let gone = handle.route().del(route).execute().await;
        unless(gone, &[Errno::ESRCH], format!("remove route to {prefix}"))?;
    }
    Ok(())
}

fn builder<A: Address>(prefix: Cidr<A>, metric: u32) -> Result<RouteMessageBuilder> {
    let route = RouteMessageBuilder::<IpAddr>::new()
        .destination_prefix(prefix.network().into(), prefix.length())
        .map_err(|error| kernel(format!("route to {prefix}"), &error))?;
    Ok(route.priority(metric).protocol(PROTOCOL))
}

/// Asks for all routes of a family.
fn all<A: Address>() -> RouteMessage {
    match A::BITS {
        32 => RouteMessageBuilder::<Ipv4Addr>::new().build(),
        _ => RouteMessageBuilder::<Ipv6Addr>::new().build(),
    }
}

/// Between 1,000 and 66,535: after the kernel's own routes.
fn metric(hash: &str) -> u32 {
    1000 + u32::from_str_radix(&hash[..4], 16).unwrap_or(0)
}

async fn ours<A: Address>(handle: &Handle, metric: u32) -> Result<Vec<(Cidr<A>, RouteMessage)>> {
    let mut found = Vec::new();
    let mut routes = handle.route().get(all::<A>()).execute();
    let list = |error| kernel("list routes", &error);
    while let Some(route) = routes.try_next().await.map_err(list)? {
        let same_metric = route.attributes.contains(&RouteAttribute::Priority(metric));
        let destination = route
            .attributes
            .iter()
            .find_map(|attribute| match attribute {
                RouteAttribute::Destination(RouteAddress::Inet(it)) => A::of((*it).into()),
                RouteAttribute::Destination(RouteAddress::Inet6(it)) => A::of((*it).into()),
                _ => None,
            });
        if let Some(address) = destination
            && same_metric
            && route.header.protocol == PROTOCOL
        {
            found.push((
                Cidr::new(address, route.header.destination_prefix_length),
                route,
            ));
        }
    }
    Ok(found)
}

/// The address of a link that an attribute has: the one of IPv4 that is called so, and IPv6's only one.
pub fn local(attribute: &AddressAttribute) -> Option<IpAddr> {
    match attribute {
        AddressAttribute::Local(IpAddr::V4(address)) => Some((*address).into()),
        AddressAttribute::Address(IpAddr::V6(address)) => Some((*address).into()),
        _ => None,
    }
}

fn is_reachable(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => !address.is_loopback(),
        IpAddr::V6(address) => !(address.is_loopback() || address.is_unicast_link_local()),
    }
}

/// The machine's own address towards the default route, or the first one that others can reach.
pub async fn default_address<A: Address>() -> Result<Option<A>> {
    let handle = super::connect()?;
    // A socket carries one dump at a time: each is read to its end before the next.
    let routes = handle.route().get(all::<A>()).execute();
    let routes: Vec<RouteMessage> = routes
        .try_collect()
        .await
        .map_err(|error| kernel("list routes", &error))?;
    let default = routes
        .iter()
        .filter(|route| route.header.destination_prefix_length == 0);
    let default_link = default
        .flat_map(|route| &route.attributes)
        .find_map(|attribute| {
            if let RouteAttribute::Oif(index) = attribute {
                Some(*index)
            } else {
                None
            }
        });
    let addresses = handle.address().get().execute();
    let addresses: Vec<AddressMessage> = addresses
        .try_collect()
        .await
        .map_err(|error| kernel("list addresses", &error))?;
    let candidates: Vec<(bool, A)> = addresses
        .iter()
        .flat_map(|found| {
            found
                .attributes
                .iter()
                .map(|attribute| (found.header.index, attribute))
        })
        .filter_map(|(index, attribute)| {
            let address = local(attribute).filter(|it| is_reachable(*it))?;
            Some((Some(index) == default_link, A::of(address)?))
        })
        .collect();
    let best = candidates
        .iter()
        .find(|(on_default, _)| *on_default)
        .or(candidates.first());
    Ok(best.map(|(_, address)| *address))
}
