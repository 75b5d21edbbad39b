//! `kontiki.cluster.v1.RevocationService`, and the poll by which gateways learn of revocations.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use futures::StreamExt as _;
use futures::future::{BoxFuture, join_all};
use kontiki_apiserver::ApiServer;
use kontiki_apiserver::authn::PeerCert;
use kontiki_apiserver::revocation::{Changes, RESOURCE, Record, Revoked};
use kontiki_base::limits::UPDATE_RETRIES;
use kontiki_base::status::{Reason, Status};
use kontiki_consensus::Consensus;
use kontiki_proto::cluster as proto;
use kontiki_proto::cluster::revocation_service_server::RevocationService;
use kontiki_replication::{CallError, CallHandler, CallStream, Lane, ReplicaId};
use kontiki_state::{Interest, OpResult, Proposal, Revision, Store};
use tokio::sync::Notify;
use tokio::time::timeout;
use tonic::Request;

use super::Answer;
use crate::face::{Asked, Face};

/// The call with which a replica confirms that it has applied a revision, and thereby that it enforces revocations.
const CONFIRM: &str = "confirm-revocation";
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the poll of a gateway waits for a change.
const POLL_WAIT: Duration = Duration::from_secs(5);
/// Maximum length of a name, in bytes. That of a node has up to 265.
const NAME_BYTES: usize = 1024;
/// Maximum number of revoked names. Their list fits into one message if the names have a usual length.
const REVOKED_NAMES: usize = 20_000;

/// The service.
pub struct Service {
    face: Face,
    consensus: Consensus,
}

impl Service {
    /// Creates the service, and answers the confirmation calls of other replicas.
    pub fn new(face: Face, consensus: Consensus) -> Self {
        consensus.handle_calls(CONFIRM, Arc::new(ConfirmHandler(consensus.clone())));
        Self { face, consensus }
    }

    async fn write(
        &self,
        name: &str,
        by: &str,
        kept_key: Option<&str>,
    ) -> Result<proto::RevokeResponse, Status> {
        let unix_s = (self.face.api.options().clock.unix_ms() / 1000).cast_signed();
        for _ in 0..UPDATE_RETRIES {
            self.consensus.read_barrier().await.map_err(unavailable)?;
            let snapshot = self.consensus.store().snapshot();
            let previous = Record::find(&snapshot, name);
            let previous = previous.as_deref();
            let is_new = previous.is_none_or(|it| it.revoked.is_none());
            let revoked = || Record::all(&snapshot).filter(|it| it.revoked.is_some());
            if is_new && revoked().count() >= REVOKED_NAMES {
                return Err(Status::bad_request(format!(
                    "{REVOKED_NAMES} names are revoked already; use `kontiki certificates rotate` instead"
                )));
            }
            let record = Record {
                name: name.to_owned(),
                kept_key: kept_key.map(str::to_owned),
                previous_key: previous
                    .and_then(|it| it.kept_key.clone().or_else(|| it.previous_key.clone())),
                revoked: Some(Revoked {
                    unix_s,
                    by: by.to_owned(),
                }),
                ..Record::default()
            };
            let proposal = Proposal::batch(vec![record.replacing(previous)]);
            let results = self.consensus.propose(proposal, Lane::System).await;
            if let [OpResult::Done { revision, .. }] = results.map_err(unavailable)?.as_slice() {
                let joined = previous.and_then(|it| it.joined.as_ref());
                return Ok(proto::RevokeResponse {
                    unconfirmed_replicas: unconfirmed(&self.consensus, *revision).await,
                    join_token_id: joined.map(|it| it.token_id.clone()).unwrap_or_default(),
                });
            }
        }
        let why = format!("{name:?} is being joined or revoked by somebody else; try again");
        Err(Status::new(Reason::Conflict, why))
    }
}

#[tonic::async_trait]
impl RevocationService for Service {
    async fn revoke(
        &self,
        request: Request<proto::RevokeRequest>,
    ) -> Answer<proto::RevokeResponse> {
        let method = "/kontiki.cluster.v1.RevocationService/Revoke";
        let context = self.face.operator(method, &request).await?;
        let proto::RevokeRequest { name, keep_own_key } = request.get_ref();
        let own_key = request
            .extensions()
            .get::<PeerCert>()
            .filter(|cert| cert.0.name() == Some(name))
            .and_then(|cert| cert.0.key_fingerprint());
        let revoke = async {
            if name.is_empty() || name.len() > NAME_BYTES {
                let why = format!("name: must have 1 to {NAME_BYTES} bytes");
                return Err(Status::bad_request(why));
            }
            if own_key.is_some() && !keep_own_key {
                return Err(Status::bad_request(format!(
                    "revoking {name:?} would lock out the caller; set keep_own_key"
                )));
            }
            let response = self.write(name, &context.user.name, own_key).await?;
            tracing::info!(name, by = context.user.name, "revoked certificates");
            Ok(response)
        };
        let asked = Asked::call(method);
        self.face.unary(&context, &asked, revoke).await
    }

