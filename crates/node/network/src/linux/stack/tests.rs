//! Tests of the tables in the real kernel.

use std::fs::File;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use nix::sched::{CloneFlags, setns, unshare};

use super::*;
use crate::{Endpoint, HostPort, Service, Target};

fn frame() -> Frame {
    Frame {
        features: crate::Features::default(),
        lan_access: true,
        table: "t".into(),
        bridge: "ktk0".into(),
        pod_cidr: "10.244.1.0/24".parse().unwrap(),
        cluster_cidr: "10.244.0.0/16".parse().unwrap(),
        service_cidr: "10.96.0.0/16".parse().unwrap(),
        n_pods: 0,
        dns: None,
    }
}

fn service(host: u8, affinity: Option<Duration>) -> Change {
    let endpoints = vec![Endpoint::for_test(Ipv4Addr::new(10, 244, 1, host), 80)];
    let target = Target::Virtual(Ipv4Addr::new(10, 96, 0, host));
    let mut service = Service::for_test("d", &format!("s{host}"), target, 80, endpoints);
    service.affinity = affinity;
    (service.name.clone(), Some(service))
}

/// The policies `d/good` and `d/other`, each with one rule.
fn policies(other: &str) -> PolicyRules {
    let mut rules = PolicyRules::default();
    for (name, line) in [("good", "tcp dport 1001 accept"), ("other", other)] {
        rules.base.chains.insert(name.into(), Vec::new());
        let allowed = rules.allowed.entry(format!("d/{name}")).or_default();
        allowed.chains.insert(name.into(), vec![line.into()]);
    }
    rules
}

/// Returns the names of the objects with warnings, and the kernel's rules.
async fn update(stack: &Stack<Ipv4Addr>, other: &str) -> (Vec<String>, String) {
    let machine = Machine::default();
    let updated = stack.update(frame(), &machine, || policies(other)).await;
    updated.unwrap();
    let names = stack.warnings().into_iter().map(|it| it.name).collect();
    let rules = programs::require("nft", &["list", "ruleset"]).await;
    (names, rules.unwrap())
}

#[tokio::test]
async fn rejected_objects_are_set_aside_until_they_change() {
    // The runtime has only this test's thread, and its children inherit the namespace.
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    let stack = Stack::default();
    stack.apply(true, (2..7).map(|host| service(host, None)).collect());
    update(&stack, "accept").await;

    stack.apply(false, vec![service(4, Some(Duration::MAX))]);
    for new in [7, 8] {
        stack.apply(false, vec![service(new, None)]);
        let (names, rules) = update(&stack, "tcp dport 70000 accept").await;
        assert_eq!(names, ["d/s4", "d/other"]);
        assert!(rules.contains(&format!("10.96.0.{new} ")) && rules.contains("dport 1001"));
        assert!(rules.contains("chain other {\n\t}") && !rules.contains("10.96.0.4 "));
    }

    stack.apply(false, vec![service(4, None)]);
    let (names, rules) = update(&stack, "tcp dport 1002 accept").await;
    assert!(names.is_empty() && rules.contains("10.96.0.4 ") && rules.contains("dport 1002"));
}

async fn run_ip(commands: &[&str]) {
    for command in commands {
        let arguments: Vec<&str> = command.split(' ').collect();
        programs::require("ip", &arguments).await.unwrap();
    }
}

#[tokio::test]
async fn pod_of_another_node_on_the_machine_reaches_a_host_port() {
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    let client = File::open("/proc/thread-self/ns/net").unwrap();
    let client_path = format!("/proc/{}/fd/{}", std::process::id(), client.as_raw_fd());
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    // `ktk1` stands for the other node's bridge, and a local socket for this node's pod.
    run_ip(&[
        &format!("link add ktk1 type veth peer name eth0 netns {client_path}"),
        "link set ktk1 up",
        "link set lo up",
        "address add 10.244.2.1/24 dev ktk1",
        "address add 10.244.1.2/32 dev lo",
        "address add 192.0.2.1/32 dev lo",
    ])
    .await;
    let pod_ip = Ipv4Addr::new(10, 244, 1, 2);
    let _pod = TcpListener::bind((pod_ip, 80)).unwrap();
    let isolation = || {
        let port = HostPort { ip: None, protocol: Protocol::Tcp, port: 9000, pod_port: 80 };
        let ports = BTreeMap::from([("pod".to_owned(), vec![port])]);
        let mut rules = PolicyRules::default();
        rules.base.add_host_ports(&ports, |_| Some(pod_ip));
        rules
    };
    let stack = Stack::<Ipv4Addr>::default();
    stack.apply(true, Vec::new());
    let frame = Frame { n_pods: 256, lan_access: false, ..frame() };
    stack.update(frame, &Machine::default(), isolation).await.unwrap();

    setns(&client, CloneFlags::CLONE_NEWNET).unwrap();
    run_ip(&[
        "link set eth0 up",
        "address add 10.244.2.2/24 dev eth0",
        "route add default via 10.244.2.1",
    ])
    .await;
    TcpStream::connect((Ipv4Addr::new(192, 0, 2, 1), 9000)).unwrap();
}
