//! An OpenTelemetry collector receives one trace per request, across all processes that handle it.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::{Arc, Mutex};

use axum::routing::post;
use axum::{Json, Router};
use bytes::Bytes;
use http::header::HeaderName;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_base::trace;
use kontiki_client::https::Client;
use kontiki_proto::api::object_service_client::ObjectServiceClient;
use kontiki_proto::api::{CreateRequest, ObjectRef};
use kontiki_tests::{Gateway, KillOnDrop, LocalCluster, eventually, kontiki_binary};
use serde_json::{Value, json};

/// The client's span, which is the root of each trace.
const ROOT: &str = "b7ad6b7169203331";
/// `traceparent` values, one for each route into the cluster.
const REST: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const GRPC: &str = "00-1af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const GATEWAY: &str = "00-2af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const PODS: &str = "/api/v1/namespaces/default/pods";

/// A span, with the attributes of its resource that the test needs.
#[derive(Debug, Clone)]
struct Span {
    trace: String,
    service: String,
    process: String,
    name: String,
    id: String,
    parent: String,
}

type Spans = Arc<Mutex<Vec<Span>>>;

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// Parses the spans of one OTLP export request.
fn parse_spans(message: &Value) -> Vec<Span> {
    let mut found = Vec::new();
    for group in message["resourceSpans"].as_array().unwrap() {
        let attributes = group["resource"]["attributes"].as_array().unwrap();
        let attribute = |key: &str| {
            let entry = attributes.iter().find(|it| it["key"] == key).unwrap();
            let value = entry["value"].as_object().unwrap();
            text(value.values().next().unwrap())
        };
        let scopes = group["scopeSpans"].as_array().unwrap().iter();
        for span in scopes.flat_map(|scope| scope["spans"].as_array().unwrap()) {
            let trace = text(&span["traceId"]);
            let is_ours = [REST, GRPC, GATEWAY].iter().any(|it| it.contains(&trace));
            assert!(is_ours, "unexpected trace: {span}");
            found.push(Span {
                trace,
                service: attribute("service.name"),
                process: attribute("process.pid"),
                name: text(&span["name"]),
                id: text(&span["spanId"]),
                parent: text(&span["parentSpanId"]),
            });
        }
    }
    found
}

/// Starts a collector, and returns its URL and the spans that it receives.
async fn collect() -> (String, Spans) {
    let spans = Spans::default();
    let received = spans.clone();
    let export = move |Json(message): Json<Value>| {
        received.lock().unwrap().extend(parse_spans(&message));
        std::future::ready(Json(json!({})))
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let app = Router::new().route("/v1/traces", post(export));
    spawn(TaskKind::Listener, async move {
        axum::serve(listener, app).await.unwrap();
    });
    (address, spans)
}

fn pod(name: &str) -> Bytes {
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"containers": [{"name": "c", "image": "any"}]},
    });
    Bytes::from(pod.to_string())
}

async fn create_by_rest(client: &Client, name: &str, context: &'static str) {
    let headers = [(HeaderName::from_static(trace::HEADER), context)];
    let mut connection = client.connect().await.unwrap();
    let created = connection.send_with("POST", PODS, &headers, pod(name));
    assert_eq!(created.await.unwrap().code, 201);
}

async fn create_by_grpc(client: &Client, name: &str, context: &'static str) {
    let channel = kontiki_client::grpc::channel(client.config()).await.unwrap();
    let pods = ObjectRef {
        version: "v1".into(),
        resource: "pods".into(),
        namespace: "default".into(),
        ..ObjectRef::default()
    };
    let mut request =
        tonic::Request::new(CreateRequest { r#ref: Some(pods), json: pod(name), options: None });
    let context = tonic::metadata::MetadataValue::from_static(context);
    request.metadata_mut().insert(trace::HEADER, context);
    let mut objects = ObjectServiceClient::new(channel);
    objects.create(request).await.unwrap();
}

/// Whether the spans form one tree that includes each expected (service, name).
fn is_complete(spans: &[Span], expected: &[(&str, &str)]) -> bool {
    let ids: BTreeSet<&str> = spans.iter().map(|span| &*span.id).collect();
    let has_parent = |span: &Span| span.parent == ROOT || ids.contains(&*span.parent);
    let has = |(service, name): &(&str, &str)| {
        let mut spans = spans.iter();
        spans.any(|span| span.service == *service && span.name == *name)
    };
    spans.iter().all(has_parent) && expected.iter().all(has)
}

/// Waits until a trace is complete, and returns its spans.
async fn wait_for_trace(spans: &Spans, context: &str, expected: &[(&str, &str)]) -> Vec<Span> {
    eventually("the trace is complete", || async {
        let mut found = spans.lock().unwrap().clone();
        found.retain(|span| context.contains(&span.trace));
        is_complete(&found, expected).then_some(found)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_creation_is_one_trace_across_gateway_replicas_and_agent() {
    let (collector, spans) = collect().await;
    let environment = ("OTEL_EXPORTER_OTLP_ENDPOINT", collector);
    let cluster = LocalCluster::up_with(3, 0, vec![environment.clone()], &[]);
    let gateway = Gateway::join(&cluster).await;
    let node = Command::new(kontiki_binary())
        .args(["agent", "--hollow", "1", "--node-name", "hollow"])
        .env("KUBECONFIG", cluster.kubeconfig())
        .envs([environment])
        .spawn();
    let _node = KillOnDrop(node.unwrap());

    let leader = cluster.leader().await;
    let follower = cluster.client_for(leader % 3 + 1);
    create_by_rest(&follower, "by-rest", REST).await;
    create_by_grpc(&follower, "by-grpc", GRPC).await;
    create_by_rest(&gateway.client(), "by-gateway", GATEWAY).await;

    let expected = [
        ("kontiki-server", "request"),
        ("kontiki-server", "propose"),
        ("kontiki-agent", "pod steps"),
        ("kontiki-server", "forward"),
        ("kontiki-server", "peer request"),
    ];
    for context in [REST, GRPC] {
        let found = wait_for_trace(&spans, context, &expected).await;
        let processes: BTreeSet<&str> = found.iter().map(|span| &*span.process).collect();
        assert_eq!(processes.len(), 3, "follower, leader, node: {found:#?}");
    }
    // The gateway may have called the leader, in which case nothing is forwarded.
    let expected = [&expected[..3], &[("kontiki-gateway", "request")]].concat();
    wait_for_trace(&spans, GATEWAY, &expected).await;
}