    async fn list_revocations(
        &self,
        request: Request<proto::ListRevocationsRequest>,
    ) -> Answer<proto::ListRevocationsResponse> {
        let method = "/kontiki.cluster.v1.RevocationService/ListRevocations";
        let context = self.face.operator(method, &request).await?;
        let list = async {
            self.consensus.read_barrier().await.map_err(unavailable)?;
            let snapshot = self.consensus.store().snapshot();
            let revocations = Record::all(&snapshot)
                .filter_map(|record| {
                    let revoked = record.revoked.as_ref()?;
                    Some(proto::Revocation {
                        name: record.name.clone(),
                        revoked_unix_s: revoked.unix_s,
                        revoked_by: revoked.by.clone(),
                    })
                })
                .collect();
            Ok(proto::ListRevocationsResponse { revocations })
        };
        self.face.unary(&context, &Asked::call(method), list).await
    }
}

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::new(Reason::ServiceUnavailable, error.to_string())
}

/// Answers `CONFIRM`. Consensus drops this handler when it stops.
struct ConfirmHandler(Consensus);

impl CallHandler for ConfirmHandler {
    fn call(&self, _: ReplicaId, body: Bytes) -> BoxFuture<'static, Result<CallStream, CallError>> {
        let consensus = self.0.clone();
        Box::pin(async move {
            let revision = <[u8; 8]>::try_from(&*body)
                .map(Revision::from_be_bytes)
                .map_err(|error| CallError::Refused(error.to_string()))?;
            let applied = consensus.wait_applied_revision(revision, CONFIRM_TIMEOUT);
            applied
                .await
                .map_err(|error| CallError::Refused(error.to_string()))?;
            Ok(futures::stream::iter([Ok(Bytes::new())]).boxed())
        })
    }
}

/// Asks every replica to confirm a revision, and returns the failures.
async fn confirm(consensus: &Consensus, revision: Revision) -> Vec<(ReplicaId, CallError)> {
    let members = consensus.members();
    let calls = members.iter().map(|member| async move {
        let body = Bytes::copy_from_slice(&revision.to_be_bytes());
        let call = async {
            let mut answer = consensus.call(member.id, CONFIRM, body).await?;
            answer.next().await.transpose()
        };
        let silent = |_| Err(CallError::Unreachable("no answer".to_owned()));
        let answer = timeout(CONFIRM_TIMEOUT, call).await.unwrap_or_else(silent);
        answer.err().map(|error| (member.id, error))
    });
    join_all(calls).await.into_iter().flatten().collect()
}

async fn unconfirmed(consensus: &Consensus, revision: Revision) -> Vec<String> {
    let describe = |(id, error)| match error {
        CallError::UnknownMethod(_) => {
            format!(
                "replica {id} runs an earlier release and ignores revocations until it is upgraded"
            )
        }
        error => format!("replica {id} enforces the revocation once it has caught up ({error})"),
    };
    let failures = confirm(consensus, revision).await;
    failures.into_iter().map(describe).collect()
}

/// Whether a reachable replica runs a release that neither enforces revocations nor reloads the key of ServiceAccount tokens.
pub async fn has_outdated_replica(consensus: &Consensus) -> bool {
    let failures = confirm(consensus, 0).await;
    let mut errors = failures.iter().map(|(_, error)| error);
    errors.any(|error| matches!(error, CallError::UnknownMethod(_)))
}

/// Answers a gateway's poll for the records after the revision in `query`.
pub async fn poll(api: &ApiServer, query: Option<&str>) -> http::Response<Body> {
    let after = query.and_then(|query| query.parse().ok()).unwrap_or(0);
    let changes = next_changes(api.store(), after).await;
    http::Response::new(serde_json::to_vec(&changes).unwrap_or_default().into())
}

async fn next_changes(store: &Store, after: Revision) -> Changes {
    let changed = Arc::new(Notify::new());
    let waker = Arc::clone(&changed);
    let _subscription = store.subscribe(
        &Interest::resource(RESOURCE),
        Arc::new(move || waker.notify_one()),
    );
    let changes = Changes::after(&store.snapshot(), after);
    if changes.records.is_empty() && timeout(POLL_WAIT, changed.notified()).await.is_ok() {
        return Changes::after(&store.snapshot(), after);
    }
    changes
}
