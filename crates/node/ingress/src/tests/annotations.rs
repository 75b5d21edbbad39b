//! Sends requests through a proxy whose routes come from annotated Ingresses.

use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kontiki_routes::ingress::{Claim, Resolver, translate};
use serde_json::{Value, json};
use tokio_rustls::TlsAcceptor;

use super::*;

/// `ann:pw`, encoded for basic authentication.
const ANN: &str = "Basic YW5uOnB3";

/// Every Secret has the user `ann`.
struct Secrets;

impl Resolver for Secrets {
    fn ingress_class(&self, _: &str) -> Option<Arc<IngressClass>> {
        None
    }

    fn secret(&self, _: &str, _: &str) -> Option<Arc<Secret>> {
        let secret = json!({"data": {"auth": "YW5uOntQTEFJTn1wdw=="}});
        serde_json::from_value(secret).ok().map(Arc::new)
    }

    fn service(&self, _: &str, _: &str) -> Option<Arc<Service>> {
        None
    }
}

/// Returns the request's headers as `seen-NAME`, and its URI as the body. `/auth` admits requests
/// with the cookie `session`, `/silent` never answers, and `/stall` never ends its answer.
async fn mirror(
    request: Request<Incoming>,
    address: SocketAddr,
) -> Result<Response<http_body_util::combinators::BoxBody<Bytes, Infallible>>, hyper::Error> {
    let (parts, body) = request.into_parts();
    body.collect().await?;
    let mut response = Response::builder().header("pod", address.to_string());
    for (name, value) in &parts.headers {
        response = response.header(format!("seen-{name}"), value);
    }
    let mut body = Full::from(format!("{:?} {}", parts.version, parts.uri)).boxed();
    match parts.uri.path() {
        "/auth" if parts.headers.get("cookie").is_some_and(|it| it == "session") => {
            response = response.header("x-user", &parts.headers["x-original-url"]);
            response = response.header("set-cookie", "renewed");
        }
        "/auth" => response = response.status(401),
        "/silent" => std::future::pending().await,
        "/stall" => body = BodyExt::boxed(StreamBody::new(futures::stream::pending())),
        _ => {}
    }
    Ok(response.body(body).unwrap())
}

async fn mirror_pod(acceptor: Option<TlsAcceptor>) -> SocketAddr {
    let (listener, address) = listen().await;
    spawn(TaskKind::Listener, async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let acceptor = acceptor.clone();
            spawn(TaskKind::Connection, async move {
                let service = hyper::service::service_fn(move |request| mirror(request, address));
                let builder = Builder::new(TokioExecutor::new());
                let _ = match acceptor {
                    Some(acceptor) => {
                        let stream = TokioIo::new(acceptor.accept(stream).await.unwrap());
                        builder.serve_connection(stream, service).await
                    }
                    None => builder.serve_connection(TokioIo::new(stream), service).await,
                };
            });
        }
    });
    address
}

pub struct Site {
    pub proxy: Proxy,
    pub address: SocketAddr,
}

impl Site {
    /// Serves `a.io` from two pods, with one Ingress for each path. Annotations are `NAME=VALUE`,
    /// separated by spaces. A name without a domain is one of ingress-nginx.
    async fn new(ingresses: &[(&str, &str)]) -> Self {
        let pods = vec![mirror_pod(None).await, mirror_pod(None).await];
        Self::with_pods(ingresses, pods).await
    }

    pub async fn with_pods(ingresses: &[(&str, &str)], pods: Vec<SocketAddr>) -> Self {
        let (proxy, address, _) = proxy(vec![("web", pods, false)]).await;
        let routes = ingresses.iter().map(|(path, annotations)| {
            let pairs = annotations.split(' ').filter_map(|pair| pair.split_once('='));
            let pairs = pairs.map(|(name, value)| {
                let prefix = if name.contains('/') { "" } else { "nginx.ingress.kubernetes.io/" };
                (format!("{prefix}{name}"), value.into())
            });
            let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
            let paths = json!([{"path": path, "pathType": "Prefix", "backend": backend}]);
            let ingress = json!({
                "metadata": {"name": path, "namespace": "d", "annotations": Value::Object(pairs.collect())},
                "spec": {"ingressClassName": "nginx", "rules": [{"host": "a.io", "http": {"paths": paths}}]},
            });
            let ingress: Ingress = serde_json::from_value(ingress).unwrap();
            // Through JSON, as on the way to a node.
            let routes = translate(&ingress, Claim::Adopted, &Secrets).routes;
            serde_json::from_value(json!(routes)).unwrap()
        });
        let routes: Vec<Routes> = routes.collect();
        proxy.set_routes(Table::new(ingresses.iter().map(|it| it.0).zip(&routes)));
        Self { proxy, address }
    }

