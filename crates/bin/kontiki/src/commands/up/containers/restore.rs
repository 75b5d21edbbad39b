//! Restarts the nodes in containers after the Docker Engine has restarted. The relay process does
//! this, because it runs from `kontiki start` until `kontiki stop`.
//!
//! Docker's restart policies are not enough: the nodes' network namespace is new after a restart,
//! and may have another address, which the replicas must learn.

use std::time::Duration;

use anyhow::Result;
use kontiki_base::backoff::Backoff;
use kontiki_base::random::SystemRandom;
use kontiki_base::retry::Policy;
use kontiki_io::output::Progress;
use kontiki_local::configs;
use kontiki_local::containers::Containers;
use kontiki_local::layout::Layout;
use kontiki_local::process::{Process, RELAY};
use kontiki_local::settings::Settings;
use tokio::time::sleep;

use crate::commands::up::start::Start;

/// How often the engine is asked whether it is back.
const ENGINE_POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(60);
/// How long `kontiki up` waits for a restore.
const LOCK_TIMEOUT: Duration = Duration::from_secs(120);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Restores the nodes whenever their network or the engine has gone, until the future is dropped.
pub async fn restore_after_interruptions(layout: &Layout, containers: &Containers) {
    loop {
        containers.wait_for_interruption().await;
        tracing::warn!(
            "the nodes have lost their network or the Docker Engine. They will be started again \
             when the Docker Engine responds."
        );
        let mut backoff = Backoff::new(ENGINE_POLL_INTERVAL, MAX_RETRY_PAUSE);
        loop {
            sleep(ENGINE_POLL_INTERVAL).await;
            if containers.check_engine().await.is_err() {
                continue;
            }
            match restore(layout).await {
                Ok(()) => break,
                Err(error) => {
                    tracing::warn!("failed to start the nodes, and will try again: {error:#}")
                }
            }
            sleep(backoff.next_delay(&SystemRandom)).await;
        }
        tracing::info!("the nodes run again");
    }
}

/// Starts what does not run, like `kontiki up`, but leaves the user's kubeconfigs alone.
async fn restore(layout: &Layout) -> Result<()> {
    // Fail if the cluster has been deleted, because taking the lock would create its directory
    // again.
    std::fs::metadata(layout.settings())?;
    let _lock = layout.lock()?;
    let settings: Settings = kontiki_config::load(&layout.settings())?;
    let authority = configs::write(layout, &settings, configs::pod_relay(layout))?;
    let mut start = Start {
        layout,
        settings: &settings,
        authority: &authority,
        is_new: false,
        progress: Progress::default(),
        started: Vec::new(),
    };
    start.run().await
}

/// Waits while the relay may hold the cluster's lock for a restore, so that `kontiki start` works
/// right after a restart of the engine.
pub(super) async fn wait_for_restore(layout: &Layout) {
    let relay = Process::new(layout, RELAY);
    let mut attempts = Policy::within(LOCK_TIMEOUT, LOCK_POLL_INTERVAL).start();
    while attempts.next().await {
        if relay.pid().is_none() || layout.lock().is_ok() {
            return;
        }
    }
}
