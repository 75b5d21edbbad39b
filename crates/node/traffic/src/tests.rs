//! Tests of supervisors with their processes, which run as threads. Each test has a network
//! namespace of its own.

mod provider;

use std::net::{Ipv4Addr, SocketAddrV4};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::task::{TaskKind, spawn};
use nix::sched::{CloneFlags, unshare};
use parking_lot::Mutex;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::directory::Directory;
use crate::dns::mock::resolve;
use crate::socket::Socket;
use crate::state_file::{KeyFile, StateFile};
use crate::testing::TestNode;

const HOME: Ipv4Addr = Ipv4Addr::LOCALHOST;
const BACKEND_PORT: u16 = 8080;
const WEB: &str = "web.shop.svc.cluster.local";
const WEB_IP: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 7);
const TIMEOUT: Duration = Duration::from_secs(60);

impl TestNode {
    fn generations(&self) -> Vec<u64> {
        Directory::of(&self.options.data_dir).generations()
    }
}

/// A source whose every update is complete.
#[derive(Default)]
struct Assignment(Mutex<Option<Vec<Change>>>);

impl Source for Assignment {
    fn is_complete(&self) -> bool {
        self.0.lock().is_some()
    }

    fn take_update(&self, _: bool) -> Update {
        Update { is_complete: true, changes: self.0.lock().clone().unwrap() }
    }
}

struct TestAgent {
    assignment: Arc<Assignment>,
    changed: Arc<Notify>,
    report: watch::Receiver<Report>,
    task: AbortOnDropHandle<()>,
}

impl TestAgent {
    /// Starts an agent without an assignment, and waits until its process has answered.
    async fn start(node: &TestNode, inherited: Vec<Socket>) -> Self {
        let assignment = Arc::new(Assignment::default());
        let changed = Arc::new(Notify::new());
        let (sender, report) = watch::channel(Report::default());
        let options = node.options.clone();
        let source = Arc::clone(&assignment);
        let mut supervisor =
            Supervisor::new(options, Launcher::Thread, source, Arc::clone(&changed), sender)
                .unwrap();
        supervisor.hold(inherited);
        let task = AbortOnDropHandle::new(spawn(TaskKind::Agent, supervisor.run()));
        let mut agent = Self { assignment, changed, report, task };
        agent.wait_for(|report| report.ingress.is_some()).await;
        agent
    }

    fn assign(&self, changes: Vec<Change>) {
        *self.assignment.0.lock() = Some(changes);
        self.changed.notify_one();
    }

    /// Assigns the Service `web` and its route. Returns the address of the DNS server.
    async fn serve_web(&mut self) -> SocketAddrV4 {
        self.assign(web());
        self.wait_for(|report| report.dns.is_some() && is_listening(report)).await.dns.unwrap()
    }

    async fn wait_for(&mut self, holds: impl Fn(&Report) -> bool) -> Report {
        let report = timeout(TIMEOUT, self.report.wait_for(holds)).await.unwrap().unwrap();
        Report::clone(&report)
    }

    async fn kill(self) {
        self.task.abort();
        assert!(self.task.await.is_err());
    }
}

fn ports(report: &Report) -> impl Iterator<Item = &PortStatus> {
    report.ingress.iter().flat_map(|status| &status.ports)
}

fn is_listening(report: &Report) -> bool {
    ports(report).filter(|port| port.error.is_none()).count() == 2
}

fn dns() -> Change {
    Change::dns(&DnsConfig {
        listen_ip: HOME,
        service_ip: Ipv4Addr::new(10, 96, 0, 10),
        domain: "cluster.local".into(),
        networks: Vec::new(),
        hosts: Default::default(),
    })
}

fn web() -> Vec<Change> {
    let routes = json!({"created": "", "rules": [{
        "listeners": [{"secure": false, "host": "any"}],
        "backends": [{"namespace": "shop", "service": "web", "port": 80, "weight": 1}],
    }]});
    let name = ("shop".to_owned(), "Ingress/web".to_owned());
    vec![
        dns(),
        Change::service(&Service::for_test("web", &["10.96.0.7"], &["127.0.0.1"], BACKEND_PORT)),
        Change { kind: Kind::Routes, name, json: routes.to_string().into() },
    ]
}

