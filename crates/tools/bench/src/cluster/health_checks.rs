//! Measures how much of the leader's CPU time the health checks use.

use anyhow::Result;
use tokio::time::Instant;

use crate::replicas::{Replica, Replicas};
use crate::report::Row;

/// The leader's CPU times at one moment, in seconds.
pub struct Reading<'a> {
    leader: &'a Replica,
    time: Instant,
    of_checks: f64,
    of_process: f64,
}

impl<'a> Reading<'a> {
    pub async fn take(replicas: &'a Replicas) -> Result<Self> {
        Self::of(replicas.leader().await?).await
    }

    async fn of(leader: &'a Replica) -> Result<Self> {
        let of_checks = leader.sample("kontiki_health_cpu_seconds_total").await?;
        let of_process = leader.sample("process_cpu_seconds_total").await?;
        Ok(Self { leader, time: Instant::now(), of_checks, of_process })
    }

    /// The cost since this reading. Fails if the replica is no longer the leader.
    pub async fn cost_since(&self) -> Result<Row> {
        let now = Self::of(self.leader).await?;
        let used = now.of_checks - self.of_checks;
        let percent_of = |seconds: f64| 100.0 * used / seconds.max(f64::EPSILON);
        Ok(vec![
            ("cpuSeconds", used),
            ("percentOfLeader", percent_of(now.of_process - self.of_process)),
            ("percentOfCore", percent_of((now.time - self.time).as_secs_f64())),
        ])
    }
}
