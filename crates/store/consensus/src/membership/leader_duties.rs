//! Changes that a leader makes on its own: it transfers leadership while its disk is nearly full,
//! and completes an interrupted change of the voters.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{leave_joint_configuration, transfer, voter_sets};
use crate::MembershipError;
use crate::replica::Replica;

/// Short, because writes are rejected from when the disk fills up until leadership is transferred.
/// A longer heartbeat interval takes its place.
const PERIOD: Duration = Duration::from_millis(250);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Runs until the replica stops, and acts only while it is the leader.
pub(crate) async fn run(replica: Arc<Replica>) {
    let mut leadership = replica.leadership.subscribe();
    let mut warned_in_term = None;
    loop {
        let leading = leadership.wait_for(|now| now.is_leader).await;
        let Ok(term) = leading.map(|now| now.term) else {
            return;
        };
        // Leave a joint configuration, which needs majorities of both the old and the new voters,
        // and so survives fewer failures than either set. Only leaders of older versions use a
        // joint configuration to add or remove one voter. It is left behind if such a leader fails
        // between the two steps.
        if voter_sets(&replica).len() > 1
            && let Ok(Ok(())) = timeout(ATTEMPT_TIMEOUT, leave_joint_configuration(&replica)).await
        {
            tracing::info!("completed an interrupted membership change");
        }
        if replica.disk_full.load(Ordering::Relaxed) && replica.raft.voter_ids().count() > 1 {
            let timed_out =
                |_| MembershipError::Timeout("no other voter has taken over".to_owned());
            let handover = timeout(ATTEMPT_TIMEOUT, transfer(&replica, None)).await;
            match handover.map_err(timed_out).and_then(|result| result) {
                Ok(leader) => {
                    tracing::warn!(
                        leader,
                        "handed leadership over because the disk is nearly full"
                    );
                }
                Err(error) => {
                    if warned_in_term.replace(term) != Some(term) {
                        tracing::warn!(%error, "the disk is nearly full, but leadership cannot be handed over");
                    }
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
        sleep(PERIOD.max(replica.config.timing.heartbeat)).await;
    }
}
