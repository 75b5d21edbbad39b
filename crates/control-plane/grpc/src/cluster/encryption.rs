//! Encryption at rest: reports the keys of each replica, and requests key rotation.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kontiki_base::status::{Reason, Status};
use kontiki_consensus::{Consensus, EncryptionStatus, KeyId, KeyInfo, KeyUsage};
use kontiki_proto::cluster as proto;
use kontiki_replication::{CallError, Codec, PeerMethod, ProposeError, RecordError, ReplicaId};

/// The peer call that returns the encryption status of a replica.
const ENCRYPTION: PeerMethod<(), proto::ReplicaEncryption> =
    PeerMethod::new("encryption", Codec::EMPTY, Codec::PROTOBUF);
/// A replica reads all encrypted records to respond. If it takes longer than this, it is reported
/// as not responding.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn register_handler(consensus: &Consensus) {
    ENCRYPTION.serve(consensus, Arc::new(consensus.clone()), |consensus, ()| async move {
        let status = consensus.encryption().await;
        let status = status.map_err(|error| CallError::Refused(error.to_string()))?;
        Ok(to_proto(consensus.id(), status))
    });
}

/// The state of encryption at rest on all replicas.
pub(super) async fn status(consensus: &Consensus) -> proto::GetEncryptionResponse {
    let members = consensus.members();
    let replicas = members.iter().map(|member| async {
        ENCRYPTION.call(consensus, member.id, &(), CALL_TIMEOUT).await.unwrap_or_else(|error| {
            proto::ReplicaEncryption {
                replica_id: member.id,
                error: error.to_string(),
                ..proto::ReplicaEncryption::default()
            }
        })
    });
    proto::GetEncryptionResponse {
        replicas: join_all(replicas).await,
        rotation: consensus.requested_rotation(),
    }
}

fn to_proto(replica_id: ReplicaId, encryption: EncryptionStatus) -> proto::ReplicaEncryption {
    let active_key = encryption.keys.first().map(|key| key.id);
    let count =
        |tally: &KeyUsage, key: KeyId| tally.encrypted.get(&key).copied().unwrap_or_default();
    let key = |key: &KeyInfo| proto::EncryptionKey {
        id: key.id.to_string(),
        created_unix_ms: i64::try_from(key.created_unix_ms).unwrap_or(i64::MAX),
        seals: active_key == Some(key.id),
        n_objects: count(&encryption.objects, key.id),
        n_log_entries: count(&encryption.entries, key.id),
    };
    proto::ReplicaEncryption {
        replica_id,
        error: String::new(),
        rotation: encryption.rotation,
        settled: encryption.is_migrated,
        keys: encryption.keys.iter().map(key).collect(),
        n_plain_objects: encryption.objects.plain,
        resources: encryption.resources,
    }
}

/// Asks all replicas to rotate their keys.
pub(super) async fn rotate(
    consensus: &Consensus,
) -> Result<proto::RotateEncryptionKeysResponse, Status> {
    let rotation = consensus.rotate_keys().await.map_err(|error| {
        let reason = match &error {
            RecordError::Propose(ProposeError::Unknown) => Reason::Timeout,
            _ => Reason::ServiceUnavailable,
        };
        Status::new(reason, format!("failed to rotate the encryption keys: {error}"))
    })?;
    Ok(proto::RotateEncryptionKeysResponse { rotation })
}
