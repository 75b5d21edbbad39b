//! Tests of connectivity in the real kernel. Each machine, router and pod is a network namespace.

#![cfg(system_tests)]
#![expect(clippy::unwrap_used, reason = "helpers of tests are tests too")]

mod built_in_plugin;
mod cluster;
mod loopback_resolver;
mod nat;
mod paths;
mod plugins;
mod probes;
mod sources;
mod translation;
mod virtual_ip;

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use kontiki_network::linux::Linux;
use kontiki_network::{
    HostPort, NodeNetwork, Peer, PodAttachment, PodNetwork as _, Protocol, node_hash,
};
use nix::sched::{CloneFlags, setns};

/// Enough for many packets of maximum size.
const BYTES: usize = 200_000;
const PORT: u16 = 7000;

/// A network namespace that is deleted on drop.
struct Machine(String);

impl Machine {
    fn new(role: &str) -> Self {
        let name = format!("kt{}-{role}", std::process::id());
        ip(&format!("netns add {name}"));
        ip(&format!("-n {name} link set lo up"));
        Self(name)
    }

    /// Links the machine to a router, which gets the first address of the subnet.
    fn connect(&self, router: &Self, subnet: &str) {
        let own = &self.0;
        let other = &router.0;
        let far = format!("to-{}", own.rsplit('-').next().unwrap());
        ip(&format!("-n {own} link add eth0 type veth peer name {far} netns {other}"));
        ip(&format!("-n {own} addr add {subnet}.2/24 dev eth0"));
        ip(&format!("-n {other} addr add {subnet}.1/24 dev {far}"));
        ip(&format!("-n {own} link set eth0 up"));
        ip(&format!("-n {other} link set {far} up"));
        ip(&format!("-n {own} route add default via {subnet}.1"));
    }

    /// Runs `work` on a thread in the machine's namespace.
    fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Work<T> {
        let namespace = File::open(format!("/run/netns/{}", self.0)).unwrap();
        std::thread::spawn(move || {
            setns(&namespace, CloneFlags::CLONE_NEWNET).unwrap();
            work()
        })
    }
}

type Work<T> = std::thread::JoinHandle<T>;

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["netns", "delete", &self.0]).status();
    }
}

fn ip(arguments: &str) {
    must("ip", arguments);
}

fn must(program: &str, arguments: &str) {
    let output = Command::new(program).args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "{program} {arguments}: {output:?}");
}

fn network(own: u8, node_ip: [u8; 4], other: u8, other_ip: [u8; 4]) -> NodeNetwork {
    let cidr = |node: u8| format!("10.244.{node}.0/24").parse().unwrap();
    NodeNetwork {
        pod_cidr: cidr(own),
        cluster_cidr: "10.244.0.0/16".parse().unwrap(),
        service_cidr: "10.96.0.0/16".parse().unwrap(),
        dns_ip: [10, 96, 0, 10].into(),
        domain: "cluster.local".into(),
        node_ip: node_ip.into(),
        peers: vec![Peer {
            pod_cidr: cidr(other),
            node_ip: other_ip.into(),
            ipv6: None,
            announcement: None,
        }],
        ipv6: None,
    }
}

/// A process in a namespace, which exits when its standard input is closed.
fn process(pod: &Machine) -> Child {
    let start = || Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    pod.run(start).join().unwrap()
}

fn with_network<T>(name: &str, network: NodeNetwork, work: impl FnOnce() -> T) -> T {
    let executor = tokio::runtime::Runtime::new().unwrap();
    let node = Linux::new("a-cluster", name, 1500, None);
    executor.block_on(node.configure(network)).unwrap();
    work()
}

