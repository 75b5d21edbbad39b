//! Scheduling decisions per second, in process and on one core, for the workloads of upstream's
//! `scheduler_perf` and for typical Deployment pods.

use anyhow::Result;
use kontiki_scheduler::benchmark::CASES;
use tokio::time::Instant;

use super::params::InProcess;
use super::report::Results;
use super::usage::Processes;

const NODES: usize = 5_000;
const EXISTING_PODS: usize = 1_000;

pub const BENCH: InProcess = InProcess { name: "schedule", default_count: 4_000, run: measure };

fn measure(processes: &Processes, count: usize) -> Result<Results> {
    let mut results = Results::default();
    for case in CASES {
        let mut run = case.prepare(NODES, EXISTING_PODS, count)?;
        let meter = processes.meter();
        let started = Instant::now();
        let n_bound = run.schedule_all();
        let per_second = n_bound as f64 / started.elapsed().as_secs_f64();
        let decisions = vec![("nodes", NODES as f64), ("perSecond", per_second)];
        let case_results = meter.finish(n_bound).with("decisions", decisions);
        results = results.with_phase(case.name, case_results);
    }
    Ok(results)
}
