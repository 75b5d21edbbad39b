//! The gateway's side of the protocol with the replicas: a gRPC client that authenticates with the
//! gateway's certificate.
//!
//! It sticks to one replica, and fails over to the next when that one stops serving. Only the
//! opening of a stream is retried, because a request that has been sent may have been executed.

mod pool;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _};
use kontiki_apiserver::watch::feed::{Feed, Start};
use kontiki_apiserver::watch::relay::{Client, Io, Replicas};
use kontiki_base::backoff::Backoff;
use kontiki_base::limits::{GATEWAY_STREAM_BYTES, RPC_MESSAGE_BYTES};
use kontiki_base::metrics::METRICS;
use kontiki_base::random::SystemRandom;
use kontiki_base::status::{Reason, Status};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_failover::{Connection, ReplicaPicker};
use kontiki_proto::api as proto;
use kontiki_proto::api::forward_request::Content;
use kontiki_proto::api::gateway_service_client::GatewayServiceClient;
use kontiki_scheme::kind::Kind;
use parking_lot::Mutex;
pub use pool::Identity;
use pool::{ConnectionPool, Failure, Leased};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::transport::Channel;

use crate::error::from_tonic;
use crate::{feed, pipe};

/// The time limit for opening a stream, including the connection. It exceeds the time that a
/// replica waits for a revision.
const OPEN_TIMEOUT: Duration = Duration::from_secs(4);
/// After this long without a serving replica, the gateway drains its clients so that they connect
/// elsewhere.
const UNAVAILABLE_AFTER: Duration = Duration::from_secs(3);
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// How often a replica that does not support `ReplicaService` is asked again: it may have been
/// upgraded.
const RECHECK_PERIOD: Duration = Duration::from_secs(10);

/// A gateway's client for the replicas of a cluster.
pub struct RemoteReplicas {
    picker: Arc<ReplicaPicker>,
    /// The connections for requests, by `host:port`.
    pools: Mutex<HashMap<String, Arc<ConnectionPool>>>,
    identity: Arc<ArcSwap<Identity>>,
}

impl RemoteReplicas {
    pub fn new(picker: Arc<ReplicaPicker>, identity: Identity) -> Self {
        Self {
            picker,
            pools: Mutex::default(),
            identity: Arc::new(ArcSwap::from_pointee(identity)),
        }
    }

    /// Adds the endpoints from a certificate renewal. They are the only source if the replicas do
    /// not support `ReplicaService`.
    pub fn learn_endpoints(&self, endpoints: &[String]) {
        self.picker.set_members(endpoints);
    }

    /// Replaces the client certificate and the trusted CAs for new connections.
    pub fn set_identity(&self, identity: Identity) {
        if **self.identity.load() == identity {
            return;
        }
        self.identity.store(Arc::new(identity));
        self.pools.lock().clear();
    }

    /// Follows a serving replica, which thereby becomes the first choice for requests, and sets
    /// `unavailable` while there is none. Runs until aborted.
    pub async fn follow(self: Arc<Self>, unavailable: watch::Sender<bool>) {
        loop {
            let mut connecting = std::pin::pin!(self.connect());
            let mut connection = match timeout(UNAVAILABLE_AFTER, &mut connecting).await {
                Ok(connection) => connection,
                Err(_) => {
                    unavailable.send_replace(true);
                    connecting.await
                }
            };
            unavailable.send_replace(false);
            // A pooled channel would reconnect by itself, without verifying that the address still
            // belongs to this cluster.
            let endpoint = connection.endpoint.clone();
            self.pools.lock().retain(|pooled, _| *pooled == endpoint);
            if connection.replicas().is_none() {
                sleep(RECHECK_PERIOD).await;
                continue;
            }
            let failure = self.picker.follow(&mut connection).await;
            tracing::warn!(replica = endpoint, "failing over to another replica: {failure}");
            self.pools.lock().remove(&endpoint);
        }
    }

    async fn connect(&self) -> Connection {
        let mut backoff = RECONNECT;
        loop {
            let dial = |endpoint| pool::dial(endpoint, self.identity.load_full());
            match self.picker.connect(dial).await {
                Ok(connection) => return connection,
                Err(error) => tracing::warn!("{error}"),
            }
            sleep(backoff.next_delay(&SystemRandom)).await;
        }
    }

    fn pool(&self, endpoint: &str) -> Arc<ConnectionPool> {
        let mut pools = self.pools.lock();
        let pool = pools.entry(endpoint.to_owned()).or_insert_with(|| {
            let identity = self.identity.clone();
            let picker = self.picker.clone();
            Arc::new(ConnectionPool::new(endpoint.to_owned(), identity, picker))
        });
        Arc::clone(pool)
    }

    /// Requests a new certificate, or only the current CAs if the CSR is empty.
    pub async fn renew_certificate(
        &self,
        request: proto::RenewCertificateRequest,
    ) -> Result<proto::RenewCertificateResponse, Status> {
        let renewed = self
            .call_with_failover(|mut client| {
                let request = request.clone();
                Box::pin(async move { client.renew_certificate(request).await })
            })
            .await?;
        Ok(renewed.inner.into_inner())
    }

