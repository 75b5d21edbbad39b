//! The network between the machines: a bridge in its own network namespace, where the host's
//! firewall does not apply.

use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Child, Command};

use kontiki_base::task::{TaskKind, spawn};
use kontiki_tests::run_checked;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::machine::{NETWORK, ip};
use super::proxy::{self, SharedFaults};

/// Replicas use the slots below this number. A slot is the last byte of an address.
pub const REPLICA_SLOTS: u8 = 60;
pub const NODE_SLOT: u8 = 61;
pub const GATEWAY_SLOT: u8 = 62;
pub const VIRTUAL_IP_SLOT: u8 = 63;
pub const CLIENT_SLOT: u8 = 64;
/// The first and the last slot of the address pool.
pub const POOL_SLOTS: [u8; 2] = [100, 109];
const HUB_SLOT: u8 = 254;
pub const API: u16 = 6443;
pub const PEER: u16 = 6444;

/// The bridge, and the proxies that run on the host (the hub).
pub struct Switch {
    holder: Child,
    /// The third byte of all addresses.
    subnet: u8,
    proxies: Vec<JoinHandle<()>>,
}

impl Switch {
    /// Creates the link, and a proxy for each port that a replica may have.
    pub async fn start(faults: &SharedFaults) -> Self {
        let id = std::process::id();
        let mut switch = Self {
            holder: NETWORK.start(),

            // Within 198.18.0.0/15, which is reserved for tests.
            subnet: (id % 250) as u8,
            proxies: Vec::new(),
        };
        switch.ip("link add br0 type bridge");
        switch.ip("link set br0 up");
        let link = format!("kc{}", id % 100_000);
        let hub = switch.hub();
        switch.plug(HUB_SLOT, &link, id);
        ip(&format!("address add {hub}/24 dev {link}"));
        ip(&format!("link set {link} up"));
        for port in [API, PEER] {
            for (to, at) in switch.routes(port) {
                let listener = TcpListener::bind(at).await.unwrap();
                let proxy = proxy::serve(listener, (to, port).into(), faults.clone());
                switch.proxies.push(spawn(TaskKind::Listener, proxy));
            }
        }
        switch
    }

    pub fn address(&self, slot: u8) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, self.subnet, slot)
    }

    /// The host's address.
    pub fn hub(&self) -> Ipv4Addr {
        self.address(HUB_SLOT)
    }

    /// Runs `ip` on the switch.
    pub fn ip(&self, args: &str) {
        run_checked(self.ip_command().args(args.split(' ')));
    }

    fn ip_command(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.holder.id().to_string(), "--net", "ip"]);
        command
    }

    /// Connects a port of the bridge to a new link in the network namespace of a process.
    pub fn plug(&self, port: u8, link: &str, process: u32) {
        // A machine keeps its MAC address when it reboots.
        let peer = format!("name {link} address 02:00:00:00:00:{port:02x} netns {process}");
        self.ip(&format!("link add port{port} type veth peer {peer}"));
        self.ip(&format!("link set port{port} master br0 up"));
    }

    /// Deletes a machine's veth pair now. The kernel would only do so some time after the machine
    /// is gone.
    pub fn unplug(&self, port: u8) {
        let port = format!("port{port}");
        let _ = self.ip_command().args(["link", "delete", &port]).output();
    }

    /// Each address that a replica may have, with the proxy for one of its ports.
    fn routes(&self, port: u16) -> Vec<(Ipv4Addr, SocketAddr)> {
        let slots = (1..REPLICA_SLOTS).chain([VIRTUAL_IP_SLOT]);
        let proxy = |slot| SocketAddr::from((self.hub(), port + 10 * u16::from(slot)));
        slots.map(|it| (self.address(it), proxy(it))).collect()
    }

    /// The nftables rules that redirect a machine's connections to the replicas' `port` through the
    /// proxies.
    pub fn diversion(&self, port: u16) -> String {
        let mut rules = "add table ip chaos; \
            add chain ip chaos output { type nat hook output priority -90; }"
            .to_owned();
        for (to, proxy) in self.routes(port) {
            let rule = format!("oifname eth0 ip daddr {to} tcp dport {port} dnat to {proxy}");
            write!(rules, "; add rule ip chaos output {rule}").unwrap();
        }
        rules
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        self.proxies.iter().for_each(JoinHandle::abort);
        self.unplug(HUB_SLOT);
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}