    async fn call(&self, request: http::request::Builder) -> Response<Incoming> {
        let request = request.body(Full::default()).unwrap();
        connect(self.address).await.send_request(request).await.unwrap()
    }

    async fn get(&self, path: &str, headers: &[(&str, &str)]) -> Response<Incoming> {
        let add = |request: http::request::Builder, (name, value): &(&str, &str)| {
            request.header(*name, *value)
        };
        self.call(headers.iter().fold(request("GET", "a.io", path), add)).await
    }

    /// The status and the body.
    async fn text(&self, path: &str) -> String {
        let (status, text) = send(self.address, request("GET", "a.io", path), "").await;
        format!("{status} {text}")
    }
}

/// The status and some headers, with `-` for a missing one.
fn summary(response: &Response<Incoming>, names: &[&str]) -> String {
    let value = |name: &&str| response.headers().get(*name).map_or("-", |it| it.to_str().unwrap());
    let values: Vec<&str> = names.iter().map(value).collect();
    format!("{} {}", response.status().as_u16(), values.join(" "))
}

#[tokio::test]
async fn paths_and_hosts_are_rewritten() {
    let site = Site::new(&[
        (
            "/app(/|$)(.*)",
            "rewrite-target=/$2 upstream-vhost=$service_name.in x-forwarded-prefix=/app",
        ),
        ("/files(.*)", "rewrite-target=/public/$1"),
        ("/find/(.*)", "rewrite-target=/search?q=$1"),
    ])
    .await;
    for (path, expected) in [
        ("/app", "/"),
        ("/APP//a%20b%3F?x=1", "/a%20b%3F?x=1"),
        ("/find/a&b?x", "/search?q=a%26b&x"),
    ] {
        assert_eq!(site.text(path).await, format!("200 HTTP/1.1 {expected}"));
    }
    assert_eq!(site.text("/app/./a").await, "200 HTTP/1.1 /a");
    assert!(site.text("/files../admin").await.starts_with("400"));
    let response = site.get("/app/x", &[]).await;
    assert_eq!(summary(&response, &["seen-host", "seen-x-forwarded-prefix"]), "200 web.in /app");
}

#[tokio::test]
async fn redirects_have_the_codes_of_ingress_nginx() {
    let site = Site::new(&[
        ("/app", "app-root=/app from-to-www-redirect=true"),
        ("/old", "permanent-redirect=https://b.io$request_uri"),
        ("/soon", "temporal-redirect=https://b.io/"),
        ("/m/(.*)", "use-regex=true permanent-redirect=https://b.io/$1"),
        ("/forced", "force-ssl-redirect=true"),
        ("/plain", "ssl-redirect=false"),
        ("/.well-known/acme-challenge/x", "auth-type=basic auth-secret=users"),
    ])
    .await;
    let location =
        async |host, path| summary(&site.call(request("GET", host, path)).await, &["location"]);
    assert_eq!(location("a.io", "/").await, "302 http://a.io/app");
    assert_eq!(location("www.a.io", "/x?y").await, "308 http://a.io/x?y");
    assert_eq!(location("a.io", "/old?y").await, "301 https://b.io/old?y");
    assert_eq!(location("a.io", "/soon").await, "302 https://b.io/");
    assert_eq!(location("a.io", "/m/x/y").await, "301 https://b.io/x/y");
    assert_eq!(location("a.io:80", "/forced").await, "308 https://a.io/forced");
    assert_eq!(location("a.io", "/app").await, "200 -");
    site.proxy.set_certificates(BTreeMap::from([("d/s".to_owned(), certificate("a.io").0)]));
    assert_eq!(location("a.io", "/app").await, "308 https://a.io/app");
    assert_eq!(location("a.io", "/plain").await, "200 -");
    assert_eq!(location("a.io", "/.well-known/acme-challenge/x").await, "200 -");
}

