//! Decisions of the scheduler a second, in this process and on one core: the workloads of upstream's `scheduler_perf`, and
//! pods as Deployments have them.

use anyhow::Result;
use kontiki_scheduler::cases::CASES;
use tokio::time::Instant;

use super::{Figures, InProcess, Processes};

/// Nodes, and pods that are there before.
const NODES: usize = 5_000;
const BEFORE: usize = 1_000;

/// The measurement.
pub const BENCH: InProcess = InProcess {
    name: "schedule",
    default_count: 4_000,
    run: measure,
};

fn measure(processes: &Processes, count: usize) -> Result<Figures> {
    let mut figures = Figures::default();
    for case in CASES {
        let mut run = case.prepare(NODES, BEFORE, count)?;
        let (meter, started) = (processes.meter(), Instant::now());
        let n_bound = run.go();
        let per_second = n_bound as f64 / started.elapsed().as_secs_f64();
        let decisions = vec![("nodes", NODES as f64), ("perSecond", per_second)];
        let of_case = meter.end(n_bound).with("decisions", decisions);
        figures = figures.with_phase(case.name, of_case);
    }
    Ok(figures)
}
