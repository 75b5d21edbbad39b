//! Stores the steps of a rotation, which `kontiki_pki::rotation` defines, in the replicated state.

use std::collections::BTreeMap;

use kontiki_base::status::{Reason, Status};
use kontiki_consensus::Consensus;
use kontiki_pki::rotation::{Rotation, Step};
use kontiki_replication::Lane;
use kontiki_state::command::CONFIGURATION;
use kontiki_state::{Header, OpResult, Revision, Snapshot};

use crate::setting;

/// The name of the cluster setting.
const NAME: &str = "authorities";

/// The latest step; `None` if the cluster has never been rotated.
pub fn latest(snapshot: &Snapshot) -> Option<Rotation> {
    serde_json::from_slice(&snapshot.find(CONFIGURATION, "", NAME)?.bytes())
        .inspect_err(|error| {
            tracing::error!(%error, "failed to decode the stored certificate authorities");
        })
        .ok()
}

/// The revision at which the latest step was stored; 0 if there is none.
pub fn revision(snapshot: &Snapshot) -> Revision {
    snapshot.find(CONFIGURATION, "", NAME).map_or(0, |stored| stored.revision)
}

/// Proposes the next step. If it begins a rotation, `replaces_token_key` decides whether that
/// includes the token key.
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

/// Stores a step, unless another one has been stored since `snapshot`.
pub async fn propose(
    consensus: &Consensus,
    snapshot: &Snapshot,
    next: &Rotation,
) -> Result<(), Status> {
    let stored = snapshot.find(CONFIGURATION, "", NAME);
    let read_at = stored.map(|stored| stored.revision);
    let proposal = setting::proposal(NAME, read_at, Header::default(), next);
    let results = consensus.propose(proposal, Lane::System).await.map_err(|error| {
        let reason = format!("failed to store the rotation step: {error}");
        Status::new(Reason::ServiceUnavailable, reason)
    })?;
    if !results.iter().all(OpResult::is_done) {
        let reason = "another rotation step was taken at the same time";
        return Err(Status::new(Reason::Conflict, reason));
    }
    Ok(())
}
