//! Chaos: replicas, a gateway, and a node with its engine on machines of their own, which join as an operator would join them. Each
//! fault happens in turn while clients read, write and watch, and pods come and go. What clients were told is then checked
//! (`check.rs`), after each fault what runs (`world.rs`), and while one machine is bad, that the cluster stays available
//! (`faults/outages.rs`).
//!
//! A run whose faults did not happen, or whose clients got little done, is invalid, not green. `scripts/chaos` runs each fault
//! once, and goes on for as long as one likes, with three or five replicas.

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
mod world;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use check::{Found, Past};
use clients::Load;
use faults::{FAULTS, Fault, UPGRADE, outages};
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_tests::{eventually, kontiki_binary, previous_binary};
use tokio::time::Instant;
use world::World;

/// Fewer answered operations than this a second, faults included, and a run says nothing.
const LEAST_PER_SECOND: u64 = 10;
/// Answers that show that the cluster goes on after a fault.
const ANSWERS_AFTER: u64 = 30;

fn asked(name: &str, default: u64) -> u64 {
    let value = std::env::var(name);
    value.map_or(default, |text| text.parse().unwrap())
}

/// For how long, and what came of it.
struct Run {
    faults: Vec<&'static Fault>,
    begun: Instant,
    length: Duration,
    /// How often each fault happened.
    happened: BTreeMap<&'static str, u64>,
    found: Found,
}

#[tokio::test(flavor = "multi_thread")]
async fn every_fault_in_turn_loses_nothing_and_shows_nothing_stale() {
    let n_replicas = asked("KONTIKI_CHAOS_REPLICAS", 3);
    let length = Duration::from_secs(asked("KONTIKI_CHAOS_SECONDS", 0));
    // Part of their names, to look at some alone.
    let words = std::env::var("KONTIKI_CHAOS_FAULTS").unwrap_or_default();
    let faults = FAULTS.iter().filter(|fault| fault.name.contains(&words));
    let faults: Vec<_> = faults.collect();
    let is_upgraded = faults.iter().any(|fault| fault.name == UPGRADE);
    let first = previous_binary().filter(|_| is_upgraded);
    let mut world = World::start(n_replicas as usize, first.unwrap_or_else(kontiki_binary)).await;
    let clients = world.replicas.clients();
    clients::prepare(&clients).await;
    let mut past = Past {
        shown: clients::shown(&clients).await,
        open: Vec::new(),
    };
    let mut run = Run {
        faults,
        begun: Instant::now(),
        length,
        happened: BTreeMap::new(),
        found: Found::default(),
    };
    for round in 0.. {
        past = run.round(round, &mut world, past).await;
        println!("{run}");
        println!(
            "longest times without a write, and without an event or end of a watch: {:#.1?}",
            world.gaps
        );
        if run.is_over() {
            break;
        }
    }
    let is_left_out = |fault: &&&Fault| !run.happened.contains_key(fault.name);
    let left_out = run.faults.iter().filter(is_left_out);
    let left_out: Vec<_> = left_out.map(|fault| fault.name).collect();
    println!("{n_replicas} replicas, not possible there: {left_out:?}");
}

/// The two outages that no closed connection gives away. `scripts/chaos` has the others.
#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_stays_available_while_a_replica_is_paused_or_cut_off() {
    let mut world = World::start(3, kontiki_binary()).await;
    outages::pause(&mut world).await.unwrap();
    outages::cut_off_from_peers(&mut world).await.unwrap();
    world.at_rest().await;
}

impl Run {
    fn is_over(&self) -> bool {
        self.begun.elapsed() >= self.length
    }

    /// Makes each fault once, then checks what clients were told meanwhile. The first round is in order and whole, later ones are as
    /// chance has it, until the time is over.
    async fn round(&mut self, number: usize, world: &mut World, past: Past) -> Past {
        let mut faults = self.faults.clone();
        if number > 0 {
            faults.sort_by_cached_key(|_| SystemRandom.bits());
        }
        let load = Load::start(number, &world.replicas.known);
        let begun = Instant::now();
        for fault in faults {
            if number > 0 && self.is_over() {
                break;
            }
            if (fault.is_possible)(world) {
                self.strike(fault, world, &load).await;
            }
        }
        goes_on(&load).await;
        let history = load.end().await;
        let seconds = begun.elapsed().as_secs();
        let shown = clients::shown(&world.replicas.clients()).await;
        let before = self.found.clone();
        let past = check::check(past, history, shown, &mut self.found);
        let n_answers = self.found.answered - before.answered;
        assert!(
            n_answers >= LEAST_PER_SECOND * seconds,
            "invalid run: only {n_answers} answers in {seconds} s"
        );
        let n_watched = self.found.watched - before.watched;
        assert!(n_watched > 0, "invalid run: no watch saw anything");
        world.replicas.logs.forget();
        // The log has to tell where the node has its session.
        world.node.replace_agent(&world.replicas.program);
        past
    }

    /// One fault, and what must hold after it.
    async fn strike(&mut self, fault: &Fault, world: &mut World, load: &Load) {
        goes_on(load).await;
        let seconds = self.begun.elapsed().as_secs_f64();
        eprintln!("{seconds:>7.1} s  {}", fault.name);
        world.stir().await;
        if let Err(why) = (fault.run)(world).await {
            panic!("invalid run: {} did not happen: {why}", fault.name);
        }
        world.at_rest().await;
        *self.happened.entry(fault.name).or_insert(0) += 1;
    }
}

/// Waits until clients get answers again.
async fn goes_on(load: &Load) {
    let before = load.n_answered();
    eventually("clients get answers", || async {
        (load.n_answered() >= before + ANSWERS_AFTER).then_some(())
    })
    .await;
}

impl fmt::Display for Run {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.begun.elapsed().as_secs();
        writeln!(out, "after {seconds} s, by type of fault:")?;
        for (name, times) in &self.happened {
            writeln!(out, "{times:>5}  {name}")?;
        }
        write!(out, "{:#?}", self.found)
    }
}
