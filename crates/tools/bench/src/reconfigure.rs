//! Restarts the replicas of a `kontiki up` cluster with the settings that a benchmark needs.

use std::time::Duration;

use anyhow::Result;
use kontiki_config::ServerConfig;
use kontiki_local::layout::Layout;
use kontiki_local::process::Process;
use tokio::time::Instant;

use crate::progress::wait_for;
use crate::replicas::{Replica, Replicas};

/// With a short `event-ttl`, a short run shows whether memory stays flat once Events expire.
pub async fn set_event_ttl(layout: &Layout, replicas: &Replicas, ttl: Duration) -> Result<()> {
    let ttl = format!("{}s", ttl.as_secs());
    restart_with(layout, replicas, |config| config.event_ttl = Some(ttl.clone())).await
}

/// Raises the store's quota to `size_bytes` if it is smaller. The default quota assumes that
/// objects share no memory, but the benchmarks' objects share most of theirs.
pub async fn ensure_quota(layout: &Layout, replicas: &Replicas, size_bytes: usize) -> Result<()> {
    let size_bytes = size_bytes as u64;
    // Older versions have neither the quota nor its metric.
    let quota = replicas.all()[0].metric("store_quota_bytes").await;
    if !quota.is_ok_and(|quota_bytes| quota_bytes < size_bytes) {
        return Ok(());
    }
    let quota_mib = size_bytes.div_ceil(1 << 20);
    eprintln!("restarting the replicas with store-quota = {quota_mib}");
    restart_with(layout, replicas, |config| config.store_quota = Some(quota_mib)).await
}

/// Restarts one replica at a time, so that the cluster keeps its quorum.
async fn restart_with(
    layout: &Layout,
    replicas: &Replicas,
    change: impl Fn(&mut ServerConfig),
) -> Result<()> {
    for replica in replicas.all() {
        let process = Process::new(layout, &replica.process_name());
        let path = layout.config(&process.name);
        let mut config: ServerConfig = kontiki_config::load(&path)?;
        change(&mut config);
        kontiki_config::save(&path, &config)?;
        process.stop().await?;
        restart(replica, &process).await?;
    }
    Ok(())
}

/// Returns the time until the replica is ready again.
pub async fn restart(replica: &Replica, process: &Process) -> Result<Duration> {
    let started = Instant::now();
    process.ensure("server")?;
    let is_ready = || async {
        process.check_running()?;
        replica.client.get("/readyz").await?.check().map(|()| 1)
    };
    wait_for("ready replicas", 1, is_ready).await?;
    Ok(started.elapsed())
}
