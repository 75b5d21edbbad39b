//! Sends the requests of `kontiki_volume_copies::standby::protocol` through the nodes' tunnels.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use axum::body::{Body, to_bytes};
use http::header::HOST;
use http::{HeaderValue, Request, Response, StatusCode};
use kontiki_apiserver::ApiServer;
use kontiki_base::keyed_semaphore::KeyedSemaphore;
use kontiki_standby_coordinator::TransferError;
use kontiki_volume_copies::Location;
use kontiki_volume_copies::standby::protocol::{MAX_MESSAGE_BYTES, PATH, STREAM_HEADER, Snapshot};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::timeout;

use crate::local_requests::request_node;

/// How many full copies a node receives at a time. Incremental ones never wait.
const MAX_FULL_COPIES: usize = 2;
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// A node's error may end up in an annotation.
const MAX_ERROR_CHARS: usize = 500;

pub(super) struct Nodes {
    api: ApiServer,
    full_copies: KeyedSemaphore<String, MAX_FULL_COPIES>,
}

impl Nodes {
    pub(super) fn new(api: &ApiServer) -> Self {
        Self { api: api.clone(), full_copies: KeyedSemaphore::default() }
    }

    async fn post(
        &self,
        node: &str,
        path: &str,
        header: Option<HeaderValue>,
        body: Body,
    ) -> Result<Response<Body>> {
        let mut request = Request::post(format!("{PATH}{path}")).header(HOST, "localhost");
        if let Some(header) = header {
            request = request.header(STREAM_HEADER, header);
        }
        let response = request_node(&self.api, node, request.body(body)?).await?;
        match response.status() {
            StatusCode::OK => Ok(response),
            StatusCode::METHOD_NOT_ALLOWED => {
                bail!("its agent is too old; upgrade it with `kontiki upgrade`")
            }
            _ => {
                let text = to_bytes(response.into_body(), MAX_MESSAGE_BYTES).await?;
                bail!(String::from_iter(
                    String::from_utf8_lossy(&text).trim().chars().take(MAX_ERROR_CHARS)
                ))
            }
        }
    }

    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        node: &str,
        path: &str,
        request: &(impl Serialize + Sync),
    ) -> Result<T> {
        let response = self.post(node, path, None, json!(request).to_string().into()).await?;
        Ok(serde_json::from_slice(&to_bytes(response.into_body(), MAX_MESSAGE_BYTES).await?)?)
    }

    /// Passes a stream from one tunnel to the other, without decoding or buffering it.
    pub(super) async fn transfer(
        &self,
        from: &Location,
        to: &Location,
        parent: Option<Snapshot>,
    ) -> Result<(), TransferError> {
        let _permit = match parent {
            Some(_) => None,
            None => Some(self.full_copies.acquire(to.node.clone()).await),
        };
        let send = format!("/{}/send", from.name);
        let receive = format!("/{}/receive", to.name);
        let sending = self.post(&from.node, &send, None, json!(parent).to_string().into());
        let sent = timeout(SNAPSHOT_TIMEOUT, sending).await.context("it took too long").flatten();
        let (mut head, stream) = sent.map_err(TransferError::Send)?.into_parts();
        let receiving = self.post(&to.node, &receive, head.headers.remove(STREAM_HEADER), stream);
        let received = timeout(TRANSFER_TIMEOUT, receiving).await.context("it took too long");
        received.flatten().map(drop).map_err(TransferError::Receive)
    }
}