    /// Calls the preferred replica, and the others in turn if it is unreachable.
    async fn call_with_failover<T>(
        &self,
        call: impl Fn(
            GatewayServiceClient<Channel>,
        ) -> BoxFuture<'static, Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<Leased<tonic::Response<T>>, Status> {
        let mut last_error = no_replica();
        for (attempt, endpoint) in self.picker.candidates().iter().enumerate() {
            let replica = self.pool(endpoint);
            let outcome = timeout(OPEN_TIMEOUT, call_replica(&replica, &call)).await;
            let timed_out = |_| Failure::Unreachable(format!("timed out after {OPEN_TIMEOUT:?}"));
            match outcome.map_err(timed_out).flatten() {
                Ok(response) => {
                    if attempt > 0 {
                        self.picker.prefer(endpoint);
                    }
                    return Ok(response);
                }
                Err(Failure::Rejected(status)) if status.reason == Reason::Forbidden => {
                    tracing::error!(replica = replica.endpoint, %status, "the replica rejected this gateway's certificate");
                    return Err(gateway_rejected());
                }
                Err(Failure::Rejected(status)) => return Err(status),
                Err(Failure::Unreachable(error)) => {
                    METRICS.gateway_unreachable_total.inc();
                    tracing::warn!(replica = replica.endpoint, error, "failed to reach a replica");
                    self.picker.report_failure(endpoint);
                    self.pools.lock().remove(endpoint);
                    last_error = no_replica();
                }
                Err(Failure::Full) => last_error = overloaded(),
            }
        }
        Err(last_error)
    }
}

async fn call_replica<T>(
    replica: &ConnectionPool,
    call: impl Fn(
        GatewayServiceClient<Channel>,
    ) -> BoxFuture<'static, Result<tonic::Response<T>, tonic::Status>>,
) -> Result<Leased<tonic::Response<T>>, Failure> {
    let lease = replica.lease().await?;
    let client = GatewayServiceClient::new(lease.channel.clone())
        .max_decoding_message_size(RPC_MESSAGE_BYTES)
        .max_encoding_message_size(RPC_MESSAGE_BYTES);
    match call(client).await {
        Ok(inner) => Ok(Leased { inner, lease }),
        Err(status) if is_unreachable(&status) => Err(Failure::Unreachable(status.to_string())),
        Err(status) => Err(Failure::Rejected(from_tonic(&status))),
    }
}

/// Whether an error means that the replica is down or cannot serve now. Errors from its handlers
/// carry details.
fn is_unreachable(status: &tonic::Status) -> bool {
    match status.code() {
        Code::Unavailable => true,
        Code::Unknown | Code::Cancelled | Code::Internal => status.details().is_empty(),
        _ => false,
    }
}

fn no_replica() -> Status {
    let message = "no replica of the control plane can be reached, please try again later";
    Status::new(Reason::ServiceUnavailable, message).with_retry_after(1)
}

/// This is not the client's fault, so it is a 503 and not a 403.
fn gateway_rejected() -> Status {
    let message =
        "the replicas refuse this gateway's certificate. Join the gateway to the cluster again.";
    Status::new(Reason::ServiceUnavailable, message)
}

fn overloaded() -> Status {
    let message = "this gateway is forwarding too many requests, please try again later";
    Status::new(Reason::TooManyRequests, message).with_retry_after(1)
}

impl Replicas for RemoteReplicas {
    fn open(&self, client: Client) -> BoxFuture<'_, Result<Box<dyn Io>, Status>> {
        Box::pin(async move {
            let certificate = client.cert.map(|cert| cert.0.der.clone());
            let forwarded = proto::ForwardedClient {
                certificate: certificate.unwrap_or_default(),
                peer_address: client.peer.map(|it| it.to_string()).unwrap_or_default(),
                takes_over: client.continues_watch,
            };
            // A failed attempt consumes its request stream, so each attempt creates a channel, and
            // the successful one returns it.
            let (senders, mut opened) = mpsc::unbounded_channel();
            let response = self
                .call_with_failover(move |mut client| {
                    let forwarded = forwarded.clone();
                    let senders = senders.clone();
                    Box::pin(async move {
                        let (sender, receiver) = mpsc::channel(pipe::QUEUE_LEN);
                        let first = futures::stream::iter([Content::Client(forwarded)]);
                        let rest = ReceiverStream::new(receiver).map(Content::Data);
                        let requests = first
                            .chain(rest)
                            .map(|content| proto::ForwardRequest { content: Some(content) });
                        let response = client.forward(requests).await?;
                        let _ = senders.send(sender);
                        Ok(response)
                    })
                })
                .await?;
            let sender = opened
                .try_recv()
                .map_err(|_| Status::internal("the forwarding stream has no sender"))?;
            let (local_io, remote_io) = tokio::io::duplex(GATEWAY_STREAM_BYTES);
            spawn(TaskKind::Request, async move {
                let Leased { inner, lease } = response;
                let incoming = inner.into_inner().map_ok(|message| message.data);
                pipe::copy_bidirectional(remote_io, incoming, sender).await;
                drop(lease);
            });
            Ok(Box::new(local_io) as Box<dyn Io>)
        })
    }

    fn feed(&self, kind: Kind, start: Start) -> BoxFuture<'_, Result<Feed, Status>> {
        Box::pin(async move {
            let (start, revision) = feed::encode_start(start);
            let request = proto::FeedRequest {
                group: kind.group().to_owned(),
                version: kind.version().to_owned(),
                resource: kind.plural().to_owned(),
                start: start.into(),
                revision,
            };
            let Leased { inner, lease } = self
                .call_with_failover(move |mut client| {
                    let request = request.clone();
                    Box::pin(async move { client.feed(request).await })
                })
                .await?;
            let mut messages = inner.into_inner();
            let head =
                messages.message().await.map_err(|status| from_tonic(&status))?.ok_or_else(
                    || Status::internal("the replica sent no objects to the gateway"),
                )?;
            let resource = kind.resource().clone();
            let chunks = messages.map_err(|status| from_tonic(&status)).and_then(move |message| {
                let _held = &lease;
                std::future::ready(feed::decode_chunk(&resource, message))
            });
            Ok(Feed { start_revision: head.floor, chunks: Box::pin(chunks) })
        })
    }
}
