//! Moves the cluster to the newest data format as soon as all replicas can read it, and no
//! unfinished upgrade can roll a replica back.

use std::time::Duration;

use kontiki_consensus::Consensus;
use kontiki_state::format::NEWEST;
use kontiki_upgrade::Upgrader;
use tokio::time::{sleep, timeout};

/// The pause between attempts doubles from `FIRST_PAUSE` up to `LAST_PAUSE`. It starts short,
/// because the replicas of a new cluster start only moments apart.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LAST_PAUSE: Duration = Duration::from_secs(1);

/// Runs until the cluster has the newest format.
pub(crate) async fn run(consensus: Consensus) {
    let is_newest = || consensus.store().snapshot().format() >= NEWEST;
    if let Some(upgrader) = Upgrader::current() {
        while !is_newest() && upgrader.clone().is_unfinished().await {
            sleep(LAST_PAUSE).await;
        }
    }
    consensus.offer_newest_format();
    let mut leadership = consensus.leadership();
    let mut pause = FIRST_PAUSE;
    let mut logged = None;
    while !is_newest() {
        let is_leader = leadership.borrow_and_update().is_leader;
        if is_leader {
            match consensus.raise_format().await {
                Ok(format) => tracing::info!(format, "the replicas have agreed on a data format"),
                Err(reason) if pause == LAST_PAUSE && logged.as_ref() != Some(&reason) => {
                    tracing::warn!(%reason, "the cluster stays at an older data format");
                    logged = Some(reason);
                }
                Err(_) => {}
            }
        }
        pause = match timeout(pause, leadership.changed()).await {
            Ok(Ok(())) => FIRST_PAUSE,
            Ok(Err(_)) => return,
            Err(_) => (pause * 2).min(LAST_PAUSE),
        };
    }
}