/// Moves this thread to a new network namespace, and starts a backend there that accepts any
/// upgrade and then echoes its input.
async fn set_up() {
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
    let listener = TcpListener::bind((HOME, BACKEND_PORT)).await.unwrap();
    spawn(TaskKind::Listener, async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            spawn(TaskKind::Connection, async move {
                // The proxy probes a removed endpoint with a connection that carries no request.
                if stream.peek(&mut [0]).await.unwrap_or(0) == 0 {
                    return;
                }
                read_head(&mut stream).await;
                let head = "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
                stream.write_all(head.as_bytes()).await.unwrap();
                let (mut reader, mut writer) = stream.split();
                drop(tokio::io::copy(&mut reader, &mut writer).await);
            });
        }
    });
}

async fn read_head(stream: &mut TcpStream) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    head
}

async fn connect() -> TcpStream {
    TcpStream::connect((HOME, 80)).await.unwrap()
}

/// Opens a WebSocket through the proxy.
async fn upgrade(mut stream: TcpStream) -> TcpStream {
    let request =
        "GET / HTTP/1.1\r\nHost: web\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let head = read_head(&mut stream).await;
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    stream
}

async fn assert_echoes(stream: &mut TcpStream) {
    stream.write_u8(7).await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), 7);
}

async fn assert_serves(dns: SocketAddrV4) {
    assert_eq!(resolve(dns, WEB).await, Some(WEB_IP));
    assert_echoes(&mut upgrade(connect().await).await).await;
}

async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let mut ticks = tokio::time::interval(Duration::from_millis(10));
    let waiting = async {
        while !holds().await {
            ticks.tick().await;
        }
    };
    timeout(TIMEOUT, waiting).await.expect(what);
}

#[tokio::test]
async fn state_outlasts_the_agent_until_the_next_one_has_its_assignment() {
    set_up().await;
    let node = TestNode::new("node");
    let mut agent = TestAgent::start(&node, Vec::new()).await;
    let address = agent.serve_web().await;
    let mut websocket = upgrade(connect().await).await;
    agent.kill().await;
    assert_serves(address).await;

    let mut agent = TestAgent::start(&node, Vec::new()).await;
    assert!(is_listening(&agent.report.borrow()));
    assert_serves(address).await;
    assert_echoes(&mut websocket).await;

    agent.assign(vec![dns()]);
    agent.wait_for(|report| report.dns == Some(address) && ports(report).count() == 0).await;
    assert_eq!(resolve(address, WEB).await, None);
    eventually("the port is closed", async || TcpStream::connect((HOME, 80)).await.is_err()).await;
    assert_eq!(node.generations(), [1]);
}

#[tokio::test]
async fn replaced_process_finishes_its_websocket_while_the_new_one_serves() {
    set_up().await;
    let mut node = TestNode::new("node");
    let mut agent = TestAgent::start(&node, Vec::new()).await;
    let address = agent.serve_web().await;
    let mut websocket = upgrade(connect().await).await;
    agent.kill().await;

    node.options.ingress.as_mut().unwrap().trusted_proxies.push("10.0.0.0/8".parse().unwrap());
    let mut agent = TestAgent::start(&node, Vec::new()).await;
    assert_eq!(node.generations(), [1], "nothing is replaced without an assignment");
    assert_eq!(agent.serve_web().await, address);
    assert_eq!(node.generations(), [2, 1]);
    assert_serves(address).await;
    assert_echoes(&mut websocket).await;

    drop(websocket);
    eventually("the old process ends", async || node.generations() == [2]).await;
    assert_serves(address).await;
}

#[tokio::test]
async fn next_process_serves_the_saved_state_at_the_same_port() {
    set_up().await;
    let node = TestNode::new("node");
    let mut agent = TestAgent::start(&node, Vec::new()).await;
    let address = agent.serve_web().await;
    let file = StateFile::new(&node.options, 0);
    let is_saved = async || file.load().is_some_and(|(_, dns)| dns == Some(address));
    eventually("the state is saved", is_saved).await;
    agent.kill().await;
    stop(&node.options.data_dir).await;
    assert!(node.generations().is_empty());

    let mut agent = TestAgent::start(&node, Vec::new()).await;
    agent.wait_for(is_listening).await;
    assert_serves(address).await;

    agent.kill().await;
    let Options { data_dir, cluster_id, node_name, .. } = &node.options;
    remove(data_dir, cluster_id, node_name).await;
    assert_eq!(std::fs::read_dir(data_dir).unwrap().count(), 0);
    assert!(KeyFile::of(cluster_id, node_name).read().is_err());
}

