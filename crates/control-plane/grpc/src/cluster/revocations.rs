//! `kontiki.cluster.v1.RevocationService`, and the poll by which gateways learn of revocations.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use futures::future::join_all;
use kontiki_apiserver::ApiServer;
use kontiki_apiserver::authn::PeerCert;
use kontiki_apiserver::authn::revocation::{Changes, RESOURCE, Record, Revoked};
use kontiki_base::limits::UPDATE_POLICY;
use kontiki_base::status::{Reason, Status};
use kontiki_consensus::Consensus;
use kontiki_proto::cluster as proto;
use kontiki_proto::cluster::revocation_service_server::RevocationService;
use kontiki_replication::{CallError, Codec, Lane, PeerMethod, ReplicaId};
use kontiki_state::{Interest, OpResult, Proposal, Revision, Store};
use tokio::sync::Notify;
use tokio::time::timeout;
use tonic::Request;

use super::{RpcResult, unavailable};
use crate::interceptor::{CallInterceptor, RequestAttributes};

/// The call with which a replica confirms that it has applied a revision, and thereby that it
/// enforces revocations.
const CONFIRM: PeerMethod<Revision, ()> =
    PeerMethod::new("confirm-revocation", BIG_ENDIAN, Codec::EMPTY);
const BIG_ENDIAN: Codec<Revision> = Codec {
    encode: |revision| Bytes::copy_from_slice(&revision.to_be_bytes()),
    decode: |bytes| Ok(Revision::from_be_bytes(bytes[..].try_into()?)),
};
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the poll of a gateway waits for a change.
const POLL_WAIT: Duration = Duration::from_secs(5);
/// The maximum length of a name. The user name of a node has up to 265 bytes.
const MAX_NAME_BYTES: usize = 1024;
/// The maximum number of revoked names. Their list fits into one message if the names have a usual
/// length.
const MAX_REVOKED_NAMES: usize = 20_000;

pub struct Service {
    interceptor: CallInterceptor,
    consensus: Consensus,
}

impl Service {
    /// Creates the service, and registers the handler for confirmation calls from other replicas.
    pub fn new(interceptor: CallInterceptor, consensus: Consensus) -> Self {
        CONFIRM.serve(&consensus, Arc::new(consensus.clone()), wait_for_revision);
        Self { interceptor, consensus }
    }

    async fn write(
        &self,
        name: &str,
        by: &str,
        kept_key: Option<&str>,
    ) -> Result<proto::RevokeResponse, Status> {
        let unix_s = (self.interceptor.api.options().clock.unix_ms() / 1000).cast_signed();
        let mut attempts = UPDATE_POLICY.start();
        while attempts.next().await {
            self.consensus.read_barrier().await.map_err(unavailable)?;
            let snapshot = self.consensus.store().snapshot();
            let previous = Record::find(&snapshot, name);
            let previous = previous.as_deref();
            let is_new = previous.is_none_or(|record| record.revoked.is_none());
            let revoked = || Record::all(&snapshot).filter(|record| record.revoked.is_some());
            if is_new && revoked().count() >= MAX_REVOKED_NAMES {
                return Err(Status::bad_request(format!(
                    "the limit of {MAX_REVOKED_NAMES} revoked names has been reached. Use \
                     `kontiki certificates rotate` instead."
                )));
            }
            let record = Record {
                name: name.to_owned(),
                kept_key: kept_key.map(str::to_owned),
                previous_key: previous.and_then(|record| {
                    record.kept_key.clone().or_else(|| record.previous_key.clone())
                }),
                revoked: Some(Revoked { unix_s, by: by.to_owned() }),
                ..Record::default()
            };
            let proposal = Proposal::batch(vec![record.replacing(previous)]);
            let results = self.consensus.propose(proposal, Lane::System).await;
            if let [OpResult::Done { revision, .. }] = results.map_err(unavailable)?.as_slice() {
                let joined = previous.and_then(|record| record.joined.as_ref());
                return Ok(proto::RevokeResponse {
                    unconfirmed_replicas: unconfirmed(&self.consensus, *revision).await,
                    join_token_id: joined.map(|record| record.token_id.clone()).unwrap_or_default(),
                });
            }
        }
        let message =
            format!("another request is joining or revoking {name:?} at the same time. Try again.");
        Err(Status::new(Reason::Conflict, message))
    }
}

