//! Keeps the node's routes, Services and NetworkPolicies in line with what the control plane has assigned.
//!
//! Where to: `kontiki-network`. How objects are read: `services`.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use kontiki_network::{Error, NodeNetwork, Result};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::mirror::News;
use crate::node::Node;
use crate::services::{self, Slices};

/// Changes that arrive within this time are applied together.
const GATHER: Duration = Duration::from_millis(20);
/// Pause after a failure.
const RETRY: Duration = Duration::from_secs(5);
/// How often the whole configuration is checked. Others may have removed our rules: reloading a firewall does.
const CHECK: Duration = Duration::from_secs(60);

struct Follower {
    node: Arc<Node>,
    changed: Arc<Notify>,
    /// What the network was last configured with.
    configured: Option<NodeNetwork>,
    slices: Slices<Ipv4Addr>,
    second_slices: Slices<Ipv6Addr>,
    /// Everything that was tried has succeeded.
    in_step: bool,
    /// When the first complete assignment came.
    assigned: Option<Instant>,
    checked: Instant,
}

/// Applies changes each time that `changed` is notified, for ever.
pub async fn follow(node: Arc<Node>, changed: Arc<Notify>) {
    let mut follower = Follower {
        node,
        changed,
        configured: None,
        slices: Slices::default(),
        second_slices: Slices::default(),
        in_step: true,
        assigned: None,
        checked: Instant::now(),
    };
    loop {
        follower.turn().await;
    }
}

impl Follower {
    async fn turn(&mut self) {
        let patience = match self.without_addresses() {
            Some(since) => {
                // A new node's addresses arrive right after its first assignment, so their absence is only reported if it lasts.
                if since.elapsed() >= RETRY && self.node.network_trouble.borrow().is_none() {
                    self.node.note_network(Some(&Error::NotConfigured));
                }
                RETRY
            }
            None => CHECK.saturating_sub(self.checked.elapsed()),
        };
        let has_changed = timeout(patience, self.changed.notified()).await.is_ok();
        // Also while changes keep coming: without a missing link or rule they would all fail.
        self.check().await;
        if !has_changed {
            return;
        }
        sleep(GATHER).await;
        let applied = self.apply().await;
        self.in_step = applied.is_ok();
        if let Err(error) = applied {
            tracing::warn!(%error, "the node's network cannot be updated; trying again");
            sleep(RETRY).await;
            self.changed.notify_one();
        }
    }

    /// Since when the node has been assigned pods without knowing its own addresses for them.
    fn without_addresses(&self) -> Option<Instant> {
        let is_missing = self.configured.is_none() && self.node.writes_files;
        self.assigned.filter(|_| is_missing)
    }

    /// Restores what others have removed, if a check is due.
    async fn check(&mut self) {
        if self.checked.elapsed() < CHECK {
            return;
        }
        self.checked = Instant::now();
        if let Some(same) = self.configured.clone()
            && let Err(error) = self.node.network.configure(same).await
        {
            tracing::warn!(%error, "the node's network cannot be updated");
        }
    }

    /// Applies all that is new, and all over again after a failure. One part that fails does not keep the others from being tried.
    async fn apply(&mut self) -> Result<()> {
        let news = self.node.mirror.take_news();
        if news.complete && self.assigned.is_none() {
            self.assigned = Some(Instant::now());
        }
        let configured = if news.nodes || !self.in_step {
            self.configure().await
        } else {
            Ok(())
        };
        // The network remembers policies that it cannot apply yet, and applies them with the next ones.
        let isolated = if news.isolation {
            self.node.isolate().await
        } else {
            Ok(())
        };
        let served = self.apply_services(news).await;
        served.and(isolated).and(configured)
    }

    async fn configure(&mut self) -> Result<()> {
        let Some(wanted) = services::network(&self.node) else {
            return Ok(());
        };
        if self.configured.as_ref() == Some(&wanted) {
            return Ok(());
        }
        let outcome = self.node.network.configure(wanted.clone()).await;
        // A node whose pods are connected remains ready even if a later change fails.
        if outcome.is_ok() || self.configured.is_none() {
            self.node.note_network(outcome.as_ref().err());
        }
        outcome?;
        self.configured = Some(wanted);
        Ok(())
    }

    async fn apply_services(&mut self, news: News) -> Result<()> {
        let (mirror, name) = (&self.node.mirror, &self.node.name);
        let complete = news.complete;
        let second = if self.node.has_both_families() {
            self.second_slices.follow(news.clone(), mirror, name)
        } else {
            Vec::new()
        };
        let changes = self.slices.follow(news, mirror, name);
        if !complete && changes.is_empty() && self.in_step {
            return Ok(());
        }
        let network = &self.node.network;
        network.apply_services(complete, changes, second).await
    }
}
