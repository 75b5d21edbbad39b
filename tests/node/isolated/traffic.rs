//! DNS and the proxy keep serving while the agent, the control plane or the traffic process fail.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_tests::{Kubectl, LocalCluster, eventually, run_checked};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{interval, timeout};
use tokio_rustls::TlsConnector;

use crate::ingress::{
    HOST, PACE, certificate, echo, get, get_https, ingress, open_long_response, open_websocket,
    trusting,
};
use crate::load::Load;
use crate::workload::{manifest, wait_ready};

const NODE: &str = "node-1";
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// A client of the Ingress and of the node's DNS.
#[derive(Clone)]
struct Client {
    http: SocketAddr,
    https: SocketAddr,
    tls: TlsConnector,
    dns: Ipv4Addr,
    web_ip: Ipv4Addr,
}

impl Client {
    /// Deploys the sample behind an Ingress, and waits until everything is served.
    async fn deploy(cluster: &LocalCluster) -> Self {
        let kubectl = cluster.kubectl();
        let (trusted, secret) = certificate();
        for manifest in [secret, manifest("web", 1, 31097), ingress(echo().await)] {
            kubectl.apply(&manifest).await.unwrap();
        }
        wait_ready(&kubectl, "web", 1).await;
        let cluster_ip = async |namespace: &str, name: &str| -> Ipv4Addr {
            let path = format!("/api/v1/namespaces/{namespace}/services/{name}");
            let service = kubectl.api_get(&path).await.unwrap();
            service["spec"]["clusterIP"].as_str().unwrap().parse().unwrap()
        };
        let (http, https) = cluster.settings().ingress_ports;
        let client = Self {
            http: (Ipv4Addr::LOCALHOST, http).into(),
            https: (Ipv4Addr::LOCALHOST, https).into(),
            tls: trusting(&[&trusted]),
            dns: cluster_ip("kube-system", "kube-dns").await,
            web_ip: cluster_ip("default", "web").await,
        };
        eventually("everything is served", || async {
            let is_served = client.probe().await == [true; 3];
            let websocket = open_websocket(client.http).await;
            if is_served { websocket } else { None }
        })
        .await;
        client
    }

    /// Sends one query, and returns the end of the response: the address, if there is one.
    async fn resolve(&self, name: &str) -> Option<Ipv4Addr> {
        let mut query = vec![0_u8, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.') {
            query.push(label.len() as u8);
            query.extend(label.bytes());
        }
        query.extend([0, 0, 1, 0, 1]);
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await.unwrap();
        socket.connect((self.dns, 53)).await.ok()?;
        socket.send(&query).await.ok()?;
        let mut response = [0; 512];
        let length = timeout(QUERY_TIMEOUT, socket.recv(&mut response)).await.ok()?.ok()?;
        Some(Ipv4Addr::from(*response[..length].last_chunk::<4>()?))
    }

    /// Whether one request each by HTTP and HTTPS, and one query, succeed.
    async fn probe(&self) -> [bool; 3] {
        let is_ok = |it: Option<String>| it.is_some_and(|it| it.starts_with("HTTP/1.1 200"));
        [
            is_ok(get(self.http, &format!("/ HTTP/1.1\r\nHost: {HOST}")).await),
            is_ok(get_https(self.https, &self.tls).await),
            self.resolve("web.default.svc.cluster.local").await == Some(self.web_ip),
        ]
    }

    /// Keeps probing, and uses one WebSocket and reads one response throughout.
    async fn run(self, load: Arc<Load>) {
        let mut websocket = open_websocket(self.http).await.unwrap();
        let mut response = open_long_response(self.http).await.unwrap();
        let mut tick = interval(PACE);
        let mut buffer = vec![0; 1 << 16];
        while load.next_tick(&mut tick).await {
            for is_served in self.probe().await {
                load.count(is_served);
            }
            let is_sent = websocket.write_u8(7).await.is_ok();
            load.count(is_sent && websocket.read_u8().await.is_ok_and(|byte| byte == 7));
            load.count(response.read(&mut buffer).await.is_ok_and(|n_bytes| n_bytes > 0));
        }
    }
}

async fn set_settings(kubectl: &Kubectl, data: &str) {
    let metadata = "{namespace: kube-system, name: kontiki-settings}";
    let manifest = format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {metadata}\ndata: {data}\n");
    kubectl.apply(&manifest).await.unwrap();
}

/// Waits until the node has this many traffic processes, and returns them, the newest first.
async fn wait_for_processes(cluster: &LocalCluster, count: usize) -> Vec<Pid> {
    eventually("the node has the expected traffic processes", || async {
        Some(cluster.traffic_processes(NODE).await).filter(|pids| pids.len() == count)
    })
    .await
}

