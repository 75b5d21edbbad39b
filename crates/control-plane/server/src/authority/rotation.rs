//! Stores the steps of a rotation, which `kontiki_pki::rotation` defines, in the replicated state.

use std::collections::BTreeMap;

use kontiki_base::status::{Reason, Status};
use kontiki_consensus::Consensus;
use kontiki_pki::rotation::{NAME, Rotation, Step};
use kontiki_replication::Lane;
use kontiki_state::command::CONFIGURATION;
use kontiki_state::{Header, OpResult, Snapshot};

use crate::setting;

/// Proposes the next step. If it begins a rotation, `replaces_token_key` decides whether that includes the token key.
pub async fn advance(
    consensus: &Consensus,
    files: &BTreeMap<String, String>,
    replaces_token_key: bool,
) -> Result<Step, Status> {
    let snapshot = consensus.store().snapshot();
    let next = match Rotation::from_snapshot(&snapshot) {
        None => Rotation::begin(files, replaces_token_key),
        Some(last) => last.next(files, replaces_token_key),
    }
    .map_err(|error| Status::internal(format!("{error:#}")))?;
    propose(consensus, &snapshot, &next).await?;
    Ok(next.step)
}

/// Stores a step, unless another one has been stored since `snapshot`.
pub async fn propose(
    consensus: &Consensus,
    snapshot: &Snapshot,
    next: &Rotation,
) -> Result<(), Status> {
    let read_at = snapshot
        .find(CONFIGURATION, "", NAME)
        .map(|stored| stored.revision);
    let proposal = setting::proposal(NAME, read_at, Header::default(), next);
    let results = consensus
        .propose(proposal, Lane::System)
        .await
        .map_err(|error| {
            Status::new(
                Reason::ServiceUnavailable,
                format!("failed to store the rotation step: {error}"),
            )
        })?;
    if !results.iter().all(OpResult::is_done) {
        return Err(Status::new(
            Reason::Conflict,
            "another rotation step was taken at the same time",
        ));
    }
    Ok(())
}
