//! The services of one address family: the desired state, and the state of the kernel.
//!
//! An update is one transaction, which fails as a whole. If recreating the table fails too, the
//! Services and policies that `nft` rejects are found by bisection, and left out until they change.

#[cfg(test)]
#[cfg(system_tests)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kontiki_base::task::{TaskKind, spawn};
use parking_lot::{Mutex, RwLock};

use super::programs;
use super::sweep::Sweeper;
use crate::isolation::PolicyRules;
use crate::services::ServiceName;
use crate::services::catalog::Catalog;
use crate::services::frame::Frame;
use crate::services::ownership::Machine;
use crate::services::rules::Rules;
use crate::services::table::Table;
use crate::{Address, Change, Protocol, Result, Warning};

/// The maximum number of transactions that one search for rejected objects checks. The next update
/// continues the search.
const MAX_CHECKS: usize = 64;

/// An object with rules of its own.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Object {
    Service(ServiceName),
    Policy(String),
}

struct Rejection {
    warning: Warning,
    /// A policy's rejected rules, to detect when the policy changes.
    rules: Option<Rules>,
}

pub struct Stack<A: Address> {
    /// The kernel's table; `None` if it is unknown. Held while `nft` runs.
    applied: Arc<tokio::sync::Mutex<Option<Table<A>>>>,
    /// Services that have changed since the last update of the kernel.
    touched: Mutex<BTreeSet<ServiceName>>,
    pub catalog: Arc<RwLock<Catalog<A>>>,
    /// Whether the catalog has received a complete list of Services.
    is_complete: AtomicBool,
    pub sweeper: Arc<Sweeper<A>>,
    rejected: Mutex<BTreeMap<Object, Rejection>>,
    /// The warnings of the last update, apart from those of rejected objects.
    warnings: Mutex<Vec<Warning>>,
}

impl Rejection {
    fn new(object: &Object, error: &crate::Error, mut policies: PolicyRules) -> Self {
        let cause = format!("the node failed to apply its rules: {error}");
        match object {
            Object::Service(name) => {
                let message = format!("this Service gets no traffic from this node: {cause}");
                Self {
                    warning: Warning::for_service(name, "ServiceNotApplied", message),
                    rules: None,
                }
            }
            Object::Policy(name) => Self {
                warning: Warning::policy_set_aside(name, &cause),
                rules: policies.allowed.remove(name),
            },
        }
    }
}

