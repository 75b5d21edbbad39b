//! Tests the built-in network as a CNI plugin: called by a container runtime, chained with the
//! reference plugins, and turned off for another implementation.

use std::fs;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use kontiki_base::task::{TaskKind, spawn};
use kontiki_network::linux::Linux;
use kontiki_network::linux::cni::Cni;
use kontiki_network::plugin::{LIST, LIST_NAME};
use kontiki_network::{
    Connected, Endpoint, Error, Features, Isolation, PodAttachment, PodNetwork as _, Port,
    Protocol, Service, ServiceName, Target,
};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::{Machine, alone, listen, process, receive, send};

/// Where the package `containernetworking-plugins` installs them.
const REFERENCE_PLUGINS: &str = "/usr/lib/cni";

/// The network of a node, for as long as its agent runs.
struct Agent {
    network: Arc<Linux>,
    executor: Runtime,
    dir: PathBuf,
}

impl Agent {
    fn start(dir: &Path) -> Self {
        let [config_dir, bin_dir] = ["net.d", "bin"].map(|name| dir.join(name));
        let cni = Cni { config_dir, bin_dir, data_dir: dir.to_owned(), is_user_managed: false };
        // The sockets of all tests are in one directory.
        let network = Arc::new(Linux::new("a-cluster", &unique("node"), 1500, Some(cni)));
        let executor = Runtime::new().unwrap();
        let serving = Arc::clone(&network);
        executor.block_on(async {
            network.prepare().await;
            drop(spawn(TaskKind::Network, async move { serving.serve_plugin().await }));
        });
        Self { network, executor, dir: dir.to_owned() }
    }

    fn configure(&self, features: Features) -> kontiki_network::Result<()> {
        self.network.set_features(features);
        self.executor.block_on(self.network.configure(alone()))
    }

    fn attach(&self, attachment: &PodAttachment) -> Ipv4Addr {
        self.executor.block_on(self.network.attach(attachment)).unwrap()
    }

    /// A pod whose sandbox has just been started without a network.
    fn pod(&self, name: &str, pid: u32) -> PodAttachment {
        let pod_uid = unique(name);
        let address = self.network.allocate(&pod_uid).unwrap();
        PodAttachment { sandbox: unique(name), pod_uid, pid, address, ..PodAttachment::default() }
    }

    fn add_reference_plugins(&self, names: &[&str]) {
        for name in names {
            let path = Path::new(REFERENCE_PLUGINS).join(name);
            symlink(path, self.dir.join("bin").join(name)).unwrap();
        }
    }

    fn clean_up(&self) {
        self.executor.block_on(self.network.cleanup()).unwrap();
    }
}

fn unique(name: &str) -> String {
    format!("{name}-{}", std::process::id())
}

/// Runs a test on a machine of its own, with an empty directory.
fn on_node(test: impl FnOnce(&Path) + Send + 'static) {
    let machine = Machine::new("cni");
    let dir = tempfile::tempdir().unwrap();
    machine.run(move || test(dir.path())).join().unwrap();
}

