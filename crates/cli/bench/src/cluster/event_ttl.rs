//! Restarts the replicas with another `event-ttl`, so that a short run shows whether memory stays flat once Events expire.

use std::time::Duration;

use anyhow::Result;
use kontiki_config::ServerConfig;
use kontiki_local::process::Process;

use super::Cluster;
use super::recovery::restart;

impl Cluster<'_> {
    /// One replica at a time, so that the cluster keeps its quorum.
    pub(super) async fn set_event_ttl(&self, ttl: Duration) -> Result<()> {
        for replica in self.replicas.all() {
            let process = Process::new(self.layout, &replica.process_name());
            let path = self.layout.config(&process.name);
            let mut config: ServerConfig = kontiki_config::load(&path)?;
            config.event_ttl = Some(format!("{}s", ttl.as_secs()));
            kontiki_config::save(&path, &config)?;
            process.stop().await?;
            restart(replica, &process).await?;
        }
        Ok(())
    }
}
