//! Sends the leader's requests about standby volumes to the nodes, through each node's tunnel.
//! `kontiki_volume_copies::standby::protocol` defines the requests.

use std::time::Duration;

use anyhow::Result;
use http::Method;
use kontiki_base::keyed_semaphore::KeyedSemaphore;
use kontiki_node_client::{Call, Error, NodeClient};
use kontiki_standby_coordinator::TransferError;
use kontiki_volume_copies::Location;
use kontiki_volume_copies::standby::protocol::{MAX_MESSAGE_BYTES, PATH, STREAM_HEADER, Snapshot};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// How many full copies a node receives at a time. Incremental copies never wait.
const MAX_FULL_COPIES: usize = 2;
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The length to which a node's error is cut, because the error may be stored in an annotation.
const MAX_ERROR_CHARS: usize = 500;

pub(super) struct Nodes {
    client: NodeClient,
    full_copies: KeyedSemaphore<String, MAX_FULL_COPIES>,
}

impl Nodes {
    pub(super) fn new(client: NodeClient) -> Self {
        Self { client, full_copies: KeyedSemaphore::default() }
    }

    fn post<'a>(&'a self, node: &'a str, path: &str) -> Call<'a> {
        self.client.request(node, Method::POST, &format!("{PATH}{path}"))
    }

    /// Sends a JSON request to a node. The coordinator sets the time limit.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        node: &str,
        path: &str,
        request: &(impl Serialize + Sync),
    ) -> Result<T> {
        self.post(node, path).json(request).receive(MAX_MESSAGE_BYTES).await.map_err(shorten)
    }

    /// Relays a snapshot from the node of `from` to the node of `to`, without decoding or buffering
    /// it.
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
        let sending = self.post(&from.node, &format!("/{}/send", from.name)).json(&parent);
        let sent = sending.timeout(SNAPSHOT_TIMEOUT).send().await;
        let (mut head, stream) = sent.map_err(shorten).map_err(TransferError::Send)?.into_parts();
        let mut receiving = self.post(&to.node, &format!("/{}/receive", to.name)).body(stream);
        if let Some(description) = head.headers.remove(STREAM_HEADER) {
            receiving = receiving.header(STREAM_HEADER, description);
        }
        let received = receiving.timeout(TRANSFER_TIMEOUT).send().await;
        received.map(drop).map_err(shorten).map_err(TransferError::Receive)
    }
}

fn shorten(mut error: Error) -> anyhow::Error {
    if let Error::Refused { message, .. } = &mut error {
        *message = message.chars().take(MAX_ERROR_CHARS).collect();
    }
    error.into()
}