#[tokio::test]
async fn passwords_and_source_ranges_are_enforced() {
    let site = Site::new(&[
        ("/", ""),
        ("/admin", "auth-type=basic auth-secret=users auth-realm=\"Staff\""),
        ("/office", "whitelist-source-range=192.0.2.0/24"),
        ("/local", "allowlist-source-range=192.0.2.0/24,127.0.0.1"),
        ("/denied", "allowlist-source-range=127.0.0.0/8 denylist-source-range=127.0.0.1"),
        ("/all", "allowlist-source-range=192.0.2.1 auth-type=basic auth-secret=users"),
        ("/any", "allowlist-source-range=192.0.2.1 auth-type=basic auth-secret=users satisfy=any"),
        ("/closed", "server-snippet=x"),
    ])
    .await;
    for (path, authorization, expected) in [
        ("/admin", "", 401),
        ("/admin", ANN, 200),
        ("/admin", "Basic YW5uOnB4", 401),
        ("//%61dmin", "", 401),
        ("/Admin;x", "", 401),
        ("/./admin", "", 401),
        ("/x/../admin", "", 401),
        ("/x/%2e%2e/Admin", "", 401),
        ("/Admin;x", ANN, 200),
        ("/office", "", 403),
        ("/local", "", 200),
        ("/denied", "", 403),
        ("/all", ANN, 403),
        ("/any", "", 401),
        ("/any", ANN, 200),
        ("/closed", "", 503),
        ("/CLOSED", "", 503),
    ] {
        let headers = [("authorization", authorization), ("x-forwarded-for", "192.0.2.1")];
        assert_eq!(site.get(path, &headers).await.status(), expected, "{path} {authorization}");
    }
    assert_eq!(site.text("/admin/../x").await, "200 HTTP/1.1 /x", "the pod must not see /admin");
    let challenge = site.get("/admin", &[]).await;
    assert_eq!(challenge.headers()["www-authenticate"], r#"Basic realm="\"Staff\"""#);
    let admitted = site.get("/admin", &[("authorization", ANN)]).await;
    assert_eq!(summary(&admitted, &["seen-authorization"]), "200 -");
}

#[tokio::test]
async fn an_external_service_admits_requests() {
    let own_pod = format!("auth-url=http://127.0.0.1:{}/", mirror_pod(None).await.port());
    let site = Site::new(&[
        ("/auth", ""),
        ("/a", "auth-url=http://web.d.svc.cluster.local/auth auth-response-headers=X-User,X-Role"),
        ("/b", "auth-url=https://$host/auth auth-signin=https://$host/start"),
        ("/loop", "auth-url=http://$host/loop"),
        ("/gone", "auth-url=http://gone.d.svc/auth"),
        ("/node", own_pod.as_str()),
        // Only the resolver turns this name into a loopback address.
        ("/name", own_pod.replace("127.0.0.1", "127.1").as_str()),
    ])
    .await;
    let forged =
        [("cookie", "session"), ("x-role", "root"), ("x_user", "root"), ("x-original-url", "/")];
    let names = ["seen-x-user", "seen-x-role", "seen-x_user", "set-cookie"];
    assert_eq!(
        summary(&site.get("/a?q", &forged).await, &names),
        "200 http://a.io/a?q - - renewed"
    );
    assert_eq!(site.get("/a", &[]).await.status(), 401);
    assert_eq!(site.get("/b", &forged).await.status(), 200);
    assert_eq!(
        summary(&site.get("/b?q=1", &[]).await, &["location"]),
        "302 https://a.io/start?rd=http://a.io%2Fb%3Fq%3D1"
    );
    for (path, expected) in [("/loop", 500), ("/gone", 500), ("/node", 503), ("/name", 500)] {
        assert_eq!(site.get(path, &forged).await.status(), expected, "{path}");
    }
}

#[tokio::test]
async fn cors_preflights_need_no_credentials() {
    let cors =
        "enable-cors=true cors-allow-origin=https://*.b.io auth-type=basic auth-secret=users";
    let site = Site::new(&[("/", cors)]).await;
    for (method, origin, expected) in [
        ("OPTIONS", "https://x.b.io", "204 https://x.b.io true"),
        ("GET", "https://x.b.io", "401 https://x.b.io true"),
        ("OPTIONS", "https://x.y.b.io", "401 - -"),
        ("OPTIONS", "https://x.b.io.c.io", "401 - -"),
    ] {
        let response = site.call(request(method, "a.io", "/").header("origin", origin)).await;
        let names = ["access-control-allow-origin", "access-control-allow-credentials"];
        assert_eq!(summary(&response, &names), expected);
    }
}

#[tokio::test]
async fn a_cookie_keeps_a_client_with_its_pod() {
    let site = Site::new(&[(
        "/shop",
        "affinity=cookie session-cookie-name=route session-cookie-max-age=60",
    )])
    .await;
    let first = site.get("/shop", &[("cookie", "route=0")]).await;
    let (cookie, attributes) =
        first.headers()["set-cookie"].to_str().unwrap().split_once("; ").unwrap();
    assert_eq!(attributes, "Max-Age=60; Path=/shop; HttpOnly");
    for _ in 0..4 {
        let next = site.get("/shop", &[("cookie", &format!("a=b; {cookie}"))]).await;
        assert_eq!(summary(&next, &["pod", "set-cookie"]), summary(&first, &["pod", "none"]));
    }
}

#[tokio::test]
async fn bodies_and_requests_in_flight_are_limited() {
    let site = Site::new(&[("/small", "proxy-body-size=4"), ("/", "limit-connections=1")]).await;
    for (body, expected) in [("1234", 200), ("12345", 413)] {
        let sized = request("PUT", "a.io", "/small");
        assert_eq!(send(site.address, sized, body).await.0, expected);
        let chunked = request("PUT", "a.io", "/small").header("transfer-encoding", "chunked");
        assert_eq!(send(site.address, chunked, body).await.0, expected);
    }
    let mut sender = connect(site.address).await;
    let stalled = request("GET", "a.io", "/stall").body(Full::default()).unwrap();
    let stalled = sender.send_request(stalled).await.unwrap();
    assert_eq!(stalled.status(), 200);
    assert_eq!(site.get("/", &[]).await.status(), 503);
}

#[tokio::test]
async fn pods_are_reached_over_tls_and_grpc() {
    let config = tls_settings::server_config(&certificate("pod.io").0, None);
    let pod = mirror_pod(Some(config)).await;
    let ingresses = [("/a", "backend-protocol=HTTPS"), ("/b", "backend-protocol=GRPCS")];
    let site = Site::with_pods(&ingresses, vec![pod]).await;
    assert_eq!(site.text("/a").await, "200 HTTP/1.1 /a");
    assert_eq!(site.text("/b").await, "200 HTTP/2.0 https://a.io/b");
    let site = Site::new(&[("/", "backend-protocol=grpc")]).await;
    assert_eq!(site.text("/c").await, "200 HTTP/2.0 http://a.io/c");
}

#[tokio::test]
async fn a_silent_pod_times_out() {
    let site = Site::new(&[("/", "proxy-read-timeout=1")]).await;
    assert_eq!(site.get("/silent", &[]).await.status(), 504);
    // On a very slow machine, the time-out may strike before the headers.
    let stalled = site.get("/stall", &[]).await;
    assert!(stalled.status() == 504 || stalled.into_body().collect().await.is_err());
}

#[tokio::test]
async fn a_silent_tunnel_is_closed() {
    let site = Site::with_pods(&[("/", "proxy-read-timeout=1")], vec![pod().await]).await;
    let headers = [("connection", "upgrade"), ("upgrade", "echo")];
    let response = loop {
        // On a very slow machine, the time-out may strike before the upgrade.
        let response = site.get("/", &headers).await;
        if response.status() != StatusCode::GATEWAY_TIMEOUT {
            break response;
        }
    };
    let mut stream = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn unbuffered_body_streams_and_keeps_its_trailers_unless_access_is_restricted() {
    for (restriction, end) in
        [("", "0|x-user: root||"), ("auth-type=basic auth-secret=users", "0||")]
    {
        let (pod, address) = listen().await;
        let annotations = format!("proxy-request-buffering=off {restriction}");
        let site = Site::with_pods(&[("/", annotations.as_str())], vec![address]).await;
        let headers = format!("host: a.io|authorization: {ANN}|transfer-encoding: chunked");
        let mut client = raw::open(site.address, &format!("POST / HTTP/1.1|{headers}||1|a|")).await;
        let (mut pod, head) = raw::accept(&pod).await;
        assert!(head.ends_with(": chunked||"), "{head}");
        assert_eq!(raw::read_until(&mut pod, "a|").await, "1|a|");
        raw::write(&mut client, "0|x-user: root||").await;
        assert_eq!(raw::read_until(&mut pod, "||").await, end);
    }
}

#[tokio::test]
async fn maintenance_page_is_shown_on_request_and_without_pods() {
    let page = "kontiki.io/maintenance-page=<p>soon kontiki.io/maintenance-retry-after=60";
    let on = format!("{page} kontiki.io/maintenance=true");
    let challenge = "/.well-known/acme-challenge/a";
    let plain = "kontiki.io/maintenance=true";
    let site =
        Site::new(&[("/on", &on), ("/off", page), ("/plain", plain), (challenge, &on)]).await;
    let headers = ["retry-after", "content-type", "cache-control"];
    let response = site.get("/on", &[]).await;
    assert_eq!(summary(&response, &headers), "503 60 text/html; charset=utf-8 no-store");
    assert_eq!(site.text("/on").await, "503 <p>soon");
    assert!(site.text("/plain").await.starts_with("503 <!DOCTYPE html>"));
    for path in ["/off", challenge] {
        assert_eq!(site.text(path).await, format!("200 HTTP/1.1 {path}"));
    }

    let site = Site::with_pods(&[("/off", page), ("/none", "")], Vec::new()).await;
    assert_eq!(site.text("/off").await, "503 <p>soon");
    assert_eq!(site.text("/none").await, "503 the Service has no ready endpoints\n");
}
