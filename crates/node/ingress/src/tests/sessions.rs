//! Tests of TCPRoutes, TLSRoutes and UDPRoutes.

use kontiki_routes::{DeclaredListener, Frontend, ListenerProtocol};
use serde_json::json;
use socket2::{Domain, Socket, Type};
use tokio::net::UdpSocket;

use super::gateway::Gateway;
use super::reports::{access_log, next_line};
use super::tls_settings::server_config;
use super::*;

#[tokio::test]
async fn tcp_connection_is_half_closed_and_logged() {
    let (pod, web) = listen().await;
    let (_, dead) = listen().await;
    let gateway = Gateway::start(&[]).await;
    let mut backends = Backends::default();
    backends.insert(&backend("web"), Endpoints::new(vec![dead, web], false));
    gateway.proxy.set_backends(backends);
    gateway.set_rule(gateway.rule(ListenerProtocol::Tcp, ""));
    let mut lines = access_log(&gateway.proxy);
    for _ in 0..2 {
        let mut client = TcpStream::connect(gateway.address).await.unwrap();
        let (mut server, _) = pod.accept().await.unwrap();
        raw::write(&mut server, "hi").await;
        assert_eq!(raw::read_until(&mut client, "hi").await, "hi", "a server may speak first");
        raw::write(&mut client, "query").await;
        client.shutdown().await.unwrap();
        assert_eq!(raw::read_to_end(&mut server).await, "query");
        raw::write(&mut server, "result").await;
        drop(server);
        assert_eq!(raw::read_to_end(&mut client).await, "result");
        let line = next_line(&mut lines).await;
        let logged = json!([line["protocol"], line["bytes"], line["bytesReceived"], line["route"]]);
        assert_eq!(logged, json!(["TCP", 8, 5, {"kind": "Route", "namespace": "d", "name": "r"}]));
    }
    gateway.proxy.set_backends(Backends::default());
    assert_eq!(gateway.ask("").await, "");
    assert_eq!(next_line(&mut lines).await["cause"], "no_service");
}

#[tokio::test]
async fn server_name_selects_passthrough_or_termination() {
    let (pod, web) = listen().await;
    let gateway = Gateway::start(&[("web", web)]).await;
    let (of_pod, pod_root) = certificate("pass.io");
    let (of_proxy, proxy_root) = certificate("end.io");
    gateway.proxy.set_certificates(BTreeMap::from([("d/s".to_owned(), of_proxy)]));
    let terminating = DeclaredListener {
        listener: gateway.listener(ListenerProtocol::TlsTerminate, "end.io"),
        certificates: vec!["d/s".into()],
        client_validation: None,
    };
    let rules = vec![
        gateway.rule(ListenerProtocol::TlsPassthrough, "pass.io"),
        gateway.rule(ListenerProtocol::TlsTerminate, "end.io"),
    ];
    gateway.set(rules, vec![terminating], None);

    let accept = async { server_config(&of_pod, None).accept(pod.accept().await.unwrap().0).await };
    let (client, server) = tokio::join!(tls(gateway.address, "pass.io", &pod_root), accept);
    let mut client = client.unwrap();
    let mut server = server.unwrap();
    raw::write(&mut client, "secret").await;
    assert_eq!(raw::read_until(&mut server, "secret").await, "secret");

    let mut client = tls(gateway.address, "end.io", &proxy_root).await.unwrap();
    assert_eq!(client.get_ref().1.alpn_protocol(), None);
    raw::write(&mut client, "plain").await;
    assert_eq!(raw::read_until(&mut pod.accept().await.unwrap().0, "plain").await, "plain");

    assert!(tls(gateway.address, "other.io", &proxy_root).await.is_err());
}

/// Serves a UDPRoute at all loopback addresses. Returns the socket of its pod, and its port.
async fn udp_site(proxy: Proxy) -> (UdpSocket, u16) {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
    socket.bind_device(Some(b"lo".as_slice())).unwrap();
    socket.bind(&SocketAddr::from(([0, 0, 0, 0], 0)).into()).unwrap();
    let socket = std::net::UdpSocket::from(socket);
    let port = socket.local_addr().unwrap().port();
    let pod = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut endpoints = Endpoints::new(vec![pod.local_addr().unwrap()], false);
    endpoints.is_udp = true;
    let mut backends = Backends::default();
    backends.insert(&backend("dns"), endpoints);
    proxy.set_backends(backends);
    let frontend = Frontend { addresses: Vec::new(), port, protocol: ListenerProtocol::Udp };
    let listeners = vec![Listener::new(frontend, Host::Any)];
    let rule = Rule { listeners, backends: vec![backend("dns")], ..Rule::default() };
    proxy.set_routes(Table::new([("d/UDPRoute/r", &Routes::new(String::new(), vec![rule]))]));
    let never = Box::pin(std::future::pending());
    spawn(TaskKind::Listener, serve_udp(proxy, socket, never).unwrap());
    (pod, port)
}

#[tokio::test(start_paused = true)]
async fn udp_replies_come_from_the_address_that_the_client_used_until_the_session_is_idle() {
    let _frozen = raw::freeze_clock();
    let proxy = Proxy::default();
    let mut lines = access_log(&proxy);
    let (pod, port) = udp_site(proxy).await;
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let gateway = SocketAddr::from(([127, 0, 0, 7], port));
    let mut buffer = [0; 16];
    let mut sources = Vec::new();
    for _ in 0..2 {
        client.send_to(b"query", gateway).await.unwrap();
        let (length, source) = pod.recv_from(&mut buffer).await.unwrap();
        assert_eq!(&buffer[..length], b"query");
        pod.send_to(b"ok", source).await.unwrap();
        assert_eq!(client.recv_from(&mut buffer).await.unwrap(), (2, gateway));
        sources.push(source);
    }
    assert_eq!(sources[0], sources[1], "both datagrams belong to one session");
    tokio::time::advance(Duration::from_secs(121)).await;
    let line = next_line(&mut lines).await;
    assert_eq!(
        json!([line["protocol"], line["bytes"], line["bytesReceived"]]),
        json!(["UDP", 4, 10])
    );
}

#[tokio::test(start_paused = true)]
async fn one_client_gets_only_its_share_of_the_udp_sessions() {
    let _frozen = raw::freeze_clock();
    let proxy = Proxy(Arc::new(Shared { udp_sessions: UdpSessions::new(8), ..Shared::default() }));
    let mut lines = access_log(&proxy);
    let (pod, port) = udp_site(proxy).await;
    let gateway = SocketAddr::from(([127, 0, 0, 1], port));
    let receive = async || {
        let mut buffer = [0];
        pod.recv_from(&mut buffer).await.unwrap();
        buffer[0]
    };
    let mut admitted = Vec::new();
    for idx in 0..6_u8 {
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.send_to(&[idx], gateway).await.unwrap();
        assert_eq!(receive().await, idx);
        admitted.push(client);
    }
    let refused = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    refused.send_to(&[6], gateway).await.unwrap();
    let other = UdpSocket::bind("127.0.0.2:0").await.unwrap();
    for client in [&other, &admitted[0]] {
        client.send_to(&[7], gateway).await.unwrap();
        assert_eq!(receive().await, 7);
    }
    tokio::time::advance(Duration::from_secs(31)).await;
    for _ in 0..7 {
        assert_eq!(next_line(&mut lines).await["protocol"], "UDP");
    }
    refused.send_to(&[8], gateway).await.unwrap();
    assert_eq!(receive().await, 8, "sessions that end make room");
}
