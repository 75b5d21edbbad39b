//! Tests in the real kernel that flows follow changes of address translation. The node and each pod
//! are network namespaces.
//!
//! Every client keeps its port, so its datagrams only change direction if their conntrack entry is
//! deleted.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, TcpListener, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use kontiki_network::linux::{Linux, marker};
use kontiki_network::{
    Address, Change, Endpoint, HostPort, Ipv6Config, NodeNetwork, PodAttachment, PodNetwork as _,
    Port, Protocol, Service, ServiceName, Target,
};
use nix::sched::{CloneFlags, setns, unshare};
use tokio::runtime::Runtime;

const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 244, 1, 1);
const DNS_SERVER: SocketAddrV4 = SocketAddrV4::new(GATEWAY, 4053);
const PORT: u16 = 7000;
const HOST_PORT: u16 = 53;
/// Datagrams are repeated at this interval, this many times.
const INTERVAL: Duration = Duration::from_millis(50);
const ATTEMPTS: usize = 400;

/// Runs `work` on a thread in a new network namespace.
fn in_new_namespace<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let thread = std::thread::spawn(|| {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let up = Command::new("ip").args(["link", "set", "lo", "up"]).status();
        assert!(up.unwrap().success());
        work()
    });
    thread.join().unwrap()
}

/// A process in a namespace of its own, which exits when its standard input is closed.
struct Pod(Child);

impl Pod {
    fn new() -> Self {
        in_new_namespace(|| {
            // As Docker does in a container without a network.
            std::fs::write("/proc/sys/net/ipv6/conf/all/disable_ipv6", "1").unwrap();
            Self(Command::new("cat").stdin(Stdio::piped()).spawn().unwrap())
        })
    }

    fn bind(&self, ip: impl Into<IpAddr>) -> UdpSocket {
        let namespace = File::open(format!("/proc/{}/ns/net", self.0.id())).unwrap();
        let address = SocketAddr::new(ip.into(), PORT);
        let thread = std::thread::spawn(move || {
            setns(&namespace, CloneFlags::CLONE_NEWNET).unwrap();
            UdpSocket::bind(address).unwrap()
        });
        thread.join().unwrap()
    }
}

/// The network of a dual-stack node, for as long as its agent runs.
struct Agent {
    network: Linux,
    executor: Runtime,
}

impl Agent {
    fn start() -> Self {
        let network = Linux::new("a-cluster", "node", 1500, None);
        network.set_dns_server(Some(DNS_SERVER));
        let executor = Runtime::new().unwrap();
        let configuring = network.configure(NodeNetwork {
            pod_cidr: "10.244.1.0/24".parse().unwrap(),
            cluster_cidr: "10.244.0.0/16".parse().unwrap(),
            service_cidr: "10.96.0.0/16".parse().unwrap(),
            dns_ip: [10, 96, 0, 10].into(),
            domain: "cluster.local".into(),
            node_ip: Ipv4Addr::LOCALHOST,
            peers: Vec::new(),
            ipv6: Some(Ipv6Config {
                pod_cidr: "fd00:0:0:1::/64".parse().unwrap(),
                cluster_cidr: "fd00::/56".parse().unwrap(),
                service_cidr: "fd00:1::/112".parse().unwrap(),
                node_ip: Ipv6Addr::LOCALHOST,
            }),
        });
        executor.block_on(configuring).unwrap();
        Self { network, executor }
    }

    /// Connects a pod, whose uid is the last byte of its address.
    fn attach(&self, pod: &Pod, host: u8, has_host_port: bool) {
        let port = HostPort { ip: None, protocol: Protocol::Udp, port: HOST_PORT, pod_port: PORT };
        let attachment = PodAttachment {
            pod_uid: host.to_string(),
            pid: pod.0.id(),
            address: Some(ipv4(host)),
            host_ports: has_host_port.then_some(port).into_iter().collect(),
            ..PodAttachment::default()
        };
        self.network.adopt(&attachment.pod_uid, ipv4(host));
        let attaching = self.network.attach(&attachment);
        self.executor.block_on(attaching).unwrap();
    }

    /// Makes a pod the only endpoint of the only Service.
    fn serve_from(&self, host: u8) {
        let first = service(SERVICE_IPV4, ipv4(host));
        let second = service(SERVICE_IPV6, ipv6(host));
        let applying = self.network.apply_services(true, vec![first], vec![second]);
        self.executor.block_on(applying).unwrap();
    }
}

const SERVICE_IPV4: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 7);
const SERVICE_IPV6: Ipv6Addr = Ipv6Addr::new(0xfd00, 1, 0, 0, 0, 0, 0, 7);

fn ipv4(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 244, 1, host)
}

fn ipv6(host: u8) -> Ipv6Addr {
    Ipv6Addr::new(0xfd00, 0, 0, 1, 0, 0, 0, host.into())
}

