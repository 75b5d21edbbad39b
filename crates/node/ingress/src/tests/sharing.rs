//! Tests that a namespace is still served while another namespace floods the proxy.

use std::sync::mpsc;

use h2::Reason;
use h2::client::SendRequest;
use kontiki_routes::ListenerProtocol;
use tokio::net::TcpSocket;

use super::annotations::Site;
use super::gateway::Gateway;
use super::http2_streams::connect_h2c;
use super::raw::{self, OK};
use super::reports::next_line;
use super::*;

const GET_BLUE: &str = "GET / HTTP/1.1|host: blue.io||";

/// Starts a proxy at which the namespaces `red` and `blue` route `NAMESPACE.io` to `pod`.
async fn two_teams(capacities: Capacities, pod: SocketAddr) -> (Proxy, SocketAddr) {
    // Trust this address, which exempts it from the per-client limit. Only the limits of namespaces
    // then apply.
    let trusted_proxies = vec!["127.0.0.1/32".parse().unwrap()];
    let proxy = Proxy(Arc::new(Shared { capacities, trusted_proxies, ..Shared::default() }));
    let [red, blue] = ["red.io", "blue.io"].map(|host| {
        let listeners = vec![Listener::shared(false, Host::Exact(host.into()))];
        let rule = Rule { listeners, backends: vec![backend("web")], ..Rule::default() };
        Routes { rules: vec![rule], ..Routes::default() }
    });
    proxy.set_routes(Table::new([("red/Ingress/web", &red), ("blue/Ingress/web", &blue)]));
    set_pod(&proxy, pod);
    let (listener, address) = listen().await;
    spawn(TaskKind::Listener, serve(proxy.clone(), listener, 80, std::future::pending()));
    (proxy, address)
}

fn set_pod(proxy: &Proxy, pod: SocketAddr) {
    let mut backends = Backends::default();
    backends.insert(&backend("web"), Endpoints::new(vec![pod], false));
    proxy.set_backends(backends);
}

fn sixteen_connections() -> Capacities {
    Capacities { connections: 16, ..Capacities::default() }
}

/// Connects from `127.0.0.HOST`.
async fn connect_from(host: u8, address: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, host], 0).into()).unwrap();
    socket.connect(address).await.unwrap()
}

async fn is_blue_served(client: &mut TcpStream) -> bool {
    raw::write(client, GET_BLUE).await;
    raw::read_until(client, "|0||").await.starts_with("HTTP/1.1 200")
}

#[tokio::test]
async fn connections_of_one_namespace_leave_room_for_another() {
    let (_, address) = two_teams(sixteen_connections(), pod().await).await;
    let mut open = Vec::new();
    let allowed = std::iter::repeat_n(("red.io", 200), 14);
    for (host, expected) in allowed.chain([("blue.io", 200), ("red.io", 503)]) {
        let mut sender = connect(address).await;
        let request = request("GET", host, "/").body(Full::default()).unwrap();
        let response = sender.send_request(request).await.unwrap();
        assert_eq!(response.status(), expected, "{host}");
        let closes = response.headers().get("connection").is_some_and(|it| it == "close");
        assert_eq!(closes, expected == 503);
        open.push((sender, response));
    }
}

#[tokio::test(start_paused = true)]
async fn silent_connections_of_one_namespace_evict_only_their_own() {
    let _frozen = raw::freeze_clock();
    let (proxy, address) = two_teams(sixteen_connections(), pod().await).await;
    let red_pods = 10..50;
    let pods = red_pods.clone().map(|host| ([127, 0, 0, host].into(), "red".into()));
    proxy.set_local_pods(pods.chain([([127, 0, 0, 2].into(), "blue".into())]).collect());
    let mut routed = connect_from(10, address).await;
    assert!(is_blue_served(&mut routed).await);
    // These two connections are the oldest, and their pod in `blue` has more connections than any
    // single pod in `red`. They must not be evicted, because the connections of all pods in a
    // namespace are counted together.
    let slow = [connect_from(2, address).await, connect_from(2, address).await];
    let mut flood = Vec::new();
    for host in red_pods {
        flood.push(connect_from(host, address).await);
    }
    let newcomer = connect_from(3, address).await;
    for mut client in [newcomer, routed].into_iter().chain(slow) {
        assert!(is_blue_served(&mut client).await);
    }
    assert_eq!(raw::read_to_end(&mut flood[0]).await, "");
}

#[tokio::test]
async fn tcp_session_is_not_evicted() {
    let (pod, upstream) = listen().await;
    let (proxy, address) = two_teams(sixteen_connections(), upstream).await;
    let gateway = Gateway { proxy, address };
    gateway.set_rule(gateway.rule(ListenerProtocol::Tcp, ""));
    let mut sessions = Vec::new();
    for _ in 0..14 {
        sessions.push((TcpStream::connect(address).await.unwrap(), pod.accept().await.unwrap().0));
    }
    for (client, server) in &mut sessions {
        raw::write(server, "hi").await;
        assert_eq!(raw::read_until(client, "hi").await, "hi");
    }
}

