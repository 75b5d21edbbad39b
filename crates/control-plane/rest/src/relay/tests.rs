//! A gateway in front of in-process replicas, which it reaches without gRPC.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use axum::body::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use kontiki_apiserver::ApiServer;
use kontiki_apiserver::testing::{self, ADMIN_TOKEN, PLAIN_TOKEN};
use kontiki_apiserver::watch::feed::{Feed, Start};
use kontiki_apiserver::watch::relay::{Client, GatewayContinuesWatch, Io};
use kontiki_base::status::Reason;
use kontiki_base::trace;
use kontiki_scheme::kind::Kind;
use serde_json::{Value, json};
use tokio::sync::watch;
use tower::ServiceExt as _;

use super::*;
use crate::RestOptions;
use crate::handlers::router as rest_router;

mod streams;
mod watches;

const PODS: &str = "/api/v1/namespaces/default/pods";
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
/// The gateway's budget for events, which is much smaller than the replica's.
const HISTORY_BYTES: usize = 1 << 20;

/// Stands in for the replicas of a cluster.
struct FakeReplicas {
    api: ApiServer,
    rest: Router,
    /// While set, no replica is reachable.
    is_down: AtomicBool,
    /// The number of pod feeds that were opened.
    n_feeds: AtomicUsize,
    /// Each change ends all open feeds.
    crashes: watch::Sender<usize>,
}

impl FakeReplicas {
    async fn new() -> Arc<Self> {
        let api = testing::server().await;
        let rest = rest_router(api.clone(), RestOptions::default());
        Self::with(api, rest)
    }

    fn with(api: ApiServer, rest: Router) -> Arc<Self> {
        Arc::new(Self {
            api,
            rest,
            is_down: AtomicBool::new(false),
            n_feeds: AtomicUsize::new(0),
            crashes: watch::Sender::new(0),
        })
    }

    fn reachable(&self) -> Result<(), Status> {
        if self.is_down.load(Ordering::SeqCst) {
            return Err(Status::new(Reason::ServiceUnavailable, "no replica is reachable"));
        }
        Ok(())
    }

    /// Simulates a crash of the replica that serves the feeds.
    fn crash(&self) {
        self.crashes.send_modify(|n| *n += 1);
    }
}

impl Replicas for FakeReplicas {
    fn open(&self, client: Client) -> BoxFuture<'_, Result<Box<dyn Io>, Status>> {
        Box::pin(async move {
            self.reachable()?;
            let (gateway_io, replica_io) = tokio::io::duplex(1024);
            let rest = self.rest.clone();
            let service = hyper::service::service_fn(
                move |mut request: http::Request<hyper::body::Incoming>| {
                    if client.continues_watch {
                        request.extensions_mut().insert(GatewayContinuesWatch);
                    }
                    rest.clone().oneshot(request.map(axum::body::Body::new))
                },
            );
            kontiki_base::task::spawn(kontiki_base::task::TaskKind::Request, async move {
                let server = hyper::server::conn::http1::Builder::new()
                    .keep_alive(false)
                    .serve_connection(TokioIo::new(replica_io), service);
                let _ = server.with_upgrades().await;
            });
            Ok(Box::new(gateway_io) as Box<dyn Io>)
        })
    }

    fn feed(&self, kind: Kind, start: Start) -> BoxFuture<'_, Result<Feed, Status>> {
        Box::pin(async move {
            self.reachable()?;
            if kind.plural() == "pods" {
                self.n_feeds.fetch_add(1, Ordering::SeqCst);
            }
            let feed = self.api.feed(&kind, start).await?;
            let mut crashes = self.crashes.subscribe();
            let crashed = async move { drop(crashes.changed().await) };
            Ok(Feed {
                start_revision: feed.start_revision,
                chunks: feed.chunks.take_until(Box::pin(crashed)).boxed(),
            })
        })
    }
}

struct Gateway {
    replicas: Arc<FakeReplicas>,
    router: Router,
}

impl Gateway {
    async fn new() -> Self {
        Self::with(FakeReplicas::new().await)
    }

    fn with(replicas: Arc<FakeReplicas>) -> Self {
        let router = router(replicas.clone(), HISTORY_BYTES, kontiki_base::limits::WATCHES);
        Self { replicas, router }
    }

