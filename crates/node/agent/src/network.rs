//! Keeps the node's routes, Services and NetworkPolicies in line with what the control plane has assigned.
//!
//! `services` translates the objects, and `kontiki-network` programs the kernel.

mod announcements;
pub(crate) mod services;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use kontiki_apimachinery::meta::POD_NETWORK_ANNOTATION;
use kontiki_network::{DualStackCidr, Error, NodeNetwork, PodNetwork, Result};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::cache::{NetworkDelta, ObjectCache};
use crate::network::announcements::Announcements;
use crate::network::services::Slices;
use crate::node::{ClusterSettings, NodeInfo};

/// Changes that arrive within this time are applied together.
const DEBOUNCE: Duration = Duration::from_millis(20);
const RETRY: Duration = Duration::from_secs(5);
/// Interval at which the whole configuration is reapplied, because other programs may remove our rules.
const RESYNC_PERIOD: Duration = Duration::from_secs(60);
/// Interval at which the network is asked whether the machine's links or firewalls have changed.
const POLL_PERIOD: Duration = Duration::from_secs(5);

/// Connects the pod network to the assigned objects and to the settings of the cluster.
pub struct NetworkManager {
    pub node: Arc<NodeInfo>,
    pub cache: Arc<ObjectCache>,
    pub pod_network: Arc<dyn PodNetwork>,
    /// Why pods cannot be connected to the network; `None` if they can, or if that is unknown.
    pub error: watch::Sender<Option<String>>,
    settings: Mutex<ClusterSettings>,
    announcements: Announcements,
    /// Notified when something that is not an assigned object has changed.
    refreshed: Notify,
    /// Held while NetworkPolicies are evaluated and applied, so that an older result never overwrites a newer one.
    policy_lock: tokio::sync::Mutex<()>,
}

impl NetworkManager {
    pub fn new(
        node: Arc<NodeInfo>,
        cache: Arc<ObjectCache>,
        pod_network: Arc<dyn PodNetwork>,
    ) -> Self {
        Self {
            node,
            cache,
            pod_network,
            error: watch::Sender::new(None),
            settings: Mutex::default(),
            announcements: Announcements::default(),
            refreshed: Notify::new(),
            policy_lock: tokio::sync::Mutex::default(),
        }
    }

    pub fn settings(&self) -> ClusterSettings {
        self.settings.lock().clone()
    }

    pub fn set_settings(&self, settings: ClusterSettings) {
        *self.settings.lock() = settings;
    }

    /// Has the network configured again, after a change of the node's address.
    pub fn refresh(&self) {
        self.refreshed.notify_one();
    }

    /// The annotations of the Node object that tell other nodes how to reach this one's pods.
    pub fn annotations(&self) -> BTreeMap<&'static str, String> {
        let announcement = self.pod_network.announcement().into_iter();
        announcement
            .map(|it| (POD_NETWORK_ANNOTATION, it.to_string()))
            .collect()
    }

    pub fn is_dual_stack(&self) -> bool {
        self.settings
            .lock()
            .cluster_cidr
            .is_some_and(DualStackCidr::is_dual_stack)
    }

    /// The node's IPv6 address, if the cluster is dual-stack.
    pub fn node_ipv6(&self) -> Option<Ipv6Addr> {
        self.node.ipv6().filter(|_| self.is_dual_stack())
    }

    pub async fn apply_policies(&self) -> Result<()> {
        let _guard = self.policy_lock.lock().await;
        self.pod_network
            .apply_policies(services::policies(&self.cache))
            .await
    }

    /// Records whether pods can be connected, for the node's `Ready` condition.
    fn set_error(&self, error: Option<&Error>) {
        let message = error.map(|error| {
            let prefix = "container runtime network not ready: NetworkReady=false";
            format!("{prefix} reason:NetworkPluginNotReady message:{error}")
        });
        self.error.send_if_modified(|current| {
            let has_changed = *current != message;
            *current = message;
            has_changed
        });
    }
}

struct NetworkSyncer {
    network: Arc<NetworkManager>,
    changed: Arc<Notify>,
    configured: Option<NodeNetwork>,
    slices: Slices<Ipv4Addr>,
    ipv6_slices: Slices<Ipv6Addr>,
    /// Whether the last update succeeded.
    is_synced: bool,
    /// When the first complete assignment arrived.
    assigned: Option<Instant>,
    checked: Instant,
    polled: Instant,
}

