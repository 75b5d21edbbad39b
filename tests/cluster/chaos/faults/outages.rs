//! One replica's machine fails, and the cluster must stay available. The fault lasts until all
//! clients have recovered and every node has sent a heartbeat, and until the clients have recovered
//! again after a restart of the agent and the gateway.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_apimachinery::time;
use kontiki_base::clock::SystemClock;
use kontiki_tests::eventually;
use nix::sys::signal::Signal;
use serde_json::Value;
use tokio::time::sleep;

use super::{FaultResult, Testbed};
use crate::chaos::probes::Probes;
use crate::full_disk;

/// A slow poll: heartbeats come every ten seconds, and finding the leader starts a process.
const POLL: Duration = Duration::from_millis(500);

/// How a machine fails.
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
        pub async fn $name(testbed: &mut Testbed) -> FaultResult {
            inject_twice(testbed, Outage::$outage).await
        }
    )*};
}

outages! {
    kill => Killed,
    pause => Paused,
    cut_off_from_peers => CutOffFromPeers,
    unplug => Unplugged,
    fill_disk => OutOfDisk,
    replace => Replaced,
    renumber => Renumbered,
}

/// Hits a replica that is both leader and holder of the virtual IP, then the replica that has the
/// node's session.
async fn inject_twice(testbed: &mut Testbed, outage: Outage) -> FaultResult {
    let holder = testbed.replicas.virtual_ip_holder().await;
    testbed.replicas.transfer_leadership(holder).await;
    inject(testbed, outage, holder).await;
    let session_holder = eventually("the node has a session", || async {
        let mut all = testbed.replicas.all.iter().enumerate();
        all.find_map(|(idx, it)| testbed.node.has_session_with(it.machine.ip).then_some(idx))
    });
    let session_holder = session_holder.await;
    inject(testbed, outage, session_holder).await;
    Ok(())
}

async fn inject(testbed: &mut Testbed, outage: Outage, victim: usize) {
    let conditions = ready_conditions(testbed).await;
    let probes = Probes::start(testbed).await;
    eprintln!("           replica {} is hit", testbed.replicas.all[victim].id);
    begin(testbed, outage, victim).await;
    probes.wait_for_success().await;
    wait_for_heartbeats(testbed).await;
    eprintln!("           agent and gateway restart");
    let program = testbed.replicas.program.clone();
    testbed.node.replace_agent(&program);
    testbed.gateway.replace(&program);
    probes.wait_for_success().await;
    testbed.node.wait_for_session().await;
    eprintln!("           the fault ends");
    end(testbed, outage, victim).await;
    testbed.replicas.ready().await;
    probes.wait_for_success().await;
    probes.end(testbed.gaps.entry(format!("{outage:?}")).or_default());
    assert_eq!(
        ready_conditions(testbed).await,
        conditions,
        "a node became NotReady during the outage"
    );
}

async fn begin(testbed: &mut Testbed, outage: Outage, victim: usize) {
    let replicas = &mut testbed.replicas;
    match outage {
        Outage::Killed | Outage::Renumbered => replicas.all[victim].kill(),
        Outage::Paused => replicas.all[victim].signal(Signal::SIGSTOP),
        Outage::CutOffFromPeers => {
            let own = replicas.ip_after(victim, 0);
            let others = (1..replicas.all.len()).map(|n| replicas.ip_after(victim, n));
            let links = others.flat_map(|other| [(own, other), (other, own)]);
            replicas.faults.lock().unwrap().cut = links.collect();
        }
        Outage::Unplugged | Outage::Replaced => replicas.all[victim].machine.set_link("down"),
        Outage::OutOfDisk => {
            let was_leader = replicas.leader().await == victim;
            full_disk::fill(&replicas.all[victim].dir);
            if was_leader {
                replicas.wait_for_new_leader(victim).await;
            }
        }
    }
}

async fn end(testbed: &mut Testbed, outage: Outage, victim: usize) {
    let replicas = &mut testbed.replicas;
    match outage {
        Outage::Killed => replicas.all[victim].run(),
        Outage::Paused => replicas.all[victim].signal(Signal::SIGCONT),
        Outage::CutOffFromPeers => replicas.faults.lock().unwrap().cut.clear(),
        Outage::Unplugged => replicas.all[victim].machine.set_link("up"),
        Outage::OutOfDisk => full_disk::free(&replicas.all[victim].dir),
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
            replicas.wait_for_voters().await;
        }
    }
}

/// Lists at the leader, because only the leader knows all heartbeats.
async fn list_at_leader(testbed: &Testbed, path: &str) -> Option<Vec<Value>> {
    let replicas = &testbed.replicas;
    let leader = replicas.client(&replicas.all[replicas.leader().await])?;
    let list = leader.get(path).await.ok()?.json().ok()?;
    list["items"].as_array().cloned()
}

/// Waits until all nodes are ready, and returns the `lastTransitionTime` of each.
async fn ready_conditions(testbed: &Testbed) -> BTreeMap<String, Value> {
    let since = |node: &Value| {
        let mut conditions = node["status"]["conditions"].as_array()?.iter();
        let ready = conditions.find(|it| it["type"] == "Ready" && it["status"] == "True")?;
        let name = node["metadata"]["name"].as_str()?.to_owned();
        Some((name, ready["lastTransitionTime"].clone()))
    };
    eventually("all nodes are ready", || async {
        let nodes = list_at_leader(testbed, "/api/v1/nodes").await?;
        nodes.iter().map(since).collect()
    })
    .await
}

async fn wait_for_heartbeats(testbed: &Testbed) {
    const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let since_ms = Some(SystemClock::shared().unix_ms());
    let is_renewed =
        |lease: &&Value| lease["spec"]["renewTime"].as_str().and_then(time::parse) > since_ms;
    eventually("every node renews its lease", || async {
        sleep(POLL).await;
        let leases = list_at_leader(testbed, LEASES).await?;
        (leases.iter().filter(is_renewed).count() == testbed.nodes().len()).then_some(())
    })
    .await;
}
