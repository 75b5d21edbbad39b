//! Gets the leader's report for `GET /findings`, on any replica.
//!
//! A replica has one call to the leader under way at a time, which all waiting requests share. The
//! call names the report that the replica has, and the leader does not send that one again.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kontiki_apiserver::{FindingsSource, Freshness};
use kontiki_base::exposition::Exposition;
use kontiki_base::limits::RPC_MESSAGE_BYTES;
use kontiki_base::status::{Reason, Status};
use kontiki_findings::Report;
use kontiki_replication::{CallError, CallHandler, CallStream, ReplicaId};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::{Health, metrics};

/// The name of the call between replicas. Its payload is the id of the caller's report, after
/// `CACHED` if the last round will do. The response is the id of the leader's report, and then that
/// report in pieces, unless the ids match.
const METHOD: &str = "findings";
const CACHED: &[u8] = b"cached ";
const PIECE_BYTES: usize = RPC_MESSAGE_BYTES / 8;
/// The time limit of a request, including its wait for another request's call.
const TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Endpoint {
    health: Arc<Health>,
    last: Mutex<Option<Fetched>>,
}

struct Fetched {
    /// When the call began.
    asked: Instant,
    freshness: Freshness,
    id: Bytes,
    report: Arc<Report>,
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("the cluster has no leader")]
    NoLeader,
    #[error("the leader has changed; try again")]
    LeaderChanged,
    #[error("the leader runs an earlier release, which keeps no findings; finish the upgrade")]
    OutdatedLeader,
    #[error("the leader has not answered within {} s", TIMEOUT.as_secs())]
    Timeout,
    #[error("the call to the leader has failed: {0}")]
    Call(CallError),
    #[error("the leader's report cannot be decoded: {0}")]
    Decode(#[from] serde_json::Error),
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        match error {
            CallError::UnknownMethod(_) => Self::OutdatedLeader,
            error => Self::Call(error),
        }
    }
}

impl Endpoint {
    pub(super) fn new(health: &Arc<Health>) -> Self {
        health.consensus.handle_calls(METHOD, Arc::new(Handler(Arc::downgrade(health))));
        Self { health: health.clone(), last: Mutex::new(None) }
    }

    async fn shared_report(&self, freshness: Freshness) -> Result<Arc<Report>, Error> {
        let arrived = Instant::now();
        let mut last = self.last.lock().await;
        if let Some(fetched) = last.as_ref().filter(|it| it.asked >= arrived)
            && (fetched.freshness == Freshness::New || freshness == Freshness::Cached)
        {
            return Ok(fetched.report.clone());
        }
        let mut leadership = self.health.consensus.leadership();
        let leader = leadership.borrow().leader.ok_or(Error::NoLeader)?;
        let fetched = tokio::select! {
            fetched = self.fetch(leader, freshness, last.as_ref()) => fetched?,
            _ = leadership.wait_for(|it| it.leader != Some(leader)) => {
                return Err(Error::LeaderChanged);
            }
        };
        Ok(last.insert(fetched).report.clone())
    }

    async fn fetch(
        &self,
        leader: ReplicaId,
        freshness: Freshness,
        last: Option<&Fetched>,
    ) -> Result<Fetched, Error> {
        let prefix = if freshness == Freshness::Cached { CACHED } else { &[][..] };
        let known_id = last.map_or(&[][..], |it| &it.id[..]);
        let asked = Instant::now();
        let payload = [prefix, known_id].concat();
        let mut response = self.health.consensus.call(leader, METHOD, payload.into()).await?;
        let id = response.try_next().await?.unwrap_or_default();
        let report = match last.filter(|it| it.id == id) {
            Some(last) => last.report.clone(),
            None => {
                let pieces: Vec<Bytes> = response.try_collect().await?;
                Arc::new(serde_json::from_slice(&pieces.concat())?)
            }
        };
        Ok(Fetched { asked, freshness, id, report })
    }
}

impl FindingsSource for Endpoint {
    fn report(&self, freshness: Freshness) -> BoxFuture<'_, Result<Arc<Report>, Status>> {
        Box::pin(async move {
            let report = timeout(TIMEOUT, self.shared_report(freshness)).await;
            report.unwrap_or(Err(Error::Timeout)).map_err(|error| {
                Status::new(
                    Reason::ServiceUnavailable,
                    format!("no findings are available: {error}"),
                )
            })
        })
    }

    fn add_metrics(&self, text: &mut Exposition) {
        if self.health.consensus.leadership().borrow().is_leader {
            let report = self.health.reports.borrow().clone();
            let cpu_time = self.health.pacer.lock().cpu_time();
            metrics::add(text, report.as_deref(), cpu_time);
        }
    }
}

/// Consensus owns its handlers, and `Health` owns consensus, so this reference is weak.
struct Handler(Weak<Health>);

impl CallHandler for Handler {
    fn call(
        &self,
        _: ReplicaId,
        payload: Bytes,
    ) -> BoxFuture<'static, Result<CallStream, CallError>> {
        let health = self.0.upgrade();
        Box::pin(async move {
            let refusal = |reason: &str| CallError::Refused(reason.to_owned());
            let health = health.ok_or_else(|| refusal("it is stopping"))?;
            let (freshness, known_id) = match payload.strip_prefix(CACHED) {
                Some(known_id) => (Freshness::Cached, known_id),
                None => (Freshness::New, &payload[..]),
            };
            let round = health.recent_round(freshness).await;
            let round = round.ok_or_else(|| refusal("it has not completed its first checks"))?;
            let json = round.outcome.map_err(|error| refusal(&format!("{error:#}")))?;
            let mut messages = vec![round.id.clone()];
            if round.id[..] != *known_id {
                messages.extend(json.chunks(PIECE_BYTES).map(|piece| json.slice_ref(piece)));
            }
            Ok(stream::iter(messages).map(Ok).boxed())
        })
    }
}
