//! Tests of the plan, and the machines that other tests use too.

use super::*;
use crate::install::protocol::{InstalledNode, InstalledReplica, Member};

/// The machine `mN`, with a public and a private address that end in `N`.
pub fn bare(number: u8) -> Facts {
    let address = |network: &str| format!("{network}.{number}/24").parse().unwrap();
    Facts {
        name: format!("m{number}"),
        primary_address: Some(Ipv4Addr::new(192, 0, 2, number)),
        configured_address: None,
        addresses: vec![("eth0".into(), address("192.0.2")), ("eth1".into(), address("10.0.0"))],
        replica: None,
        node: None,
        has_nftables: true,
        has_package_manager: false,
        has_firewall: false,
        busy_web_ports: Vec::new(),
    }
}

fn member_of(authority: &str) -> Membership {
    Membership { has_joined: true, authorities: vec![authority.into()] }
}

fn node(number: u8, authority: &str) -> Facts {
    let node = InstalledNode { membership: member_of(authority), ..InstalledNode::default() };
    Facts { node: Some(node), ..bare(number) }
}

fn replica(number: u8, authority: &str) -> Facts {
    let replica = InstalledReplica { membership: member_of(authority), ..Default::default() };
    Facts { replica: Some(replica), ..node(number, authority) }
}

pub fn cluster(replicas: &[&str]) -> ClusterState {
    let member = |name: &&str| Member { name: (*name).into(), is_voter: true, ..Member::default() };
    ClusterState {
        members: replicas.iter().map(member).collect(),
        ready_nodes: replicas.iter().map(|name| (*name).to_owned()).collect(),
        ..ClusterState::default()
    }
}

pub fn flags() -> ClusterFlags {
    let machines = (1..=5).map(|it| format!("host-{it}").parse().unwrap()).collect();
    ClusterFlags { machines, ..ClusterFlags::default() }
}

fn n_replicas(facts: &[Facts], cluster: Option<&ClusterState>) -> usize {
    let plan = make(&flags(), facts, cluster).unwrap();
    plan.machines.iter().take_while(|it| it.role == Role::Replica).count()
}

fn arguments(flags: &ClusterFlags, facts: &[Facts], purpose: Purpose) -> Vec<String> {
    let plan = make(flags, facts, None).unwrap();
    plan.machines.iter().map(|it| plan.arguments(flags, it, purpose).join(" ")).collect()
}

#[test]
fn cluster_gets_one_replica_or_three() {
    for (n_machines, expected) in [(1, 1), (2, 1), (3, 3), (5, 3)] {
        assert_eq!(n_replicas(&Vec::from_iter((1..=n_machines).map(bare)), None), expected);
    }
    let grown = [replica(1, "a"), node(2, "a"), bare(3)];
    assert_eq!(n_replicas(&grown, Some(&cluster(&["m1"]))), 3);
}

#[test]
fn replicas_that_are_not_named_count_too() {
    let three = cluster(&["m1", "m2", "m3"]);
    assert_eq!(n_replicas(&[replica(1, "a"), bare(4), bare(5)], Some(&three)), 1);
    for (n_wanted, expected) in [(1, "removes none"), (5, "needs more machines")] {
        let flags = ClusterFlags { replicas: Some(n_wanted), ..flags() };
        let problems = make(&flags, &[replica(1, "a"), bare(4)], Some(&three)).unwrap_err();
        assert!(problems[0].contains(expected), "{problems:?}");
    }
}

#[test]
fn machine_that_does_not_fit_is_named_with_the_reason() {
    let state = cluster(&["m1", "m7"]);
    for (second, expected) in [
        (node(2, "b"), "another cluster"),
        (replica(2, "b"), "another cluster"),
        (replica(1, "a"), "named twice"),
        (Facts { name: "m1".into(), ..bare(2) }, "has the host name m1 too"),
        (Facts { name: "m2".into(), ..bare(1) }, "has the address 192.0.2.1 too"),
        (Facts { name: "my_server".into(), ..bare(2) }, "not a valid name"),
        (bare(7), "already has a machine named m7"),
        (Facts { primary_address: None, ..bare(2) }, "no default route"),
        (Facts { has_nftables: false, ..bare(2) }, "nft is missing"),
    ] {
        let problems = make(&flags(), &[replica(1, "a"), second], Some(&state)).unwrap_err();
        let [problem] = &problems[..] else { panic!("{problems:?}") };
        assert!(problem.starts_with("host-2: ") && problem.contains(expected), "{problem}");
    }
}

#[test]
fn existing_cluster_is_only_extended_if_its_replica_comes_first() {
    for facts in [[bare(1), replica(2, "a")], [node(1, "a"), bare(2)]] {
        let problems = make(&flags(), &facts, None).unwrap_err();
        assert!(problems[0].contains("another cluster"), "{problems:?}");
    }
}

#[test]
fn addresses_must_fit_the_machines() {
    let virtual_ip = |ip: [u8; 4]| ClusterFlags { virtual_ip: Some(ip.into()), ..flags() };
    let interface = |name: &str| ClusterFlags { interface: Some(name.into()), ..flags() };
    for (flags, expected) in [
        (virtual_ip([192, 0, 2, 1]), "own address"),
        (virtual_ip([198, 51, 100, 1]), "none of this machine's subnets"),
        (interface("eth7"), "no interface eth7"),
        (interface("eth1"), "cannot move it to 10.0.0.1"),
    ] {
        let problems = make(&flags, &[replica(1, "a")], None).unwrap_err();
        assert!(problems[0].contains(expected), "{problems:?}");
    }
}

#[test]
fn new_machines_use_the_interface_and_the_pod_network_of_the_cluster() {
    let mut first = replica(1, "a");
    first.configured_address = Some(Ipv4Addr::new(10, 0, 0, 1));
    first.node = Some(InstalledNode {
        membership: member_of("a"),
        interface: Some("eth1".into()),
        pod_network: Some("wireguard".into()),
    });
    let flags = ClusterFlags { replicas: Some(2), ..flags() };
    let expected = [
        "server",
        "server --name=m2 --advertise=10.0.0.2:6443 --advertise-peer=10.0.0.2:6444 \
         --pod-network=wireguard --node-interface=eth1",
        "agent --pod-network=wireguard --node-interface=eth1",
    ];
    assert_eq!(arguments(&flags, &[first, bare(2), bare(3)], Purpose::Install), expected);
}

#[test]
fn replica_without_a_node_gets_none_and_a_node_stays_one() {
    let facts = [Facts { node: None, ..replica(1, "a") }, node(2, "a"), bare(3)];
    let expected = ["server --no-node", "server --name=m2", "server --name=m3"];
    assert_eq!(arguments(&flags(), &facts, Purpose::Install), expected);
    assert_eq!(arguments(&flags(), &facts, Purpose::Check)[1], "server --name=m2 --no-node");
}
