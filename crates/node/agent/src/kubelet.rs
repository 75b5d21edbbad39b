//! Serves the HTTP paths of a kubelet that clients reach through the node proxy. Exec and attach, which also belong to a
//! kubelet's port, go through the API instead.

mod disks;
mod drivers;
mod images;
mod logs;
mod metrics;
mod stats;
mod traffic;
mod usage;

use bytes::Bytes;
use futures::{Stream, TryStreamExt as _};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;
use kontiki_base::metrics::METRICS;
use serde_json::json;
pub use usage::Sampler;

use crate::node::Node;

const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";
const HTML: &str = "text/html; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// What is answered.
pub type Answer = Response<UnsyncBoxBody<Bytes, std::io::Error>>;

/// What a request may bring.
pub trait Body:
    hyper::body::Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>>
    + Send
    + 'static
{
}

impl<B> Body for B where
    B: hyper::body::Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>>
        + Send
        + 'static
{
}

/// Answers a request.
pub async fn answer<B: Body>(node: &Node, request: Request<B>) -> Answer {
    let path = request.uri().path().trim_end_matches('/').to_owned();
    if *request.method() == Method::POST && path == "/images" {
        return images::load(node, request).await;
    }
    if *request.method() == Method::POST
        && let Some(call) = path.strip_prefix("/csi/")
    {
        return drivers::call(node, call, request).await;
    }
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return respond(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Method Not Allowed\n");
    }
    if let Some(path) = path.strip_prefix("/logs").filter(|_| node.writes_files) {
        return logs::serve(path).await;
    }
    let (content_type, body) = match path.as_str() {
        "/healthz" | "/healthz/ping" => (TEXT, "ok".to_owned()),
        "/images" => return images::list(node).await,
        "/pods" | "/runningpods" => (JSON, pods(node)),
        "/metrics" => {
            // Without the engine, the agent's own metrics are all the more important.
            let volumes = node.sampler.disks.volumes(node).await.unwrap_or_default();
            let volumes = metrics::volumes(&volumes, node.now_ms());
            (PROMETHEUS, METRICS.render() + &volumes)
        }
        "/stats/summary" | "/metrics/resource" | "/metrics/cadvisor" => {
            let mut usage = node.sampler.take(node).await;
            // Upstream's parameter. The API asks this way, for `kubectl top` and HorizontalPodAutoscalers.
            let is_short = request.uri().query() == Some("only_cpu_and_memory=true");
            if let Ok(usage) = &mut usage
                && !is_short
                && path != "/metrics/resource"
                && let Err(error) = node.sampler.disks.fill(node, usage).await
            {
                tracing::debug!(%error, "the use of disks is not known");
            }
            match usage {
                Ok(usage) => match path.as_str() {
                    "/stats/summary" => (JSON, stats::summary(node, &usage).to_string()),
                    "/metrics/resource" => (PROMETHEUS, metrics::resource(&usage)),
                    _ => (PROMETHEUS, metrics::cadvisor(node, &usage)),
                },
                Err(error) => {
                    return respond(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{error}\n"));
                }
            }
        }
        _ => return respond(StatusCode::NOT_FOUND, TEXT, "404 page not found\n"),
    };
    respond(StatusCode::OK, content_type, body)
}

fn respond(code: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Answer {
    let body = Full::new(body.into()).map_err(|never| match never {});
    with(code, content_type, UnsyncBoxBody::new(body))
}

fn streamed(
    code: StatusCode,
    content_type: &'static str,
    content: impl Stream<Item = std::io::Result<Bytes>> + Send + 'static,
) -> Answer {
    let body = StreamBody::new(content.map_ok(Frame::data));
    with(code, content_type, UnsyncBoxBody::new(body))
}

fn with(
    code: StatusCode,
    content_type: &'static str,
    body: UnsyncBoxBody<Bytes, std::io::Error>,
) -> Answer {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// The assigned pods, with their latest status.
fn pods(node: &Node) -> String {
    let items: Vec<_> = node.pods().into_values().collect();
    let items: Vec<_> = items.iter().map(|pod| &**pod).collect();
    json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items}).to_string()
}
