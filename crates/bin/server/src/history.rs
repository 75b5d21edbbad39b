//! Removes old changes from the history. The state machine has no clock, so the leader proposes the
//! cut-off time.

use std::time::Duration;

use kontiki_apiserver::history::RETENTION;
use kontiki_base::clock::SystemClock;
use kontiki_consensus::Consensus;
use kontiki_replication::{Fenced, Lane, ReplicatedStore as _, while_leader};
use kontiki_state::{Op, Proposal};
use tokio::time::sleep;

const PERIOD: Duration = Duration::from_secs(600);

/// Runs until it is aborted, and acts only on the leader.
pub(crate) async fn expire(consensus: Consensus) {
    let leadership = consensus.leadership();
    while_leader(consensus, leadership, lead).await;
}

async fn lead(store: Fenced<Consensus>) {
    let clock = SystemClock::shared();
    loop {
        let earlier_ms = clock.unix_ms();
        sleep(PERIOD).await;
        // Use the earlier of two clock readings, so that a clock that briefly jumps ahead removes
        // nothing.
        let now_ms = earlier_ms.min(clock.unix_ms());
        let before_unix_ms = now_ms.saturating_sub(RETENTION.as_millis() as u64);
        // `Op::Expire` needs a newer data format. Only a cluster with that format records changes,
        // so no separate check is needed.
        let is_due = store.store().snapshot().changes().any(|it| it.unix_ms < before_unix_ms);
        if is_due {
            let proposal = Proposal::batch(vec![Op::Expire { before_unix_ms }]);
            if let Err(error) = store.propose(proposal, Lane::System).await {
                tracing::warn!(%error, "failed to remove old changes from the history");
            }
        }
    }
}