#[tokio::test]
async fn clients_wait_at_inherited_sockets_until_the_process_has_its_state() {
    set_up().await;
    let address = SocketAddrV4::new(HOME, 4053);
    let keys = [
        SocketKey { protocol: Protocol::Udp, address: address.into() },
        SocketKey { protocol: Protocol::Tcp, address: address.into() },
        SocketKey::wildcard(Protocol::Tcp, 80),
    ];
    let node = TestNode::new("node");
    let inherited = keys.into_iter().map(|key| Socket::bind(key).unwrap()).collect();
    let mut agent = TestAgent::start(&node, inherited).await;
    let early = connect().await;
    let (resolved, served_at) = tokio::join!(resolve(address, WEB), agent.serve_web());
    assert_eq!((resolved, served_at), (Some(WEB_IP), address));
    assert_echoes(&mut upgrade(early).await).await;
}

#[tokio::test]
async fn node_that_stands_by_takes_the_ports_of_a_process_without_an_agent() {
    set_up().await;
    let first = TestNode::new("first");
    let mut second = TestNode::new("second");
    second.options.cluster_id.clone_from(&first.options.cluster_id);
    let mut serving = TestAgent::start(&first, Vec::new()).await;
    let first_dns = serving.serve_web().await;
    let mut standby = TestAgent::start(&second, Vec::new()).await;
    standby.assign(web());
    standby.wait_for(|report| ports(report).filter(|it| it.error.is_some()).count() == 2).await;

    serving.kill().await;
    standby.wait_for(is_listening).await;
    assert_serves(first_dns).await;
    let mut returned = TestAgent::start(&first, Vec::new()).await;
    returned.wait_for(|report| ports(report).all(|port| port.error.is_some())).await;
}

#[tokio::test]
async fn node_with_the_http_port_gets_the_other_ports_of_its_machine() {
    set_up().await;
    let first = TestNode::new("first");
    let mut second = TestNode::new("second");
    second.options.cluster_id.clone_from(&first.options.cluster_id);
    let http = Socket::bind(SocketKey::wildcard(Protocol::Tcp, 80)).unwrap();
    let mut loser = TestAgent::start(&first, Vec::new()).await;
    loser.assign(web());
    loser.wait_for(|report| ports(report).filter(|it| it.error.is_none()).count() == 1).await;

    let mut winner = TestAgent::start(&second, vec![http]).await;
    winner.assign(web());
    winner.wait_for(is_listening).await;
    loser.wait_for(|report| ports(report).filter(|it| it.error.is_some()).count() == 2).await;
}

#[tokio::test]
async fn settings_turn_dns_and_the_proxy_off_and_on() {
    set_up().await;
    let node = TestNode::new("node");
    let mut agent = TestAgent::start(&node, Vec::new()).await;
    agent.serve_web().await;
    let json = json!({"data": {"disable": "dns, ingress"}}).to_string().into();
    agent.assign(
        [web(), vec![Change { kind: Kind::Settings, name: Name::default(), json }]].concat(),
    );
    let report = agent.wait_for(|report| report.dns.is_none()).await;
    assert_eq!(report.ingress, Some(IngressStatus { is_disabled: true, ports: Vec::new() }));
    assert_serves(agent.serve_web().await).await;
    let text = metrics(&node.options.data_dir).await.unwrap();
    assert!(text.contains(r#"{source="cluster",rcode="NOERROR"}"#), "{text}");
}

#[tokio::test]
async fn process_ends_when_its_data_directory_is_removed() {
    set_up().await;
    let node = TestNode::new("node");
    let mut agent = TestAgent::start(&node, Vec::new()).await;
    agent.serve_web().await;
    agent.kill().await;
    drop(node);
    eventually("the port is closed", async || TcpStream::connect((HOME, 80)).await.is_err()).await;
}