/// Starts the agent while no replica runs, and waits until it has tried to reach one.
async fn start_agent_alone(cluster: &LocalCluster) {
    let log = cluster.layout.logs().join(format!("{NODE}.log"));
    let n_failures =
        || std::fs::read_to_string(&log).unwrap().matches("failed to open a session").count();
    let before = n_failures();
    cluster.start_node(NODE);
    eventually("the agent runs", || async { (n_failures() > before).then_some(()) }).await;
}

async fn assert_key_is_not_on_disk(cluster: &LocalCluster) {
    let secret = cluster.kubectl().api_get("/api/v1/namespaces/default/secrets/web-tls").await;
    let key = STANDARD.decode(secret.unwrap()["data"]["tls.key"].as_str().unwrap()).unwrap();
    let key = String::from_utf8(key).unwrap();
    let data_dir = cluster.layout.data(NODE);
    assert!(data_dir.join("traffic/state").exists());
    let mut grep = Command::new("grep");
    let found = grep.args(["-rlF", "-e", key.lines().nth(2).unwrap()]).arg(data_dir).output();
    assert_eq!(String::from_utf8_lossy(&found.unwrap().stdout), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_or_query_fails_while_the_agent_and_its_traffic_process_restart() {
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    let client = Client::deploy(&cluster).await;
    let first = wait_for_processes(&cluster, 1).await[0];
    let load = Arc::new(Load::default());
    let running = spawn(TaskKind::Command, client.clone().run(Arc::clone(&load)));
    load.wait_for_requests().await;

    // The next agent adopts the process, and sends it what has changed meanwhile.
    cluster.signal(NODE, Signal::SIGKILL).await;
    set_settings(&kubectl, "{dns-hosts: 192.0.2.7 nas.cluster.local}").await;
    load.wait_for_requests().await;
    cluster.start_node(NODE);
    eventually("the host entry is served", || async {
        client.resolve("nas.cluster.local").await.filter(|ip| ip.octets() == [192, 0, 2, 7])
    })
    .await;
    assert_eq!(cluster.traffic_processes(NODE).await, [first]);
    let node_ip = kontiki_config::primary_address();
    assert_eq!(client.resolve("host.minikube.internal").await, Some(node_ip));
    let metrics = format!("/api/v1/nodes/{NODE}/proxy/metrics");
    let metrics = kubectl.run(&["get", "--raw", &metrics]).await.unwrap();
    assert!(metrics.contains(r#"{source="hosts",rcode="NOERROR"}"#), "{metrics}");
    assert_key_is_not_on_disk(&cluster).await;

    // Other options need another process. The first one keeps its connections.
    cluster.reconfigure_node(NODE, |it| it.ingress_trusted_proxies.push("10.0.0.0/8".into())).await;
    let second = wait_for_processes(&cluster, 2).await[0];
    let log = cluster.layout.logs().join(format!("{NODE}.log"));
    eventually("the first process drains", || async {
        std::fs::read_to_string(&log).unwrap().contains("reason=Replaced").then_some(())
    })
    .await;

    cluster.kill_server(1).await;
    cluster.process(NODE).stop().await.unwrap();
    start_agent_alone(&cluster).await;
    load.wait_for_requests().await;
    load.stop();
    running.await.unwrap();
    load.assert_no_failures("the Ingress and DNS");
    assert_eq!(wait_for_processes(&cluster, 1).await, [second]);

    // This agent has no assignment, so the next process has only the saved state. Clients wait for
    // it at the sockets that the agent holds.
    kill(second, Signal::SIGKILL).unwrap();
    let program = format!("/proc/{second}/exe");
    eventually("the process is gone", || async { std::fs::read_link(&program).err() }).await;
    assert_eq!(client.probe().await, [true; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn process_gives_way_to_another_dns_server_and_to_an_earlier_release() {
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    let client = Client::deploy(&cluster).await;
    let nft = |words: &str| run_checked(Command::new("nft").arg(words));
    let tables = nft("list tables ip");
    let table = tables.split_whitespace().find(|it| it.starts_with("kontiki_")).unwrap();
    let has_dns_rule = || nft(&format!("list chain ip {table} dispatch")).contains("dport 53");
    assert!(has_dns_rule());
    set_settings(&kubectl, "{disable: dns}").await;
    eventually("the DNS address is free", || async { (!has_dns_rule()).then_some(()) }).await;
    set_settings(&kubectl, "{disable: ''}").await;
    eventually("DNS is back", || async { has_dns_rule().then_some(()) }).await;
    assert_eq!(client.probe().await, [true; 3]);

    // An agent of an earlier release makes a table without this chain.
    cluster.process(NODE).stop().await.unwrap();
    nft(&format!("delete chain ip {table} traffic_process"));
    wait_for_processes(&cluster, 0).await;
    assert!(TcpStream::connect(client.http).await.is_err());
}