fn service<A: Address>(ip: A, pod: A) -> Change<A> {
    let name = ServiceName { namespace: "default".into(), name: "logs".into() };
    let endpoint = Endpoint {
        ip: pod,
        port: PORT,
        ready: true,
        serving: true,
        terminating: false,
        local: true,
        near: true,
    };
    let service = Service {
        name: name.clone(),
        target: Target::Virtual(ip),
        ingress_ips: Vec::new(),
        ingress_ports: None,
        ingress_sources: Vec::new(),
        external_ips: Vec::new(),
        health_check_port: None,
        affinity: None,
        internal_local: false,
        external_local: false,
        ports: vec![Port {
            name: String::new(),
            protocol: Protocol::Udp,
            port: PORT,
            node_port: None,
            endpoints: vec![endpoint],
        }],
    };
    (name, Some(service))
}

/// Sends `message` until `receiver` gets a datagram that starts with its first two bytes.
#[track_caller]
fn assert_arrives(
    message: &[u8],
    client: &UdpSocket,
    to: impl Into<SocketAddr>,
    receiver: &UdpSocket,
) {
    let to = to.into();
    receiver.set_read_timeout(Some(INTERVAL)).unwrap();
    let arrives = |_| {
        client.send_to(message, to).unwrap();
        let mut received = [0; 512];
        while receiver.recv(&mut received).is_ok() {
            if received[..2] == message[..2] {
                return true;
            }
        }
        false
    };
    assert!((0..ATTEMPTS).any(arrives), "{message:?} to {to} is lost");
}

#[test]
fn udp_flows_follow_their_service_in_both_families_and_across_restarts() {
    in_new_namespace(|| {
        let agent = Agent::start();
        let pods = [2, 3, 4].map(|host| {
            let pod = Pod::new();
            agent.attach(&pod, host, false);
            ([pod.bind(ipv4(host)), pod.bind(ipv6(host))], pod)
        });
        let [(client, _), (first, _), (second, _)] = &pods;
        let fronts = [IpAddr::V4(SERVICE_IPV4), IpAddr::V6(SERVICE_IPV6)];
        let reaches = |message: &[u8], server: &[UdpSocket; 2]| {
            for (family, front) in fronts.into_iter().enumerate() {
                assert_arrives(message, &client[family], (front, PORT), &server[family]);
            }
        };
        let dns = UdpSocket::bind(DNS_SERVER).unwrap();
        let resolves = |id: u8| assert_arrives(&[0, id], &client[0], ([10, 96, 0, 10], 53), &dns);
        agent.serve_from(3);
        reaches(b"1.", first);
        agent.serve_from(4);
        reaches(b"2.", second);
        resolves(1);

        drop(agent);
        let agent = Agent::start();
        agent.serve_from(3);
        reaches(b"3.", first);
        resolves(2);
    });
}

#[test]
fn table_of_an_earlier_release_is_recognized() {
    in_new_namespace(|| {
        let is_earlier = || marker::is_table_of_earlier_release("a-cluster", "node");
        assert!(!is_earlier(), "there is no table");
        let _agent = Agent::start();
        assert!(!is_earlier());
        crate::must("nft", &format!("delete chain ip {} traffic_process", crate::table()));
        assert!(is_earlier());
    });
}

#[test]
fn port_53_passes_between_the_machine_and_host_ports() {
    in_new_namespace(|| {
        let agent = Agent::start();
        let machine = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, HOST_PORT)).unwrap();
        TcpListener::bind((Ipv4Addr::UNSPECIFIED, HOST_PORT)).unwrap();
        let client = UdpSocket::bind((GATEWAY, 0)).unwrap();
        let reaches = |message: &[u8], server: &UdpSocket| {
            assert_arrives(message, &client, (GATEWAY, HOST_PORT), server);
        };
        let [first, second, third] = [(); 3].map(|()| Pod::new());
        reaches(b"1.", &machine);
        agent.attach(&first, 2, true);
        reaches(b"2.", &first.bind(ipv4(2)));
        agent.executor.block_on(async { agent.network.release("2") });
        reaches(b"3.", &machine);
        agent.attach(&second, 3, true);
        reaches(b"4.", &second.bind(ipv4(3)));

        // The pod ends while no agent runs, and one without a host port gets its address.
        drop(agent);
        let agent = Agent::start();
        agent.attach(&third, 3, false);
        reaches(b"5.", &machine);
    });
}

#[test]
fn pod_has_the_ipv6_loopback_address_unless_it_disables_ipv6() {
    in_new_namespace(|| {
        let agent = Agent::start();
        let pod = Pod::new();
        agent.attach(&pod, 2, false);
        let socket = pod.bind(Ipv6Addr::LOCALHOST);
        assert_arrives(b"1.", &socket, (Ipv6Addr::LOCALHOST, PORT), &socket);

        let other = Pod::new();
        let attachment = PodAttachment {
            pod_uid: "3".into(),
            pid: other.0.id(),
            address: Some(ipv4(3)),
            disables_ipv6: true,
            ..PodAttachment::default()
        };
        let attaching = agent.network.attach(&attachment);
        agent.executor.block_on(attaching).unwrap();
        let addresses = std::fs::read_to_string(format!("/proc/{}/net/if_inet6", other.0.id()));
        assert!(!addresses.unwrap().lines().any(|line| line.ends_with(" lo")));
    });
}
