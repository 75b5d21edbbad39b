//! Leadership transfers under write load: the longest gap between acknowledged writes, and whether
//! clients see errors.
//!
//! Small writes are sent every few milliseconds, round-robin over the replicas, and leadership is
//! transferred once per second. The first second has no transfer and serves as the baseline. Works
//! on any Kontiki cluster.

use std::time::Duration;

use anyhow::{Context as _, Result};
use kontiki_client::grpc::{self, Cluster};
use kontiki_client::https::Client;
use kontiki_proto::cluster::{GetStatusRequest, TransferLeadershipRequest};
use tokio::time::{Instant, interval};

use super::operations::{run_closed_loop, workers};
use super::params::{Bench, BenchParams};
use super::raft::small_writes;
use super::report::{Results, latency_stats};

/// `--count` is the number of transfers.
pub const BENCH: Bench = Bench::new("transfer", 20, |load| Box::pin(run_bench(load)));

/// Default writes per second, which measures gaps with a resolution of 5 ms.
const RATE: u32 = 200;
/// Time between two transfers.
const ROUND: Duration = Duration::from_secs(1);

async fn run_bench(load: &BenchParams) -> Result<Results> {
    let client_config = load.client.config();
    let mut cluster = grpc::cluster(client_config).await?;
    let status = grpc::call(cluster.get_status(GetStatusRequest {})).await?;
    let servers = status
        .members
        .iter()
        .map(|member| Client::new(client_config.at(&member.api_endpoint)))
        .collect::<Result<Vec<_>>>()?;
    let workers = workers(&servers, load.connections).await?;
    let rate = load.rate.unwrap_or(RATE);
    let n_rounds = load.count + 1;
    let n_writes = n_rounds * rate as usize * ROUND.as_secs() as usize;
    let meter = load.processes.meter();
    let writing = run_closed_loop(workers, n_writes, Some(rate), small_writes(load));
    let transferring = transfer_repeatedly(&mut cluster, load.count);
    let (writes, rounds) = tokio::try_join!(writing, transferring)?;
    let done = writes.done.iter().map(|done| done.due + done.elapsed);
    let mut acknowledged: Vec<Instant> = done.collect();
    acknowledged.sort_unstable();
    let gap = |started: &Instant| longest_gap(&acknowledged, *started, *started + ROUND);
    let mut gaps: Vec<Duration> = rounds.iter().map(gap).collect();
    let changes = gaps.split_off(1);
    Ok(meter
        .finish(writes.done.len())
        .with("undisturbed, without a write", latency_stats(gaps))
        .with("change of leader, without a write", latency_stats(changes))
        .with("writes", writes.row())
        .with_failure(writes.first_failure))
}

/// Waits for one round, then transfers leadership `count` times. Returns the start of each round.
async fn transfer_repeatedly(cluster: &mut Cluster, count: usize) -> Result<Vec<Instant>> {
    let mut ticks = interval(ROUND);
    let mut rounds = vec![ticks.tick().await];
    for _ in 0..count {
        ticks.tick().await;
        rounds.push(Instant::now());
        // Id 0 selects any voter that is up to date.
        let request = TransferLeadershipRequest { id: 0 };
        let response = grpc::call(cluster.transfer_leadership(request)).await;
        response.context("failed to transfer leadership")?;
    }
    Ok(rounds)
}

/// The longest interval between consecutive instants that overlaps `from..to`.
fn longest_gap(sorted: &[Instant], from: Instant, to: Instant) -> Duration {
    sorted
        .windows(2)
        .filter(|pair| pair[1] > from && pair[0] < to)
        .map(|pair| pair[1] - pair[0])
        .max()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_counts_for_every_span_it_overlaps() {
        let started = Instant::now();
        let at = |ms| started + Duration::from_millis(ms);
        let instants = [0, 5, 10, 60, 65, 300].map(at);
        let gap = |from, to| longest_gap(&instants, at(from), at(to)).as_millis();
        assert_eq!(gap(0, 10), 5);
        assert_eq!(gap(0, 20), 50);
        assert_eq!(gap(40, 65), 50);
        assert_eq!(gap(61, 70), 235);
        assert_eq!(gap(400, 500), 0);
    }
}