/// Applies changes whenever `changed` is notified, until the agent stops.
pub async fn follow(network: Arc<NetworkManager>, changed: Arc<Notify>) {
    let mut syncer = NetworkSyncer {
        network,
        changed,
        configured: None,
        slices: Slices::default(),
        ipv6_slices: Slices::default(),
        is_synced: true,
        assigned: None,
        checked: Instant::now(),
        polled: Instant::now(),
    };
    loop {
        syncer.sync().await;
    }
}

impl NetworkSyncer {
    async fn sync(&mut self) {
        // A new node's addresses arrive right after its first assignment, so their absence is only reported if it lasts.
        if self
            .without_addresses()
            .is_some_and(|since| since.elapsed() >= RETRY)
            && self.network.error.borrow().is_none()
        {
            self.network.set_error(Some(&Error::NotConfigured));
        }
        let has_changed = tokio::select! {
            () = self.changed.notified() => true,
            () = self.network.refreshed.notified() => {
                self.is_synced = false;
                true
            }
            () = sleep_until(self.polled + POLL_PERIOD) => false,
        };
        // Check even while changes keep arriving, because they would all fail if a link or rule is missing.
        self.check().await;
        if !has_changed {
            return;
        }
        sleep(DEBOUNCE).await;
        let applied = self.apply().await;
        self.is_synced = applied.is_ok();
        if let Err(error) = applied {
            tracing::warn!(%error, "failed to update the node's network; retrying");
            sleep(RETRY).await;
            self.changed.notify_one();
        }
    }

    /// The time of the first assignment, as long as the node has no pod CIDR.
    fn without_addresses(&self) -> Option<Instant> {
        let is_missing = self.configured.is_none() && self.network.node.writes_files;
        self.assigned.filter(|_| is_missing)
    }

    /// Follows changes of the machine and restores what others have removed, if a check is due.
    async fn check(&mut self) {
        if self.polled.elapsed() < POLL_PERIOD {
            return;
        }
        self.polled = Instant::now();
        if self.checked.elapsed() < RESYNC_PERIOD && !self.network.pod_network.is_outdated().await {
            return;
        }
        self.checked = Instant::now();
        if let Some(same) = self.configured.clone()
            && let Err(error) = self.network.pod_network.configure(same).await
        {
            tracing::warn!(%error, "failed to restore the node's network");
        }
    }

    /// Applies pending changes, and retries what failed before. A failure of one part does not stop the others.
    async fn apply(&mut self) -> Result<()> {
        let delta = self.network.cache.take_network_delta();
        if delta.complete && self.assigned.is_none() {
            self.assigned = Some(Instant::now());
        }
        let is_due = delta.nodes || !self.is_synced;
        // The first configuration replaces the rules of the previous agent, so Services and policies must be known by then.
        let is_first = self.configured.is_none();
        let mut configured = if is_due && !is_first {
            self.configure().await
        } else {
            Ok(())
        };
        // The network remembers policies that it cannot apply yet, and applies them with the next ones.
        let isolated = if delta.isolation {
            self.network.apply_policies().await
        } else {
            Ok(())
        };
        let served = self.apply_services(delta).await;
        if is_due && is_first {
            configured = self.configure().await;
        }
        served.and(isolated).and(configured)
    }

    async fn configure(&mut self) -> Result<()> {
        let Some(desired) = services::network(&self.network) else {
            return Ok(());
        };
        if self.is_synced && self.configured.as_ref() == Some(&desired) {
            return Ok(());
        }
        let outcome = self.network.pod_network.configure(desired.clone()).await;
        // A node whose pods are connected remains ready even if a later change fails.
        if outcome.is_ok() || self.configured.is_none() {
            self.network.set_error(outcome.as_ref().err());
        }
        outcome?;
        self.configured = Some(desired);
        Ok(())
    }

    async fn apply_services(&mut self, delta: NetworkDelta) -> Result<()> {
        let (cache, name) = (&self.network.cache, &self.network.node.name);
        let complete = delta.complete;
        let ipv6 = if self.network.is_dual_stack() {
            self.ipv6_slices.follow(delta.clone(), cache, name)
        } else {
            Vec::new()
        };
        let changes = self.slices.follow(delta, cache, name);
        if !complete && changes.is_empty() && self.is_synced {
            return Ok(());
        }
        let network = &self.network.pod_network;
        network.apply_services(complete, changes, ipv6).await
    }
}
