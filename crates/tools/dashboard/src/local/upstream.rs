//! The connection of `kontiki dashboard` to the cluster. It moves to another replica when one
//! fails, and then ends the requests and streams at the old one, so that the page reconnects
//! instead of waiting for a replica that hangs.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::response::Response;
use futures::future::BoxFuture;
use http::StatusCode;
use http::header::{
    ACCEPT, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue,
    RETRY_AFTER, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL,
    SEC_WEBSOCKET_VERSION, UPGRADE, USER_AGENT, WARNING,
};
use http_body_util::BodyExt as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use kontiki_base::status::{Reason, Status};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_client::api::{ApiClient, Transport};
use kontiki_client::config::ClientConfig;
use kontiki_client::error::with_reason;
use kontiki_client::follow::follow_replicas;
use kontiki_client::{grpc, https};
use kontiki_rest::pages;
use parking_lot::Mutex;
use serde_json::Value;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use crate::health;
use crate::respond::{self, to_status};

/// The time limit until a response begins. It is longer than the API server's own.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(70);

/// The only headers that are forwarded. In particular, the page cannot change the kubeconfig's
/// impersonation.
const REQUEST_HEADERS: [HeaderName; 7] = [
    ACCEPT,
    CONTENT_TYPE,
    CONNECTION,
    UPGRADE,
    SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL,
    SEC_WEBSOCKET_VERSION,
];
/// The only headers that are returned, because a response may come from a pod.
const RESPONSE_HEADERS: [HeaderName; 6] = [
    CONTENT_TYPE,
    CONTENT_LENGTH,
    RETRY_AFTER,
    WARNING,
    SEC_WEBSOCKET_ACCEPT,
    SEC_WEBSOCKET_PROTOCOL,
];

/// Clones share the current replica.
#[derive(Clone)]
pub struct Upstream(Arc<Mutex<Arc<Replica>>>);

struct Replica {
    config: ClientConfig,
    api: ApiClient,
    /// Cancelled when another replica takes over.
    replaced: CancellationToken,
}

impl Replica {
    fn new(config: ClientConfig) -> Result<Arc<Self>> {
        Ok(Arc::new(Self {
            api: ApiClient::new(&config)?,
            config,
            replaced: CancellationToken::new(),
        }))
    }

    /// Awaits an exchange with this replica. Its failure means that the cluster is unavailable, not
    /// that the request was bad.
    async fn exchange<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let work = tokio::time::timeout(RESPONSE_TIMEOUT, work);
        let message = match self.replaced.run_until_cancelled(work).await {
            Some(Ok(Ok(value))) => return Ok(value),
            Some(Ok(Err(error))) => format!("{error:#}"),
            Some(Err(_)) | None => format!(
                "{} did not respond. A write may still have happened.",
                self.config.endpoint()
            ),
        };
        Err(with_reason(Reason::ServiceUnavailable, message))
    }

    async fn health(&self) -> Result<Result<Value, Status>> {
        let config = self.config.refreshed().await?;
        let channel = grpc::authorize(grpc::channel(&config).await?, &config)?;
        let call = move |request: http::Request<tonic::body::Body>| {
            let response = channel.clone().oneshot(request);
            async move {
                match response.await {
                    Ok(response) => Ok(response.map(tonic::body::Body::new)),
                    Err(error) => Err(tonic::Status::from_error(Box::new(error))),
                }
            }
        };
        let channel = health::Channel::new(tower::service_fn(call));
        Ok(health::read(channel, config.server.parse()?).await)
    }
}

impl Upstream {
    pub fn new(config: ClientConfig) -> Result<Self> {
        Ok(Self(Arc::new(Mutex::new(Replica::new(config)?))))
    }

    fn current(&self) -> Arc<Replica> {
        self.0.lock().clone()
    }

