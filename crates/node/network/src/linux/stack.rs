//! The services of one address family: the desired state, and the state of the kernel.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, SocketAddrV4, UdpSocket};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use super::conntrack::{self, Flow};
use super::{kernel, programs, reset};
use crate::services::ServiceName;
use crate::services::catalog::Catalog;
use crate::services::frame::Frame;
use crate::services::rules::Rules;
use crate::services::table::{ChangedPort, Table};
use crate::{Address, Change, Protocol, Result, SocketAddress};

pub struct Stack<A: Address> {
    /// The kernel's table; `None` if it is unknown. Held while `nft` runs.
    applied: tokio::sync::Mutex<Option<Table<A>>>,
    /// Services that have changed since the last update of the kernel.
    touched: Mutex<BTreeSet<ServiceName>>,
    pub catalog: Arc<RwLock<Catalog<A>>>,
}

impl<A: Address> Default for Stack<A> {
    fn default() -> Self {
        Self {
            applied: tokio::sync::Mutex::default(),
            touched: Mutex::default(),
            catalog: Arc::default(),
        }
    }
}

impl<A: Address> Stack<A> {
    /// Applies changes to the catalog. The kernel follows with the next `update`.
    pub fn apply(&self, complete: bool, changes: Vec<Change<A>>) {
        let mut catalog = self.catalog.write();
        let mut touched = self.touched.lock();
        if complete {
            let before = std::mem::take(&mut *catalog);
            touched.extend(before.all().map(|service| service.name.clone()));
        }
        touched.extend(changes.iter().map(|(name, _)| name.clone()));
        catalog.apply(changes);
    }

    /// Updates the kernel's table, incrementally if possible.
    pub async fn update(&self, frame: Frame<A>, isolation: impl Fn() -> Rules) -> Result<()> {
        let mut applied = self.applied.lock().await;
        if let Some(mut table) = applied.take_if(|table| *table.frame() == frame) {
            let touched = std::mem::take(&mut *self.touched.lock());
            // Adding an existing chain changes nothing, but fails if the table has been removed, which happens when a firewall
            // is reloaded.
            let mut text = format!("add chain {} {} refuse\n", A::NFT_FAMILY, frame.table);
            text += &table.update(&self.catalog.read(), touched);
            text += &table.isolate(isolation());
            match programs::nft(&text).await {
                Ok(()) => {
                    let moved = table.take_changed_ports();
                    *applied = Some(table);
                    drop(applied);
                    forget(moved).await;
                    return Ok(());
                }
                // Another program has changed the table, so it is created again.
                Err(error) => {
                    tracing::warn!(%error, "failed to update the Service rules; recreating the table")
                }
            }
        }
        *applied = None;
        self.touched.lock().clear();
        let (mut table, mut text) = Table::new(frame);
        {
            let catalog = self.catalog.read();
            text += &table.update(&catalog, catalog.all().map(|service| service.name.clone()));
            text += &table.isolate(isolation());
        }
        programs::nft(&text).await?;
        let moved = table.take_changed_ports();
        *applied = Some(table);
        drop(applied);
        forget(moved).await;
        Ok(())
    }

    pub async fn remove(&self, table: &str) -> Result<()> {
        let mut applied = self.applied.lock().await;
        *applied = None;
        programs::remove_table(A::NFT_FAMILY, table).await
    }
}

/// Whether an address belongs to this machine, which is the case if a socket can be bound to it.
fn is_own<A: Address>(ip: A) -> bool {
    UdpSocket::bind(SocketAddr::new(ip.into(), 0)).is_ok()
}

/// Ends the flows to endpoints that are gone.
async fn forget<A: Address>(moved: Vec<ChangedPort<A>>) {
    if moved.is_empty() {
        return;
    }
    let forgetting = tokio::task::spawn_blocking(move || forget_blocking(&moved));
    if let Ok(Err(error)) = forgetting.await {
        tracing::warn!(%error, "failed to end connections to endpoints that are gone");
    }
}

fn forget_blocking<A: Address>(moved: &[ChangedPort<A>]) -> Result<()> {
    let is_stale = |flow: &Flow<A>| {
        let mut ports = moved.iter().filter(|port| port.protocol == flow.protocol);
        ports.any(|port| port.is_stale(flow.destination, flow.endpoint, is_own))
    };
    let flows =
        conntrack::forget(is_stale).map_err(|error| kernel("delete conntrack entries", &error))?;
    tracing::debug!(n_entries = flows.len(), "deleted stale conntrack entries");
    let ipv4 = |end: SocketAddress<A>| match end.ip.into() {
        IpAddr::V4(ip) => Some(SocketAddrV4::new(ip, end.port)),
        IpAddr::V6(_) => None,
    };
    let connections: Vec<_> = flows
        .iter()
        .filter(|flow| flow.protocol == Protocol::Tcp)
        .filter_map(|flow| ipv4(flow.destination).zip(ipv4(flow.client)))
        .collect();
    if connections.is_empty() {
        return Ok(());
    }
    reset::provoke(connections)
}
