//! Reports the certificates of all replicas, and rotates the cluster's CAs once every component has
//! caught up.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kontiki_apimachinery::meta::AUTHORITIES_ANNOTATION;
use kontiki_base::resources::NODES;
use kontiki_base::status::{Reason, Status};
use kontiki_consensus::Consensus;
use kontiki_proto::cluster as proto;
use kontiki_replication::{Codec, PeerMethod, ReplicaId};
use kontiki_state::Object;

use super::unavailable;
use crate::join::JoinAuthority;

/// The peer call that returns the certificates of a replica.
const CERTIFICATES: PeerMethod<(), proto::ReplicaCertificates> =
    PeerMethod::new("certificates", Codec::EMPTY, Codec::PROTOBUF);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How many lagging components an error message names. The rest are counted.
const MAX_NAMED: usize = 5;

pub(super) fn register_handler(consensus: &Consensus, authority: Arc<dyn JoinAuthority>) {
    let replica_id = consensus.id();
    CERTIFICATES.serve(consensus, Arc::new(authority), move |authority, ()| async move {
        Ok(proto::ReplicaCertificates { replica_id, ..authority.certificates() })
    });
}

/// Asks a replica for its certificates. If it does not respond, the result has only an `error`.
pub async fn replica_certificates(
    consensus: &Consensus,
    replica_id: ReplicaId,
) -> proto::ReplicaCertificates {
    let response = CERTIFICATES.call(consensus, replica_id, &(), CALL_TIMEOUT).await;
    response.unwrap_or_else(|error| proto::ReplicaCertificates {
        replica_id,
        error: error.to_string(),
        ..proto::ReplicaCertificates::default()
    })
}

/// Collects the certificates of all replicas, and lists the replicas, gateways and nodes that do
/// not use the current CAs yet.
pub(super) async fn status(
    consensus: &Consensus,
    authority: &dyn JoinAuthority,
) -> proto::GetCertificatesResponse {
    let members = consensus.members();
    let replicas = join_all(members.iter().map(|it| replica_certificates(consensus, it.id))).await;
    // Take the digest from the replicated state, because this replica may lag as well.
    let (step, expected_digest) = match authority.rotation_step() {
        Some(step) => (step.name, step.ca_digest),
        None => (String::new(), authority.certificates().ca_digest),
    };
    let mut behind: Vec<String> = replicas
        .iter()
        .filter(|replica| replica.ca_digest != expected_digest)
        .map(|replica| format!("replica {}", replica.replica_id))
        .collect();
    let gateways: BTreeSet<&String> =
        replicas.iter().flat_map(|replica| &replica.gateways_behind).collect();
    behind.extend(gateways.into_iter().map(|name| format!("gateway {name}")));
    if !step.is_empty() {
        let snapshot = consensus.store().snapshot();
        let nodes =
            snapshot.list(NODES, None, None).filter(|node| *ca_digest(node) != *expected_digest);
        behind.extend(nodes.map(|node| format!("node {}", node.key.name)));
    }
    proto::GetCertificatesResponse { step, replicas, behind }
}

struct CaDigest(String);

/// The digest of the CAs that a node last reported.
fn ca_digest(node: &Object) -> String {
    let Ok(digest) = node.project(|node| {
        let digest = &node.value()["metadata"]["annotations"][AUTHORITIES_ANNOTATION];
        Ok::<_, Infallible>(CaDigest(digest.as_str().unwrap_or_default().to_owned()))
    });
    digest.0.clone()
}

/// Takes the next rotation step. Without `force`, fails unless every component has applied the
/// previous one.
pub(super) async fn rotate(
    consensus: &Consensus,
    authority: &dyn JoinAuthority,
    request: &proto::RotateAuthoritiesRequest,
) -> Result<proto::RotateAuthoritiesResponse, Status> {
    consensus.read_barrier().await.map_err(unavailable)?;
    let proto::GetCertificatesResponse { step, behind, .. } = status(consensus, authority).await;
    if step != request.after {
        let message =
            format!("after: the last step of the CA rotation is {step:?}, not {:?}", request.after);
        return Err(Status::bad_request(message));
    }
    if !request.force && !behind.is_empty() {
        let (named, rest) = behind.split_at(behind.len().min(MAX_NAMED));
        let rest = match rest.len() {
            0 => String::new(),
            n => format!(" and {n} more"),
        };
        let names = named.join(", ");
        let message = format!(
            "{names}{rest} would be locked out, because they have not applied the previous step \
             of the CA rotation yet"
        );
        return Err(Status::new(Reason::Conflict, message));
    }
    let step = authority.rotate().await?;
    Ok(proto::RotateAuthoritiesResponse { step })
}
