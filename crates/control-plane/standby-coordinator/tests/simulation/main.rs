//! Simulation tests of standby volumes. They run the real coordinator and the nodes' real
//! `VolumeCopy` in virtual time, with simulated disks, kernels, links and Raft.
//!
//! A history is one run with a sequence of faults. `KONTIKI_STANDBY_HISTORIES` sets the number of
//! random histories, and `KONTIKI_STANDBY_FIRST_SEED` the first of them.

#![allow(clippy::unwrap_used)]

mod agent;
mod leader;
mod sick_disks;
mod world;

use std::time::Duration;

use kontiki_volume_copies::standby::{Fencing, SwitchCause};

use self::world::{Disk, Fault, N_NODES, Rows, Simulation};

/// Starts a simulation, waits until the pod runs and automatic failover is armed, and then runs
/// `history`.
fn simulate<T>(seed: u64, history: impl AsyncFnOnce(&Simulation) -> T) -> T {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(async {
        let simulation = Simulation::start(seed);
        simulation.settle().await;
        simulation.world().down_s = 0;
        history(&simulation).await
    })
}

#[test]
fn no_history_has_two_writers_or_replaces_newer_data() {
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let n_histories: u64 = number("KONTIKI_STANDBY_HISTORIES", 100);
    let first_seed = number("KONTIKI_STANDBY_FIRST_SEED", 0);
    let mut switches = Vec::new();
    for seed in first_seed..first_seed + n_histories {
        switches.extend(simulate(seed, async |simulation| {
            simulation.world().has_late_messages = true;
            for _ in 0..12 {
                let owner = simulation.owner();
                let other = simulation.below(N_NODES);
                let node = if simulation.below(2) == 0 { owner } else { other };
                let fault = Fault::ALL[simulation.below(Fault::ALL.len())];
                // Most faults last about as long as the lease that guards a failover, so that the
                // end of the fault races with the failover.
                let seconds = [5, 45, 50, 55, 100, 400][simulation.below(6)] + simulation.below(10);
                simulation.inject(node, fault, seconds);
                simulation.run(simulation.below(100)).await;
            }
            simulation.world().has_late_messages = false;
            simulation.settle().await;
            simulation.world().switches.clone()
        }));
    }
    let count = |cause| switches.iter().filter(|it| **it == cause).count() as u64;
    let n_drains = count(SwitchCause::Drain);
    let n_failures = count(SwitchCause::Failure);
    println!("{n_histories} histories had {n_drains} moves and {n_failures} promotions");
    assert!(n_drains.min(n_failures) > n_histories / 4);
}

#[test]
fn database_keeps_running_without_the_control_plane_or_without_its_standby() {
    for seed in 0..10 {
        simulate(seed, async |simulation| {
            let owner = simulation.owner();
            simulation.inject(owner, Fault::ControlPlaneDown, 600);
            for node in 0..N_NODES {
                simulation.inject(node, Fault::AgentKilled, 10);
                simulation.run(60).await;
            }
            simulation.settle().await;
            for fault in [Fault::CutFromReplicas, Fault::CutFromNodes] {
                simulation.inject(owner, fault, 200);
                simulation.settle().await;
            }
            let lost = simulation.standby();
            simulation.inject(lost, Fault::PowerCut, 600);
            simulation.inject(lost, Fault::LeaderReplaced, 0);
            simulation.settle().await;
            assert_ne!(simulation.standby(), lost);
            let world = simulation.world();
            assert_eq!((world.down_s, world.switches.len()), (0, 0));
            assert!(world.nodes[lost].disks.is_empty());
        });
    }
}

#[test]
fn failed_owner_is_replaced_and_its_copy_is_kept() {
    for fault in [Fault::PowerCut, Fault::Isolated, Fault::AgentFrozen, Fault::AgentKilled] {
        simulate(1, async |simulation| {
            let old = simulation.world().record.owner.clone();
            let owner = simulation.owner();
            simulation.inject(owner, fault, 600);
            simulation.settle().await;
            let world = simulation.world();
            assert_eq!(world.switches, [SwitchCause::Failure]);
            assert!(world.nodes[owner].disks[&old.name].data.is_some());
        });
    }
}

#[test]
fn promotion_waits_for_a_command_if_the_copy_is_old_or_the_owner_unfenced() {
    for (fault, fencing) in
        [(Fault::ControlPlaneDown, Fencing::Armed), (Fault::CutFromNodes, Fencing::Off)]
    {
        simulate(1, async |simulation| {
            simulation.inject(simulation.owner(), fault, 300);
            simulation.run(290).await;
            assert_eq!(simulation.world().record.fencing, fencing);
            simulation.inject(simulation.owner(), Fault::PowerCut, 600);
            simulation.settle().await;
            assert_eq!(simulation.world().switches, []);
        });
    }
}

#[test]
fn volume_goes_back_if_its_pod_does_not_fit_after_a_drain() {
    simulate(1, async |simulation| {
        simulation.inject(simulation.standby(), Fault::Full, 600);
        simulation.inject(simulation.owner(), Fault::Drained, 100);
        simulation.settle().await;
        assert_eq!(simulation.world().switches, [SwitchCause::Drain, SwitchCause::Unschedulable]);
    });
}

