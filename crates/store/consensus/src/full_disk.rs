//! Keeps deletions working when the disk is full. This module decides which writes a leader still
//! accepts, and maintains the disk space that is reserved for them.

use std::sync::Arc;
use std::time::Duration;

use kontiki_base::resources::PERSISTENT_VOLUMES;
use kontiki_replication::Lane;
use kontiki_state::{Op, Proposal, Snapshot};
use kontiki_storage::reserve;

use crate::replica::Replica;

const RESERVE_PERIOD: Duration = Duration::from_secs(1);

/// Whether a leader whose disk is nearly full accepts a proposal.
///
/// Users may only delete. Nodes and controllers may do more, because a deletion only completes if
/// nodes can report that pods have ended, and controllers can release volumes and remove
/// finalizers.
pub(crate) fn accepts(proposal: &Proposal, lane: Lane, snapshot: &Snapshot) -> bool {
    let ops = &proposal.ops;
    let deletes = ops.iter().any(|op| is_deletion(op, snapshot));
    let creates = ops.iter().any(|op| matches!(op, Op::Create { .. }));
    match lane {
        Lane::System => true,
        // A proposal with a `fence` is only valid in one Raft term, and comes from one of the
        // leader's own tasks, such as a controller. Controllers batch unrelated writes, so a batch
        // with a deletion is accepted even if it also creates an object.
        Lane::User if proposal.fence.is_some() => {
            deletes || !creates || ops.iter().any(|op| op.key().resource == PERSISTENT_VOLUMES)
        }
        Lane::User | Lane::Events => deletes && !creates,
    }
}

/// Whether an operation removes an object, marks it as deleted, or shrinks an object that is marked
/// as deleted. Removing a finalizer is an example of the last case.
fn is_deletion(op: &Op, snapshot: &Snapshot) -> bool {
    match op {
        Op::Delete { .. } => true,
        Op::Update { key, header, bytes, .. } if header.deleting => snapshot
            .get(key)
            .is_none_or(|old| !old.header.deleting || bytes.len() <= old.size_bytes()),
        _ => false,
    }
}

/// Frees and restores the reserved space until the replica stops.
pub(crate) async fn maintain_reserve(replica: Arc<Replica>) {
    let mut has_warned = false;
    loop {
        tokio::time::sleep(RESERVE_PERIOD).await;
        let dir = replica.config.data_dir.clone();
        if let Ok(Err(error)) = replica.machine.host.blocking(move || reserve::adjust(&dir)).await
            && !std::mem::replace(&mut has_warned, true)
        {
            tracing::warn!(%error, "failed to reserve disk space. This replica will stop if its disk fills up.");
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::PODS;
    use kontiki_state::{Command, Header, Key, Precondition, State};

    use super::*;

    #[test]
    fn full_disk_accepts_deletions_and_what_completes_them() {
        let key = |name: &str| Key::new(PODS, "shop", name);
        let header = |deleting| Header { deleting, ..Header::default() };
        let json = |n_bytes| format!(r#"{{"metadata":{{"name":"{}"}}}}"#, "x".repeat(n_bytes));
        let create = |name, deleting| Op::Create {
            key: key(name),
            header: header(deleting),
            bytes: json(50).into(),
        };
        let update = |name, deleting, n_bytes| Op::Update {
            key: key(name),
            pre: Precondition::NONE,
            header: header(deleting),
            bytes: json(n_bytes).into(),
        };
        let delete = Op::Delete { key: key("live"), pre: Precondition::NONE };
        let mut state = State::new();
        let proposals = vec![Proposal::batch(vec![create("live", false), create("marked", true)])];
        state.apply(1, 1, Command::Batch { proposals });
        let snapshot = state.snapshot();
        for (ops, of_user, of_controller) in [
            (vec![delete.clone()], true, true),
            (vec![update("live", true, 90)], true, true),
            (vec![update("marked", true, 10)], true, true),
            (vec![update("marked", true, 90)], false, true),
            (vec![update("live", false, 10)], false, true),
            (vec![create("new", false), delete], false, true),
            (vec![create("new", false)], false, false),
        ] {
            let proposal = Proposal::batch(ops);
            assert!(accepts(&proposal, Lane::System, &snapshot));
            assert_eq!(accepts(&proposal, Lane::User, &snapshot), of_user, "{proposal:?}");
            let fenced = proposal.fenced(1);
            assert_eq!(accepts(&fenced, Lane::User, &snapshot), of_controller, "{fenced:?}");
        }
    }
}
