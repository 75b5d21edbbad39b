//! Seeded simulation of the control plane: the product's `kontiki-consensus` and `kontiki-state` over a disk, a network and
//! a schedule of faults that all follow from one number.
//!
//! Time is tokio's paused clock on one thread, so that a simulated minute takes well under a second. Replicas crash at
//! persist points (before and after each durable write), stand still, stop, hand over, and are replaced by new ones. Disks are slow, full or
//! fail, and keep half a record. Messages are dropped, delayed, reordered and duplicated, replicas are cut off from one another
//! in one direction or both, and wall clocks are set. Every other seed has clients that read and write, the others the product's
//! controllers, scheduler and dispatcher, nodes that end or fall silent, and a user (`plane`). What clients were told, what
//! replicas applied and what ran is then held against `invariants`, one file each. `bug.rs` lists known bugs; the test that
//! makes them on purpose shows that these faults and invariants find them.
//!
//! A seed that fails is printed with the command that replays it; `KONTIKI_SIM_BUG=NAME` adds a known bug to that, and without
//! a seed tells which invariants find it (`all` takes them all). `KONTIKI_SIM_SEEDS=100000` takes more seeds than the suite.
//!
//! Deliberately absent: RocksDB, encryption at rest and gRPC; `tests/cluster` kills those for real.

#![expect(clippy::unwrap_used, reason = "helpers of tests are tests too")]

mod bug;
mod client;
mod disk;
mod history;
mod invariants;
mod life;
mod machine;
mod network;
mod panics;
mod plane;
mod wire;
mod world;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;

use bug::{BUGS, Bug, Known};
use panics::Failure;
use world::{LEASE, Outcome, Scene, World};

/// Seeds that every run of the suite takes; split over tests that nextest runs side by side.
const SEEDS: u64 = 1400;
const PARTS: u64 = 4;
/// Leaders that the suite makes deaf.
const DEAF_LEADERS: u64 = 20;
/// Seeds within which each known bug is found.
const SEEDS_OF_A_BUG: usize = 200;

/// What a seed is about.
fn scene(seed: u64) -> Scene {
    match seed % 2 {
        0 => Scene::Clients,
        _ => Scene::Plane,
    }
}

/// Plays something on a clock that waits for nobody.
fn play<T>(seed: u64, story: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    // Not the seed itself, from which the world draws: the two must not draw the same numbers.
    kontiki_consensus::seed_this_thread(!seed);
    let story = AssertUnwindSafe(|| runtime.block_on(story));
    let played = std::panic::catch_unwind(story);
    // Not while a panic is under way: the product's tasks would take that for one of theirs, and end the process.
    drop(runtime);
    played.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn run(seed: u64, bug: Option<Bug>) -> Outcome {
    panics::note(bug.is_none().then_some(seed));
    play(seed, World::run(seed, scene(seed), bug))
}

/// Its heartbeats and entries arrive: if it did not fall silent by itself, nobody would ever stand for election.
#[test]
fn a_deaf_leader_falls_silent_and_is_succeeded() {
    for seed in 0..DEAF_LEADERS {
        let took = play(seed, World::deafen_the_leader(seed));
        // Its own lease, the one that the others grant it, their wait, and one in which votes may have been split.
        assert!(took < 4 * LEASE, "seed {seed}: {took:?}");
    }
}

/// A failure is of use only if its seed brings it back.
#[test]
fn a_seed_repeats_itself() {
    for seed in [3, 6, 178, 179] {
        let (first, again) = (run(seed, None), run(seed, None));
        assert_eq!(first, again, "seed {seed}");
        assert_ne!(first.trace, run(seed + 2, None).trace);
    }
}

/// What a seed breaks with a bug.
fn broken(bug: Bug, seed: u64) -> Option<Failure> {
    let caught = std::panic::catch_unwind(|| run(seed, Some(bug)));
    let failure = panics::take();
    caught.is_err().then(|| failure.unwrap())
}

/// One half of them; nextest runs both side by side.
fn find_known_bugs(half: usize) {
    let mut wrong = Vec::new();
    for known in BUGS.iter().skip(half).step_by(2) {
        // Every other seed has another scene.
        let mut seeds = (known.first..).step_by(2).take(SEEDS_OF_A_BUG);
        let found = seeds.find_map(|seed| Some((seed, broken(known.bug, seed)?)));
        let name = known.name;
        let Some((seed, Failure { checker, words })) = found else {
            wrong.push(format!("{name} is not found"));
            continue;
        };
        let words = words.lines().next().unwrap_or_default();
        eprintln!("{name}: seed {seed}: {checker}: {words:.160}");
        // Anything else that breaks is luck, and no proof that the invariant is checked.
        if !known.checkers.contains(&&*checker) {
            let expected = known.checkers.join(" or ");
            wrong.push(format!(
                "{name} is found by {checker} instead of {expected}, seed {seed}"
            ));
        }
    }
    // The panic hook is silent after runs that were meant to break.
    wrong.iter().for_each(|line| eprintln!("{line}"));
    assert!(wrong.is_empty());
}

/// Which checkers find a bug, how often, and with which seed: what `BUGS` should say after the simulation has changed.
fn who_finds(known: &Known) {
    let mut found = BTreeMap::<String, (usize, u64)>::new();
    for seed in (known.first % 2..).step_by(2).take(SEEDS_OF_A_BUG) {
        if let Some(Failure { checker, .. }) = broken(known.bug, seed) {
            found.entry(checker).or_insert((0, seed)).0 += 1;
        }
    }
    eprintln!("{}: {found:?}", known.name);
}

#[test]
fn every_known_bug_is_found_half_0() {
    find_known_bugs(0);
}

#[test]
fn every_known_bug_is_found_half_1() {
    find_known_bugs(1);
}

fn run_part(part: u64) {
    let (seed, bugs) = (std::env::var("KONTIKI_SIM_SEED"), bug::asked());
    match seed {
        Ok(seed) if part == 0 => {
            let seed = seed.parse().unwrap();
            match bugs.first() {
                Some(known) => eprintln!("{:#?}", broken(known.bug, seed)),
                None => eprintln!("{:#?}", run(seed, None)),
            }
        }
        Err(_) if bugs.is_empty() => run_seeds(part),
        Err(_) if part == 0 => bugs.into_iter().for_each(who_finds),
        _ => {}
    }
}

fn run_seeds(part: u64) {
    let seeds = std::env::var("KONTIKI_SIM_SEEDS").map_or(SEEDS, |n| n.parse().unwrap());
    let mut total = Outcome::default();
    for seed in part * seeds / PARTS..(part + 1) * seeds / PARTS {
        // Said before it begins: a run that hangs or ends the process says nothing more.
        eprint!("seed {seed}: ");
        let outcome = run(seed, None);
        eprintln!("{outcome:?}");
        total.add(&outcome);
    }
    eprintln!("{total:#?}");
    // A schedule whose faults never fired, or whose clients did nothing, would prove nothing.
    let seeds = seeds / PARTS;
    let missing = total.missing();
    assert!(
        missing.is_empty() || seeds < SEEDS / PARTS,
        "{missing:?} never happened"
    );
    assert!(total.acknowledged > 10 * seeds, "{total:#?}");
    assert!(total.containers > 3 * seeds, "{total:#?}");
    assert!(total.crashes > seeds, "{total:#?}");
}

#[test]
fn every_history_is_right_part_0() {
    run_part(0);
}

#[test]
fn every_history_is_right_part_1() {
    run_part(1);
}

#[test]
fn every_history_is_right_part_2() {
    run_part(2);
}

#[test]
fn every_history_is_right_part_3() {
    run_part(3);
}