    async fn send(&self, request: Request) -> Response {
        self.router.clone().oneshot(request).await.unwrap()
    }

    async fn get(&self, path: &str, accept: &str) -> Response {
        self.send(get(path, accept, ADMIN_TOKEN)).await
    }

    /// Waits until the gateway is connected to a replica.
    async fn ready(&self) {
        while self.get("/readyz", "*/*").await.status() != StatusCode::OK {
            tokio::task::yield_now().await;
        }
    }
}

fn get(path: &str, accept: &str, token: &str) -> Request {
    request("GET", path, accept, token, "")
}

fn request(method: &str, path: &str, accept: &str, token: &str, body: &str) -> Request {
    http::Request::builder()
        .method(method)
        .uri(path)
        .header("accept", accept)
        .header("content-type", "application/json")
        .header("authorization", format!("Bearer {token}"))
        .body(axum::body::Body::from(body.to_owned()))
        .unwrap()
}

async fn bytes(response: Response) -> Bytes {
    response.into_body().collect().await.unwrap().to_bytes()
}

/// Sends the same request through the gateway and directly to the replica.
async fn via_gateway_and_direct(
    gateway: &Gateway,
    make: impl Fn() -> Request,
) -> [(u16, String, Bytes); 2] {
    let direct = gateway.replicas.rest.clone().oneshot(make()).await.unwrap();
    let mut responses = Vec::new();
    for response in [gateway.send(make()).await, direct] {
        let content_type = response
            .headers()
            .get("content-type")
            .map_or("", |value| value.to_str().unwrap())
            .to_owned();
        responses.push((response.status().as_u16(), content_type, bytes(response).await));
    }
    responses.try_into().unwrap()
}

