//! A connection to the cluster that moves to another replica when its own stops answering. A
//! release can take minutes, and should outlast the failure of one machine.

use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::Result;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::HeaderName;
use kontiki_client::api::{ApiClient, Transport};
use kontiki_client::https::Response;
use kontiki_client::kubeconfig::KubeconfigArgs;

pub struct Connection {
    kubeconfig: KubeconfigArgs,
    /// `None` after a failure, so that the next request looks for a replica again.
    client: Mutex<Option<ApiClient>>,
}

impl Connection {
    pub async fn open(kubeconfig: &KubeconfigArgs) -> Result<Self> {
        Ok(Self::new(kubeconfig, kubeconfig.api_client().await?))
    }

    /// Starts with a client that the command has already, so that a credential plugin does not have
    /// to run again.
    pub fn new(kubeconfig: &KubeconfigArgs, client: ApiClient) -> Self {
        Self { kubeconfig: kubeconfig.clone(), client: Mutex::new(Some(client)) }
    }

    fn client(&self) -> MutexGuard<'_, Option<ApiClient>> {
        self.client.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Transport for Connection {
    fn request<'a>(
        &'a self,
        method: &'a str,
        path: &'a str,
        headers: &'a [(HeaderName, &'static str)],
        body: Bytes,
    ) -> BoxFuture<'a, Result<Response>> {
        Box::pin(async move {
            let known = self.client().clone();
            let client = match known {
                Some(client) => client,
                None => {
                    let found = self.kubeconfig.api_client().await?;
                    self.client().insert(found).clone()
                }
            };
            let mut attempt = Attempt { connection: self, has_answer: false };
            let response = client.send_with(method, path, headers, body).await;
            // A replica without a leader answers with 503.
            attempt.has_answer = response.as_ref().is_ok_and(|it| it.code != 503);
            response
        })
    }
}

/// Discards the client unless a request was answered. That includes a request which its caller has
/// dropped after a timeout, because a machine that loses power closes no connections.
struct Attempt<'a> {
    connection: &'a Connection,
    has_answer: bool,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if !self.has_answer {
            *self.connection.client() = None;
        }
    }
}
