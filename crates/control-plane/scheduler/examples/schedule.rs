//! Measures scheduling decisions per second on one core. It uses CPU time, so other load on the
//! machine matters little: `cargo run --release -p kontiki-scheduler --example schedule [CASE]`.

#![allow(clippy::unwrap_used)]

use kontiki_scheduler::benchmark::CASES;

/// CPU time of the current thread.
fn cpu_seconds() -> f64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    let nanos: f64 = text.split(' ').next().unwrap().parse().unwrap();
    nanos / 1e9
}

fn main() {
    let filter = std::env::args().nth(1).unwrap_or_default();
    for case in CASES.iter().filter(|case| case.name.contains(&filter)) {
        let mut run = case.prepare(5_000, 1_000, 4_000).unwrap();
        let before = cpu_seconds();
        let n_bound = run.schedule_all();
        let rate = n_bound as f64 / (cpu_seconds() - before);
        println!("{:<36} {rate:>8.0}/s {n_bound}", case.name);
    }
}