#[test]
fn pods_are_reachable_across_a_router() {
    let [router, first, second] = ["router", "first", "second"].map(Machine::new);
    first.connect(&router, "192.0.2");
    second.connect(&router, "198.51.100");
    let forwards = || std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
    router.run(forwards).join().unwrap();
    let at_first = [192, 0, 2, 2];
    let at_second = [198, 51, 100, 2];
    let (listening, listens) = mpsc::channel();
    let server = second.run(move || {
        let network = network(2, at_second, 1, at_first);
        with_network("second", network, || {
            let listener = TcpListener::bind(("10.244.2.1", PORT)).unwrap();
            listening.send(()).unwrap();
            let (mut stream, _) = listener.accept().unwrap();
            let mut got = Vec::new();
            stream.read_to_end(&mut got).unwrap();
            got.len()
        })
    });
    listens.recv_timeout(Duration::from_secs(30)).unwrap();
    let client = first.run(move || {
        let network = network(1, at_first, 2, at_second);
        with_network("first", network, || {
            let address = "10.244.2.1:7000".parse().unwrap();
            let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(20)).unwrap();
            stream.write_all(&vec![7; BYTES]).unwrap();
        });
    });
    client.join().unwrap();
    assert_eq!(server.join().unwrap(), BYTES);
}

/// The network of a node without peers.
fn alone() -> NodeNetwork {
    NodeNetwork { peers: Vec::new(), ..network(1, [192, 0, 2, 2], 2, [192, 0, 2, 3]) }
}

fn table() -> String {
    format!("kontiki_{}", node_hash("a-cluster", "node"))
}

/// Configures the node's network and attaches pods to it.
fn connect(pods: Vec<PodAttachment>) {
    let executor = tokio::runtime::Runtime::new().unwrap();
    let node = Linux::new("a-cluster", "node", 1500, None);
    executor.block_on(async {
        node.configure(alone()).await.unwrap();
        for pod in &pods {
            node.adopt(&pod.pod_uid, pod.address.unwrap());
            node.attach(pod).await.unwrap();
        }
    });
}

/// Binds a UDP socket in a machine.
fn listen(at: &Machine, ip: &'static str) -> UdpSocket {
    let listen = move || UdpSocket::bind((ip, PORT)).unwrap();
    let listener = at.run(listen).join().unwrap();
    let patience = Some(Duration::from_secs(30));
    listener.set_read_timeout(patience).unwrap();
    listener
}

fn receive(listener: &UdpSocket) -> String {
    let mut words = [0; 64];
    let length = listener.recv(&mut words).unwrap();
    String::from_utf8_lossy(&words[..length]).into_owned()
}

fn send(pod: &Machine, from: &'static str, to: &'static str, words: &'static str) {
    let send = move || {
        let socket = UdpSocket::bind((from, 0)).unwrap();
        socket.send_to(words.as_bytes(), (to, PORT)).unwrap();
    };
    pod.run(send).join().unwrap();
}

#[test]
fn pods_cannot_bypass_the_node_on_the_bridge() {
    let [machine, first, second] = ["node", "one", "two"].map(Machine::new);
    let processes = [&first, &second].map(process);
    let port = |host: u8, process: &Child| PodAttachment {
        pod_uid: format!("pod-{host}"),
        address: Some([10, 244, 1, host].into()),
        pid: process.id(),
        ..PodAttachment::default()
    };
    let ports = vec![port(2, &processes[0]), port(3, &processes[1])];
    // The kernel sends redirects if either this setting or the bridge's allows it, and the pod
    // would follow them.
    let silence = || std::fs::write("/proc/sys/net/ipv4/conf/all/send_redirects", "0").unwrap();
    machine.run(silence).join().unwrap();
    machine.run(move || connect(ports)).join().unwrap();

    let listener = listen(&second, "10.244.1.3");
    let next_datagram = || receive(&listener);
    let send = |words| send(&first, "10.244.1.2", "10.244.1.3", words);
    let pod = &first.0;
    // A pod that knows its neighbour's hardware address can try to bypass the gateway.
    let past_the_node = |words| {
        ip(&format!("-n {pod} neigh replace 10.244.1.3 lladdr 0a:58:0a:f4:01:03 dev eth0"));
        ip(&format!("-n {pod} route add 10.244.1.3 dev eth0"));
        send(words);
        ip(&format!("-n {pod} route delete 10.244.1.3 dev eth0"));
    };
    past_the_node("past the node");
    send("by the node");
    assert_eq!(next_datagram(), "by the node");

    let delete = || must("nft", &format!("delete table bridge {}", table()));
    machine.run(delete).join().unwrap();
    past_the_node("without the filter");
    assert_eq!(next_datagram(), "without the filter");
    machine.run(|| connect(Vec::new())).join().unwrap();
    past_the_node("past the node");
    send("it is there again");
    assert_eq!(next_datagram(), "it is there again");
}