#[test]
fn pod_that_has_waited_for_its_machine_does_not_move_the_volume() {
    for has_new_leader in [false, true] {
        simulate(1, async |simulation| {
            let owner = simulation.owner();
            simulation.inject(owner, Fault::ShuttingDown, 20);
            // The node's taints keep the pod off it until 15 s after the machine is back.
            simulation.inject(owner, Fault::Full, 130);
            simulation.world().bound_to = None;
            simulation.run(15).await;
            simulation.inject(owner, Fault::PowerCut, 100);
            simulation.run(102).await;
            if has_new_leader {
                simulation.inject(owner, Fault::LeaderReplaced, 0);
            }
            simulation.settle().await;
            assert_eq!(simulation.world().switches, [], "new leader: {has_new_leader}");
        });
    }
}

#[test]
fn long_transfer_outlasts_an_earlier_failure() {
    for fault in [Fault::OrdersLost, Fault::TransfersFail] {
        simulate(1, async |simulation| {
            let standby = simulation.world().record.standby.clone();
            simulation.inject(simulation.standby(), fault, 60);
            simulation.run(55).await;
            simulation.inject(simulation.standby(), Fault::SlowTransfers, 900);
            simulation.settle().await;
            assert_eq!(simulation.world().record.standby, standby, "{fault:?}");
        });
    }
}

#[test]
fn standby_that_keeps_failing_is_replaced() {
    for fault in [Fault::OrdersLost, Fault::TransfersFail] {
        simulate(1, async |simulation| {
            let standby = simulation.standby();
            simulation.inject(standby, fault, 600);
            simulation.settle().await;
            assert_ne!(simulation.standby(), standby, "{fault:?}");
        });
    }
}

#[test]
fn former_standby_is_kept_if_the_volume_is_restored_from_a_backup() {
    simulate(1, async |simulation| {
        let owner = simulation.owner();
        let lost = simulation.standby();
        let copy = simulation.world().record.standby.clone().unwrap();
        simulation.inject(lost, Fault::PowerCut, 500);
        let third = (0..N_NODES).find(|it| ![owner, lost].contains(it)).unwrap();
        simulation.inject(third, Fault::TransfersFail, 450);
        simulation.run(400).await;
        assert_eq!(simulation.world().record.replaced[0].location, copy);
        simulation.inject(owner, Fault::PowerCut, 10);
        simulation.run(5).await;
        {
            let world = &mut *simulation.world();
            let restored = Disk { data: Some(Rows::new()), ..Disk::default() };
            world.nodes[owner].disks.insert(world.record.owner.name.clone(), restored);
            world.rows = Rows::new();
            world.n_safe_rows = 0;
        }
        simulation.settle().await;
        assert!(simulation.world().nodes[lost].disks.contains_key(&copy.name));
    });
}

#[test]
fn drain_waits_while_transfers_fail() {
    simulate(1, async |simulation| {
        let agent = simulation.world().nodes[0].agent.clone().unwrap();
        let copy = agent.copy("first").unwrap();
        simulation.inject(simulation.standby(), Fault::TransfersFail, 200);
        simulation.inject(0, Fault::Drained, 600);
        tokio::select! {
            () = copy.wait_for_move() => {}
            () = simulation.run(500) => panic!("the drain does not end"),
        }
        assert_eq!(simulation.world().switches, [SwitchCause::Drain]);
    });
}

#[test]
fn volume_waits_for_a_drained_machine_that_is_switched_off_before_the_move() {
    simulate(1, async |simulation| {
        simulation.inject(simulation.standby(), Fault::SlowTransfers, 200);
        simulation.inject(simulation.owner(), Fault::Drained, 100);
        simulation.run(10).await;
        simulation.inject(simulation.owner(), Fault::PowerCut, 300);
        simulation.settle().await;
        assert_eq!(simulation.world().switches, []);
    });
}

#[test]
fn copy_beyond_its_maximum_age_is_not_promoted() {
    simulate(1, async |simulation| {
        simulation.inject(simulation.standby(), Fault::SlowTransfers, 300);
        simulation.run(75).await;
        simulation.inject(simulation.owner(), Fault::PowerCut, 200);
        simulation.settle().await;
        assert_eq!(simulation.world().switches, []);
    });
}

#[test]
fn slow_transfers_start_earlier_and_keep_the_standby_within_its_maximum_age() {
    simulate(1, async |simulation| {
        simulation.world().transfer_duration = Duration::from_secs(28);
        simulation.run(120).await;
        let node = simulation.standby();
        for _ in 0..300 {
            simulation.run(1).await;
            let world = simulation.world();
            let disk = &world.nodes[node].disks[&world.record.standby.as_ref().unwrap().name];
            let age_ms = simulation.now_ms() - disk.state.snapshots.last().unwrap().unix_ms;
            assert!(age_ms < 60_000, "the standby is {age_ms} ms old in virtual time");
        }
    });
}
