//! A small cluster of network namespaces: machines on one switch, each with a node's network and a
//! pod.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;

use kontiki_network::linux::Linux;
use kontiki_network::{
    Backend, Ipv6Config, NodeNetwork, Path, Peer, PodAttachment, PodNetwork, Result, node_hash,
};
use tokio::runtime::Runtime;

use crate::{BYTES, Machine, alone, ip, must, process};

const CLUSTER: &str = "a-cluster";
const PATIENCE: Duration = Duration::from_secs(60);

impl Machine {
    /// Runs a command that has to succeed, and returns its output.
    pub fn output(&self, command: &str) -> String {
        let mut process = Command::new("ip");
        process.args(["netns", "exec", &self.0]).args(command.split(' '));
        let output = process.output().unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    pub fn mtu(&self, link: &str) -> u32 {
        let text = self.output(&format!("cat /sys/class/net/{link}/mtu"));
        text.trim().parse().unwrap()
    }
}

pub struct Switch(Machine);

impl Switch {
    pub fn new(name: &str) -> Self {
        let switch = Machine::new(name);
        switch.output("ip link add br0 up type bridge");
        Self(switch)
    }

    /// Makes the switch forward only the machines' own addresses, as the networks of clouds do.
    pub fn drop_foreign_sources(&self) {
        let rules = "add table bridge cloud; add chain bridge cloud f { type filter hook forward priority 0; }; \
            add rule bridge cloud f ip saddr != 192.0.2.0/24 drop; add rule bridge cloud f ip6 saddr fd00::/16 drop";
        self.0.run(move || must("nft", rules)).join().unwrap();
    }

    /// A machine with the addresses `192.0.2.N` and `2001:db8::N`.
    pub fn machine(&self, n: u8) -> Machine {
        let switch = &self.0.0;
        let machine = Machine::new(&format!("{}{n}", switch.rsplit('-').next().unwrap()));
        machine.output(&format!("ip link add eth0 up type veth peer name port{n} netns {switch}"));
        ip(&format!("-n {switch} link set port{n} master br0 up"));
        machine.output(&format!("ip address add 192.0.2.{n}/24 dev eth0"));
        machine.output(&format!("ip address add 2001:db8::{n}/64 dev eth0 nodad"));
        machine
    }
}

/// The network of the node `n`, and one pod.
pub struct Node {
    n: u8,
    /// The last byte of its machine's addresses.
    pub host: u8,
    /// The runtime's threads are in the machine's namespace.
    runtime: Runtime,
    pub linux: Arc<Linux>,
    pub pod: Machine,
    process: Child,
}

impl Node {
    /// A node that is prepared, but not configured.
    pub fn new(machine: &Machine, host: u8, n: u8, backend: Backend) -> Self {
        let start =
            || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let pod = Machine::new(&format!("{}pod{n}", machine.0.rsplit('-').next().unwrap()));
        let node = Self {
            n,
            host,
            runtime: machine.run(start).join().unwrap().unwrap(),
            linux: Self::linux(n, backend),
            process: process(&pod),
            pod,
        };
        node.call(|linux| async move { linux.prepare().await });
        node
    }

    fn linux(n: u8, backend: Backend) -> Arc<Linux> {
        Arc::new(Linux::new(CLUSTER, &format!("node{n}"), None, None).with_backend(backend))
    }

    /// Starts the agent again.
    pub fn restart(&mut self, backend: Backend) {
        self.linux = Self::linux(self.n, backend);
        self.call(|linux| async move { linux.prepare().await });
    }

    pub fn call<F>(&self, work: impl FnOnce(Arc<Linux>) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let task = self.runtime.spawn(work(Arc::clone(&self.linux)));
        self.runtime.block_on(task).unwrap()
    }

    pub fn hash(&self) -> String {
        node_hash(CLUSTER, &format!("node{}", self.n))
    }