#[test]
fn host_ports_lead_to_pods() {
    let [machine, pod] = ["opens", "opened"].map(Machine::new);
    let processes = [&pod].map(process);
    let open = |ip: Option<[u8; 4]>, port: u16| HostPort {
        ip: ip.map(Into::into),
        protocol: Protocol::Tcp,
        port,
        pod_port: PORT,
    };
    let port = PodAttachment {
        pod_uid: "pod".into(),
        address: Some([10, 244, 1, 2].into()),
        pid: processes[0].id(),
        host_ports: vec![open(None, 8080), open(Some([10, 244, 1, 1]), 8081)],
        ..PodAttachment::default()
    };
    machine.run(move || connect(vec![port])).join().unwrap();
    let serve = || TcpListener::bind(("10.244.1.2", PORT)).unwrap();
    let listener = pod.run(serve).join().unwrap();
    for port in [8080, 8081] {
        let dial = move || TcpStream::connect(("10.244.1.1", port)).unwrap();
        let dialed = machine.run(dial).join().unwrap();
        let (_, from) = listener.accept().unwrap();
        assert_eq!(from, dialed.local_addr().unwrap());
    }
    let dial = || TcpStream::connect(("10.244.1.1", 8082)).is_err();
    assert!(machine.run(dial).join().unwrap(), "nobody opened this one");
    let dial = || TcpStream::connect(("127.0.0.1", 8080)).unwrap();
    machine.run(dial).join().unwrap();
    let (_, from) = listener.accept().unwrap();
    let gateway = "10.244.1.1";
    assert_eq!(from.ip().to_string(), gateway, "the source is masqueraded");

    // Host ports must not let pods send packets to or from the machine's loopback addresses.
    let listener = listen(&machine, "0.0.0.0");
    let open = || std::fs::write("/proc/sys/net/ipv4/conf/eth0/route_localnet", "1").unwrap();
    pod.run(open).join().unwrap();
    for change in [
        "addr add 127.0.0.5 dev lo",
        "route delete table local 127.0.0.0/8 dev lo",
        "route add 127.0.0.9 via 10.244.1.1",
    ] {
        ip(&format!("-n {} {change}", pod.0));
    }
    // The bridge filter would drop the forged source before the rules that are tested here.
    machine.output(&format!("nft delete table bridge {}", table()));
    send(&pod, "127.0.0.5", gateway, "from loopback");
    send(&pod, "10.244.1.2", "127.0.0.9", "to loopback");
    send(&pod, "10.244.1.2", gateway, "as itself");
    assert_eq!(receive(&listener), "as itself");
}

#[test]
fn flushed_rules_are_restored() {
    let machine = Machine::new("flushed");
    let work = || {
        let executor = tokio::runtime::Runtime::new().unwrap();
        let node = Linux::new("a-cluster", "node", 1500, None);
        executor.block_on(node.configure(alone())).unwrap();
        // As Debian's firewall does when it is loaded.
        must("nft", "flush ruleset");
        executor.block_on(node.configure(alone())).unwrap();
        for family in ["ip", "inet", "bridge"] {
            must("nft", &format!("list table {family} {}", table()));
        }
    };
    machine.run(work).join().unwrap();
}

#[test]
fn connection_tracking_is_tuned() {
    let machine = Machine::new("tuned");
    machine.run(|| connect(Vec::new())).join().unwrap();
    for (name, value) in
        [("timeout_established", "86400"), ("timeout_close_wait", "3600"), ("be_liberal", "1")]
    {
        let found = machine.output(&format!("cat /proc/sys/net/netfilter/nf_conntrack_tcp_{name}"));
        assert_eq!(found.trim(), value, "{name}");
    }
}
