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
use super::{check, kernel};
use crate::{Address, Cidr, NodeNetwork, Result};

/// Marks a route as Kontiki's; any number that no routing daemon uses.
const PROTOCOL: RouteProtocol = RouteProtocol::Other(107);

pub struct RouteSet<A> {
    pub gateway: A,
    pub services: Cidr<A>,
    /// The pod CIDR and the address of each other node.
    pub peers: Vec<(Cidr<A>, A)>,
}

/// Sets up the routes to the Service network and to peers. Returns the peers that are not on a directly attached link.
pub async fn ensure<A: Address>(
    handle: &Handle,
    hash: &str,
    bridge: u32,
    route_set: RouteSet<A>,
) -> Result<Vec<(Cidr<A>, A)>> {
    let metric = metric(hash);
    let mut desired = BTreeSet::from([route_set.services]);
    // Service addresses are always translated before a packet leaves, but a machine without a default route could not even send
    // one.
    let services = builder(route_set.services, metric)?
        .output_interface(bridge)
        .pref_source(route_set.gateway.into())
        .map_err(|error| kernel("route to services", &error))?
        .scope(RouteScope::Link)
        .build();
    let added = handle.route().add(services).replace().execute().await;
    check(added, &[Errno::EEXIST], "route to services")?;

    let mut behind_routers = Vec::new();
    for (pods, node) in route_set.peers {
        desired.insert(pods);
        let route = builder(pods, metric)?
            .gateway(node.into())
            .map_err(|error| kernel(format!("route to {pods}"), &error))?
            .build();
        let added = handle.route().add(route).replace().execute().await;
        // The kernel rejects a gateway that is not on a directly attached link.
        if check(added, &[Errno::EEXIST], format!("route to {pods}")).is_err() {
            behind_routers.push((pods, node));
        }
    }
    for (prefix, route) in ours(handle, metric).await? {
        if !desired.contains(&prefix) {
            let gone = handle.route().del(route).execute().await;
            check(gone, &[Errno::ESRCH], format!("remove route to {prefix}"))?;
        }
    }
    Ok(behind_routers)
}

/// Routes the pod CIDRs of these peers through the tunnel.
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
        if let Err(error) = add_tunnel_route(handle, metric(hash), tunnel, end, (pods, node)).await
        {
            // One unreachable node must not affect the others.
            tracing::warn!(%error, %node, "failed to add a tunnel route to the pods of a node");
        }
    }
    Ok(())
}

async fn add_tunnel_route(
    handle: &Handle,
    metric: u32,
    tunnel: &Tunnel,
    end: u32,
    peer: (Cidr, Ipv4Addr),
) -> Result<()> {
    let far_end = tunnel.add_peer(handle, end, peer).await?;
    let what = format!("route to {} by the tunnel", peer.0);
    let route = builder(peer.0, metric)?
        .gateway(far_end.into())
        .map_err(|error| kernel(&*what, &error))?
        .output_interface(end)
        .onlink()
        .build();
    let added = handle.route().add(route).replace().execute().await;
    check(added, &[Errno::EEXIST], what)
}

pub async fn remove_all<A: Address>(handle: &Handle, hash: &str) -> Result<()> {
    for (prefix, route) in ours::<A>(handle, metric(hash)).await? {
        let gone = handle.route().del(route).execute().await;
        check(gone, &[Errno::ESRCH], format!("remove route to {prefix}"))?;
    }
    Ok(())
}

fn builder<A: Address>(prefix: Cidr<A>, metric: u32) -> Result<RouteMessageBuilder> {
    let route = RouteMessageBuilder::<IpAddr>::new()
        .destination_prefix(prefix.network().into(), prefix.prefix_len())
        .map_err(|error| kernel(format!("route to {prefix}"), &error))?;
    Ok(route.priority(metric).protocol(PROTOCOL))
}

/// The request to dump all routes of a family.
fn all<A: Address>() -> RouteMessage {
    match A::BITS {
        32 => RouteMessageBuilder::<Ipv4Addr>::new().build(),
        _ => RouteMessageBuilder::<Ipv6Addr>::new().build(),
    }
}

/// Between 1,000 and 66,535, so that the kernel's own routes take precedence.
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
                RouteAttribute::Destination(RouteAddress::Inet(it)) => A::from_ip((*it).into()),
                RouteAttribute::Destination(RouteAddress::Inet6(it)) => A::from_ip((*it).into()),
                _ => None,
            });
        if let Some(address) = destination
            && same_metric
            && route.header.protocol == PROTOCOL
        {
            let prefix = Cidr::new(address, route.header.destination_prefix_length);
            found.push((prefix, route));
        }
    }
    Ok(found)
}

/// The local address in an attribute: `IFA_LOCAL` for IPv4, `IFA_ADDRESS` for IPv6.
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
    // A socket carries one dump at a time, so read each to its end before the next.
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
        .find_map(|attribute| match attribute {
            RouteAttribute::Oif(index) => Some(*index),
            _ => None,
        });
    let addresses = handle.address().get().execute();
    let addresses: Vec<AddressMessage> = addresses
        .try_collect()
        .await
        .map_err(|error| kernel("list addresses", &error))?;
    let candidates = addresses.iter().flat_map(|found| {
        let is_elsewhere = Some(found.header.index) != default_link;
        let ips = found.attributes.iter().filter_map(local);
        ips.filter(|ip| is_reachable(*ip))
            .filter_map(move |ip| Some((is_elsewhere, A::from_ip(ip)?)))
    });
    let best = candidates.min_by_key(|(is_elsewhere, _)| *is_elsewhere);
    Ok(best.map(|(_, address)| address))
}
