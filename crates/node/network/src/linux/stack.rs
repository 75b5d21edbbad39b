//! The services of one address family: the desired state, and the state of the kernel.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kontiki_base::task::{TaskKind, spawn};
use parking_lot::{Mutex, RwLock};

use super::programs;
use super::sweep::Sweeper;
use crate::services::ServiceName;
use crate::services::catalog::Catalog;
use crate::services::frame::Frame;
use crate::services::rules::Rules;
use crate::services::table::Table;
use crate::{Address, Change, Result};

pub struct Stack<A: Address> {
    /// The kernel's table; `None` if it is unknown. Held while `nft` runs.
    applied: Arc<tokio::sync::Mutex<Option<Table<A>>>>,
    /// Services that have changed since the last update of the kernel.
    touched: Mutex<BTreeSet<ServiceName>>,
    pub catalog: Arc<RwLock<Catalog<A>>>,
    /// Whether the catalog has received a complete list of Services.
    is_complete: AtomicBool,
    pub sweeper: Arc<Sweeper<A>>,
}

impl<A: Address> Default for Stack<A> {
    fn default() -> Self {
        Self {
            applied: Arc::default(),
            touched: Mutex::default(),
            catalog: Arc::default(),
            is_complete: AtomicBool::new(false),
            sweeper: Arc::default(),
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
        self.is_complete.fetch_or(complete, Ordering::SeqCst);
    }

    /// Updates the kernel's table, incrementally if possible.
    pub async fn update(&self, frame: Frame<A>, isolation: impl Fn() -> Rules) -> Result<()> {
        let mut applied = self.applied.lock().await;
        // This is read before the catalog, so that it also holds for the table.
        let is_complete = self.is_complete.load(Ordering::SeqCst);
        if let Some(mut table) = applied.take_if(|table| *table.frame() == frame) {
            let touched = std::mem::take(&mut *self.touched.lock());
            // Adding an existing chain changes nothing, but fails if the table has been removed, which happens when a firewall
            // is reloaded.
            let mut text = format!("add chain {} {} refuse\n", A::NFT_FAMILY, frame.table);
            text += &table.update(&self.catalog.read(), touched);
            text += &table.isolate(isolation());
            match programs::nft(&text).await {
                Ok(()) => {
                    let sweep = self.sweeper.plan(&table, false, is_complete);
                    *applied = Some(table);
                    drop(applied);
                    self.sweeper.run(sweep).await;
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
        let sweep = self.sweeper.plan(&table, true, is_complete);
        *applied = Some(table);
        drop(applied);
        self.sweeper.run(sweep).await;
        Ok(())
    }

    /// Closes the host ports of a pod that is gone, and deletes its flows, in the background.
    pub fn release(&self, pod: A) {
        let (applied, sweeper) = (Arc::clone(&self.applied), Arc::clone(&self.sweeper));
        spawn(TaskKind::Network, async move {
            let mut applied = applied.lock().await;
            let mut sweep = None;
            if let Some(table) = applied.as_mut()
                && let Some(text) = table.close_host_ports(pod)
            {
                match programs::nft(&text).await {
                    Ok(()) => sweep = Some(sweeper.plan(table, false, false)),
                    Err(error) => {
                        tracing::warn!(%error, "failed to close host ports; the next update recreates the table");
                        *applied = None;
                    }
                }
            }
            drop(applied);
            if let Some(sweep) = sweep {
                sweeper.run(sweep).await;
            }
            sweeper.forget_pod(pod).await;
        });
    }

    pub async fn remove(&self, table: &str) -> Result<()> {
        let mut applied = self.applied.lock().await;
        *applied = None;
        programs::remove_table(A::NFT_FAMILY, table).await
    }
}
