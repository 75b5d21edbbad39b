//! Heartbeats that work with slow disks and links.
//!
//! openraft sends the next heartbeat only when the previous one has been answered. Followers may
//! not respond while they wait for their disk; those of older versions wait until their whole log
//! is synced. So with a disk or a link that is much slower than the heartbeat interval, leases
//! would expire and the leader would refuse writes.
//!
//! - If a follower is slow to respond, the leader also asks for its term, which needs no disk.
//! - A response that misses the interval counts for the next heartbeat.
//!
//! Both measures only keep the lease alive. The response to a heartbeat acknowledges no entries,
//! and reads do not use it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_state::Term;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::{Network, RpcError, invalid_response, rpc_error};
use crate::reads;
use crate::transport::{Peer, Request, RequestKind, TransportError};
use crate::types::wire::{self, AppendResponse as Response};
use crate::types::{self, TypeConfig};

type Heartbeat = AppendEntriesRequest<TypeConfig>;

/// How late a response may be. This also limits the number of heartbeats in flight.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The heartbeats to one follower.
#[derive(Default)]
pub(super) struct Heartbeats {
    /// The newest response that has missed its interval.
    late: Arc<Mutex<Option<Response>>>,
}

impl Heartbeats {
    /// Sends a heartbeat, and returns within `interval`, so that the next one leaves on time.
    pub(super) async fn send(
        &self,
        network: Network,
        peer: Peer,
        heartbeat: &Heartbeat,
        interval: Duration,
    ) -> Result<Response, RpcError> {
        let (sender, in_time) = oneshot::channel();
        let late = Arc::clone(&self.late);
        let payload = wire::encode_append(heartbeat);
        let term = heartbeat.vote.leader_id.term;
        spawn(TaskKind::Peer, async move {
            let response = exchange(&network, &peer, payload, term, interval / 3).await;
            // openraft would attribute a conflict to the log position of the later heartbeat.
            if let Err(Ok(response)) = sender.send(response)
                && !matches!(response, Response::Conflict)
            {
                *late.lock() = Some(response);
            }
        });
        let in_time = timeout(interval, in_time).await;
        match (in_time, self.late.lock().take()) {
            (Ok(Ok(response)), _) => response,
            (_, Some(late)) => Ok(late),
            (_, None) => {
                let reason = format!("no answer in {interval:?}");
                Err(rpc_error(TransportError::Lost(reason)))
            }
        }
    }
}

/// The follower's response, or a success if the follower does not respond within `term_query_delay`
/// but, when asked, reports no later term.
async fn exchange(
    network: &Network,
    peer: &Peer,
    heartbeat: Bytes,
    own_term: Term,
    term_query_delay: Duration,
) -> Result<Response, RpcError> {
    let send = |request| network.transport.request(peer, request, RESPONSE_TIMEOUT);
    let request = Request { kind: RequestKind::Append, payload: heartbeat };
    let follows = async {
        sleep(term_query_delay).await;
        let answer = send(reads::request(Some(own_term))).await;
        let term = answer.ok().and_then(|it| reads::term_in(&it));
        term.is_some_and(|term| term <= own_term)
    };
    let sent_at = Instant::now();
    let response = tokio::select! {
        biased;
        response = send(request) => {
            let bytes = response.map_err(rpc_error)?;
            types::decode(&bytes).map_err(|error| invalid_response(&error))?
        }
        true = follows => Response::Success,
    };
    network.round_trips.record(peer.id, sent_at.elapsed());
    Ok(response)
}
