//! The time, CPU time and memory that a large Job needs from its creation to its completion. The
//! nodes are simulated through the REST API, so this runs against any cluster that has a scheduler
//! and controllers.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use kontiki_client::json::true_condition;
use tokio::time::{Instant, sleep};

use crate::load::{create_namespace, delete_namespace, get_json};
use crate::operations::Worker;
use crate::owners::{Kind, Owner};
use crate::params::{Bench, BenchParams};
use crate::progress::Progress;
use crate::report::Results;
use crate::simulated::rest::RestNodes;
use crate::usage::{CLIENT, Meter};

/// `--count` is the number of completions.
pub const BENCH: Bench =
    Bench::new("job", 10_000, |load| Box::pin(run_bench(load))).with_own_nodes();

const PODS_PER_NODE: usize = 30;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The benchmark fails if the Job's status does not change for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

/// A Job that has just completed.
struct Run<'a> {
    meter: Meter<'a>,
    /// The servers' CPU time before the Job was created.
    cpu_before: Duration,
    elapsed: Duration,
}

async fn run_bench(load: &BenchParams) -> Result<Results> {
    let n_nodes = load.scale.nodes.unwrap_or(load.count.div_ceil(PODS_PER_NODE));
    let nodes = RestNodes::new(load, n_nodes);
    let cpu = load.processes.cpu_gauge();
    let progress = Progress::new(|| {
        let memory = load.processes.describe_memory();
        format!("{} pods succeeded; {memory}; {}", nodes.n_succeeded(), cpu.describe())
    });
    create_namespace(load, &load.namespace).await?;
    let results = async {
        progress.phase("registering nodes", nodes.register(load.count.div_ceil(n_nodes))).await?;
        let measuring = async {
            progress.phase("waiting for the nodes", nodes.wait_until_schedulable()).await?;
            load.processes.wait_until_quiet().await;
            progress.phase("running the Job", run_job(load)).await
        };
        let run = tokio::select! {
            Err(error) = nodes.renew_leases() => Err(error.context("failed to renew a Lease")),
            Err(error) = nodes.run_pods() => Err(error.context("failed to run the pods")),
            run = measuring => run,
        }?;
        // The nodes have stopped, because their Leases alone can keep servers from becoming quiet.
        Ok(report(load, n_nodes, run).await)
    };
    let results: Result<Results> = results.await;
    if load.keeps_objects {
        return results;
    }
    let cleaning = async {
        delete_namespace(load, &load.namespace).await?;
        nodes.remove().await
    };
    let cleaned = progress.phase("cleaning up", cleaning).await;
    Ok(results?.with_failure(cleaned.err().map(|error| format!("{error:#}"))))
}

fn parallelism(load: &BenchParams) -> usize {
    load.scale.parallelism.unwrap_or(load.count)
}

async fn run_job(load: &BenchParams) -> Result<Run<'_>> {
    let job = Owner {
        kind: Kind::Job,
        namespace: load.namespace.clone(),
        // A Job that an earlier run has kept must not be taken for this one.
        name: format!("bench-{}", kontiki_pki::random_hex(2)),
        fleet: load.namespace.clone(),
    };
    let mut worker = Worker::open(load.client.clone()).await?;
    let meter = load.processes.meter();
    let cpu_before = load.processes.server_cpu();
    let started = Instant::now();
    job.create(&mut worker, parallelism(load), load.count).await?;
    wait_until_complete(&mut worker, &job).await?;
    Ok(Run { meter, cpu_before, elapsed: started.elapsed() })
}

async fn report(load: &BenchParams, n_nodes: usize, run: Run<'_>) -> Results {
    let Run { meter, cpu_before, elapsed } = run;
    let n_pods = load.count;
    let seconds = elapsed.as_secs_f64();
    // Work that the servers have put off, such as writing Events, is part of the Job's cost.
    load.processes.wait_until_quiet().await;
    let cpu_s = load.processes.server_cpu().saturating_sub(cpu_before).as_secs_f64();
    let row = vec![
        ("pods", n_pods as f64),
        ("parallelism", parallelism(load) as f64),
        ("nodes", n_nodes as f64),
        ("seconds", seconds),
        ("podsPerSecond", n_pods as f64 / seconds),
    ];
    let results = meter.finish(n_pods).with("creation to completion", row);
    if load.processes.check().is_err() {
        return results;
    }
    let sum = |key| results.sum(key, |name| name != CLIENT);
    let row = vec![
        ("cpuSeconds", cpu_s),
        ("cpuMsPerPod", 1e3 * cpu_s / n_pods as f64),
        ("residentBytes", sum("residentBytes")),
        ("peakGrowthBytes", sum("peakGrowthBytes")),
    ];
    results.with("all servers", row)
}

async fn wait_until_complete(worker: &mut Worker, job: &Owner) -> Result<()> {
    let mut last_status = None;
    let mut changed_at = Instant::now();
    loop {
        let found = get_json(worker, &job.path()).await?;
        if true_condition(&found, "Complete").is_some() {
            return Ok(());
        }
        let status = &found["status"];
        ensure!(true_condition(&found, "Failed").is_none(), "the Job has failed: {status}");
        if last_status.as_ref() != Some(status) {
            last_status = Some(status.clone());
            changed_at = Instant::now();
        } else if changed_at.elapsed() > STALL_TIMEOUT {
            bail!(
                "the Job makes no progress. Check that the cluster has a scheduler and \
                 controllers. The Job's status is: {status}"
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}
