//! Probes between two machines behind a router, in the real kernel. Each of them is a network
//! namespace.

use std::fs::File;
use std::net::Ipv4Addr;
use std::process::Command;
use std::time::Duration;

use kontiki_network::linux::Linux;
use kontiki_network::linux::probe::{Fault, Pinger, Prober, bridge_address};
use kontiki_network::{Cidr, NodeNetwork, Peer, PodNetwork as _};
use nix::sched::{CloneFlags, setns};
use tokio::runtime::Runtime;

/// A busy machine may delay a reply beyond its timeout, so probes are repeated. An agent also only
/// reports a fault after several rounds.
const MAX_ROUNDS: usize = 10;

/// A network namespace that is deleted on drop.
struct Machine(String);

impl Machine {
    fn new(role: &str) -> Self {
        let machine = Self(format!("kt{}-probe-{role}", std::process::id()));
        run(&format!("ip netns add {}", machine.0));
        machine.run("ip link set lo up");
        machine
    }

    fn run(&self, command: &str) {
        run(&format!("ip netns exec {} {command}", self.0));
    }

    /// Moves the calling thread, and the threads that it starts, into the namespace.
    fn enter(&self) {
        let namespace = File::open(format!("/run/netns/{}", self.0)).unwrap();
        setns(&namespace, CloneFlags::CLONE_NEWNET).unwrap();
    }

    /// Drops the forwarded packets that match, while `work` runs.
    fn dropping(&self, matches: &str, work: impl FnOnce()) {
        self.run(&format!(
            "nft add table ip test ; add chain ip test forward {{ type filter hook forward priority 0 ; }} ; \
             add rule ip test forward {matches} drop"
        ));
        work();
        self.run("nft delete table ip test");
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        drop(Command::new("ip").args(["netns", "del", &self.0]).status());
    }
}

fn run(command: &str) {
    let mut words = command.split_whitespace();
    let output = Command::new(words.next().unwrap()).args(words).output().unwrap();
    assert!(output.status.success(), "{command}: {output:?}");
}

/// The pod CIDR and the address of node 1 or 2.
fn addresses(idx: u8) -> (Cidr, Ipv4Addr) {
    let pods = Cidr::new(Ipv4Addr::new(10, 244, idx, 0), 24);
    (pods, Ipv4Addr::new(198, 18, idx, 2))
}

struct Node {
    prober: Prober,
    _network: Linux,
    executor: Runtime,
    machine: Machine,
}

impl Node {
    fn new(idx: u8, router: &Machine) -> Self {
        let machine = Machine::new(&idx.to_string());
        let veth = format!("type veth peer name to{idx} netns {}", router.0);
        machine.run(&format!("ip link add eth0 up {veth}"));
        router.run(&format!("ip link set to{idx} up"));
        router.run(&format!("ip address add 198.18.{idx}.1/24 dev to{idx}"));
        machine.run(&format!("ip address add 198.18.{idx}.2/24 dev eth0"));
        machine.run(&format!("ip route add default via 198.18.{idx}.1"));
        machine.enter();
        let own = addresses(idx);
        let other = addresses(3 - idx);
        let config = NodeNetwork {
            pod_cidr: own.0,
            cluster_cidr: "10.244.0.0/16".parse().unwrap(),
            service_cidr: "10.96.0.0/16".parse().unwrap(),
            dns_ip: [10, 96, 0, 10].into(),
            domain: "cluster.local".into(),
            node_ip: own.1,
            peers: vec![Peer {
                pod_cidr: other.0,
                node_ip: other.1,
                ipv6: None,
                announcement: None,
            }],
            ipv6: None,
        };
        let executor = Runtime::new().unwrap();
        let network = Linux::new("a-cluster", &format!("node-{idx}"), 1500, None);
        let prober = executor.block_on(async {
            network.configure(config).await.unwrap();
            let prober = Prober::new(own.0).await.unwrap();
            prober.attach(&network).await.unwrap();
            prober
        });
        Self { prober, _network: network, executor, machine }
    }

    /// Pings node 2's bridge and machine until both have replied, each to its own socket.
    fn expect_replies(&self) {
        self.machine.enter();
        let (pods, machine) = addresses(2);
        let from_bridge = (bridge_address(addresses(1).0), bridge_address(pods));
        for (source, target) in [from_bridge, (Ipv4Addr::UNSPECIFIED, machine)] {
            let pinger = Pinger::new(source).unwrap();
            let idle = Pinger::new(source).unwrap();
            let replies = async {
                loop {
                    pinger.send(target);
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    let replies = pinger.take_replies();
                    if !replies.is_empty() {
                        return replies;
                    }
                }
            };
            let replies = async { tokio::time::timeout(Duration::from_secs(30), replies).await };
            assert_eq!(self.executor.block_on(replies).unwrap(), [target].into());
            assert!(idle.take_replies().is_empty());
        }
    }

    /// Probes node 2 until the result is the expected one.
    fn expect(&self, expected: Option<Fault>) {
        self.machine.enter();
        let peers = [addresses(2)];
        let mut found = Vec::new();
        while found.last() != Some(&expected) {
            assert!(found.len() < MAX_ROUNDS, "{found:?} is not {expected:?}");
            found.extend(self.executor.block_on(self.prober.probe(&peers)).unwrap());
        }
    }
}

#[test]
fn probes_find_the_broken_part_of_a_path() {
    let router = Machine::new("router");
    router.enter();
    std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
    let [first, second] = [1, 2].map(|idx| Node::new(idx, &router));
    first.expect(None);
    first.expect_replies();

    let blocked = Fault::Blocked { node_answers: true };
    router.dropping("udp dport 8472", || first.expect(Some(blocked)));
    let mtu = Fault::Mtu { lost_bytes: 1450, passing_bytes: Some(1350) };
    router.dropping("ip length > 1400", || first.expect(Some(mtu)));
    for (node, fault) in [(&first, Fault::LocalForwarding), (&second, Fault::RemoteForwarding)] {
        node.machine.dropping("", || first.expect(Some(fault)));
    }
    first.expect(None);

    let detour = "ip route add 10.244.2.0/24 via 198.18.1.1 metric 1";
    first.machine.run(detour);
    let interface = "eth0".to_owned();
    first.expect(Some(Fault::Detour { interface }));
}
