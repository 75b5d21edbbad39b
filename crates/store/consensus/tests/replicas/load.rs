//! Prints the throughput and latency of proposals and reads, and asserts only what must hold on any
//! machine.

use std::time::Duration;

use kontiki_base::task::{TaskKind, spawn};
use kontiki_replication::Lane;
use tokio::time::Instant;

use crate::common::{Cluster, create};

fn percentile(samples: &mut [Duration], part: f64) -> Duration {
    samples.sort();
    samples[((samples.len() - 1) as f64 * part) as usize]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_proposals_are_batched() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let before = cluster.get(leader).status().last_log_index;
    for (label, id, callers, each) in
        [("leader", leader, 1, 100), ("leader", leader, 64, 50), ("follower", follower, 64, 50)]
    {
        let start = Instant::now();
        let tasks = (0..callers).map(|caller| {
            let replica = cluster.get(id).clone();
            spawn(TaskKind::Command, async move {
                let mut latencies = Vec::new();
                for n in 0..each {
                    let start = Instant::now();
                    let name = format!("{label}-{callers}-{caller}-{n}");
                    let results = replica.propose(create(&name), Lane::User).await.unwrap();
                    assert!(results[0].is_done());
                    latencies.push(start.elapsed());
                }
                latencies
            })
        });
        let mut latencies: Vec<Duration> =
            futures::future::join_all(tasks).await.into_iter().flat_map(Result::unwrap).collect();
        let rate = latencies.len() as f64 / start.elapsed().as_secs_f64();
        let p50 = percentile(&mut latencies, 0.5);
        let p99 = percentile(&mut latencies, 0.99);
        println!("{callers} callers on the {label}: {rate:.0}/s, p50 {p50:?}, p99 {p99:?}");
    }
    let entries = cluster.get(leader).status().last_log_index - before;
    assert!(entries < 100 + 6400 / 2, "{entries} entries for 6500 proposals: batching is broken");
    let metrics = kontiki_base::metrics::METRICS.render();
    let prefix = r#"kontiki_commit_duration_seconds_count{lane="user"} "#;
    let count = metrics.lines().find_map(|line| line.strip_prefix(prefix));
    let n_commits: u64 = count.unwrap().parse().unwrap();
    // Unlike nextest, `cargo test` runs other tests in this process, and their commits count too.
    let shares_process = std::env::var_os("NEXTEST").is_none();
    assert!(n_commits == 6500 || shares_process && n_commits > 6500, "{n_commits} commits");
    let mut reads = Vec::new();
    for _ in 0..100 {
        let start = Instant::now();
        cluster.get(follower).read_barrier().await.unwrap();
        reads.push(start.elapsed());
    }
    let p50 = percentile(&mut reads, 0.5);
    let p99 = percentile(&mut reads, 0.99);
    println!("read barrier on a follower: p50 {p50:?}, p99 {p99:?}; {entries} entries");
    cluster.assert_equal().await;
}
