//! Background tasks of a replica: publishing leadership, flushing the state, triggering snapshots,
//! checking invariants, monitoring the disk, and aborting if Raft fails.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kontiki_base::metrics::METRICS;
use kontiki_base::task::{TaskKind, abort, spawn};
use kontiki_replication::Leadership;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::replica::Replica;

const PERIOD: Duration = Duration::from_secs(1);
/// The state is flushed once this many entries, or `FLUSH_BYTES` of expanded commands, are only in
/// memory and in the log.
const FLUSH_ENTRIES: u64 = 10_000;
const FLUSH_BYTES: u64 = 32 << 20;
/// A snapshot is made after this many bytes of log, even if they are few entries.
const SNAPSHOT_BYTES: u64 = 256 << 20;
/// Log entries are deleted once this many newer snapshots exist, however few entries remain. They
/// must not be deleted sooner, because a follower that is receiving a snapshot needs the entries
/// after it.
const LOG_RETENTION_SNAPSHOTS: usize = 4;
/// A disk counts as nearly full when less than this is free, and stays so until twice as much is
/// free. A leader with such a disk hands leadership over if it can. Otherwise it rejects most
/// writes (see `full_disk`).
pub(crate) const DISK_RESERVE_BYTES: u64 = 128 << 20;
/// A sync of the log that takes longer than this is logged, at most once per
/// `SLOW_SYNC_LOG_PERIOD`.
const SLOW_SYNC: Duration = Duration::from_millis(400);
const SLOW_SYNC_LOG_PERIOD: Duration = Duration::from_secs(300);

