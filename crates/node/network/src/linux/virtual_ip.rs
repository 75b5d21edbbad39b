//! An address that moves between the machines of one link: the API's virtual IP, which a replica
//! holds, or an address of the pool, which a node holds.
//!
//! The address is added with a lifetime, which its holder has to renew. So the kernel takes it away
//! from a process that is killed or paused, and nothing is left to clean up.

mod arp;
mod default_route;
mod interfaces;
mod leases;
mod ndp;
mod packet;
mod sockets;

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

pub use self::arp::{Arp, Heard};
pub use self::default_route::lacks_default_route;
pub use self::interfaces::{Interfaces, Link, Unusable};
pub use self::leases::{Lease, Leases, Owner, is_held_by_node};
pub use self::packet::HardwareAddress;
pub use self::sockets::{Broadcasts, NeighbourDiscovery};
use super::kernel;
use crate::Result;

/// An address and the link of this machine whose subnet contains it.
#[derive(Debug, Clone)]
pub struct VirtualIp {
    address: IpAddr,
    link: Link,
    /// Whether a link of this machine has the address.
    is_present: bool,
}

/// Whether a link of this machine has the address, but is down or has no carrier.
pub fn is_disconnected(address: Ipv4Addr) -> Result<bool> {
    Ok(Interfaces::read()?.is_disconnected(address.into()))
}

impl VirtualIp {
    /// Finds the link for the address. The error says why this machine cannot hold it now.
    pub fn locate(address: impl Into<IpAddr>) -> Result<Self> {
        let address = address.into();
        let interfaces = Interfaces::read()?;
        let link = interfaces
            .locate(address)
            .map_err(|reason| kernel(format!("use {address} as a virtual IP"), &reason))?;
        Ok(Self { address, link, is_present: interfaces.contains(address) })
    }

    pub fn address(&self) -> IpAddr {
        self.address
    }

    pub fn link(&self) -> &Link {
        &self.link
    }

    /// Whether both are the same address on the same link.
    pub fn is_same(&self, other: &Self) -> bool {
        (self.address, self.link.index()) == (other.address, other.link.index())
    }

    /// Whether this machine has the address with a lifetime longer than `lifetime`. Such an address
    /// belongs to an administrator or another program, and `hold` would make it expire.
    pub async fn is_configured(&self, lifetime: Duration) -> Result<bool> {
        if !self.is_present {
            return Ok(false);
        }
        Ok(Leases::read().await?.get(self.address).is_some_and(|it| it.remaining > lifetime))
    }

    /// Adds the address or renews its lifetime. A node on this machine loses it to the caller.
    pub async fn hold(&self, lifetime: Duration) -> Result<()> {
        leases::add(&super::connect()?, self.link.index(), self.address, lifetime, None).await
    }

    /// Removes the address, unless a node on this machine has taken it over.
    pub async fn release(&self) -> Result<()> {
        Leases::read().await?.release(self.address, None).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_addresses_are_refused_with_the_reason() {
        for (address, reason) in [
            ("127.0.0.1", "own address"),
            ("127.255.255.255", "first or last"),
            ("127.0.0.9", "not an Ethernet link"),
            ("240.0.0.9", "no subnet"),
            ("100::9", "no subnet"),
            ("fe80::9", "link-local"),
        ] {
            let error = VirtualIp::locate(address.parse::<IpAddr>().unwrap()).unwrap_err();
            assert!(error.to_string().contains(reason), "{address}: {error}");
        }
    }
}
