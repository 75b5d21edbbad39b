//! Partial network faults: the machine keeps running and stays connected to the clients, but loses
//! another connection.

use std::time::Duration;

use kontiki_tests::{eventually, run_checked};
use tokio::time::sleep;

use super::cluster::{Cluster, GRACE_PERIOD, INGRESS, LOAD_BALANCER, LOCAL, MACHINES};
use super::report::{Report, Tolerance};
use crate::chaos::machine::Machine;
use crate::chaos::switch::API;

/// The address of a client behind a router, within the range that is reserved for tests.
const REMOTE_CLIENT: &str = "198.19.0.1";
/// How long a partition lasts. This exceeds every timer after which a node might trust a silent
/// neighbour again.
const LONG_PARTITION: Duration = Duration::from_secs(70);

/// The connection that is lost by the node that holds the tested address.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lost {
    /// The link to the other machines and to the replicas.
    PrivateCable,
    DefaultRoute,
    /// The path to one other node.
    Neighbour,
}

fn ip(machine: &Machine, args: &str) {
    run_checked(machine.command("ip").args(args.split(' ')));
}

/// Injects a fault and repairs it. Two loads run in turn: the first covers the start of the fault,
/// when requests may fail. The second covers the rest of the fault and the repair.
pub async fn inject(cluster: &Cluster, report: &mut Report, name: &str, lost: Lost) {
    let target = if lost == Lost::DefaultRoute { INGRESS } else { LOAD_BALANCER };
    let idx = cluster.holder(target).await;
    match lost {
        Lost::PrivateCable => {
            // Take the holder's pod out of the Services. With a local pod, the holder could keep
            // serving.
            cluster.set_pod_selected(idx, false).await;
            let moved = || async { (cluster.holder(LOCAL).await != idx).then_some(()) };
            eventually("the address that follows pods is elsewhere", moved).await;
        }
        Lost::DefaultRoute => route_client(cluster, true),
        Lost::Neighbour => {}
    }
    let mut load = cluster.short_requests(name, None);
    load.begin().await;
    let is_avoiding = || cluster.nodes[idx].log_lines("avoiding its pods").len();
    let avoided_before = is_avoiding();
    break_machine(cluster, idx, lost);
    load.note(&format!("the fault hits {}", cluster.nodes[idx].name));
    if lost == Lost::Neighbour {
        let noticed = || async { (is_avoiding() > avoided_before).then_some(()) };
        eventually("the holder avoids its neighbour", noticed).await;
    } else {
        let moved = || async { (cluster.holder(target).await != idx).then_some(()) };
        eventually("another machine holds the address", moved).await;
    }
    load.note("the nodes have reacted");
    load.wait_for_success().await;
    report.add(load, Tolerance::RequestsAfterTheFault);

    let load = cluster.start_load(&format!("{name}, lasting"), None).await;
    let holder = cluster.holder(target).await;
    sleep(if lost == Lost::Neighbour { LONG_PARTITION } else { GRACE_PERIOD }).await;
    load.note("the fault ends");
    let machine = &cluster.replicas.all[idx].machine;
    if lost == Lost::DefaultRoute {
        ip(machine, &format!("route add default via {}", cluster.client.ip));
    } else {
        run_checked(machine.command("nft").arg("delete table ip half_dead"));
    }
    cluster.settle().await;
    cluster.set_pod_selected(idx, true).await;
    cluster.wait_for_traffic_to(idx, &load).await;
    load.wait_for_success().await;
    assert_eq!(cluster.holder(target).await, holder, "the address has moved again");
    report.add(load, Tolerance::None);
    if lost == Lost::DefaultRoute {
        route_client(cluster, false);
    }
}

fn break_machine(cluster: &Cluster, idx: usize, lost: Lost) {
    let machine = |offset: usize| &cluster.replicas.all[(idx + offset) % MACHINES].machine;
    let (peers, exception) = match lost {
        Lost::DefaultRoute => return ip(machine(0), "route delete default"),
        // The machines have only one link, so a packet filter simulates the loss of a second cable.
        // The replicas reach each other through the hub.
        Lost::PrivateCable => {
            let hub = cluster.replicas.switch.hub();
            (format!("{}, {}, {hub}", machine(1).ip, machine(2).ip), String::new())
        }
        Lost::Neighbour => {
            (machine(1).ip.to_string(), format!("tcp dport {API} accept; tcp sport {API} accept;"))
        }
    };
    run_checked(machine(0).command("nft").arg(format!(
        "table ip half_dead {{ \
           chain incoming {{ type filter hook prerouting priority -400; \
             {exception} ip saddr {{ {peers} }} drop; }}; \
           chain outgoing {{ type filter hook postrouting priority 400; \
             {exception} ip daddr {{ {peers} }} drop; }}; }}"
    )));
}

/// If `is_routed` is true, makes the client's machine the router of all other machines, and sends
/// the client's requests from an address behind that router. Otherwise undoes this setup.
fn route_client(cluster: &Cluster, is_routed: bool) {
    let client = &cluster.client;
    let router = if is_routed { client.ip } else { cluster.replicas.switch.hub() };
    for replica in &cluster.replicas.all {
        ip(&replica.machine, &format!("route replace default via {router}"));
    }
    // Like a router, the machine must send ARP requests from its address on the link.
    run_checked(
        client.command("sh").args(["-c", "echo 2 >/proc/sys/net/ipv4/conf/all/arp_announce"]),
    );
    ip(client, &format!("address replace {REMOTE_CLIENT}/32 dev lo"));
    let verb = if is_routed { "add" } else { "delete" };
    for target in &cluster.targets {
        ip(client, &format!("route {verb} {}/32 dev eth0 src {REMOTE_CLIENT}", target.ip));
    }
}