/// Starts a pod that sends the headers of each response, but never the body.
async fn stalling_pod() -> SocketAddr {
    let (pod, address) = listen().await;
    spawn(TaskKind::Listener, async move {
        let mut open = Vec::new();
        loop {
            let (mut stream, _) = raw::accept(&pod).await;
            raw::write(&mut stream, "HTTP/1.1 200 OK|content-length: 1||").await;
            open.push(stream);
        }
    });
    address
}

/// Opens streams until one is refused, and returns the accepted streams.
async fn open_streams(sender: &SendRequest<Bytes>, host: &str) -> Vec<Response<h2::RecvStream>> {
    let mut open = Vec::new();
    loop {
        assert!(open.len() < 200, "no stream to {host} is refused");
        let request = Request::get(format!("http://{host}/")).body(()).unwrap();
        let mut sender = sender.clone().ready().await.unwrap();
        match sender.send_request(request, true).unwrap().0.await {
            Ok(response) => open.push(response),
            Err(error) => {
                assert_eq!(error.reason(), Some(Reason::REFUSED_STREAM));
                return open;
            }
        }
    }
}

#[tokio::test]
async fn streams_of_one_namespace_leave_room_for_another() {
    let capacities = Capacities { streams: 128, ..Capacities::default() };
    let (_, address) = two_teams(capacities, stalling_pod().await).await;
    // One connection carries both namespaces' requests, as a connection from a load balancer would.
    let sender = connect_h2c(address).await;
    let red = open_streams(&sender, "red.io").await;
    let blue = open_streams(&sender, "blue.io").await;
    assert_eq!([red.len(), blue.len()], [7 + 112, 8]);
}

#[tokio::test]
async fn unread_responses_without_a_route_count_as_streams() {
    let capacities = Capacities { streams: 64, ..Capacities::default() };
    let (_, address) = two_teams(capacities, pod().await).await;
    let stream = TcpStream::connect(address).await.unwrap();
    let handshake = h2::client::Builder::new().initial_window_size(0).handshake(stream);
    let (sender, connection) = handshake.await.unwrap();
    spawn(TaskKind::Connection, connection);
    assert_eq!(open_streams(&sender, "other.io").await.len(), 7 + 56);
}

/// A log sink that blocks until the sender of `gate` has been dropped.
struct GatedSink {
    gate: mpsc::Receiver<()>,
    sink: reports::Sink,
}

impl Write for GatedSink {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let _ = self.gate.recv();
        self.sink.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn lines_of_one_namespace_leave_room_in_the_access_log_for_another() {
    let capacities = Capacities { log_lines: 16, ..Capacities::default() };
    let (proxy, address) = two_teams(capacities, pod().await).await;
    let (closed, gate) = mpsc::channel();
    let (sink, mut lines) = tokio::sync::mpsc::unbounded_channel();
    proxy.set_access_log(Some(Box::new(GatedSink { gate, sink: reports::Sink(sink) }))).unwrap();
    for host in std::iter::repeat_n("red.io", 40).chain(["blue.io"]) {
        // The proxy closes the connection after it has logged the request.
        let get = format!("GET / HTTP/1.1|host: {host}|connection: close||");
        raw::read_to_end(&mut raw::open(address, &get).await).await;
    }
    proxy.set_access_log(None).unwrap();
    drop(closed);
    for namespace in std::iter::repeat_n("red", 14).chain(["blue"]) {
        assert_eq!(next_line(&mut lines).await["route"]["namespace"], namespace);
    }
}

#[tokio::test(start_paused = true)]
async fn auth_url_of_one_namespace_does_not_use_the_idle_connections_of_another() {
    let _frozen = raw::freeze_clock();
    let (pod, upstream) = listen().await;
    let ingresses = [("/", ""), ("/red", "auth-url=http://web.blue.svc/")];
    let site = Site::with_pods(&ingresses, vec![upstream]).await;
    // Both Services list the same pod, so they share the state of its endpoint.
    let mut backends = Backends::default();
    for namespace in ["d", "blue"] {
        let service = Backend { namespace: namespace.into(), ..backend("web") };
        backends.insert(&service, Endpoints::new(vec![upstream], false));
    }
    site.proxy.set_backends(backends);
    let mut client = raw::open(site.address, "GET / HTTP/1.1|host: a.io||").await;
    let (mut idle, _) = raw::accept(&pod).await;
    raw::write(&mut idle, OK).await;
    raw::read_message(&mut client).await;
    raw::write(&mut client, "GET /red HTTP/1.1|host: a.io||").await;
    tokio::select! {
        (_, request) = raw::accept(&pod) => assert!(request.contains("/red"), "{request}"),
        request = raw::read_message(&mut idle) => panic!("the idle connection got {request}"),
    }
}
