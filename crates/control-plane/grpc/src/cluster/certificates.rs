//! The certificates of all replicas, and which ones do not use the cluster's current authorities yet.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use futures::StreamExt as _;
use futures::future::{BoxFuture, join_all};
use kontiki_apimachinery::meta::AUTHORITIES;
use kontiki_base::status::{Reason, Status};
use kontiki_consensus::Consensus;
use kontiki_proto::cluster as proto;
use kontiki_replication::{CallError, CallHandler, CallStream, ReplicaId};
use kontiki_state::Object;
use prost::Message as _;

use crate::join::JoinAuthority;

/// The call that asks a replica for its certificates.
const CERTIFICATES: &str = "certificates";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Names in a refusal; the rest is a number.
const NAMED: usize = 5;

/// Answers that call.
struct Answers(Arc<dyn JoinAuthority>, ReplicaId);

impl CallHandler for Answers {
    fn call(&self, _: ReplicaId, _: Bytes) -> BoxFuture<'static, Result<CallStream, CallError>> {
        let own = proto::ReplicaCertificates {
            replica_id: self.1,
            ..self.0.certificates()
        };
        let body = Bytes::from(own.encode_to_vec());
        Box::pin(async move { Ok(futures::stream::iter([Ok(body)]).boxed()) })
    }
}

/// Lets other replicas ask this one.
pub(super) fn serve(consensus: &Consensus, authority: Arc<dyn JoinAuthority>) {
    consensus.handle_calls(CERTIFICATES, Arc::new(Answers(authority, consensus.id())));
}

/// All certificates, and who lags.
pub(super) async fn status(
    consensus: &Consensus,
    authority: &dyn JoinAuthority,
) -> proto::GetCertificatesResponse {
    let members = consensus.members();
    let asked = members.iter().map(|member| async {
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, ask(consensus, member.id)).await;
        let error = match answer {
            Ok(Ok(answer)) => return answer,
            Ok(Err(error)) => error,
            Err(_) => format!("no answer in {} s", ANSWER_TIMEOUT.as_secs()),
        };
        proto::ReplicaCertificates {
            replica_id: member.id,
            error,
            ..proto::ReplicaCertificates::default()
        }
    });
    let replicas = join_all(asked).await;
    // From the state, because this replica may lag as well.
    let (step, wanted) = match authority.rotation_step() {
        Some(step) => (step.name, step.ca_digest),
        None => (String::new(), authority.certificates().ca_digest),
    };
    let lag = replicas
        .iter()
        .filter(|replica| replica.ca_digest != wanted);
    let mut behind: Vec<String> = lag.map(|it| format!("replica {}", it.replica_id)).collect();
    let gateways: BTreeSet<&String> = replicas.iter().flat_map(|it| &it.gateways_behind).collect();
    behind.extend(gateways.into_iter().map(|name| format!("gateway {name}")));
    if !step.is_empty() {
        let snapshot = consensus.store().snapshot();
        let nodes = snapshot.list("nodes", None, None);
        let lag = nodes.filter(|node| *follows(node) != *wanted);
        behind.extend(lag.map(|node| format!("node {}", node.key.name)));
    }
    proto::GetCertificatesResponse {
        step,
        replicas,
        behind,
    }
}

struct Follows(String);

/// The authorities that a node was last known to follow.
fn follows(node: &Object) -> String {
    let follows = node.project(|node| {
        let digest = &node.value()["metadata"]["annotations"][AUTHORITIES];
        Ok::<_, Infallible>(Follows(digest.as_str().unwrap_or_default().to_owned()))
    });
    match follows {
        Ok(follows) => follows.0.clone(),
        Err(never) => match never {},
    }
}

async fn ask(consensus: &Consensus, id: ReplicaId) -> Result<proto::ReplicaCertificates, String> {
    let answer = consensus.call(id, CERTIFICATES, Bytes::new()).await;
    let mut answer = answer.map_err(|error| error.to_string())?;
    let body = answer.next().await.ok_or("an empty answer")?;
    let body = body.map_err(|error| error.to_string())?;
    proto::ReplicaCertificates::decode(body).map_err(|error| error.to_string())
}

/// The next step, once everybody followed the last.
pub(super) async fn rotate(
    consensus: &Consensus,
    authority: &dyn JoinAuthority,
    asked: &proto::RotateAuthoritiesRequest,
) -> Result<proto::RotateAuthoritiesResponse, Status> {
    let barrier = consensus.read_barrier().await;
    barrier.map_err(|error| Status::new(Reason::ServiceUnavailable, error.to_string()))?;
    let proto::GetCertificatesResponse { step, behind, .. } = status(consensus, authority).await;
    if step != asked.after {
        let why = format!("after: the last step is {step:?}, not {:?}", asked.after);
        return Err(Status::bad_request(why));
    }
    if !asked.force && !behind.is_empty() {
        let (named, rest) = behind.split_at(behind.len().min(NAMED));
        let rest = match rest.len() {
            0 => String::new(),
            n => format!(" and {n} more"),
        };
        let who = named.join(", ");
        let message = format!("{who}{rest} would be locked out: not all follow the last step yet");
        return Err(Status::new(Reason::Conflict, message));
    }
    let step = authority.rotate().await?;
    Ok(proto::RotateAuthoritiesResponse { step })
}
