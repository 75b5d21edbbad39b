//! Tests of the features of HTTPRoutes and GRPCRoutes.

use std::net::IpAddr;

use kontiki_routes::{
    CaBundle, CorsFilter, DeclaredListener, Filter, FixedResponse, Frontend, Header, HeaderFilter,
    ListenerProtocol, Mirror, RedirectFilter,
};

use super::raw::{self, OK};
use super::*;

const GET: &str = "GET / HTTP/1.1|host: a.io||";

/// A proxy with one port of a Gateway, whose dedicated address is 127.0.0.1.
pub struct Gateway {
    pub proxy: Proxy,
    pub address: SocketAddr,
}

impl Gateway {
    pub async fn start(services: &[(&str, SocketAddr)]) -> Self {
        let services = services.iter().map(|(name, pod)| (*name, vec![*pod], false)).collect();
        let (proxy, address, _) = proxy(services).await;
        Self { proxy, address }
    }

    pub fn listener(&self, protocol: ListenerProtocol, host: &str) -> Listener {
        let addresses = vec![self.address.ip()];
        let port = self.address.port();
        Listener::new(Frontend { addresses, port, protocol }, Host::from_gateway(host))
    }

    /// A rule for the Service `web`.
    pub fn rule(&self, protocol: ListenerProtocol, host: &str) -> Rule {
        let listeners = vec![self.listener(protocol, host)];
        Rule { listeners, backends: vec![backend("web")], ..Rule::default() }
    }

    pub fn set_rule(&self, rule: Rule) {
        self.set(vec![rule], Vec::new(), None);
    }

    /// `ca` becomes the bundle `d/ca`.
    pub fn set(&self, rules: Vec<Rule>, listeners: Vec<DeclaredListener>, ca: Option<String>) {
        let ca_bundle = ca.map(|pem| CaBundle { name: "d/ca".into(), pem });
        let routes = Routes { rules, listeners, ca_bundle, ..Routes::default() };
        self.proxy.set_routes(Table::new([("d/Route/r", &routes)]));
    }

    pub async fn ask(&self, text: &str) -> String {
        raw::read_message(&mut raw::open(self.address, text).await).await
    }
}

/// Returns a Gateway, the listener on which the test acts as the pod, and an HTTP rule that has not
/// been installed yet.
async fn site() -> (Gateway, TcpListener, Rule) {
    let (pod, address) = listen().await;
    let gateway = Gateway::start(&[("web", address)]).await;
    let rule = gateway.rule(ListenerProtocol::Http, "");
    (gateway, pod, rule)
}

#[tokio::test]
async fn dedicated_address_gets_only_its_own_rules() {
    let (gateway, _, own) = site().await;
    let answering = |body: &str, listeners| {
        let content_type = "text/plain".to_owned();
        let body = body.to_owned();
        let response = Some(FixedResponse { status: 200, content_type, body });
        Rule { listeners, response, ..Rule::default() }
    };
    let shared = answering("shared", vec![Listener::shared(false, Host::Any)]);
    gateway.set(vec![shared.clone(), answering("own", own.listeners)], Vec::new(), None);
    assert!(gateway.ask(GET).await.ends_with("||own"));
    gateway.set_rule(shared.clone());
    assert!(gateway.ask(GET).await.ends_with("||shared"));
    let addresses: Vec<IpAddr> = vec![gateway.address.ip()];
    let without_listener = Routes { rules: vec![shared], addresses, ..Routes::default() };
    gateway.proxy.set_routes(Table::new([("d/Gateway/g", &without_listener)]));
    assert_eq!(gateway.ask(GET).await, "");
}

#[tokio::test]
async fn plain_connection_does_not_reach_a_port_that_now_has_https() {
    let (gateway, _, mut rule) = site().await;
    rule.filters =
        vec![Filter { request_redirect: Some(RedirectFilter::default()), ..Filter::default() }];
    gateway.set_rule(rule);
    let mut client = raw::open(gateway.address, GET).await;
    let location = format!("location: http://a.io:{}/|", gateway.address.port());
    assert!(raw::read_message(&mut client).await.contains(&location));
    gateway.set_rule(gateway.rule(ListenerProtocol::Https, ""));
    raw::write(&mut client, GET).await;
    assert!(raw::read_message(&mut client).await.starts_with("HTTP/1.1 421"));
}

