//! Planned changes of leadership while clients write: how long no write is acknowledged, and whether a client sees an error.
//!
//! Small writes are due every few milliseconds, at each replica in turn; once a second another replica is asked to lead. The
//! second before the first change shows what the cluster does undisturbed. Works on any cluster of Kontiki.

use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::FutureExt as _;
use kontiki_proto::cluster::{GetStatusRequest, TransferLeadershipRequest};
use tokio::time::{Instant, interval};

use super::operations::{callers, operate};
use super::raft::small_writes;
use super::{Bench, CONNECTIONS, Figures, Load, load, times};
use crate::client::{self, Cluster};
use crate::https::Client;
use crate::kubeconfig::Access;

/// The measurement. Its count is the changes of leadership.
pub const BENCH: Bench = Bench {
    name: "transfer",
    default_count: 20,
    default_connections: CONNECTIONS,
    run: |load| load::in_namespace(load, |load| measured(load).boxed()),
};

/// Writes a second, unless told otherwise: a time without any is known to 5 ms.
const RATE: u32 = 200;
/// Between two changes.
const ROUND: Duration = Duration::from_secs(1);

async fn measured(load: &Load) -> Result<Figures> {
    let access = load.client.access();
    let mut cluster = client::cluster(access).await?;
    let status = cluster.get_status(GetStatusRequest {}).await;
    let status = status.map_err(client::refused)?.into_inner();
    let servers = status.members.iter().map(|member| {
        Client::new(Access {
            server: format!("https://{}", member.api_endpoint),
            ..access.clone()
        })
    });
    let servers = servers.collect::<Result<Vec<_>>>()?;
    let callers = callers(&servers, load.connections).await?;
    let rate = load.rate.unwrap_or(RATE);
    let n_rounds = load.count + 1;
    let n_writes = n_rounds * rate as usize * ROUND.as_secs() as usize;
    let meter = load.processes.meter();
    let writing = operate(callers, n_writes, Some(rate), small_writes(load));
    let changing = change(&mut cluster, load.count);
    let (writes, rounds) = tokio::try_join!(writing, changing)?;
    let done = writes.done.iter().map(|done| done.due + done.took);
    let mut acknowledged: Vec<Instant> = done.collect();
    acknowledged.sort_unstable();
    let gap = |begun: &Instant| longest_gap(&acknowledged, *begun, *begun + ROUND);
    let mut gaps: Vec<Duration> = rounds.iter().map(gap).collect();
    let changes = gaps.split_off(1);
    let figures = meter.end(writes.done.len());
    let figures = figures.with("undisturbed, without a write", times(gaps));
    let figures = figures.with("change of leader, without a write", times(changes));
    let figures = figures.with("writes", writes.row());
    Ok(figures.with_failure(writes.first_failure))
}

/// Has others lead so many times, after a round without a change. When each round began.
async fn change(cluster: &mut Cluster, count: usize) -> Result<Vec<Instant>> {
    let mut ticks = interval(ROUND);
    let mut rounds = vec![ticks.tick().await];
    for _ in 0..count {
        ticks.tick().await;
        rounds.push(Instant::now());
        // To whichever voter is up to date.
        let request = TransferLeadershipRequest { id: 0 };
        let changed = cluster.transfer_leadership(request).await;
        let changed = changed.map_err(client::refused);
        changed.context("leadership stays")?;
    }
    Ok(rounds)
}

/// The longest time between two moments that follow one another, of those that overlap a span.
fn longest_gap(sorted: &[Instant], from: Instant, to: Instant) -> Duration {
    let pairs = sorted.windows(2).map(|pair| (pair[0], pair[1]));
    let overlap = pairs.filter(|(one, next)| *next > from && *one < to);
    let gaps = overlap.map(|(one, next)| next - one);
    gaps.max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_belongs_to_each_span_that_it_reaches_into() {
        let begun = Instant::now();
        let at = |ms| begun + Duration::from_millis(ms);
        let moments = [0, 5, 10, 60, 65, 300].map(at);
        let gap = |from, to| longest_gap(&moments, at(from), at(to)).as_millis();
        assert_eq!(gap(0, 10), 5);
        assert_eq!(gap(0, 20), 50);
        assert_eq!(gap(40, 65), 50);
        assert_eq!(gap(61, 70), 235);
        assert_eq!(gap(400, 500), 0);
    }
}