    /// The node as others see it.
    pub fn peer(&self) -> Peer {
        let Self { n, host, .. } = *self;
        let pods = format!("fd00:0:0:{n}::/64").parse().unwrap();
        Peer {
            pod_cidr: format!("10.244.{n}.0/24").parse().unwrap(),
            node_ip: [192, 0, 2, host].into(),
            ipv6: Some((pods, format!("2001:db8::{host}").parse().unwrap())),
            announcement: self.linux.announcement(),
        }
    }

    pub fn try_configure(&self, peers: &[Peer]) -> Result<()> {
        let own = self.peer();
        let network = NodeNetwork {
            pod_cidr: own.pod_cidr,
            node_ip: own.node_ip,
            peers: peers.to_vec(),
            ipv6: own.ipv6.map(|(pod_cidr, node_ip)| Ipv6Config {
                pod_cidr,
                cluster_cidr: "fd00::/56".parse().unwrap(),
                service_cidr: "fd00:1::/112".parse().unwrap(),
                node_ip,
            }),
            ..alone()
        };
        self.call(|linux| async move { linux.configure(network).await })
    }

    /// Configures the node, and connects or adopts its pod.
    pub fn configure(&self, peers: &[Peer]) {
        self.try_configure(peers).unwrap();
        let address = Ipv4Addr::new(10, 244, self.n, 2);
        let pod = PodAttachment {
            pod_uid: "pod".into(),
            address: Some(address),
            pid: self.process.id(),
            ..PodAttachment::default()
        };
        self.linux.adopt(&pod.pod_uid, address);
        self.call(|linux| async move { linux.attach(&pod).await }).unwrap();
    }

    pub fn path_to(&self, other: &Self) -> Path {
        self.linux.path_to(other.peer().pod_cidr).unwrap()
    }

    pub fn is_outdated(&self) -> bool {
        self.call(|linux| async move { linux.is_outdated().await })
    }

    pub fn pod_addresses(&self) -> [IpAddr; 2] {
        let ipv6 = Ipv6Addr::new(0xfd00, 0, 0, self.n.into(), 0, 0, 0, 2);
        [[10, 244, self.n, 2].into(), ipv6.into()]
    }
}

/// Configures each node with all others as its peers.
pub fn configure_all(nodes: &[&Node]) {
    for node in nodes {
        let others = nodes.iter().filter(|other| other.n != node.n);
        node.configure(&others.map(|other| other.peer()).collect::<Vec<_>>());
    }
}

/// Both ends of a TCP connection.
pub struct Connection(TcpStream, TcpStream);

impl Connection {
    pub fn open(client: &Machine, server: &Machine, address: IpAddr) -> Self {
        let listen = move || TcpListener::bind((address, 0)).unwrap();
        let listener = server.run(listen).join().unwrap();
        Self::open_at(client, listener.local_addr().unwrap(), &listener)
    }

    pub fn open_at(client: &Machine, address: SocketAddr, listener: &TcpListener) -> Self {
        let dial = move || TcpStream::connect_timeout(&address, PATIENCE).unwrap();
        let dialed = client.run(dial).join().unwrap();
        Self(dialed, listener.accept().unwrap().0)
    }

    /// The client's address as the server sees it.
    pub fn source(&self) -> IpAddr {
        self.1.peer_addr().unwrap().ip()
    }

    /// Sends many packets of full size in each direction.
    pub fn transfer(&self) {
        for (mut from, mut to) in [(&self.0, &self.1), (&self.1, &self.0)] {
            from.set_write_timeout(Some(PATIENCE)).unwrap();
            to.set_read_timeout(Some(PATIENCE)).unwrap();
            std::thread::scope(|scope| {
                scope.spawn(move || from.write_all(&vec![7; BYTES]).unwrap());
                to.read_exact(&mut vec![0; BYTES]).unwrap();
            });
        }
    }
}

/// Checks that one node's pod reaches another's in both families, under its own address.
pub fn assert_reaches(client: &Node, server: &Node) {
    for (from, to) in client.pod_addresses().into_iter().zip(server.pod_addresses()) {
        let connection = Connection::open(&client.pod, &server.pod, to);
        assert_eq!(connection.source(), from);
        connection.transfer();
    }
}