#[tokio::test]
async fn gateway_responses_match_replica_responses() {
    let gateway = Gateway::new().await;
    testing::create(&gateway.replicas.api, "pods", "default", testing::pod("a")).await;
    let patch = r#"{"metadata":{"labels":{"x":"y"}}}"#;
    let pod = &*format!("{PODS}/a");
    let absent = &*format!("{PODS}/absent");
    let page = "/api/v1/pods?limit=1&resourceVersion=0";
    let watch = "/api/v1/pods?watch=1";
    let bad_revision = &*format!("{watch}&resourceVersion=x");
    let bad_match = &*format!("{watch}&resourceVersionMatch=Exact");
    for (method, path, accept, token, body) in [
        ("GET", pod, "*/*", ADMIN_TOKEN, ""),
        ("GET", PODS, "application/yaml", ADMIN_TOKEN, ""),
        ("GET", PODS, TABLE, ADMIN_TOKEN, ""),
        ("GET", PODS, PROTOBUF, ADMIN_TOKEN, ""),
        ("GET", page, "*/*", ADMIN_TOKEN, ""),
        ("GET", "/apis", "*/*", ADMIN_TOKEN, ""),
        ("GET", "/openapi/v3", "*/*", ADMIN_TOKEN, ""),
        ("GET", "/version", "*/*", ADMIN_TOKEN, ""),
        ("GET", absent, "*/*", ADMIN_TOKEN, ""),
        ("GET", "/nonsense", "*/*", ADMIN_TOKEN, ""),
        ("GET", PODS, "*/*", PLAIN_TOKEN, ""),
        ("GET", PODS, "*/*", "unknown", ""),
        ("GET", PODS, "text/html", ADMIN_TOKEN, ""),
        ("POST", PODS, "*/*", ADMIN_TOKEN, "{"),
        ("POST", PODS, PROTOBUF, ADMIN_TOKEN, r#"{"kind":"Pod"}"#),
        ("PATCH", pod, "*/*", ADMIN_TOKEN, patch),
        ("DELETE", absent, "*/*", ADMIN_TOKEN, ""),
        ("PUT", PODS, "*/*", ADMIN_TOKEN, "{}"),
        ("GET", bad_revision, "*/*", ADMIN_TOKEN, ""),
        ("GET", watch, "*/*", PLAIN_TOKEN, ""),
        ("GET", watch, "application/yaml", ADMIN_TOKEN, ""),
        ("GET", bad_match, "*/*", ADMIN_TOKEN, ""),
    ] {
        let [forwarded, direct] =
            via_gateway_and_direct(&gateway, || request(method, path, accept, token, body)).await;
        assert_eq!(forwarded, direct, "{method} {path} {accept}");
    }
    assert_eq!(gateway.replicas.n_feeds.load(Ordering::SeqCst), 0, "no watch was established");
}

#[tokio::test]
async fn writes_are_forwarded_with_the_client_identity() {
    let gateway = Gateway::new().await;
    let pod = testing::pod("b").to_string();
    let created = gateway.send(request("POST", PODS, "*/*", ADMIN_TOKEN, &pod)).await;
    assert_eq!(created.status(), StatusCode::CREATED);
    assert!(created.headers().contains_key("audit-id"));
    let rejected = gateway.send(request("POST", PODS, "*/*", PLAIN_TOKEN, &pod)).await;
    assert_eq!(rejected.status(), StatusCode::FORBIDDEN);
    let mut impersonating = request("GET", PODS, "*/*", ADMIN_TOKEN, "");
    let headers = impersonating.headers_mut();
    headers.insert("impersonate-user", "jane".parse().unwrap());
    assert_eq!(gateway.send(impersonating).await.status(), StatusCode::FORBIDDEN);
    // A client cannot bypass authorization by forging the gateway's header.
    let mut forged = get("/api/v1/pods?watch=1", "*/*", PLAIN_TOKEN);
    let headers = forged.headers_mut();
    headers.insert(crate::encoding::watch::RESUME_FROM, "1".parse().unwrap());
    assert_eq!(gateway.send(forged).await.status(), StatusCode::FORBIDDEN);
}

#[tokio::test]
async fn gateway_without_replicas_returns_503_with_retry_after() {
    let gateway = Gateway::new().await;
    gateway.ready().await;
    gateway.replicas.is_down.store(true, Ordering::SeqCst);
    gateway.replicas.crash();
    let rejected = gateway.get(PODS, "*/*").await;
    assert_eq!(rejected.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(rejected.headers()["retry-after"], "1");
    let status: Value = serde_json::from_slice(&bytes(rejected).await).unwrap();
    assert_eq!(status["reason"], "ServiceUnavailable");
    let in_protobuf = gateway.get(PODS, PROTOBUF).await;
    assert_eq!(in_protobuf.headers()["content-type"], PROTOBUF);
    assert_eq!(gateway.get("/livez", "*/*").await.status(), StatusCode::OK);
    while gateway.get("/readyz", "*/*").await.status() == StatusCode::OK {
        tokio::task::yield_now().await;
    }
    gateway.replicas.is_down.store(false, Ordering::SeqCst);
    gateway.ready().await;
    assert_eq!(gateway.get(PODS, "*/*").await.status(), StatusCode::OK);
}

#[tokio::test]
async fn metrics_are_local_and_need_authorization() {
    let gateway = Gateway::new().await;
    let metrics = gateway.get("/metrics", "*/*").await;
    assert_eq!(metrics.status(), StatusCode::OK);
    let text = bytes(metrics).await;
    assert!(String::from_utf8_lossy(&text).contains("kontiki_gateway_"));
    let rejected = gateway.send(get("/metrics", "*/*", PLAIN_TOKEN)).await;
    assert_eq!(rejected.status(), StatusCode::FORBIDDEN);
    let mut call = get("/kontiki.api.v1.ObjectService/Get", "*/*", ADMIN_TOKEN);
    let headers = call.headers_mut();
    headers.insert(CONTENT_TYPE, "application/grpc".parse().unwrap());
    assert_eq!(gateway.send(call).await.headers()["grpc-status"], "12");
}

#[tokio::test]
async fn replica_span_is_a_child_of_the_gateway_span() {
    let mut spans = kontiki_telemetry::collect_spans().expect("another test set a subscriber");
    let gateway = Gateway::new().await;
    let mut traced = get(PODS, "*/*", ADMIN_TOKEN);
    let client = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let headers = traced.headers_mut();
    headers.insert(trace::HEADER, client.parse().unwrap());
    assert_eq!(gateway.send(traced).await.status(), StatusCode::OK);
    let replica = spans.recv().await.unwrap();
    let outer = spans.recv().await.unwrap();
    assert_eq!(outer.parent_span_id.to_string(), "b7ad6b7169203331");
    assert_eq!(replica.parent_span_id, outer.span_context.span_id());
    assert_eq!(replica.span_context.trace_id(), outer.span_context.trace_id());
}
