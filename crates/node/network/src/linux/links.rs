//! The bridge of the node, and the host side of the pods' links.

use std::net::{IpAddr, Ipv4Addr};

use futures::TryStreamExt as _;
use nix::errno::Errno;
use rtnetlink::packet_route::address::AddressHeaderFlags;
use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};
use rtnetlink::{Handle, LinkBridge, LinkBridgePort, LinkUnspec};

use super::{check, errno, kernel};
use crate::{Cidr, Result};

/// A hardware address that is derived from the IP address, like the CNI bridge plugin does. So if a new pod gets the address of
/// an old one, the ARP caches of its neighbours are still right.
pub fn hardware_address(address: Ipv4Addr) -> Vec<u8> {
    let [a, b, c, d] = address.octets();
    vec![0x0a, 0x58, a, b, c, d]
}

/// Creates the bridge with its address and brings it up. Returns its index.
pub async fn ensure_bridge(
    handle: &Handle,
    name: &str,
    gateway: Ipv4Addr,
    pod_cidr: Cidr,
    mtu: u32,
) -> Result<u32> {
    // Fix the hardware address. By default it changes with the ports, which would leave stale ARP entries in pods.
    let bridge = LinkBridge::new(name)
        .address(hardware_address(gateway))
        .mtu(mtu)
        .build();
    let added = handle.link().add(bridge).execute().await;
    check(added, &[Errno::EEXIST], format!("create bridge {name}"))?;
    let index = index_of(handle, name).await?.unwrap_or(0);
    add_address(handle, index, gateway.into(), pod_cidr.prefix_len()).await?;
    let up = handle
        .link()
        .set(LinkUnspec::new_with_index(index).up().build())
        .execute()
        .await;
    check(up, &[], format!("set {name} up"))?;
    Ok(index)
}

/// Adds an address to a link if it is missing. IPv6 addresses are used immediately, without duplicate address detection,
/// because nobody else can have them.
pub async fn add_address(handle: &Handle, index: u32, address: IpAddr, length: u8) -> Result<()> {
    let mut request = handle.address().add(index, address, length);
    if address.is_ipv6() {
        request.message_mut().header.flags |= AddressHeaderFlags::Nodad;
    }
    let added = request.execute().await;
    check(added, &[Errno::EEXIST], format!("address {address}"))
}

/// Adds the host end of a pod's veth to the bridge and to a link group, and brings it up.
pub async fn join_bridge(handle: &Handle, link: &str, bridge: &str, group: u32) -> Result<()> {
    let bridge_index = index_of(handle, bridge).await?.unwrap_or(0);
    let what = format!("put {link} on {bridge}");
    let message = LinkUnspec::new_with_name(link)
        .controller(bridge_index)
        .link_group(group)
        .up()
        .build();
    check(handle.link().set(message).execute().await, &[], &what)?;
    // With bridge netfilter, a pod's packets to itself through a Service leave by the port that they came from.
    let index = index_of(handle, link).await?.unwrap_or(0);
    let hairpin = LinkBridgePort::new(index).hairpin(true).build();
    check(handle.link().set_port(hairpin).execute().await, &[], what)
}

/// Deletes a link; an absent one is not an error.
pub async fn delete(handle: &Handle, name: &str) -> Result<()> {
    match index_of(handle, name).await? {
        Some(index) => {
            let gone = handle.link().del(index).execute().await;
            check(gone, &[Errno::ENODEV], format!("delete {name}"))
        }
        None => Ok(()),
    }
}

pub async fn delete_ports(handle: &Handle, bridge: &str) -> Result<()> {
    let Some(bridge_index) = index_of(handle, bridge).await? else {
        return Ok(());
    };
    let mut links = handle.link().get().execute();
    let mut ports = Vec::new();
    while let Some(link) = links
        .try_next()
        .await
        .map_err(|error| kernel("list links", &error))?
    {
        if link
            .attributes
            .contains(&LinkAttribute::Controller(bridge_index))
        {
            ports.push(link.header.index);
        }
    }
    for index in ports {
        let gone = handle.link().del(index).execute().await;
        check(gone, &[Errno::ENODEV], "delete a pod's link")?;
    }
    Ok(())
}

pub async fn index_of(handle: &Handle, name: &str) -> Result<Option<u32>> {
    Ok(find(handle, name).await?.map(|link| link.header.index))
}

pub async fn find(handle: &Handle, name: &str) -> Result<Option<LinkMessage>> {
    let mut links = handle.link().get().match_name(name.to_owned()).execute();
    match links.try_next().await {
        Ok(link) => Ok(link),
        Err(error) if errno(&error) == Some(Errno::ENODEV as i32) => Ok(None),
        Err(error) => Err(kernel(format!("look for {name}"), &error)),
    }
}
