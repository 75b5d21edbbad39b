//! One machine with a replica goes bad, and the cluster has to stay available. The fault lasts until all clients have got past it
//! and every node has been heard from, and then again after the agent and the gateway have been restarted.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_apimachinery::time;
use kontiki_base::clock::SystemClock;
use kontiki_tests::eventually;
use nix::sys::signal::Signal;
use serde_json::Value;
use tokio::time::sleep;

use super::{Happened, World, disks};
use crate::chaos::probes::Probes;

/// Heartbeats come every ten seconds, and each look for the leader starts a command.
const POLL: Duration = Duration::from_millis(500);

/// How a machine goes bad.
#[derive(Debug, Clone, Copy)]
enum Outage {
    Killed,
    Paused,
    CutOffFromPeers,
    Unplugged,
    OutOfDisk,
    Replaced,
    Renumbered,
}

macro_rules! outages {
    ($($name:ident => $outage:ident,)*) => {$(
        pub async fn $name(world: &mut World) -> Happened {
            strike_twice(world, Outage::$outage).await
        }
    )*};
}

outages! {
    kill => Killed,
    pause => Paused,
    cut_off_from_peers => CutOffFromPeers,
    unplug => Unplugged,
    fill_the_disk => OutOfDisk,
    replace => Replaced,
    renumber => Renumbered,
}

/// Strikes a replica that both leads and holds the virtual IP, then the one that has the node's session.
async fn strike_twice(world: &mut World, outage: Outage) -> Happened {
    let holder = world.replicas.virtual_ip_holder().await;
    world.replicas.make_leader(holder).await;
    strike(world, outage, holder).await;
    let at_node = eventually("the node has a session", || async {
        let mut all = world.replicas.all.iter().enumerate();
        all.find_map(|(idx, it)| world.node.has_session_with(it.machine.ip).then_some(idx))
    });
    let at_node = at_node.await;
    strike(world, outage, at_node).await;
    Ok(())
}

async fn strike(world: &mut World, outage: Outage, victim: usize) {
    let conditions = ready_conditions(world).await;
    let probes = Probes::start(world).await;
    eprintln!(
        "           replica {} is hit",
        world.replicas.all[victim].id
    );
    begin(world, outage, victim).await;
    probes.succeed_again().await;
    all_nodes_are_heard(world).await;
    eprintln!("           agent and gateway restart");
    let program = world.replicas.program.clone();
    world.node.replace_agent(&program);
    world.gateway.replace(&program);
    probes.succeed_again().await;
    world.node.opens_a_session().await;
    eprintln!("           the fault ends");
    end(world, outage, victim).await;
    world.replicas.ready().await;
    probes.succeed_again().await;
    probes.end(world.gaps.entry(format!("{outage:?}")).or_default());
    assert_eq!(
        ready_conditions(world).await,
        conditions,
        "no node was NotReady meanwhile"
    );
}

async fn begin(world: &mut World, outage: Outage, victim: usize) {
    let replicas = &mut world.replicas;
    match outage {
        Outage::Killed | Outage::Renumbered => replicas.all[victim].kill(),
        Outage::Paused => replicas.all[victim].signal(Signal::SIGSTOP),
        Outage::CutOffFromPeers => {
            let own = replicas.ip_behind(victim, 0);
            let others = (1..replicas.all.len()).map(|n| replicas.ip_behind(victim, n));
            let ways = others.flat_map(|other| [(own, other), (other, own)]);
            replicas.weather.lock().unwrap().cut = ways.collect();
        }
        Outage::Unplugged | Outage::Replaced => replicas.all[victim].machine.set_link("down"),
        Outage::OutOfDisk => {
            let was_leader = replicas.leader().await == victim;
            disks::fill(&replicas.all[victim]);
            if was_leader {
                replicas.succeeded(victim).await;
            }
        }
    }
}

async fn end(world: &mut World, outage: Outage, victim: usize) {
    let replicas = &mut world.replicas;
    match outage {
        Outage::Killed => replicas.all[victim].run(),
        Outage::Paused => replicas.all[victim].signal(Signal::SIGCONT),
        Outage::CutOffFromPeers => replicas.weather.lock().unwrap().cut.clear(),
        Outage::Unplugged => replicas.all[victim].machine.set_link("up"),
        Outage::OutOfDisk => disks::free(&replicas.all[victim]),
        Outage::Replaced => {
            let id = replicas.all.remove(victim).id.to_string();
            let remove = ["member", "remove", &id];
            eventually("the lost replica is removed", || replicas.kontiki(&remove)).await;
            replicas.join().await;
        }
        Outage::Renumbered => {
            let slot = replicas.free_slot();
            replicas.all[victim].machine.renumber(slot);
            replicas.all[victim].run();
            replicas.all_vote().await;
        }
    }
}

/// The items of a list, as the leader shows them: only it knows all heartbeats.
async fn list_at_leader(world: &World, path: &str) -> Option<Vec<Value>> {
    let replicas = &world.replicas;
    let leader = replicas.client(&replicas.all[replicas.leader().await])?;
    let list = leader.get(path).await.ok()?.json().ok()?;
    list["items"].as_array().cloned()
}

/// Since when each node is ready. Waits until all are.
async fn ready_conditions(world: &World) -> BTreeMap<String, Value> {
    let since = |node: &Value| {
        let mut conditions = node["status"]["conditions"].as_array()?.iter();
        let ready = conditions.find(|it| it["type"] == "Ready" && it["status"] == "True")?;
        let name = node["metadata"]["name"].as_str()?.to_owned();
        Some((name, ready["lastTransitionTime"].clone()))
    };
    eventually("all nodes are ready", || async {
        let nodes = list_at_leader(world, "/api/v1/nodes").await?;
        nodes.iter().map(since).collect()
    })
    .await
}

async fn all_nodes_are_heard(world: &World) {
    const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let since_ms = Some(SystemClock::shared().unix_ms());
    let is_heard =
        |lease: &&Value| lease["spec"]["renewTime"].as_str().and_then(time::parse) > since_ms;
    eventually("the leader hears from every node", || async {
        sleep(POLL).await;
        let leases = list_at_leader(world, LEASES).await?;
        (leases.iter().filter(is_heard).count() == world.nodes().len()).then_some(())
    })
    .await;
}
