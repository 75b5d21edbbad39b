//! Tests of the graceful shutdown of a port.

use kontiki_routes::ListenerProtocol;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::gateway::Gateway;
use super::http2_streams::{connect_h2c, read_body};
use super::raw::{self, OK};
use super::*;

const GET: &str = "GET / HTTP/1.1|host: web.io||";

/// A port that serves `web.io`.
struct OpenPort {
    proxy: Proxy,
    address: SocketAddr,
    stop: oneshot::Sender<oneshot::Sender<()>>,
    served: JoinHandle<()>,
}

impl OpenPort {
    async fn new(pod: SocketAddr) -> Self {
        let (proxy, ..) = proxy(vec![("web", vec![pod], false)]).await;
        let (listener, address) = listen().await;
        let (stop, stopping) = oneshot::channel::<oneshot::Sender<()>>();
        let shutdown = async move { drop(stopping.await) };
        Self {
            proxy: proxy.clone(),
            address,
            stop,
            served: spawn(TaskKind::Listener, serve(proxy, listener, 80, shutdown)),
        }
    }

    /// Returns once the shutdown has begun.
    async fn shut_down(self) -> JoinHandle<()> {
        let (receipt, has_begun) = oneshot::channel();
        self.stop.send(receipt).unwrap();
        assert!(has_begun.await.is_err());
        self.served
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_fails_no_request_and_waits_for_tunnels() {
    let _frozen = raw::freeze_clock();
    let port = OpenPort::new(pod().await).await;
    let mut busy = raw::open(port.address, GET).await;
    let mut idle = raw::open(port.address, GET).await;
    for client in [&mut busy, &mut idle] {
        assert!(!raw::read_until(client, "|0||").await.contains("connection: close"));
    }
    let upgrade = "GET / HTTP/1.1|host: web.io|connection: upgrade|upgrade: echo||early";
    let mut tunnel = raw::open(port.address, upgrade).await;
    assert!(raw::read_until(&mut tunnel, "||early").await.starts_with("HTTP/1.1 101"));

    let served = port.shut_down().await;
    tokio::time::advance(Duration::from_secs(4)).await;
    raw::write(&mut busy, GET).await;
    let response = raw::read_to_end(&mut busy).await;
    assert!(response.contains("|connection: close|") && response.ends_with("|0||"), "{response}");
    tokio::time::advance(Duration::from_secs(2)).await;
    assert_eq!(raw::read_to_end(&mut idle).await, "");
    drop((busy, idle));

    tokio::time::advance(Duration::from_secs(3600)).await;
    raw::write(&mut tunnel, "late").await;
    assert_eq!(raw::read_until(&mut tunnel, "late").await, "late");
    assert!(!served.is_finished());
    drop(tunnel);
    served.await.unwrap();
}

#[tokio::test]
async fn connections_in_the_kernels_queue_are_served() {
    let (proxy, ..) = proxy(vec![("web", vec![pod().await], false)]).await;
    let (listener, address) = listen().await;
    let mut client = raw::open(address, GET).await;
    let served = spawn(TaskKind::Listener, serve(proxy, listener, 80, std::future::ready(())));
    assert!(raw::read_to_end(&mut client).await.starts_with("HTTP/1.1 200"));
    drop(client);
    served.await.unwrap();
}

#[tokio::test]
async fn http2_client_is_sent_away_and_gets_its_response() {
    let (pod, address) = listen().await;
    let port = OpenPort::new(address).await;
    let mut sender = connect_h2c(port.address).await;
    let request = Request::get("http://web.io/").body(()).unwrap();
    let (response, _) = sender.send_request(request, true).unwrap();
    let (mut pod, _) = raw::accept(&pod).await;
    let served = port.shut_down().await;
    let error = loop {
        match sender.clone().ready().await {
            Ok(_) => tokio::task::yield_now().await,
            Err(error) => break error,
        }
    };
    assert!(error.is_go_away(), "{error}");
    raw::write(&mut pod, OK).await;
    assert_eq!(read_body(response.await.unwrap().into_body()).await, b"ok");
    served.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_tcp_sessions() {
    let _frozen = raw::freeze_clock();
    let (pod, address) = listen().await;
    let port = OpenPort::new(address).await;
    let gateway = Gateway { proxy: port.proxy.clone(), address: port.address };
    gateway.set_rule(gateway.rule(ListenerProtocol::Tcp, ""));
    let mut client = raw::open(port.address, "early").await;
    let (mut server, _) = pod.accept().await.unwrap();
    assert_eq!(raw::read_until(&mut server, "early").await, "early");

    let served = port.shut_down().await;
    tokio::time::advance(Duration::from_secs(600)).await;
    raw::write(&mut client, "query").await;
    assert_eq!(raw::read_until(&mut server, "query").await, "query");
    raw::write(&mut server, "result").await;
    assert_eq!(raw::read_until(&mut client, "result").await, "result");
    assert!(!served.is_finished());
    drop((client, server));
    served.await.unwrap();
}
