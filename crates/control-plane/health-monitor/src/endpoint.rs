//! Serves `GET /findings` on any control plane replica. Only the leader runs the health checks, so
//! the replica fetches the report from the leader.
//!
//! A replica makes one call to the leader at a time, and all waiting requests share the result. The
//! call includes the ID of the report that the replica already has, so that the leader does not
//! send the same report again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt as _;
use futures::future::BoxFuture;
use kontiki_apiserver::{FindingsSource, Freshness};
use kontiki_base::exposition::Exposition;
use kontiki_base::limits::RPC_MESSAGE_BYTES;
use kontiki_base::status::{Reason, Status};
use kontiki_findings::Report;
use kontiki_replication::{CallError, Codec, PeerMethod, ReplicaId};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::{Health, metrics};

/// Fetches the leader's report. The first response is the ID of that report. The report's JSON
/// follows in pieces, unless the caller has it already.
const FETCH: PeerMethod<Query, Bytes> = PeerMethod::new("findings", QUERY, Codec::RAW);
/// A query is encoded as the ID of the caller's report. The prefix `CACHED` means that the caller
/// accepts the leader's last report instead of a new one.
const QUERY: Codec<Query> = Codec {
    encode: |query| match query.freshness {
        Freshness::Cached => [CACHED, &query.known_id].concat().into(),
        Freshness::New => query.known_id.clone(),
    },
    decode: |bytes| {
        Ok(match bytes.strip_prefix(CACHED) {
            Some(id) => Query { freshness: Freshness::Cached, known_id: bytes.slice_ref(id) },
            None => Query { freshness: Freshness::New, known_id: bytes },
        })
    },
};
const CACHED: &[u8] = b"cached ";
const PIECE_BYTES: usize = RPC_MESSAGE_BYTES / 8;
/// The time limit of a request, including the time that it waits for an earlier call to the leader
/// to finish.
const TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) struct Endpoint {
    health: Arc<Health>,
    last: Mutex<Option<Fetched>>,
}

struct Query {
    freshness: Freshness,
    /// The ID of the report that the caller has. It is empty if the caller has none.
    known_id: Bytes,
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
    #[error("the leader has changed. Try again.")]
    LeaderChanged,
    #[error("the leader runs an earlier release, which keeps no findings. Finish the upgrade.")]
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
    pub(crate) fn new(health: &Arc<Health>) -> Self {
        FETCH.serve_streaming(&*health.consensus, Arc::downgrade(health), respond);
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
        let query = Query { freshness, known_id: last.map(|it| it.id.clone()).unwrap_or_default() };
        let asked = Instant::now();
        let mut response = FETCH.call_streaming(&*self.health.consensus, leader, &query).await?;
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

/// Serves `FETCH`.
async fn respond(health: Arc<Health>, query: Query) -> Result<Vec<Bytes>, CallError> {
    let Some(round) = health.recent_round(query.freshness).await else {
        return Err(CallError::Refused("the leader has not completed its first checks".to_owned()));
    };
    let json = round.outcome.map_err(|error| CallError::Refused(format!("{error:#}")))?;
    let mut messages = vec![round.id.clone()];
    if round.id != query.known_id {
        messages.extend(json.chunks(PIECE_BYTES).map(|piece| json.slice_ref(piece)));
    }
    Ok(messages)
}