#[tokio::test]
async fn cors_filter_answers_preflights_and_replaces_the_pods_headers() {
    let (gateway, pod, mut rule) = site().await;
    let cors = CorsFilter {
        allow_origins: vec!["https://*.b.io".into()],
        allow_methods: vec!["*".into()],
        allow_credentials: true,
        ..CorsFilter::default()
    };
    rule.filters = vec![Filter { cors: Some(cors), ..Filter::default() }];
    gateway.set_rule(rule);
    let preflight = "OPTIONS / HTTP/1.1|host: a.io|access-control-request-method: PUT|origin: ";
    let allowed = gateway.ask(&format!("{preflight}https://x.b.io||")).await;
    for line in ["origin: https://x.b.io|", "methods: PUT|", "credentials: true|", "max-age: 5|"] {
        assert!(allowed.contains(line), "{allowed}");
    }
    let refused = gateway.ask(&format!("{preflight}https://c.io||")).await;
    assert!(refused.starts_with("HTTP/1.1 204") && !refused.contains("access-control"));
    let foreign = "GET / HTTP/1.1|host: a.io|origin: https://c.io||";
    let mut client = raw::open(gateway.address, foreign).await;
    let response = "HTTP/1.1 200 OK|access-control-allow-origin: *|content-length: 0||";
    raw::write(&mut raw::accept(&pod).await.0, response).await;
    let response = raw::read_message(&mut client).await;
    assert!(response.starts_with("HTTP/1.1 200") && !response.contains("access-control"));
}

#[tokio::test]
async fn mirrors_get_the_body_and_do_not_hold_up_the_request() {
    let (pod, web) = listen().await;
    let (silent, copy) = listen().await;
    let (_, dead) = listen().await;
    let gateway = Gateway::start(&[("web", web), ("copy", copy), ("dead", dead)]).await;
    let mut rule = gateway.rule(ListenerProtocol::Http, "");
    let mirror = |service: &str| Mirror { backend: backend(service), numerator: 1, denominator: 1 };
    let filter = |service: &str| Filter { mirror: Some(mirror(service)), ..Filter::default() };
    rule.filters = vec![filter("dead"), filter("copy")];
    gateway.set_rule(rule);
    let post = "POST /x HTTP/1.1|host: a.io|content-length: 4||body";
    let mut client = raw::open(gateway.address, post).await;
    let (mut stream, original) = raw::accept(&pod).await;
    raw::write(&mut stream, OK).await;
    assert!(raw::read_message(&mut client).await.ends_with("||ok"));
    assert!(original.ends_with("||body"));
    assert_eq!(raw::accept(&silent).await.1, original);
}

#[tokio::test(start_paused = true)]
async fn timeouts_cover_the_head_and_the_body_of_a_response() {
    let _frozen = raw::freeze_clock();
    for (request_timeout_ms, backend_timeout_ms) in [(Some(500), None), (Some(0), Some(500))] {
        let (gateway, pod, rule) = site().await;
        gateway.set_rule(Rule { request_timeout_ms, backend_timeout_ms, ..rule });
        let mut client = raw::open(gateway.address, GET).await;
        let _silent = raw::accept(&pod).await;
        tokio::time::advance(Duration::from_millis(600)).await;
        assert!(raw::read_message(&mut client).await.starts_with("HTTP/1.1 504"));

        let mut client = raw::open(gateway.address, GET).await;
        let (mut stalled, _) = raw::accept(&pod).await;
        raw::write(&mut stalled, "HTTP/1.1 200 OK|content-length: 9||half").await;
        assert!(raw::read_until(&mut client, "half").await.starts_with("HTTP/1.1 200"));
        tokio::time::advance(Duration::from_millis(600)).await;
        assert_eq!(raw::read_to_end(&mut client).await, "");
    }
}