impl<A: Address> Default for Stack<A> {
    fn default() -> Self {
        Self {
            applied: Arc::default(),
            touched: Mutex::default(),
            catalog: Arc::default(),
            is_complete: AtomicBool::new(false),
            sweeper: Arc::default(),
            rejected: Mutex::default(),
            warnings: Mutex::default(),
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

    /// The ports that Services ask for at external addresses.
    pub fn external_ports(&self) -> BTreeSet<(Protocol, u16)> {
        self.catalog
            .read()
            .all()
            .filter(|service| service.external_addresses().next().is_some())
            .flat_map(|service| &service.ports)
            .map(|port| (port.protocol, port.port))
            .collect()
    }

    pub fn warnings(&self) -> Vec<Warning> {
        let mut warnings = self.warnings.lock().clone();
        warnings.extend(self.rejected.lock().values().map(|it| it.warning.clone()));
        warnings
    }

    /// Updates the kernel's table, incrementally if possible.
    pub async fn update(
        &self,
        frame: Frame<A>,
        machine: &Machine,
        isolation: impl Fn() -> PolicyRules,
    ) -> Result<()> {
        let mut applied = self.applied.lock().await;
        // The flag is read before the catalog, so that if it is set, the new table has all
        // Services. The flows of another implementation of Services must never count as orphans.
        let is_complete = self.is_complete.load(Ordering::SeqCst) && frame.features.services;
        let touched = std::mem::take(&mut *self.touched.lock());
        let policies = isolation();
        let mut warnings = policies.warnings.clone();
        self.rejected.lock().retain(|object, it| match object {
            Object::Service(name) => !touched.contains(name),
            Object::Policy(name) => policies.allowed.get(name) == it.rules.as_ref(),
        });
        let updated = match applied.take().filter(|table| *table.frame() == frame) {
            Some(table) => self.amend(table, machine, touched, policies).await,
            None => None,
        };
        let is_new = updated.is_none();
        let table = match updated {
            Some(table) => table,
            None => self.recreate(&frame, machine, &isolation).await?,
        };
        warnings.extend_from_slice(table.warnings());
        *self.warnings.lock() = warnings;
        let sweep = self.sweeper.plan(&table, is_new, is_complete);
        *applied = Some(table);
        drop(applied);
        self.sweeper.run(sweep).await;
        Ok(())
    }

    /// Applies the changes to an existing table. `None` if the table has to be created again.
    async fn amend(
        &self,
        mut table: Table<A>,
        machine: &Machine,
        touched: BTreeSet<ServiceName>,
        policies: PolicyRules,
    ) -> Option<Table<A>> {
        // Adding an existing chain changes nothing, but fails if the table has been removed, which
        // happens when a firewall is reloaded.
        let mut text = format!("add chain {} {} refuse\n", A::NFT_FAMILY, table.frame().table);
        text += &table.update(&self.catalog.read(), machine, touched);
        text +=
            &table.isolate(policies.merge(|name| self.is_accepted(&Object::Policy(name.into()))));
        if let Err(error) = programs::nft(&text).await {
            tracing::warn!(
                %error,
                "failed to update the Service rules. Recreating the nftables table."
            );
            return None;
        }
        Some(table)
    }

    async fn recreate(
        &self,
        frame: &Frame<A>,
        machine: &Machine,
        isolation: &impl Fn() -> PolicyRules,
    ) -> Result<Table<A>> {
        let (table, text) = self.build(frame, machine, isolation(), |it| self.is_accepted(it));
        let Err(error) = programs::nft(&text).await else {
            return Ok(table);
        };
        drop((table, text));
        tracing::warn!(
            %error,
            "failed to create the nftables table. Looking for the objects whose rules are \
             rejected."
        );
        self.find_rejected(frame, machine, isolation).await?;
        let (table, text) = self.build(frame, machine, isolation(), |it| self.is_accepted(it));
        programs::nft(&text).await?;
        Ok(table)
    }

    fn is_accepted(&self, object: &Object) -> bool {
        !self.rejected.lock().contains_key(object)
    }

    /// A table with some of the objects, and the transaction that creates it.
    fn build(
        &self,
        frame: &Frame<A>,
        machine: &Machine,
        policies: PolicyRules,
        is_included: impl Fn(&Object) -> bool,
    ) -> (Table<A>, String) {
        let (mut table, mut text) = Table::new(frame.clone());
        let catalog = self.catalog.read();
        let names = catalog.all().map(|service| service.name.clone());
        let included = names.filter(|name| is_included(&Object::Service(name.clone())));
        text += &table.update(&catalog, machine, included);
        text += &table.isolate(policies.merge(|name| is_included(&Object::Policy(name.into()))));
        (table, text)
    }

    /// Records the objects that `nft` rejects. Fails if `nft` even rejects a table without objects,
    /// because then no object is to blame.
    async fn find_rejected(
        &self,
        frame: &Frame<A>,
        machine: &Machine,
        isolation: &impl Fn() -> PolicyRules,
    ) -> Result<()> {
        let transaction = |part: &[Object]| {
            let is_included = |object: &Object| part.binary_search(object).is_ok();
            self.build(frame, machine, isolation(), is_included).1
        };
        let empty = transaction(&[]);
        programs::check_nft(&empty).await?;
        let mut objects: Vec<Object> = (self.catalog.read().all())
            .map(|service| Object::Service(service.name.clone()))
            .collect();
        objects.extend(isolation().allowed.into_keys().map(Object::Policy));
        objects.retain(|object| self.is_accepted(object));
        let mut parts = vec![objects.as_slice()];
        for _ in 0..MAX_CHECKS {
            let Some(part) = parts.pop() else { break };
            let Err(error) = programs::check_nft(&transaction(part)).await else {
                continue;
            };
            if let [object] = part {
                // `nft` itself may have stopped working since the start of the search.
                programs::check_nft(&empty).await?;
                let rejection = Rejection::new(object, &error, isolation());
                self.rejected.lock().insert(object.clone(), rejection);
            } else {
                parts.extend(<[_; 2]>::from(part.split_at(part.len() / 2)));
            }
        }
        Ok(())
    }

    /// Closes the host ports of a pod that is gone, and deletes its flows, in the background.
    pub fn release(&self, pod: A) {
        let applied = Arc::clone(&self.applied);
        let sweeper = Arc::clone(&self.sweeper);
        spawn(TaskKind::Network, async move {
            let mut applied = applied.lock().await;
            let mut sweep = None;
            if let Some(table) = applied.as_mut()
                && let Some(text) = table.close_host_ports(pod)
            {
                match programs::nft(&text).await {
                    Ok(()) => sweep = Some(sweeper.plan(table, false, false)),
                    Err(error) => {
                        tracing::warn!(
                            %error,
                            "failed to close host ports. The next update will recreate the \
                             nftables table."
                        );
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
