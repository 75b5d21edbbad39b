//! The last phase: the leader is killed during rollouts, and started again once its nodes have
//! moved to other replicas.

use std::time::Duration;

use anyhow::{Context as _, Result};
use kontiki_local::process::Process;
use nix::sys::signal::{Signal, kill};
use tokio::time::{Instant, sleep};

use super::rollouts::Rollouts;
use super::{Cluster, read};
use crate::nodes;
use crate::progress::{Progress, wait_for};
use crate::reconfigure::restart;
use crate::replicas::Replica;
use crate::report::{Row, line};

/// The rollouts run again for this long before the kill, but not longer than they did before.
const WARM_UP: Duration = Duration::from_secs(5);

impl Cluster<'_> {
    pub(super) async fn kill_leader(
        &self,
        progress: &Progress<'_>,
        rollouts: &Rollouts<'_>,
    ) -> Result<Row> {
        let leader = self.replicas.leader().await?;
        let process = Process::new(self.layout, &leader.process_name());
        let nodes_before = nodes::sample(&self.load.client).await?;
        let recovering = async {
            tokio::select! {
                never = rollouts.run() => match never {},
                row = self.kill_and_recover(leader, &process) => row,
            }
        };
        let name = format!("killing {}", process.name);
        let row = progress.phase(&name, recovering).await;
        if let Ok(row) = &row {
            progress.print(&line("killed leader", row));
        }
        let name = format!("restarting {}", process.name);
        let restart = progress.phase(&name, restart(leader, &process)).await;
        let mut row = row?;
        row.push(("restartSeconds", restart?.as_secs_f64()));
        let health = nodes::sample(&self.load.client).await?.since(&nodes_before);
        row.push(("lapsedNodes", health.n_lapsed as f64));
        Ok(row)
    }

    async fn kill_and_recover(&self, leader: &Replica, process: &Process) -> Result<Row> {
        sleep(WARM_UP.min(self.duration)).await;
        let lost_sessions = &self.fleet.counters().n_lost_sessions;
        let n_lost = read(lost_sessions);
        let n_relists = self.n_relists();
        let n_watches = self.add_ons.n_open();
        let pid = process.pid().with_context(|| format!("{} is not running", process.name))?;
        let killed_at = Instant::now();
        kill(pid, Signal::SIGKILL)?;
        let moving = async {
            self.fleet.wait_until_moved_from(leader.endpoint()).await.map(|()| killed_at.elapsed())
        };
        let resuming = self.add_ons.wait_until_moved_from(leader.endpoint(), n_watches);
        let (elapsed, watches) = tokio::join!(moving, resuming);
        let elapsed = elapsed?;
        let has_exited = || async { Ok(u64::from(process.pid().is_none())) };
        wait_for("exited processes", 1, has_exited).await?;
        Ok(vec![
            ("allNodesSyncedSeconds", elapsed.as_secs_f64()),
            ("lostSessions", (read(lost_sessions) - n_lost) as f64),
            ("relists", (self.n_relists() - n_relists) as f64),
            ("watchesResumedSeconds", (watches.ended_at - killed_at).as_secs_f64()),
            ("unresumedWatches", watches.n_missing as f64),
        ])
    }
}
