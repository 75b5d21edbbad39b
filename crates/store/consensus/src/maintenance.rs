//! Background tasks of a replica: publishing who leads, flushing the state, making snapshots, watching the disk, and exiting if
//! Raft fails.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kontiki_base::metrics::METRICS;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_replication::Leadership;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use tokio::time::{MissedTickBehavior, interval};

use crate::replica::Replica;

const PERIOD: Duration = Duration::from_secs(1);
/// The state is flushed once this many entries, or `FLUSH_BYTES` of log, are only in memory and in the log.
const FLUSH_ENTRIES: u64 = 10_000;
const FLUSH_BYTES: u64 = 32 << 20;
/// A snapshot is made after this many bytes of log, even if they are few entries.
const SNAPSHOT_BYTES: u64 = 256 << 20;
/// Log entries are deleted once this many newer snapshots exist, however few entries remain. They must not be deleted sooner,
/// because a follower that is receiving a snapshot needs the entries after it.
const SNAPSHOTS_OF_LOG: usize = 4;
/// A disk is nearly full from when less space than this is free until twice as much is. Its replica then does not lead if
/// another one can, and otherwise refuses writes.
pub(crate) const DISK_RESERVE_BYTES: u64 = 128 << 20;

/// Publishes who leads, until the replica stops.
pub(crate) async fn follow_leadership(replica: Arc<Replica>) {
    let mut server = replica.raft.server_metrics();
    let mut era = replica.machine.era.subscribe();
    let me = replica.config.replica_id;
    loop {
        let applied_term = era.borrow_and_update().term;
        let now = {
            let metrics = server.borrow_watched();
            let term = metrics.vote.leader_id.term;
            let leads = metrics.state == ServerState::Leader && metrics.current_leader == Some(me);
            Leadership {
                term,
                leader: metrics.current_leader,
                // Having applied an entry of its own term, it has applied all earlier ones too.
                is_leader: leads && applied_term == term,
            }
        };
        let changed = replica.leadership.send_if_modified(|known| {
            let changed = *known != now;
            *known = now;
            changed
        });
        if changed {
            METRICS.leader.set(u64::from(now.is_leader));
            METRICS.term.set(now.term);
            tracing::info!(
                term = now.term,
                leader = now.leader,
                is_leader = now.is_leader,
                "leadership"
            );
        }
        let ended = tokio::select! {
            biased;
            changed = server.changed() => changed.is_err(),
            changed = era.changed() => changed.is_err(),
        };
        if ended {
            replica.leadership.send_replace(Leadership::default());
            return;
        }
    }
}

/// Flushes the state and makes snapshots when they are due.
pub(crate) async fn housekeeping(replica: Arc<Replica>) {
    let mut ticks = interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut flushed_bytes, mut snapshot_bytes) = (0, 0);
    let mut snapshots = VecDeque::new();
    loop {
        ticks.tick().await;
        let bytes = replica.log.bytes_appended();
        let next_index = replica.machine.progress.borrow().next_index;
        let behind = next_index.saturating_sub(replica.machine.state.needed_from());
        if behind >= FLUSH_ENTRIES || (behind > 0 && bytes - flushed_bytes >= FLUSH_BYTES) {
            flushed_bytes = bytes;
            let state = replica.machine.state.clone();
            let _ = replica.machine.host.blocking(move || state.flush()).await;
        }
        if bytes - snapshot_bytes >= SNAPSHOT_BYTES {
            snapshot_bytes = bytes;
            let _ = replica.raft.trigger().snapshot().await;
            snapshots.push_back(next_index.saturating_sub(1));
            if snapshots.len() > SNAPSHOTS_OF_LOG
                && let Some(upto) = snapshots.pop_front()
            {
                let _ = replica.raft.trigger().purge_log(upto).await;
            }
        }
    }
}

/// Watches the disk. This is a task of its own because the others may be waiting for the disk.
pub(crate) async fn watch_disk(replica: Arc<Replica>) {
    let mut ticks = interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        look_at_disk(&replica);
    }
}

fn look_at_disk(replica: &Replica) {
    if let Some(stalled) = replica.log.sync_running_for()
        && stalled > replica.config.timing.stalled_sync
    {
        tracing::error!(
            ?stalled,
            "the disk does not finish a sync; ending the process"
        );
        std::process::abort();
    }
    let Ok(free) = replica.machine.host.free_bytes() else {
        return;
    };
    METRICS.disk_free_bytes.set(free);
    let full = replica.disk_full.load(Ordering::Relaxed);
    if !full && free < DISK_RESERVE_BYTES {
        let path = replica.config.data_dir.display();
        tracing::error!(%path, free, "the disk is nearly full; this replica cannot accept writes as the leader until space is freed");
        replica.disk_full.store(true, Ordering::Relaxed);
    } else if full && free > 2 * DISK_RESERVE_BYTES {
        tracing::warn!(free, "the disk has room again");
        replica.disk_full.store(false, Ordering::Relaxed);
    }
}

/// If Raft stops by itself, it has met a storage error or a bug. The process then exits instead of continuing with possibly
/// wrong data.
pub(crate) async fn end_on_failure(replica: Arc<Replica>) {
    // These metrics change seldom, and the channel closes when Raft stops. The full metrics, which contain the reason, change
    // all the time.
    let mut server = replica.raft.server_metrics();
    while server.changed().await.is_ok() {}
    let state = replica
        .raft
        .metrics()
        .borrow_watched()
        .running_state
        .clone();
    // After a panic there is no recorded error.
    let error = state.err().unwrap_or(Fatal::Panicked);
    if *replica.stopping.borrow() || matches!(error, Fatal::Stopped) {
        return;
    }
    // A runtime that ends drops Raft's task, which looks like a panic from here. By then it no longer runs new tasks.
    if spawn(TaskKind::Housekeeping, async {}).await.is_err() {
        return;
    }
    replica.machine.host.abort(&error.to_string());
}