fn output(program: &str, arguments: &str) -> String {
    let output = Command::new(program).args(arguments.split(' ')).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

/// Runs the plugin as a container runtime does. Returns whether it succeeds, and its output.
fn call(dir: &Path, command: &str, pod_uid: &str, namespace: &Path) -> (bool, Value) {
    let mut plugin = Command::new(dir.join("bin/kontiki"))
        .envs([("CNI_COMMAND", command), ("CNI_IFNAME", "eth0"), ("CNI_CONTAINERID", "c")])
        .env("CNI_ARGS", format!("IgnoreUnknown=1;K8S_POD_UID={pod_uid}"))
        .env("CNI_NETNS", namespace)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // The plugin does not read its input unless it reaches an agent.
    let _ = plugin.stdin.take().unwrap().write_all(br#"{"cniVersion":"1.0.0","type":"kontiki"}"#);
    let output = plugin.wait_with_output().unwrap();
    (output.status.success(), serde_json::from_slice(&output.stdout).unwrap_or_default())
}

fn assert_reaches_gateway(pod: &Machine, from: &'static str) {
    let listener = std::net::UdpSocket::bind(("10.244.1.1", crate::PORT)).unwrap();
    listener.set_read_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
    send(pod, from, "10.244.1.1", "hello");
    assert_eq!(receive(&listener), "hello");
}

#[test]
fn runtime_connects_pods_through_the_plugin() {
    let [old, new] = ["old", "new"].map(Machine::new);
    on_node(move |dir| {
        let [old_path, new_path] = [&old, &new].map(|it| Path::new("/run/netns").join(&it.0));
        let agent = Agent::start(dir);
        assert!(!dir.join("net.d").exists(), "the settings are not known yet");
        agent.configure(Features::default()).unwrap();
        let uid = unique("pod");
        let call = |command: &str, namespace: &Path| call(dir, command, &uid, namespace);
        assert_eq!(call("VERSION", &old_path).1["supportedVersions"][3], "1.0.0");
        assert_eq!(call("ADD", &old_path).1["code"], 11, "no agent has announced the pod");

        let mut pod = agent.pod("pod", 0);
        let (_, refusal) = call("ADD", Path::new("/proc/thread-self/ns/net"));
        assert!(refusal["msg"].as_str().unwrap().contains("belongs to the machine"), "{refusal}");
        for namespace in [&old_path, &new_path] {
            assert_eq!(call("ADD", namespace).1["ips"][0]["address"], "10.244.1.2/32");
        }
        assert!(call("DEL", &old_path).0 && !call("CHECK", &old_path).0);
        assert!(call("CHECK", &new_path).0, "the newer sandbox stays connected");

        drop(agent);
        assert!(call("DEL", &old_path).0, "DEL needs no agent");
        let agent = Agent::start(dir);
        agent.configure(Features::default()).unwrap();
        let address = Ipv4Addr::new(10, 244, 1, 2);
        pod.connected = Some(Connected { namespace: new_path.clone(), address });
        assert_eq!(agent.attach(&pod), address);
        assert_reaches_gateway(&new, "10.244.1.2");
        assert!(call("DEL", &new_path).0 && !new.output("ip link").contains("eth0"));
        agent.clean_up();
        assert!(!dir.join("bin").exists());
        assert_eq!(fs::read_dir(dir.join("net.d")).unwrap().count(), 0);
    });
}

#[test]
fn chained_plugins_are_kept_and_run_for_new_pods() {
    let [earlier, plain, chained] = ["earlier", "plain", "chained"].map(Machine::new);
    let processes = [&earlier, &plain, &chained].map(process);
    on_node(move |dir| {
        let agent = Agent::start(dir);
        agent.configure(Features::default()).unwrap();
        let of_earlier_release = agent.pod("earlier", processes[0].id());
        agent.attach(&PodAttachment { sandbox: String::new(), ..of_earlier_release.clone() });
        let with_plain_list = agent.pod("plain", processes[1].id());
        agent.attach(&with_plain_list);
        let mut names = fs::read_dir("/var/run/netns").unwrap().flatten().map(|it| it.path());
        let target = PathBuf::from(format!("/proc/{}/ns/net", processes[1].id()));
        let link = names.find(|name| name.read_link().is_ok_and(|it| it == target)).unwrap();

        agent.add_reference_plugins(&["tuning", "bandwidth"]);
        let mut list: Value = serde_json::from_str(LIST).unwrap();
        list["plugins"].as_array_mut().unwrap().extend([
            json!({"type": "tuning", "sysctl": {"net.core.somaxconn": "77"}}),
            json!({"type": "bandwidth", "capabilities": {"bandwidth": true}}),
        ]);
        fs::write(dir.join("net.d").join(LIST_NAME), list.to_string()).unwrap();
        drop(agent);
        let agent = Agent::start(dir);
        agent.configure(Features::default()).unwrap();
        for pod in [&of_earlier_release, &with_plain_list] {
            assert_eq!(Some(agent.attach(pod)), pod.address);
        }
        let mut pod = agent.pod("chained", processes[2].id());
        pod.annotations.insert("kubernetes.io/ingress-bandwidth".into(), "100M".into());
        agent.attach(&pod);

        for (pod, address, is_tuned) in [
            (&earlier, "10.244.1.2", false),
            (&plain, "10.244.1.3", false),
            (&chained, "10.244.1.4", true),
        ] {
            assert_reaches_gateway(pod, address);
            assert_eq!(pod.output("cat /proc/sys/net/core/somaxconn") == "77\n", is_tuned);
        }
        assert!(output("tc", "qdisc").contains("rate 100Mbit"));
        agent.clean_up();
        assert!(agent.network.held().is_empty() && !link.is_symlink());
    });
}

#[test]
fn pod_network_makes_room_for_another_and_returns() {
    let [first, second] = ["first", "second"].map(Machine::new);
    let processes = [&first, &second].map(process);
    on_node(move |dir| {
        let agent = Agent::start(dir);
        agent.configure(Features::default()).unwrap();
        agent.add_reference_plugins(&["bridge", "host-local"]);
        let off = Features { pod_network: false, ..Features::default() };
        assert!(matches!(agent.configure(off), Err(Error::NoCniConfig(_))));
        assert!(matches!(agent.network.allocate("pod"), Err(Error::NoCniConfig(_))));
        assert!(!dir.join("net.d").join(LIST_NAME).exists());
        assert!(!output("ip", "route").contains("10.244."));

        let ipam = json!({
            "type": "host-local", "dataDir": dir.join("leases"), "subnet": "10.244.9.0/24",
        });
        let list = json!({"cniVersion": "1.0.0", "name": "other", "plugins": [
            {"type": "bridge", "isGateway": true, "ipam": ipam},
        ]});
        fs::write(dir.join("net.d/05-other.conflist"), list.to_string()).unwrap();
        agent.configure(off).unwrap();
        let foreign = agent.pod("first", processes[0].id());
        assert_eq!(agent.attach(&foreign), Ipv4Addr::new(10, 244, 9, 2));

        agent.configure(Features::default()).unwrap();
        assert_eq!(agent.attach(&foreign), Ipv4Addr::new(10, 244, 9, 2));
        agent.attach(&agent.pod("second", processes[1].id()));
        assert_reaches_gateway(&second, "10.244.1.2");
        assert!(first.output("ip address").contains("10.244.9.2"));
        agent.clean_up();
    });
}

fn service(name: &str, ip: [u8; 4], health_check_port: Option<u16>) -> kontiki_network::Change {
    let name = ServiceName { namespace: "default".into(), name: name.into() };
    let endpoint = Endpoint {
        ip: [10, 244, 1, 3].into(),
        port: crate::PORT,
        ready: true,
        serving: true,
        terminating: false,
        local: true,
        near: true,
    };
    let port = Port {
        name: String::new(),
        protocol: Protocol::Udp,
        port: crate::PORT,
        node_port: None,
        endpoints: vec![endpoint],
    };
    let service = Service {
        name: name.clone(),
        target: Target::Virtual(ip.into()),
        ingress_ips: Vec::new(),
        ingress_ports: None,
        ingress_sources: Vec::new(),
        external_ips: Vec::new(),
        health_check_port,
        affinity: None,
        internal_local: false,
        external_local: false,
        ports: vec![port],
    };
    (name, Some(service))
}

#[test]
fn only_dns_and_the_api_are_served_while_services_and_policies_are_off() {
    let [client, server] = ["client", "server"].map(Machine::new);
    let processes = [&client, &server].map(process);
    on_node(move |dir| {
        crate::ip("address add 192.0.2.2/32 dev lo");
        let agent = Agent::start(dir);
        agent.network.set_dns_server(Some(SocketAddrV4::new([10, 244, 1, 1].into(), 4053)));
        agent.configure(Features::default()).unwrap();
        agent.attach(&agent.pod("client", processes[0].id()));
        agent.attach(&agent.pod("server", processes[1].id()));
        let services = vec![
            service("kubernetes", [10, 96, 0, 1], None),
            service("web", [10, 96, 0, 77], Some(30_000)),
        ];
        let deny_all = Isolation {
            name: "default/deny".into(),
            pods: [(unique("server"), Vec::new().into())].into_iter().collect(),
            policy: kontiki_apimachinery::network_policy::Policy {
                ingress: Some(Vec::new()),
                ..Default::default()
            },
            proxy_rules: Default::default(),
            set_aside: None,
        };
        agent.executor.block_on(agent.network.apply_services(true, services, Vec::new())).unwrap();
        agent.executor.block_on(agent.network.apply_policies(vec![deny_all])).unwrap();
        let is_port_free = || TcpListener::bind(("192.0.2.2", 30_000)).is_ok();
        assert!(output("nft", "list ruleset").contains("10.96.0.77") && !is_port_free());
        let listener = listen(&server, "10.244.1.3");
        send(&client, "10.244.1.2", "10.96.0.1", "denied");

        agent
            .configure(Features { services: false, network_policies: false, pod_network: true })
            .unwrap();
        let rules = output("nft", "list ruleset");
        assert!(!rules.contains("10.96.0.77") && rules.contains("10.96.0.10"), "{rules}");
        assert!(is_port_free());
        send(&client, "10.244.1.2", "10.96.0.1", "allowed");
        assert_eq!(receive(&listener), "allowed");
        agent.clean_up();
    });
}
