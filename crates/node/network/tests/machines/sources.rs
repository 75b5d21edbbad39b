//! Tests that the source of a packet can be trusted: pods cannot use others' addresses, and
//! NetworkPolicies recognize the proxy.
//!
//! A packet that must be dropped is followed by one that must arrive, so no test waits in vain.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use kontiki_apimachinery::network_policy::{Peers, Policy, Rule};
use kontiki_network::{Backend, Isolation, PodNetwork as _};
use socket2::{Domain, Protocol, SockRef, Socket, Type};

use crate::cluster::{Node, Switch, assert_reaches, configure_all};
use crate::{Machine, PORT, receive};

const VXLAN_PORT: u16 = 8472;
const OWN_HARDWARE: &str = "0a:58:0a:f4:01:02";
const OTHER_HARDWARE: &str = "0a:58:0a:f4:01:03";

fn listen(at: &Machine, port: u16) -> UdpSocket {
    let listener = at.run(move || UdpSocket::bind(("::", port)).unwrap()).join().unwrap();
    listener.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    listener
}

fn socket(at: &Machine, ip: &str) -> UdpSocket {
    let ip: IpAddr = ip.parse().unwrap();
    at.run(move || UdpSocket::bind((ip, 0)).unwrap()).join().unwrap()
}

fn send(at: &Machine, from: &str, to: &str, words: &str) {
    socket(at, from).send_to(words.as_bytes(), (to, PORT)).unwrap();
}

fn single_node(name: &str) -> (Switch, Machine, Node) {
    let switch = Switch::new(name);
    let machine = switch.machine(1);
    let node = Node::new(&machine, 1, 1, Backend::Vxlan);
    node.configure(&[]);
    (switch, machine, node)
}

/// Returns once the node has handled what its pod has sent before.
fn assert_pod_is_heard(node: &Node, listener: &UdpSocket) {
    for (own, gateway) in [("10.244.1.2", "10.244.1.1"), ("fd00:0:0:1::2", "fd00:0:0:1::1")] {
        send(&node.pod, own, gateway, "as itself");
        assert_eq!(receive(listener), "as itself");
    }
}

#[test]
fn pod_can_only_send_from_its_own_addresses() {
    let (_switch, machine, mut node) = single_node("ips");
    let listener = listen(&machine, PORT);
    assert_pod_is_heard(&node, &listener);
    // An earlier release put all ports into one group.
    let first_group = u32::from_str_radix(&node.hash(), 16).unwrap() >> 1;
    let ports = machine.output(&format!("ip -brief link show master ktk{}", node.hash()));
    let (port, _) = ports.split_once('@').unwrap();
    machine.output(&format!("ip link set dev {port} group {first_group}"));
    node.pod.output("ip address add 10.244.1.3 dev lo");
    send(&node.pod, "10.244.1.3", "10.244.1.1", "before its adoption");
    assert_eq!(receive(&listener), "before its adoption");
    node.restart(Backend::Vxlan);
    node.configure(&[]);

    for (forged, gateway) in [
        ("10.244.1.3", "10.244.1.1"),
        ("10.244.2.2", "10.244.1.1"),
        ("198.51.100.7", "10.244.1.1"),
        ("fd00:0:0:1::3", "fd00:0:0:1::1"),
        ("2001:db8:7::7", "fd00:0:0:1::1"),
    ] {
        node.pod.output(&format!("ip address replace {forged} dev eth0 nodad"));
        send(&node.pod, forged, gateway, forged);
    }
    assert_pod_is_heard(&node, &listener);
}

