//! The client with which a control-plane replica calls the HTTP API of a node's agent.
//!
//! It adds what every such call needs: a time limit, a limit on the size of the response, and one
//! error for an agent that is too old to know the request. The API server provides the
//! [`Transport`], which tunnels the request through the connection that the agent keeps open to the
//! control plane.
//!
//! This crate defines no paths or message types. Each feature defines those in its own crate.
//! Errors do not name the node, because callers usually report them under the node's name.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use http::header::{CONTENT_TYPE, HOST};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// How much of an agent's error message is kept.
const MAX_MESSAGE_BYTES: usize = 16 << 10;

pub type TransportError = Box<dyn std::error::Error + Send + Sync>;

/// Delivers one HTTP request to the agent of a node.
pub trait Transport: Send + Sync + 'static {
    fn send<'a>(
        &'a self,
        node: &'a str,
        request: Request<Body>,
    ) -> BoxFuture<'a, Result<Response<Body>, TransportError>>;
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the node's agent is too old for this request. Upgrade it with `kontiki upgrade`.")]
    Unsupported,
    /// The agent has answered with an error.
    #[error("{message}")]
    Refused { status: StatusCode, message: String },
    #[error("the node's agent did not respond within {0:?}")]
    Timeout(Duration),
    #[error(transparent)]
    Transport(TransportError),
    #[error("cannot build the request to the node's agent")]
    InvalidRequest(#[from] http::Error),
    #[error("cannot read the response of the node's agent")]
    Read(#[source] axum::Error),
    #[error("the response of the node's agent is invalid")]
    Decode(#[source] serde_json::Error),
}

#[derive(Clone)]
pub struct NodeClient(Arc<dyn Transport>);

impl NodeClient {
    pub fn new(transport: Arc<dyn Transport>) -> Self {
        Self(transport)
    }

    /// Begins a call. `path` may have a query.
    pub fn request<'a>(&'a self, node: &'a str, method: Method, path: &str) -> Call<'a> {
        Call {
            transport: &*self.0,
            node,
            head: Request::builder().method(method).uri(path).header(HOST, "localhost"),
            body: Body::empty(),
            timeout: None,
            unsupported_status: StatusCode::METHOD_NOT_ALLOWED,
        }
    }
}

/// A request that has not been sent yet.
#[must_use]
pub struct Call<'a> {
    transport: &'a dyn Transport,
    node: &'a str,
    head: http::request::Builder,
    body: Body,
    timeout: Option<Duration>,
    unsupported_status: StatusCode,
}

impl Call<'_> {
    pub fn header(mut self, name: &str, value: HeaderValue) -> Self {
        self.head = self.head.header(name, value);
        self
    }

    pub fn body(self, body: Body) -> Self {
        Self { body, ..self }
    }

    pub fn json(self, value: &impl Serialize) -> Self {
        let json = serde_json::to_vec(value).expect("a request serializes to JSON");
        self.header(CONTENT_TYPE.as_str(), HeaderValue::from_static("application/json"))
            .body(json.into())
    }

    /// Limits the time until `send` or `receive` returns. Leave it out only if the caller has its
    /// own limit, for example one on the progress of a transfer.
    pub fn timeout(self, limit: Duration) -> Self {
        Self { timeout: Some(limit), ..self }
    }

    /// The status with which an older agent answers this request. The default is 405.
    pub fn unsupported_if(self, unsupported_status: StatusCode) -> Self {
        Self { unsupported_status, ..self }
    }

    /// Sends the request, and returns the response if it is successful. The caller can then stream
    /// the body or upgrade the connection.
    pub async fn send(self) -> Result<Response<Body>, Error> {
        within(self.timeout, self.exchange()).await
    }

    /// Decodes a successful response of at most `max_bytes` as JSON.
    pub async fn receive<T: DeserializeOwned>(self, max_bytes: usize) -> Result<T, Error> {
        let json = within(self.timeout, async move {
            to_bytes(self.exchange().await?.into_body(), max_bytes).await.map_err(Error::Read)
        });
        serde_json::from_slice(&json.await?).map_err(Error::Decode)
    }

    async fn exchange(self) -> Result<Response<Body>, Error> {
        let request = self.head.body(self.body)?;
        let response = self.transport.send(self.node, request).await.map_err(Error::Transport)?;
        let status = response.status();
        if status.is_success() || status == StatusCode::SWITCHING_PROTOCOLS {
            Ok(response)
        } else if status == self.unsupported_status {
            Err(Error::Unsupported)
        } else {
            Err(Error::Refused { status, message: error_message(response).await })
        }
    }
}

async fn within<T>(
    limit: Option<Duration>,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    match limit {
        Some(limit) => {
            tokio::time::timeout(limit, call).await.map_err(|_| Error::Timeout(limit))?
        }
        None => call.await,
    }
}

/// The beginning of an error response's text, or its status if it has no text.
async fn error_message(response: Response<Body>) -> String {
    let status = response.status();
    let mut chunks = response.into_body().into_data_stream();
    let mut text = Vec::new();
    while text.len() < MAX_MESSAGE_BYTES
        && let Some(Ok(chunk)) = chunks.next().await
    {
        text.extend_from_slice(&chunk);
    }
    text.truncate(MAX_MESSAGE_BYTES);
    match text.trim_ascii() {
        [] => format!("the node's agent responded with {status}"),
        text => String::from_utf8_lossy(text).into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    /// Answers with the status that the path names, and echoes the body. The node `silent` hangs.
    struct Echo;

    impl Transport for Echo {
        fn send<'a>(
            &'a self,
            node: &'a str,
            request: Request<Body>,
        ) -> BoxFuture<'a, Result<Response<Body>, TransportError>> {
            async move {
                if node == "silent" {
                    std::future::pending::<()>().await;
                }
                let response = Response::builder().status(&request.uri().path()[1..]);
                Ok(response.body(request.into_body())?)
            }
            .boxed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_failure_has_its_own_error() {
        let client = NodeClient::new(Arc::new(Echo));
        let post = |node, path| client.request(node, Method::POST, path);
        assert_eq!(post("a", "/200").json(&7).receive::<u32>(8).await.unwrap(), 7);

        let too_large = post("a", "/200").json(&7777).receive::<u32>(3).await;
        assert!(matches!(too_large, Err(Error::Read(_))));
        assert!(matches!(post("a", "/200").receive::<u32>(8).await, Err(Error::Decode(_))));
        assert!(matches!(post("a", "/405").send().await, Err(Error::Unsupported)));
        let unknown_path = post("a", "/404").unsupported_if(StatusCode::NOT_FOUND).send().await;
        assert!(matches!(unknown_path, Err(Error::Unsupported)));
        let silent = post("silent", "/200").timeout(Duration::from_secs(1)).send().await;
        assert!(matches!(silent, Err(Error::Timeout(_))));
    }

    #[tokio::test]
    async fn refusal_keeps_the_beginning_of_the_message_or_names_the_status() {
        let client = NodeClient::new(Arc::new(Echo));
        let message = async |text: String| {
            let call = client.request("a", Method::POST, "/500").body(text.into());
            call.send().await.unwrap_err().to_string()
        };
        assert_eq!(message("disk full\n".into()).await, "disk full");
        assert_eq!(message("x".repeat(1 << 20)).await.len(), MAX_MESSAGE_BYTES);
        assert!(message(String::new()).await.ends_with("500 Internal Server Error"));
    }
}
