//! Tests of nodes that have an external address, such as those behind a provider's one-to-one NAT.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use kontiki_network::{
    Backend, Endpoint, ExternalAddress, NodeNetwork, PodNetwork as _, Port, Protocol, Service,
    ServiceName, Target,
};

use crate::cluster::{Node, Switch, assert_reaches, configure_all};
use crate::{Machine, alone, must};

/// Limits how often a test polls the nodes. Each poll sends a round of pings, and the nodes need
/// far fewer rounds to connect.
const MAX_ROUNDS: usize = 200;

/// Creates a private network with one machine at `192.0.2.N`, and a router that translates the
/// public address `198.51.100.N` to that machine. Returns the router and the machine.
fn behind_nat(internet: &Machine, n: u8) -> [Machine; 2] {
    let [router, machine] = ["natr", "natm"].map(|role| Machine::new(&format!("{role}{n}")));
    let private = format!("192.0.2.{n}");
    let public = format!("198.51.100.{n}");
    router.output(&format!("ip link add wan up type veth peer name port{n} netns {}", internet.0));
    internet.output(&format!("ip link set port{n} master br0 up"));
    router.output(&format!("ip link add lan up type veth peer name eth0 netns {}", machine.0));
    router.output(&format!("ip address add {public}/24 dev wan"));
    router.output("ip address add 192.0.2.254/24 dev lan");
    machine.output("ip link set eth0 up");
    machine.output(&format!("ip address add {private}/24 dev eth0"));
    machine.output("ip route add default via 192.0.2.254");
    let rules = format!(
        "add table ip nat; add chain ip nat in {{ type nat hook prerouting priority -100; }}; \
         add chain ip nat out {{ type nat hook postrouting priority 100; }}; \
         add rule ip nat in ip daddr {public} dnat to {private}; \
         add rule ip nat out ip saddr {private} snat to {public}"
    );
    let set_up = move || {
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
        must("nft", &rules);
    };
    router.run(set_up).join().unwrap();
    [router, machine]
}

fn internet() -> Machine {
    let internet = Machine::new("internet");
    internet.output("ip link add br0 up type bridge");
    internet
}

fn tell_external_address(node: &Node, of: &Node) {
    let external = ExternalAddress { ip: [198, 51, 100, of.host].into(), is_ready: true };
    node.linux.set_external_addresses(BTreeMap::from([(of.peer().pod_cidr, external)]));
}

/// Polls both nodes as their agents do.
fn poll([first, second]: [&Node; 2]) {
    for (node, other) in [(first, second), (second, first)] {
        if node.is_outdated() {
            node.configure(&[other.peer()]);
        }
    }
}

/// Whether a node uses the external addresses of its peers. The node's nftables rules show this,
/// because they accept VXLAN packets from the same addresses that its tunnels send to.
fn uses_external_address(machine: &Machine, node: &Node) -> bool {
    machine.output(&format!("nft list table inet kontiki_{}", node.hash())).contains("198.51.100.")
}

#[test]
fn nodes_behind_nat_find_each_other_and_stay_connected_across_a_restart() {
    let internet = internet();
    let sites = [1, 2].map(|n| behind_nat(&internet, n));
    let mut first = Node::new(&sites[0][1], 1, 1, Backend::Vxlan);
    let second = Node::new(&sites[1][1], 2, 2, Backend::Vxlan);
    tell_external_address(&first, &second);
    tell_external_address(&second, &first);
    configure_all(&[&first, &second]);
    let is_connected = (0..MAX_ROUNDS).any(|_| {
        poll([&first, &second]);
        uses_external_address(&sites[0][1], &first) && uses_external_address(&sites[1][1], &second)
    });
    assert!(is_connected);
    assert_reaches(&first, &second);

    first.restart(Backend::Vxlan);
    tell_external_address(&first, &second);
    first.configure(&[second.peer()]);
    assert!(uses_external_address(&sites[0][1], &first));
    assert_reaches(&second, &first);
}

#[test]
fn nodes_of_one_private_network_do_not_use_their_external_addresses() {
    let switch = Switch::new("private");
    let machines = [1, 2].map(|n| switch.machine(n));
    let first = Node::new(&machines[0], 1, 1, Backend::Vxlan);
    let second = Node::new(&machines[1], 2, 2, Backend::Vxlan);
    tell_external_address(&first, &second);
    tell_external_address(&second, &first);
    configure_all(&[&first, &second]);
    assert_reaches(&first, &second);
    for _ in 0..5 {
        poll([&first, &second]);
        assert!(!uses_external_address(&machines[0], &first));
    }
}

#[test]
fn health_check_port_of_a_service_answers_if_the_nodes_address_is_the_routers() {
    let internet = internet();
    let [[_router, machine], [balancer, _]] = [1, 2].map(|n| behind_nat(&internet, n));
    let node = Node::new(&machine, 1, 1, Backend::Vxlan);
    let network = NodeNetwork { node_ip: [198, 51, 100, 1].into(), ..alone() };
    node.call(|linux| async move { linux.configure(network).await }).unwrap();
    for (local, expected) in [(true, "HTTP/1.1 200"), (false, "HTTP/1.1 503")] {
        let ip = [10, 244, 1, 2].into();
        let ready = true;
        let serving = true;
        let terminating = false;
        let near = true;
        let endpoints = vec![Endpoint { ip, port: 80, ready, serving, terminating, local, near }];
        let protocol = Protocol::Tcp;
        let name = ServiceName { namespace: "d".into(), name: "web".into() };
        let service = Service {
            name: name.clone(),
            target: Target::Virtual([10, 96, 0, 7].into()),
            ingress_ips: Vec::new(),
            ingress_ports: None,
            ingress_sources: Vec::new(),
            external_ips: Vec::new(),
            health_check_port: Some(31000),
            affinity: None,
            internal_local: false,
            external_local: true,
            ports: vec![Port {
                name: String::new(),
                protocol,
                port: 80,
                node_port: None,
                endpoints,
            }],
        };
        let changes = vec![(name, Some(service))];
        node.call(|linux| async move { linux.apply_services(true, changes, Vec::new()).await })
            .unwrap();
        let check = || {
            let mut stream = TcpStream::connect("198.51.100.1:31000").unwrap();
            let mut response = String::new();
            stream.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").unwrap();
            stream.read_to_string(&mut response).unwrap();
            response
        };
        let response = balancer.run(check).join().unwrap();
        assert!(response.starts_with(expected), "{response}");
    }
}