    /// Switches to another replica whenever the current one stops serving. Never returns.
    pub async fn follow(&self) {
        let switch = |config| match Replica::new(config) {
            Ok(replica) => std::mem::replace(&mut *self.0.lock(), replica).replaced.cancel(),
            // A credential plugin that returns certificates runs again here.
            Err(error) => kontiki_io::output::print_error(
                &error.context("failed to switch to another replica"),
            ),
        };
        let config = self.current().config.clone();
        follow_replicas(config, switch).await;
    }

    pub async fn health(&self) -> Result<Value, Status> {
        let replica = self.current();
        replica.exchange(replica.health()).await.map_err(to_status)?
    }

    /// Passes a request of the page on to the API, and streams the response or the WebSocket.
    pub async fn forward(&self, mut request: Request) -> Result<Response, Status> {
        let browser = request.extensions_mut().remove::<OnUpgrade>();
        let (parts, body) = request.into_parts();
        let mut outgoing = http::Request::new(pages::read_body(&parts.headers, body).await?);
        *outgoing.method_mut() = parts.method;
        *outgoing.uri_mut() =
            parts.uri.path_and_query().cloned().map(Into::into).unwrap_or_default();
        *outgoing.headers_mut() = select(&parts.headers, &REQUEST_HEADERS);
        outgoing.headers_mut().insert(USER_AGENT, HeaderValue::from_static("kontiki-dashboard"));

        let replica = self.current();
        let mut incoming =
            replica.exchange(replica.api.forward(outgoing)).await.map_err(to_status)?;
        let code = incoming.status();
        let mut headers = select(incoming.headers(), &RESPONSE_HEADERS);
        let replaced = replica.replaced.clone();
        let body = match browser {
            Some(browser) if code == StatusCode::SWITCHING_PROTOCOLS => {
                headers.extend(select(incoming.headers(), &[UPGRADE]));
                headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
                let copy = splice(browser, hyper::upgrade::on(&mut incoming));
                spawn(TaskKind::Request, replaced.run_until_cancelled_owned(copy));
                Body::empty()
            }
            _ => until_replaced(Body::new(incoming.into_body()), replaced),
        };
        let mut response = Response::new(body);
        (*response.status_mut(), *response.headers_mut()) = (code, headers);
        Ok(respond::harden(response))
    }
}

impl Transport for Upstream {
    fn request<'a>(
        &'a self,
        method: &'a str,
        path: &'a str,
        headers: &'a [(HeaderName, &'static str)],
        body: Bytes,
    ) -> BoxFuture<'a, Result<https::Response>> {
        Box::pin(async move {
            let replica = self.current();
            replica.exchange(replica.api.request(method, path, headers, body)).await
        })
    }
}

fn select(headers: &HeaderMap, names: &[HeaderName]) -> HeaderMap {
    let selected = headers.iter().filter(|(name, _)| names.contains(name));
    selected.map(|(name, value)| (name.clone(), value.clone())).collect()
}

async fn splice(browser: OnUpgrade, replica: OnUpgrade) {
    if let (Ok(browser), Ok(replica)) = (browser.await, replica.await) {
        let mut browser = TokioIo::new(browser);
        let mut replica = TokioIo::new(replica);
        // The page sees the socket close, whatever the cause.
        let _ = tokio::io::copy_bidirectional(&mut browser, &mut replica).await;
    }
}

/// Ends a body with an error when its replica is replaced, so that the page does not take it for
/// complete.
fn until_replaced(body: Body, replaced: CancellationToken) -> Body {
    let chunks = futures::stream::try_unfold((body, replaced), |(mut body, replaced)| async move {
        let frame = replaced
            .run_until_cancelled(body.frame())
            .await
            .ok_or_else(|| axum::Error::new("the replica stopped serving"))?;
        let data = frame.transpose()?.map(|frame| frame.into_data().unwrap_or_default());
        Ok::<_, axum::Error>(data.map(|data| (data, (body, replaced))))
    });
    Body::from_stream(chunks)
}