/// Publishes leadership changes until the replica stops.
pub(crate) async fn publish_leadership(replica: Arc<Replica>) {
    let mut server = replica.raft.server_metrics();
    let mut term_progress = replica.machine.term_progress.subscribe();
    let me = replica.config.replica_id;
    loop {
        let applied_term = term_progress.borrow_and_update().term;
        let now = {
            let metrics = server.borrow_watched();
            let term = metrics.vote.leader_id.term;
            let is_leader =
                metrics.state == ServerState::Leader && metrics.current_leader == Some(me);
            Leadership {
                term,
                leader: metrics.current_leader,
                // Having applied an entry of its own term, it has applied all earlier ones too.
                is_leader: is_leader && applied_term == term,
            }
        };
        let changed = replica.leadership.send_if_modified(|published| {
            let changed = *published != now;
            *published = now;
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
            changed = term_progress.changed() => changed.is_err(),
        };
        if ended {
            replica.leadership.send_replace(Leadership::default());
            return;
        }
    }
}

/// Flushes the state and triggers snapshots when they are due.
pub(crate) async fn housekeeping(replica: Arc<Replica>) {
    let mut ticks = interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut flushed_bytes = 0;
    let mut snapshot_bytes = 0;
    let mut snapshots = VecDeque::new();
    loop {
        ticks.tick().await;
        assert_log_positions(&replica);
        crate::snapshots::enforce_limits(&replica).await;
        let applied_bytes = replica.machine.applied_bytes.load(Ordering::Relaxed);
        let next_index = replica.machine.progress.borrow().next_index;
        let behind = next_index.saturating_sub(replica.machine.state.needed_from());
        if behind >= FLUSH_ENTRIES || (behind > 0 && applied_bytes - flushed_bytes >= FLUSH_BYTES) {
            flushed_bytes = applied_bytes;
            let state = replica.machine.state.clone();
            let _ = replica.machine.host.blocking(move || state.flush()).await;
        }
        let bytes = replica.log.bytes_appended();
        if bytes - snapshot_bytes >= SNAPSHOT_BYTES {
            snapshot_bytes = bytes;
            let _ = replica.raft.trigger().snapshot().await;
            snapshots.push_back(next_index.saturating_sub(1));
            if snapshots.len() > LOG_RETENTION_SNAPSHOTS
                && let Some(upto) = snapshots.pop_front()
            {
                let _ = replica.raft.trigger().purge_log(upto).await;
            }
        }
    }
}

/// Asserts that purged, snapshot, applied <= committed <= last log entry.
///
/// The first three have no fixed order in the metrics: a snapshot may be reported before its
/// entries are reported as applied.
fn assert_log_positions(replica: &Replica) {
    let metrics = replica.raft.data_metrics().borrow_watched().clone();
    let positions = [
        metrics.purged.max(metrics.snapshot).max(metrics.last_applied),
        metrics.local_committed,
        metrics.last_log,
    ];
    if !positions.is_sorted() {
        // Through the host and not by a panic, so that the simulation can report it.
        let reason = format!("Raft's log positions are out of order: {metrics:?}");
        replica.machine.host.abort(&reason);
    }
}

/// Monitors the disk. This is a task of its own because the others may be blocked on the disk.
pub(crate) async fn monitor_disk(replica: Arc<Replica>) {
    let mut ticks = interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut warned_at: Option<Instant> = None;
    let mut stalled = Duration::ZERO;
    loop {
        ticks.tick().await;
        let running_for = replica.log.sync_running_for();
        stalled = observed_stall(stalled, running_for);
        check_disk(&replica, stalled);
        if let Some(running_for) = running_for.filter(|it| *it > SLOW_SYNC)
            && warned_at.is_none_or(|at| at.elapsed() >= SLOW_SYNC_LOG_PERIOD)
        {
            warned_at = Some(Instant::now());
            let path = replica.config.data_dir.display();
            tracing::warn!(%path, ?running_for, "a sync of the log is slow, which delays writes and elections. If this continues, \
                 put data-dir on a faster or less busy disk.");
        }
    }
}

/// How long the monitor has watched the current sync, given that time at its previous tick. Each
/// tick adds at most one period, so the time for which the process or its machine was paused does
/// not count against the disk.
fn observed_stall(previous: Duration, sync_running_for: Option<Duration>) -> Duration {
    sync_running_for.unwrap_or_default().min(previous + PERIOD)
}

fn check_disk(replica: &Replica, stalled: Duration) {
    if stalled > replica.config.timing.stalled_sync {
        abort(format_args!("the disk has not finished a sync of the log for {stalled:?}"));
    }
    let Ok(free) = replica.machine.host.free_bytes() else {
        return;
    };
    METRICS.disk_free_bytes.set(free);
    let full = replica.disk_full.load(Ordering::Relaxed);
    if !full && free < DISK_RESERVE_BYTES {
        let path = replica.config.data_dir.display();
        tracing::error!(%path, free, "the disk is nearly full. This replica is the leader, and accepts only deletions from \
             users until space is freed.");
        replica.disk_full.store(true, Ordering::Relaxed);
    } else if full && free > 2 * DISK_RESERVE_BYTES {
        tracing::warn!(free, "the disk has room again");
        replica.disk_full.store(false, Ordering::Relaxed);
    }
}

/// If Raft stops by itself, it has hit a storage error or a bug. The process then aborts instead of
/// continuing with possibly wrong data.
pub(crate) async fn abort_on_failure(replica: Arc<Replica>) {
    // Wait on the server metrics, whose channel closes when Raft stops. The full metrics contain
    // the reason for the stop, but would wake this task more often.
    let mut server = replica.raft.server_metrics();
    while server.changed().await.is_ok() {}
    let state = replica.raft.metrics().borrow_watched().running_state.clone();
    // After a panic there is no recorded error.
    let error = state.err().unwrap_or(Fatal::Panicked);
    // Check our own flag, because `Fatal::Stopped` does not prove a shutdown. Raft also reports
    // that error if the state machine fails.
    if *replica.stopping.borrow() {
        return;
    }
    // A runtime that shuts down drops Raft's task, which looks like a panic from here. By then it
    // no longer runs new tasks.
    if spawn(TaskKind::Housekeeping, async {}).await.is_err() {
        return;
    }
    replica.machine.host.abort(&format!("raft failed: {error}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_of_the_process_does_not_count_as_a_stall() {
        let after_pause = observed_stall(Duration::ZERO, Some(Duration::from_hours(1)));
        assert_eq!(after_pause, PERIOD);
        assert_eq!(observed_stall(after_pause, None), Duration::ZERO);
    }

    #[test]
    fn stall_grows_with_its_sync_and_starts_over_with_the_next() {
        let running_for = (1..=100).map(|tick| Some(PERIOD * tick));
        let stalled = running_for.fold(Duration::ZERO, observed_stall);
        assert_eq!(stalled, PERIOD * 100);
        assert_eq!(observed_stall(stalled, Some(PERIOD / 2)), PERIOD / 2);
    }
}