#[test]
fn pod_cannot_poison_the_tables_of_the_node() {
    let (_switch, machine, node) = single_node("tables");
    let pod = &node.pod;
    let bridge = format!("ktk{}", node.hash());
    let listener = listen(&machine, PORT);
    for ip in ["10.244.1.3", "fd00:0:0:1::3"] {
        machine
            .output(&format!("ip neigh add {ip} lladdr {OTHER_HARDWARE} dev {bridge} nud stale"));
    }
    // The pod does not know its gateway yet, and asks for it in the other pod's name.
    pod.output("ip address add 10.244.1.3 dev eth0");
    send(pod, "10.244.1.3", "10.244.1.1", "forged");
    pod.output("ip neigh flush dev eth0");
    assert_pod_is_heard(&node, &listener);
    pod.run(|| advertise("fd00:0:0:1::3".parse().unwrap())).join().unwrap();
    assert_pod_is_heard(&node, &listener);
    for ip in ["10.244.1.3", "fd00:0:0:1::3"] {
        let entry = machine.output(&format!("ip neigh show {ip}"));
        assert!(entry.contains(OTHER_HARDWARE), "{entry}");
    }

    pod.output(&format!("ip link set eth0 address {OTHER_HARDWARE}"));
    for destination in ["0a:58:0a:f4:01:01", "01:80:c2:00:00:03", "01:80:c2:00:00:0e"] {
        pod.output(&format!("ip neigh replace 10.244.1.1 lladdr {destination} dev eth0"));
        send(pod, "10.244.1.2", "10.244.1.1", destination);
    }
    pod.output(&format!("ip link set eth0 address {OWN_HARDWARE}"));
    assert_pod_is_heard(&node, &listener);
    let learned = machine.output(&format!("bridge fdb show br {bridge}"));
    assert!(learned.contains(OWN_HARDWARE) && !learned.contains(OTHER_HARDWARE), "{learned}");
}

/// Tells the gateway, from the pod's own address, that `target` is at the pod's link.
fn advertise(target: Ipv6Addr) {
    let header = [136, 0, 0, 0, 0x20, 0, 0, 0];
    let hardware_option = [2, 1, 0x0a, 0x58, 10, 244, 1, 2];
    let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6)).unwrap();
    socket.set_unicast_hops_v6(255).unwrap();
    let gateway: SocketAddr = "[fd00:0:0:1::1]:0".parse().unwrap();
    let message = [&header[..], &target.octets(), &hardware_option].concat();
    socket.send_to(&message, &gateway.into()).unwrap();
}

#[test]
fn pod_cannot_send_to_the_tunnel_port_of_a_machine() {
    let (switch, _machine, node) = single_node("inject");
    let other = switch.machine(2);
    let listener = listen(&other, VXLAN_PORT);
    let to = ("192.0.2.2", VXLAN_PORT);
    socket(&node.pod, "10.244.1.2").send_to(b"from the pod", to).unwrap();
    let control = listen(&other, PORT);
    send(&node.pod, "10.244.1.2", "192.0.2.2", "to another port");
    assert_eq!(receive(&control), "to another port");
    socket(&other, "192.0.2.2").send_to(b"from the machine", to).unwrap();
    assert_eq!(receive(&listener), "from the machine");
}

#[test]
fn policy_admits_the_proxy_of_another_node_and_nothing_else_from_there() {
    for (name, backend) in [("proxyv", Backend::Vxlan), ("proxyr", Backend::Routes)] {
        let switch = Switch::new(name);
        let machines = [1, 2].map(|n| switch.machine(n));
        let first = Node::new(&machines[0], 1, 1, backend);
        let second = Node::new(&machines[1], 2, 2, backend);
        configure_all(&[&first, &second]);
        assert_reaches(&first, &second);
        let rule = Rule { peers: Some(Peers::default()), ports: None };
        let policy = Isolation {
            name: "default/web".into(),
            policy: Policy { ingress: Some(vec![rule]), ..Policy::default() },
            pods: vec![("pod".into(), [].into())],
            proxy_rules: [0].into(),
            set_aside: None,
        };
        second.call(|linux| async move { linux.apply_policies(vec![policy]).await }).unwrap();
        let listener = listen(&second.pod, PORT);
        for (any, to) in ["0.0.0.0", "::"].into_iter().zip(second.pod_addresses()) {
            for (from, ttl, words) in [
                (&first.pod, 255, "pod"),
                (&machines[0], 254, "forwarded"),
                (&machines[0], 255, "proxy"),
            ] {
                let socket = socket(from, any);
                match to {
                    IpAddr::V4(_) => socket.set_ttl(ttl).unwrap(),
                    IpAddr::V6(_) => SockRef::from(&socket).set_unicast_hops_v6(ttl).unwrap(),
                }
                socket.send_to(words.as_bytes(), (to, PORT)).unwrap();
            }
            assert_eq!(receive(&listener), "proxy", "{name} {to}");
        }
        second.call(|linux| async move { linux.apply_policies(Vec::new()).await }).unwrap();
        assert_reaches(&first, &second);
    }
}
