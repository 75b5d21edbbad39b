//! Stores the steps of a rotation, which `kontiki_pki::rotation` defines, in the replicated state.

use std::collections::BTreeMap;

use kontiki_base::status::{Reason, Status};
use kontiki_consensus::Consensus;
use kontiki_pki::rotation::{Rotation, Step};
use kontiki_replication::{IfUndecodable, Record, ReplicatedStore};
use kontiki_state::{Revision, Snapshot};

/// This record must never be lost, because during a rotation it holds keys that exist nowhere else.
const RECORD: Record<Rotation> = Record::new("authorities", IfUndecodable::Refuse);

/// The latest step; `None` if the cluster has never been rotated.
pub fn latest(snapshot: &Snapshot) -> Option<Rotation> {
    RECORD.read_or_log(snapshot).as_deref().cloned()
}

/// The revision at which the latest step was stored; 0 if there is none.
pub fn revision(snapshot: &Snapshot) -> Revision {
    RECORD.revision(snapshot).unwrap_or(0)
}

/// Proposes the next step. If that step begins a rotation, `replaces_token_key` says whether the
/// rotation also replaces the key of ServiceAccount tokens.
pub async fn advance(
    consensus: &Consensus,
    files: &BTreeMap<String, String>,
    replaces_token_key: bool,
) -> Result<Step, Status> {
    let snapshot = consensus.store().snapshot();
    let next = match latest(&snapshot) {
        None => Rotation::begin(files, replaces_token_key),
        Some(last) => last.next(files, replaces_token_key),
    }
    .map_err(super::joins::internal)?;
    propose(consensus, &snapshot, &next).await?;
    Ok(next.step)
}

/// Stores a step. Fails if another step has been stored since `snapshot` was taken.
pub async fn propose(
    store: &dyn ReplicatedStore,
    snapshot: &Snapshot,
    next: &Rotation,
) -> Result<(), Status> {
    let is_stored =
        RECORD.write(store, RECORD.revision(snapshot), next).await.map_err(|error| {
            let reason = format!("failed to store the rotation step: {error}");
            Status::new(Reason::ServiceUnavailable, reason)
        })?;
    if !is_stored {
        let reason = "another rotation step was taken at the same time";
        return Err(Status::new(Reason::Conflict, reason));
    }
    Ok(())
}
