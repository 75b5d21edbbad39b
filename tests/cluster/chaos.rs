//! Chaos tests. Replicas, a gateway and a node with its Docker Engine run on separate machines
//! (namespaces), and join as an operator would join them. Faults are injected in turn while clients
//! read, write and watch, and pods are replaced. The tests check that the clients' history is
//! linearizable (`check.rs`), that the right pods run after each fault (`testbed.rs`), and that the
//! cluster stays available while one machine is down (`faults/outages.rs`).
//!
//! A run fails as invalid if a fault had no effect or the clients got too little done.
//! `scripts/chaos` injects each fault once, then continues for a given time, with three or five
//! replicas. It then injects the faults of `traffic.rs`, under requests to an application.

mod check;
mod clients;
mod clock;
mod faults;
mod gateway;
mod hollow;
mod logs;
mod machine;
mod node;
mod pods;
mod probes;
mod proxy;
mod replicas;
mod switch;
mod testbed;
mod traffic;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use check::{Checkpoint, Stats};
use clients::Workload;
use faults::{FAULTS, Fault, UPGRADE, outages};
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_tests::{env_or, eventually, kontiki_binary, previous_binary};
use testbed::Testbed;
use tokio::time::Instant;

/// A run is invalid below this rate of completed operations, averaged over its faults too.
const MIN_OPS_PER_SECOND: u64 = 10;
/// Completed operations that show that the cluster has recovered from a fault.
const RECOVERY_OPS: u64 = 30;

/// The faults, duration and results of a run.
struct Run {
    faults: Vec<&'static Fault>,
    started: Instant,
    duration: Duration,
    /// How often each fault was injected.
    injected: BTreeMap<&'static str, u64>,
    stats: Stats,
}

#[tokio::test(flavor = "multi_thread")]
async fn every_fault_preserves_linearizability() {
    let replica_count = env_or("KONTIKI_CHAOS_REPLICAS", 3);
    let duration = Duration::from_secs(env_or("KONTIKI_CHAOS_SECONDS", 0));
    let name_filter = name_filter();
    let faults: Vec<_> = FAULTS.iter().filter(|fault| fault.name.contains(&name_filter)).collect();
    if faults.is_empty() {
        return;
    }
    let is_upgraded = faults.iter().any(|fault| fault.name == UPGRADE);
    let first = if is_upgraded { previous_binary() } else { None };
    let mut testbed =
        Testbed::start(replica_count as usize, first.unwrap_or_else(kontiki_binary)).await;
    let clients = testbed.replicas.clients();
    clients::prepare(&clients).await;
    let mut checkpoint = Checkpoint { state: clients::state(&clients).await, pending: Vec::new() };
    let mut run = Run {
        faults,
        started: Instant::now(),
        duration,
        injected: BTreeMap::new(),
        stats: Stats::default(),
    };
    for round in 0.. {
        checkpoint = run.round(round, &mut testbed, checkpoint).await;
        println!("{run}");
        println!("longest gaps between writes, and between watch events: {:#.1?}", testbed.gaps);
        if run.is_over() {
            break;
        }
    }
    let is_skipped = |fault: &&&Fault| !run.injected.contains_key(fault.name);
    let skipped = run.faults.iter().filter(is_skipped);
    let skipped: Vec<_> = skipped.map(|fault| fault.name).collect();
    println!("faults skipped with {replica_count} replicas: {skipped:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_fault_leaves_the_application_reachable() {
    let name_filter = name_filter();
    let faults: Vec<_> =
        traffic::FAULTS.into_iter().filter(|(name, _)| name.contains(&name_filter)).collect();
    if !faults.is_empty() {
        traffic::run(&faults).await;
    }
}

/// The text that selects faults by their names. It may select none of one test's faults.
fn name_filter() -> String {
    let text = std::env::var("KONTIKI_CHAOS_FAULTS").unwrap_or_default();
    let names: Vec<_> = FAULTS
        .iter()
        .map(|fault| fault.name)
        .chain(traffic::FAULTS.map(|(name, _)| name))
        .collect();
    assert!(names.iter().any(|name| name.contains(&text)), "{text:?} is in none of {names:#?}");
    text
}

/// Covers the two outages in which no connection is closed. `scripts/chaos` runs the others.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_stays_available_while_a_replica_is_paused_or_partitioned() {
    let mut testbed = Testbed::start(3, kontiki_binary()).await;
    outages::pause(&mut testbed).await.unwrap();
    outages::cut_off_from_peers(&mut testbed).await.unwrap();
    testbed.settle().await;
}

impl Run {
    fn is_over(&self) -> bool {
        self.started.elapsed() >= self.duration
    }

    /// Injects each fault once, then checks the clients' history. The first round runs all faults
    /// in order; later rounds shuffle them and stop when the time is up.
    async fn round(
        &mut self,
        round_number: usize,
        testbed: &mut Testbed,
        checkpoint: Checkpoint,
    ) -> Checkpoint {
        let mut faults = self.faults.clone();
        if round_number > 0 {
            faults.sort_by_cached_key(|_| SystemRandom.bits());
        }
        let workload = Workload::start(round_number, &testbed.replicas.shared_clients);
        let started = Instant::now();
        for fault in faults {
            if round_number > 0 && self.is_over() {
                break;
            }
            if (fault.is_possible)(testbed) {
                self.inject(fault, testbed, &workload).await;
            }
        }
        wait_for_progress(&workload).await;
        let history = workload.end().await;
        let seconds = started.elapsed().as_secs();
        let state = clients::state(&testbed.replicas.clients()).await;
        let before = self.stats.clone();
        let checkpoint = check::check(checkpoint, history, state, &mut self.stats);
        let completed = self.stats.completed - before.completed;
        assert!(
            completed >= MIN_OPS_PER_SECOND * seconds,
            "invalid run: only {completed} operations completed in {seconds} s"
        );
        let events = self.stats.watched - before.watched;
        assert!(events > 0, "invalid run: no watch received an event");
        testbed.replicas.logs.truncate();
        // Restart the agent, so that the truncated log again shows which replica has its session.
        testbed.node.replace_agent(&testbed.replicas.program);
        checkpoint
    }

    /// Injects one fault and checks the pods afterwards.
    async fn inject(&mut self, fault: &Fault, testbed: &mut Testbed, workload: &Workload) {
        wait_for_progress(workload).await;
        let seconds = self.started.elapsed().as_secs_f64();
        eprintln!("{seconds:>7.1} s  {}", fault.name);
        testbed.churn().await;
        if let Err(reason) = (fault.run)(testbed).await {
            panic!("invalid run: {} did not happen: {reason}", fault.name);
        }
        testbed.settle().await;
        *self.injected.entry(fault.name).or_insert(0) += 1;
    }
}

/// Waits until the clients' operations succeed again.
async fn wait_for_progress(workload: &Workload) {
    let before = workload.completed();
    eventually("client operations succeed", || async {
        (workload.completed() >= before + RECOVERY_OPS).then_some(())
    })
    .await;
}

impl fmt::Display for Run {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.started.elapsed().as_secs();
        writeln!(out, "after {seconds} s, by type of fault:")?;
        for (name, times) in &self.injected {
            writeln!(out, "{times:>5}  {name}")?;
        }
        write!(out, "{:#?}", self.stats)
    }
}
