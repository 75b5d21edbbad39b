//! Injects faults while an application receives steady requests. Each of three machines runs a
//! replica and a node. Requests may only fail until the cluster has detected that a machine is gone
//! or partly cut off. The test reports how long the detection takes.

mod cluster;
mod half_dead;
mod load;
mod report;
mod requests;

use std::time::Duration;

use cluster::{Cluster, GRACE_PERIOD, INGRESS, LOAD_BALANCER, MACHINES};
use half_dead::Lost;
use kontiki_tests::{eventually, run_checked};
use load::Load;
use report::{Report, Tolerance};
use tokio::time::sleep;

use super::replicas::Replica;
use super::switch::API;

/// How long the load continues after the replicas are back: a new leader waits 5 s before it
/// judges the nodes.
const AFTERMATH: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub enum Fault {
    /// Hits each agent in turn.
    Agents(Restart, Quorum),
    Machine(Loss, Victim),
    HalfDead(Lost),
    ReplicasStopped,
    NodeCutOff,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Restart {
    Kill,
    Stop,
    /// Starts another binary, which replaces the traffic process.
    Upgrade,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Quorum {
    Kept,
    Lost,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    Power,
    Cable,
}

#[derive(Clone, Copy)]
pub enum Victim {
    /// The machine that holds the address of this target.
    HolderOf(&'static str),
    Leader,
}

pub const FAULTS: [(&str, Fault); 15] = {
    use Fault::{Agents, HalfDead, Machine};
    use Victim::{HolderOf, Leader};
    [
        ("traffic: agents killed", Agents(Restart::Kill, Quorum::Kept)),
        ("traffic: agents restarted", Agents(Restart::Stop, Quorum::Kept)),
        ("traffic: agents upgraded", Agents(Restart::Upgrade, Quorum::Kept)),
        ("traffic: no quorum, agents killed", Agents(Restart::Kill, Quorum::Lost)),
        ("traffic: no quorum, agents restarted", Agents(Restart::Stop, Quorum::Lost)),
        ("traffic: no quorum, agents upgraded", Agents(Restart::Upgrade, Quorum::Lost)),
        ("traffic: holder loses power", Machine(Loss::Power, HolderOf(INGRESS))),
        ("traffic: leader loses power", Machine(Loss::Power, Leader)),
        ("traffic: holder loses its cable", Machine(Loss::Cable, HolderOf(LOAD_BALANCER))),
        ("traffic: leader loses its cable", Machine(Loss::Cable, Leader)),
        ("traffic: half dead, no private cable", HalfDead(Lost::PrivateCable)),
        ("traffic: half dead, no default route", HalfDead(Lost::DefaultRoute)),
        ("traffic: half dead, one node lost", HalfDead(Lost::Neighbour)),
        ("traffic: all replicas stopped", Fault::ReplicasStopped),
        ("traffic: node cut off from the API", Fault::NodeCutOff),
    ]
};

/// Injects each fault once. Failed requests only fail the run at its end, so that it shows all.
pub async fn run(faults: &[(&str, Fault)]) {
    let mut cluster = Cluster::start().await;
    let mut report = Report::default();
    for &(name, fault) in faults {
        eprintln!("{name}; {}", cluster.describe().await);
        match fault {
            Fault::Agents(restart, quorum) => {
                let load = cluster.start_load(name, None).await;
                restart_agents(&mut cluster, &load, restart, quorum).await;
                report.add(load, Tolerance::None);
            }
            Fault::Machine(loss, victim) => {
                lose_machine(&mut cluster, &mut report, name, loss, victim).await;
            }
            Fault::HalfDead(lost) => half_dead::inject(&cluster, &mut report, name, lost).await,
            Fault::ReplicasStopped => {
                let load = cluster.start_load(name, None).await;
                stop_replicas(&mut cluster, &load).await;
                report.add(load, Tolerance::None);
            }
            Fault::NodeCutOff => {
                let load = cluster.start_load(name, None).await;
                cut_off_node(&cluster, &load).await;
                report.add(load, Tolerance::None);
            }
        }
    }
    report.assert_no_failures();
}

async fn restart_agents(cluster: &mut Cluster, load: &Load, restart: Restart, quorum: Quorum) {
    const REPLACED: &str = "reason=Replaced";
    // A node only replaces its traffic process once its agent has an assignment.
    let replaced_before: Vec<_> =
        cluster.nodes.iter().map(|node| node.log_lines(REPLACED).len()).collect();
    if restart == Restart::Upgrade {
        cluster.switch_agent_binary();
    }
    if quorum == Quorum::Lost {
        load.note("two replicas are killed");
        cluster.replicas.all[1..].iter_mut().for_each(Replica::kill);
    }
    for node in &mut cluster.nodes {
        load.note(&format!("the agent of {} ends", node.name));
        match restart {
            Restart::Kill => {
                node.kill_agent();
                load.wait_for_success().await;
            }
            Restart::Stop | Restart::Upgrade => node.stop_agent().await,
        }
        load.note(&format!("the agent of {} starts", node.name));
        node.replace_agent(&cluster.agent_binary);
        match quorum {
            Quorum::Kept => node.wait_for_session().await,
            Quorum::Lost => node.wait_for_attempt().await,
        }
        load.wait_for_success().await;
    }
    if quorum == Quorum::Lost {
        load.note("the replicas start");
        cluster.replicas.all[1..].iter_mut().for_each(Replica::run);
    }
    cluster.settle().await;
    if restart == Restart::Upgrade {
        for (node, before) in cluster.nodes.iter().zip(replaced_before) {
            let what = format!("the traffic process of {} is replaced", node.name);
            eventually(&what, || async { (node.log_lines(REPLACED).len() > before).then_some(()) })
                .await;
        }
    }
    load.wait_for_success().await;
}

/// The loss and the return have a load each, because only the loss may fail requests.
async fn lose_machine(
    cluster: &mut Cluster,
    report: &mut Report,
    name: &str,
    loss: Loss,
    victim: Victim,
) {
    let idx = match victim {
        Victim::HolderOf(target) => cluster.holder(target).await,
        Victim::Leader => cluster.replicas.leader().await,
    };
    let node = cluster.nodes[idx].name.clone();
    let powered_off = (loss == Loss::Power).then_some(idx);
    let mut load = cluster.short_requests(name, powered_off);
    load.begin().await;
    // The link goes first, because a machine without power closes no connection.
    cluster.replicas.all[idx].machine.set_link("down");
    load.note(&format!("{node} is gone"));
    if loss == Loss::Power {
        cluster.replicas.all[idx].kill();
        cluster.nodes[idx].power_off();
    }
    load.wait_for_success().await;
    cluster.wait_until_lost(idx).await;
    report.add(load, Tolerance::RequestsAfterTheFault);

    let load = cluster.start_load(&format!("{name}, and returns"), powered_off).await;
    load.note(&format!("{node} returns"));
    match loss {
        Loss::Power => cluster.power_on(idx).await,
        Loss::Cable => cluster.replicas.all[idx].machine.set_link("up"),
    }
    cluster.settle().await;
    cluster.find_pod_networks().await;
    load.note("all nodes and pods are ready");
    cluster.wait_for_traffic_to(idx, &load).await;
    load.wait_for_success().await;
    report.add(load, Tolerance::None);
}

async fn stop_replicas(cluster: &mut Cluster, load: &Load) {
    for replica in &mut cluster.replicas.all {
        replica.stop().await;
    }
    load.note("all replicas have stopped");
    sleep(GRACE_PERIOD).await;
    load.wait_for_success().await;
    load.note("the replicas start");
    cluster.replicas.all.iter_mut().for_each(Replica::run);
    cluster.settle().await;
    load.note("the replicas are ready");
    sleep(AFTERMATH).await;
    load.wait_for_success().await;
}

/// Blocks the API port of all replicas, its own machine's too, for the holder of an address.
async fn cut_off_node(cluster: &Cluster, load: &Load) {
    let idx = cluster.holder(INGRESS).await;
    // The rule applies to the machine's replica as well.
    if cluster.replicas.leader().await == idx {
        cluster.replicas.transfer_leadership((idx + 1) % MACHINES).await;
    }
    let machine = &cluster.replicas.all[idx].machine;
    let nft = |rules: &str| run_checked(machine.command("nft").arg(rules));
    nft(&format!(
        "add table inet cut_off; \
         add chain inet cut_off output {{ type filter hook output priority 0; }}; \
         add rule inet cut_off output tcp dport {API} drop"
    ));
    load.note(&format!("{} is cut off", cluster.nodes[idx].name));
    let reason = cluster.wait_until_lost(idx).await;
    load.note(&format!("the node is no longer ready: {reason}"));
    assert_eq!(reason, "NodeDisconnected");
    load.wait_for_success().await;
    cluster.wait_for_traffic_to(idx, load).await;
    nft("delete table inet cut_off");
    load.note("the node reaches the replicas again");
    cluster.settle().await;
    load.wait_for_success().await;
}
