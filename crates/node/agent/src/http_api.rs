//! Serves the HTTP paths of a kubelet that clients reach through the node proxy. Exec and attach,
//! which also belong to a kubelet's port, go through the API instead.

mod drivers;
mod images;
mod logs;
mod volume_backups;

use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, TryStreamExt as _};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;
use kontiki_base::metrics::METRICS;
use kontiki_runtime::Runtime;
use serde_json::json;

use crate::cache::ObjectCache;
use crate::node::NodeInfo;
use crate::node_pressure::NodePressure;
pub use crate::stats::StatsSampler;
use crate::stats::{metrics, summary};
use crate::traffic::Traffic;
use crate::volumes::backup::BackupJobs;
use crate::volumes::{VolumeManager, local_path};

const JSON: &str = "application/json";

/// Handles the requests that arrive through the node proxy.
pub struct HttpApi {
    pub node: Arc<NodeInfo>,
    pub runtime: Arc<dyn Runtime>,
    pub cache: Arc<ObjectCache>,
    pub pressure: Arc<NodePressure>,
    pub sampler: Arc<StatsSampler>,
    pub volumes: Arc<VolumeManager>,
    pub backups: Arc<BackupJobs>,
    pub traffic: Arc<Traffic>,
}

impl HttpApi {
    pub async fn handle<B: Body>(&self, request: Request<B>) -> HttpResponse {
        let path = request.uri().path().trim_end_matches('/').to_owned();
        if *request.method() == Method::POST && path == "/images" {
            return images::load(&*self.runtime, request).await;
        }
        if *request.method() == Method::POST
            && let Some(call) = path.strip_prefix("/csi/")
        {
            return drivers::call(&self.volumes, call, request).await;
        }
        if *request.method() == Method::POST && path == kontiki_volume_backup::protocol::PATH {
            return volume_backups::upgrade(&self.backups, request);
        }
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return respond(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Method Not Allowed\n");
        }
        if let Some(path) = path.strip_prefix("/logs").filter(|_| self.node.writes_files) {
            return logs::serve(path, &self.node.data_dir).await;
        }
        let (content_type, body) = match path.as_str() {
            "/healthz" | "/healthz/ping" => (TEXT, "ok".to_owned()),
            "/images" => return images::list(&*self.runtime).await,
            "/volumes" => match local_path::list(&self.node) {
                Ok(directories) => (JSON, directories.to_string()),
                Err(error) => {
                    let message = format!("failed to list the volumes' directories: {error}\n");
                    return respond(StatusCode::INTERNAL_SERVER_ERROR, TEXT, message);
                }
            },
            "/pods" | "/runningpods" => (JSON, self.pods()),
            "/metrics" => {
                // Without the engine, the agent's own metrics are all the more important.
                let volumes = self
                    .sampler
                    .disks
                    .volumes(&*self.runtime, &self.volumes)
                    .await
                    .unwrap_or_default();
                let volumes = metrics::volumes(&volumes, self.node.now_ms());
                let traffic = self.traffic.metrics().await.unwrap_or_default();
                (PROMETHEUS, METRICS.render() + &volumes + &traffic)
            }
            "/stats/summary" | "/metrics/resource" | "/metrics/cadvisor" => {
                let mut usage = self.sampler.take(&self.node, &*self.runtime).await;
                // Upstream's parameter. The API asks this way, for `kubectl top` and
                // HorizontalPodAutoscalers.
                let is_short = request.uri().query() == Some("only_cpu_and_memory=true");
                if let Ok(usage) = &mut usage
                    && !is_short
                    && path != "/metrics/resource"
                    && let Err(error) =
                        self.sampler.disks.fill(&*self.runtime, &self.volumes, usage).await
                {
                    tracing::debug!(%error, "failed to measure disk usage");
                }
                match usage {
                    Ok(usage) => match path.as_str() {
                        "/stats/summary" => {
                            (JSON, summary::summary(&self.node, &self.pressure, &usage).to_string())
                        }
                        "/metrics/resource" => (PROMETHEUS, metrics::resource(&usage)),
                        _ => (PROMETHEUS, metrics::cadvisor(&self.node, &usage)),
                    },
                    Err(error) => {
                        return respond(
                            StatusCode::SERVICE_UNAVAILABLE,
                            TEXT,
                            format!("{error}\n"),
                        );
                    }
                }
            }
            _ => return respond(StatusCode::NOT_FOUND, TEXT, "404 page not found\n"),
        };
        respond(StatusCode::OK, content_type, body)
    }

    fn pods(&self) -> String {
        let items: Vec<_> = self.cache.desired_pods().into_values().collect();
        let items: Vec<_> = items.iter().map(|pod| &**pod).collect();
        json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items}).to_string()
    }
}
const TEXT: &str = "text/plain; charset=utf-8";
const HTML: &str = "text/html; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

pub type HttpResponse = Response<UnsyncBoxBody<Bytes, std::io::Error>>;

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

fn respond(code: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> HttpResponse {
    let body = Full::new(body.into()).map_err(|never| match never {});
    response_with(code, content_type, UnsyncBoxBody::new(body))
}

fn streamed(
    code: StatusCode,
    content_type: &'static str,
    content: impl Stream<Item = std::io::Result<Bytes>> + Send + 'static,
) -> HttpResponse {
    let body = StreamBody::new(content.map_ok(Frame::data));
    response_with(code, content_type, UnsyncBoxBody::new(body))
}

fn response_with(
    code: StatusCode,
    content_type: &'static str,
    body: UnsyncBoxBody<Bytes, std::io::Error>,
) -> HttpResponse {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