#[tokio::test]
async fn grpc_calls_reach_pods_over_http2_and_fail_with_grpc_statuses() {
    let gateway = Gateway::start(&[("web", pod().await)]).await;
    let rule = |host| Rule { is_grpc: true, ..gateway.rule(ListenerProtocol::Http, host) };
    let broken = Rule { backends: vec![backend("")], ..rule("broken.io") };
    gateway.set(vec![rule("a.io"), broken], Vec::new(), None);
    let stream = TokioIo::new(TcpStream::connect(gateway.address).await.unwrap());
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    spawn(TaskKind::Connection, connection);
    for (host, expected) in [("a.io", "0"), ("broken.io", "14"), ("other.io", "12")] {
        let call = Request::post(format!("http://{host}/x.Y/Z"))
            .header("content-type", "application/grpc");
        let response = sender.send_request(call.body(Full::<Bytes>::default()).unwrap()).await;
        let (parts, body) = response.unwrap().into_parts();
        let body = body.collect().await.unwrap();
        assert_eq!(parts.status, 200);
        assert_eq!(body.trailers().unwrap_or(&parts.headers)["grpc-status"], expected);
        assert_eq!(body.to_bytes().starts_with(b"HTTP/2.0"), expected == "0");
    }
}

#[tokio::test]
async fn trailers_do_not_bring_back_a_header_that_a_filter_removes() {
    let (gateway, pod, mut rule) = site().await;
    let change = HeaderFilter { remove: vec!["X-User".into()], ..HeaderFilter::default() };
    rule.backends[0].filters =
        vec![Filter { request_header_modifier: Some(change), ..Filter::default() }];
    gateway.set_rule(rule);
    let post = "POST / HTTP/1.1|host: a.io|transfer-encoding: chunked||1|a|0|x-user: root||";
    let _client = raw::open(gateway.address, post).await;
    assert_eq!(raw::read_until(&mut raw::accept(&pod).await.0, "||").await, "1|a|0||");
}

#[tokio::test]
async fn header_filters_do_not_change_the_framing() {
    let header = |name: &str, value: &str| Header { name: name.into(), value: value.into() };
    let framing = vec![header("Content-Length", "1"), header("Transfer-Encoding", "chunked")];
    for change in [
        HeaderFilter { set: framing.clone(), ..HeaderFilter::default() },
        HeaderFilter { add: framing, ..HeaderFilter::default() },
        HeaderFilter { remove: vec!["Content-Length".into()], ..HeaderFilter::default() },
    ] {
        let (gateway, pod, mut rule) = site().await;
        rule.filters = vec![
            Filter { request_header_modifier: Some(change.clone()), ..Filter::default() },
            Filter { response_header_modifier: Some(change), ..Filter::default() },
        ];
        gateway.set_rule(rule);
        let post = "POST / HTTP/1.1|host: a.io|content-length: 2||ok";
        let mut client = raw::open(gateway.address, post).await;
        let (mut stream, request) = raw::accept(&pod).await;
        raw::write(&mut stream, OK).await;
        for message in [request, raw::read_message(&mut client).await] {
            assert!(message.ends_with("||ok") && !message.contains("chunked"), "{message}");
            assert_eq!(message.matches("content-length").count(), 1, "{message}");
        }
    }
}

#[tokio::test]
async fn request_is_served_without_its_mirror_while_too_many_copies_are_under_way() {
    let (mirror_pod, copy) = listen().await;
    let gateway = Gateway::start(&[("web", pod().await), ("copy", copy)]).await;
    let mut rule = gateway.rule(ListenerProtocol::Http, "");
    let mirror = Mirror { backend: backend("copy"), numerator: 1, denominator: 1 };
    rule.filters = vec![Filter { mirror: Some(mirror), ..Filter::default() }];
    gateway.set_rule(rule);
    let all_copies = gateway.proxy.0.mirrors.exhaust();
    assert_eq!(send(gateway.address, request("GET", "a.io", "/skipped"), "").await.0, 200);
    drop(all_copies);
    assert_eq!(send(gateway.address, request("GET", "a.io", "/copied"), "").await.0, 200);
    assert!(raw::accept(&mirror_pod).await.1.starts_with("GET /copied "));
}
