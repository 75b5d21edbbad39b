//! Decides at which addresses a Gateway is served.
//!
//! A Gateway gets dedicated addresses in one of two ways: from the address pool, or by naming
//! addresses of nodes. The load balancer controller records addresses from the pool in the
//! Gateway's status. All other Gateways share the addresses of the Ingresses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;
use kontiki_base::resources::NODES;
use kontiki_routes::gateway::{Address, Gateway, GatewayAddresses};
use kontiki_settings::AddressPool;
use kontiki_state::Snapshot;

use crate::settings::is_shared_address;
use crate::{cluster_settings, reserved_hosts};

/// Where a Gateway of the built-in controller is served. Its status and the nodes' routes both
/// follow from this.
pub fn gateway_addresses(snapshot: &Snapshot, gateway: &Gateway) -> GatewayAddresses {
    let requested = match requested(&gateway.spec.addresses) {
        Ok(requested) => requested,
        Err(refusal) => return refusal,
    };
    let pool = &cluster_settings(snapshot).address_pool;
    let (of_pool, others): (Vec<IpAddr>, Vec<IpAddr>) =
        requested.iter().partition(|address| pool.contains(**address));
    if !others.is_empty() {
        let of_nodes = node_addresses(snapshot);
        return match others.iter().find(|address| !of_nodes.contains(*address)) {
            Some(address) => GatewayAddresses::NotUsable(format!(
                "{address} is neither the address of a node nor in the setting address-pool"
            )),
            None if of_pool.is_empty() => of_nodes_unless_reserved(snapshot, gateway, others),
            None => GatewayAddresses::NotUsable(
                "spec.addresses cannot mix node addresses with addresses from the pool".to_owned(),
            ),
        };
    }
    let is_shared = if of_pool.is_empty() {
        !gives_dedicated_addresses(pool)
    } else {
        of_pool.iter().any(|address| !is_exclusive(pool, *address))
    };
    if is_shared { GatewayAddresses::Shared } else { assigned(snapshot, gateway, pool, &of_pool) }
}

/// Gives a Gateway the node addresses that it names, unless that would take traffic from reserved
/// hosts. Such an address serves nothing but this Gateway, whichever ports the Gateway has.
fn of_nodes_unless_reserved(
    snapshot: &Snapshot,
    gateway: &Gateway,
    addresses: Vec<IpAddr>,
) -> GatewayAddresses {
    let namespace = gateway.metadata.namespace.as_deref().unwrap_or_default();
    match reserved_hosts(snapshot).refuses_takeover(namespace) {
        Some(cause) => {
            GatewayAddresses::NotUsable(format!("it cannot have a node's address, because {cause}"))
        }
        None => GatewayAddresses::Own(addresses),
    }
}

/// Whether a single object can own an address: the address is in the pool, and is not the pool's
/// only address of its family. An only address is shared by all objects.
pub(crate) fn is_exclusive(pool: &AddressPool, address: IpAddr) -> bool {
    pool.contains(address) && !pool.has_one_address(address.is_ipv6())
}

/// Whether Gateways get addresses of their own without asking. IPv4 decides if the pool has both
/// families, because a Gateway cannot own one address and share another.
fn gives_dedicated_addresses(pool: &AddressPool) -> bool {
    let first = pool.addresses(false).chain(pool.addresses(true)).next();
    first.is_some_and(|address| is_exclusive(pool, address))
}

/// The addresses that a spec names. An entry without a value asks for any address.
fn requested(addresses: &[Address]) -> Result<BTreeSet<IpAddr>, GatewayAddresses> {
    if let Some(other) = addresses.iter().find(|address| !address.is_ip()) {
        let kind = other.r#type.as_deref().unwrap_or_default();
        let message = format!("unsupported type of address {kind}: expected IPAddress");
        return Err(GatewayAddresses::Unsupported(message));
    }
    let parse = |address: &Address| {
        let text = &address.value;
        let parsed = text.parse::<IpAddr>().map(|address| address.to_canonical());
        parsed.map_err(|_| GatewayAddresses::NotUsable(format!("{text} is not an IP address")))
    };
    addresses.iter().filter(|address| !address.value.is_empty()).map(parse).collect()
}

/// Reads the addresses that the pool has assigned to a Gateway from its status. They must include
/// all `requested` addresses.
///
/// The address of the Ingresses is skipped. The status can still list it after a pool with a single
/// address has grown.
fn assigned(
    snapshot: &Snapshot,
    gateway: &Gateway,
    pool: &AddressPool,
    requested: &[IpAddr],
) -> GatewayAddresses {
    let in_status =
        gateway.status.addresses.iter().filter_map(|it| it.value.parse::<IpAddr>().ok());
    let own: BTreeSet<IpAddr> = in_status
        .filter(|address| is_exclusive(pool, *address) && !is_shared_address(snapshot, *address))
        .collect();
    match requested.iter().find(|address| !own.contains(*address)) {
        Some(address) => GatewayAddresses::NotAssigned(format!(
            "it has not been given {address} yet. Check that no other object has that address."
        )),
        None if own.is_empty() => GatewayAddresses::NotAssigned(
            "it has no address yet. Check that the setting address-pool has a free address."
                .to_owned(),
        ),
        None => GatewayAddresses::Own(own.into_iter().collect()),
    }
}

fn node_addresses(snapshot: &Snapshot) -> BTreeSet<IpAddr> {
    let mut addresses = BTreeSet::new();
    for node in snapshot.list(NODES, None, None).filter_map(|node| node.typed::<Node>().ok()) {
        let listed = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
        addresses.extend(listed.filter_map(|it| it.address.parse::<IpAddr>().ok()));
    }
    addresses
}