#[tonic::async_trait]
impl RevocationService for Service {
    async fn revoke(
        &self,
        request: Request<proto::RevokeRequest>,
    ) -> RpcResult<proto::RevokeResponse> {
        let method = "/kontiki.cluster.v1.RevocationService/Revoke";
        let context = self.interceptor.admin_context(method, &request).await?;
        let proto::RevokeRequest { name, keep_own_key } = request.get_ref();
        let own_key = request
            .extensions()
            .get::<PeerCert>()
            .filter(|cert| cert.0.name() == Some(name))
            .and_then(|cert| cert.0.key_fingerprint());
        let revoke = async {
            if name.is_empty() || name.len() > MAX_NAME_BYTES {
                let message = format!("name: must have 1 to {MAX_NAME_BYTES} bytes");
                return Err(Status::bad_request(message));
            }
            if own_key.is_some() && !keep_own_key {
                return Err(Status::bad_request(format!(
                    "revoking {name:?} would lock out the caller. Set keep_own_key to keep your \
                     access."
                )));
            }
            let response = self.write(name, &context.user.name, own_key).await?;
            tracing::info!(name, by = context.user.name, "revoked certificates");
            Ok(response)
        };
        let attributes = RequestAttributes::call(method);
        self.interceptor.unary(&context, &attributes, revoke).await
    }

    async fn list_revocations(
        &self,
        request: Request<proto::ListRevocationsRequest>,
    ) -> RpcResult<proto::ListRevocationsResponse> {
        let method = "/kontiki.cluster.v1.RevocationService/ListRevocations";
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
        self.interceptor.as_admin(method, &request, list).await
    }
}

/// Serves `CONFIRM`.
async fn wait_for_revision(consensus: Arc<Consensus>, revision: Revision) -> Result<(), CallError> {
    let applied = consensus.wait_applied_revision(revision, CONFIRM_TIMEOUT).await;
    applied.map_err(|error| CallError::Refused(error.to_string()))
}

/// Asks every replica to confirm a revision, and returns the failures.
async fn confirm(consensus: &Consensus, revision: Revision) -> Vec<(ReplicaId, CallError)> {
    let members = consensus.members();
    let calls = members.iter().map(|member| async move {
        let response = CONFIRM.call(consensus, member.id, &revision, CONFIRM_TIMEOUT).await;
        response.err().map(|error| (member.id, error))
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
        error => {
            format!("replica {id} will enforce the revocation once it has caught up ({error})")
        }
    };
    confirm(consensus, revision).await.into_iter().map(describe).collect()
}

/// Whether a reachable replica runs a release that neither enforces revocations nor reloads the key
/// of ServiceAccount tokens.
pub async fn has_outdated_replica(consensus: &Consensus) -> bool {
    confirm(consensus, 0)
        .await
        .iter()
        .any(|(_, error)| matches!(error, CallError::UnknownMethod(_)))
}

/// Serves a gateway's long poll for the records after the revision in `query`.
pub async fn poll(api: &ApiServer, query: Option<&str>) -> http::Response<Body> {
    let after = query.and_then(|query| query.parse().ok()).unwrap_or(0);
    let changes = next_changes(api.store(), after).await;
    http::Response::new(serde_json::to_vec(&changes).unwrap_or_default().into())
}

async fn next_changes(store: &Store, after: Revision) -> Changes {
    let changed = Arc::new(Notify::new());
    let waker = Arc::clone(&changed);
    let _subscription =
        store.subscribe(&Interest::resource(RESOURCE), Arc::new(move || waker.notify_one()));
    let changes = Changes::after(&store.snapshot(), after);
    if changes.records.is_empty() && timeout(POLL_WAIT, changed.notified()).await.is_ok() {
        return Changes::after(&store.snapshot(), after);
    }
    changes
}
