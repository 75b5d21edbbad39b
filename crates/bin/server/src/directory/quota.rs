//! Sets the store's quota to the smallest that any member reports, because every member holds all
//! objects.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use kontiki_config::{ServerConfig, memory};
use kontiki_consensus::Consensus;
use kontiki_replica_settings::LiveSettings;
use kontiki_state::quota::Limit;
use tokio::time::Instant;

use super::reporter::Reporter;
use super::{Directory, Ticker};

/// How often the memory is looked up again. A cgroup's limit can change, and a node can be added.
const MEMORY_PERIOD: Duration = Duration::from_secs(10);

/// Keeps the limits of one replica's store up to date.
pub struct Updater {
    /// The replica's config. `store_quota` is replaced by the value in effect, which may come from
    /// the cluster settings.
    config: ServerConfig,
    settings: Arc<LiveSettings>,
    consensus: Consensus,
    reporter: Arc<Reporter>,
}

impl Updater {
    /// Sets the limits for the first time, so that no request is served without them.
    pub fn new(
        config: &ServerConfig,
        consensus: &Consensus,
        reporter: Arc<Reporter>,
        settings: Arc<LiveSettings>,
    ) -> Result<Self> {
        let config = ServerConfig { store_quota: settings.store_quota_mib(), ..config.clone() };
        let updater = Self { config, settings, consensus: consensus.clone(), reporter };
        updater.follow_memory()?;
        updater.follow_members();
        Ok(updater)
    }

    /// Runs until it is aborted.
    pub async fn run(mut self) {
        let ticker = Ticker::new(&self.consensus);
        let mut looked_up = Instant::now();
        loop {
            ticker.tick().await;
            let quota_mib = self.settings.store_quota_mib();
            if looked_up.elapsed() >= MEMORY_PERIOD || quota_mib != self.config.store_quota {
                looked_up = Instant::now();
                self.config.store_quota = quota_mib;
                if let Err(error) = self.follow_memory() {
                    tracing::warn!("failed to look up this replica's memory: {error:#}");
                }
            }
            self.follow_members();
        }
    }

    fn follow_memory(&self) -> Result<()> {
        let memory_bytes = memory::of_replica(&self.config.data_dir)?;
        let budget = self.config.memory_budget(memory_bytes)?;
        self.consensus.store().set_event_budget(budget.watch_history_bytes);
        let previous = self.reporter.state().quota_bytes.replace(budget.quota_bytes);
        if previous != Some(budget.quota_bytes) {
            let memory_mib = memory_bytes >> 20;
            let quota_mib = budget.quota_bytes >> 20;
            tracing::info!(
                memory_mib,
                quota_mib,
                "derived the store quota from this replica's memory and settings"
            );
        }
        Ok(())
    }

    fn follow_members(&self) {
        let directory = Directory::read(&self.consensus);
        let own = self.reporter.state().quota_bytes.map(|it| (it, self.config.name.clone()));
        let others = self
            .consensus
            .members()
            .into_iter()
            .filter(|member| member.id != self.consensus.id())
            .filter_map(|member| Some((directory.entry(member.id)?.quota_bytes?, member.name)));
        if let Some((size_bytes, name)) = others.chain(own).min() {
            let replica = name.into();
            self.consensus.store().quota().set_limit(Limit { size_bytes, replica });
        }
    }
}
