//! Changes that a leader makes on its own: it hands over while its disk is nearly full, and completes a change of the voters
//! that was interrupted.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{leave_joint_configuration, transfer, voter_sets};
use crate::MembershipError;
use crate::replica::Replica;

/// Short, because writes are refused between the disk filling up and the handover.
const PERIOD: Duration = Duration::from_millis(250);
/// Time-out of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a handover has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Runs whenever this replica leads, until it stops.
pub(crate) async fn run(replica: Arc<Replica>) {
    let mut leadership = replica.leadership.subscribe();
    let mut warned_in_term = None;
    loop {
        let leading = leadership.wait_for(|now| now.is_leader).await;
        let Ok(term) = leading.map(|now| now.term) else {
            return;
        };
        // The joint configuration needs majorities of the old and the new voters, so it survives fewer failures than either.
        // It stays if its leader fails or its caller goes away between the two steps. A change that is under way holds the lock.
        if voter_sets(&replica).len() > 1
            && let Ok(Ok(())) = timeout(ATTEMPT_TIMEOUT, leave_joint_configuration(&replica)).await
        {
            tracing::info!("completed an interrupted membership change");
        }
        if replica.disk_full.load(Ordering::Relaxed) && replica.raft.voter_ids().count() > 1 {
            let late = |_| MembershipError::Timeout("no other voter has taken over".to_owned());
            let handover = timeout(ATTEMPT_TIMEOUT, transfer(&replica, None)).await;
            match handover.map_err(late).and_then(|result| result) {
                Ok(leader) => {
                    tracing::warn!(leader, "handed leadership over: the disk is nearly full");
                }
                Err(error) => {
                    if warned_in_term.replace(term) != Some(term) {
                        tracing::warn!(%error, "the disk is nearly full, but leadership cannot be handed over");
                    }
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
        sleep(PERIOD).await;
    }
}
