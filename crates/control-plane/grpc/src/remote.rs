//! The connection of a separate gateway process to the replicas: over gRPC, with the gateway's certificate.
//!
//! One replica is asked as long as it serves; when it does not, the next takes its place for everything that comes after.
//! Only the opening of a stream is tried again: what was sent may have been done.

mod pool;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::body::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _};
use kontiki_apiserver::feed::{Feed, Start};
use kontiki_apiserver::relay::{Client, Io, Replicas};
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
use pool::{Lease, Leased, Replica};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::transport::Channel;

use crate::error::from_tonic;
use crate::{feed, pipe};

/// Longest wait for a replica that is asked to serve a stream, its connection included; above its own wait for a revision.
const OPEN_TIMEOUT: Duration = Duration::from_secs(4);
/// How long no replica may serve before the gateway sends its own clients elsewhere.
const UNAVAILABLE_AFTER: Duration = Duration::from_secs(3);
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// How often a replica that sends no list of replicas is asked again: it may have been upgraded.
const RECHECK_PERIOD: Duration = Duration::from_secs(10);

/// The replicas of a cluster.
pub struct Remote {
    picker: Arc<ReplicaPicker>,
    /// The connections for requests, by `host:port`.
    pools: Mutex<HashMap<String, Arc<Replica>>>,
    identity: Arc<ArcSwap<Identity>>,
}

impl Remote {
    /// Over the replicas that a picker knows.
    pub fn new(picker: Arc<ReplicaPicker>, identity: Identity) -> Self {
        Self {
            picker,
            pools: Mutex::default(),
            identity: Arc::new(ArcSwap::from_pointee(identity)),
        }
    }

    /// Takes the members from the answer to a renewal, which is all that an older replica tells of them.
    pub fn learn(&self, endpoints: &[String]) {
        self.picker.learn(endpoints);
    }

    /// Replaces the client certificate and the trusted authorities for new connections.
    pub fn show(&self, identity: Identity) {
        if **self.identity.load() == identity {
            return;
        }
        self.identity.store(Arc::new(identity));
        self.pools.lock().clear();
    }

    /// Follows a serving replica, which thereby becomes the first choice for requests, and sets `unavailable` while there is none.
    /// Runs until aborted.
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
            // A pooled channel reconnects by itself, without a check of who has its address by then.
            let endpoint = connection.endpoint.clone();
            self.pools.lock().retain(|pooled, _| *pooled == endpoint);
            if connection.replicas().is_none() {
                sleep(RECHECK_PERIOD).await;
                continue;
            }
            let failure = self.picker.follow(&mut connection).await;
            tracing::warn!(replica = endpoint, "leaving the replica: {failure}");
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

    fn pool(&self, endpoint: &str) -> Arc<Replica> {
        let mut pools = self.pools.lock();
        let new = || {
            Replica::new(
                endpoint.to_owned(),
                self.identity.clone(),
                self.picker.clone(),
            )
        };
        let pool = pools.entry(endpoint.to_owned());
        Arc::clone(pool.or_insert_with(|| Arc::new(new())))
    }

    /// Asks for a new certificate, or for the authorities alone.
    pub async fn renew_certificate(
        &self,
        request: proto::RenewCertificateRequest,
    ) -> Result<proto::RenewCertificateResponse, Status> {
        let renewed = self
            .each(|mut client| {
                let request = request.clone();
                Box::pin(async move { client.renew_certificate(request).await })
            })
            .await?;
        Ok(renewed.inner.into_inner())
    }

    /// Calls the next replica, and then the others if that cannot be reached.
    async fn each<T>(
        &self,
        call: impl Fn(
            GatewayServiceClient<Channel>,
        ) -> BoxFuture<'static, Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<Leased<tonic::Response<T>>, Status> {
        let mut last = no_replica();
        for (nth, endpoint) in self.picker.candidates().iter().enumerate() {
            let replica = self.pool(endpoint);
            let outcome = timeout(OPEN_TIMEOUT, at(&replica, &call)).await;
            match outcome.unwrap_or_else(|_| Err(Failure::silent())) {
                Ok(answer) => {
                    if nth > 0 {
                        self.picker.prefer(endpoint);
                    }
                    return Ok(answer);
                }
                Err(Failure::Refused(status)) if status.reason == Reason::Forbidden => {
                    tracing::error!(replica = replica.endpoint, %status, "the replica refuses this gateway");
                    return Err(not_a_gateway());
                }
                Err(Failure::Refused(status)) => return Err(status),
                Err(Failure::Unreachable(why)) => {
                    METRICS.gateway_unreachable_total.inc();
                    tracing::warn!(replica = replica.endpoint, why, "cannot be reached");
                    self.picker.report_failure(endpoint);
                    self.pools.lock().remove(endpoint);
                    last = no_replica();
                }
                Err(Failure::Full) => last = full(),
            }
        }
        Err(last)
    }
}

/// Why a replica did not take a call.
enum Failure {
    /// Somebody else may.
    Unreachable(String),
    /// All connections to it carry as much as they may.
    Full,
    /// Nobody else will.
    Refused(Status),
}

impl Failure {
    fn silent() -> Self {
        Self::Unreachable(format!("no answer within {OPEN_TIMEOUT:?}"))
    }
}

async fn at<T>(
    replica: &Replica,
    call: impl Fn(
        GatewayServiceClient<Channel>,
    ) -> BoxFuture<'static, Result<tonic::Response<T>, tonic::Status>>,
) -> Result<Leased<tonic::Response<T>>, Failure> {
    let lease = match replica.lease().await {
        Ok(Some(lease)) => lease,
        Ok(None) => return Err(Failure::Full),
        Err(why) => return Err(Failure::Unreachable(why)),
    };
    let client = GatewayServiceClient::new(lease.channel.clone())
        .max_decoding_message_size(RPC_MESSAGE_BYTES)
        .max_encoding_message_size(RPC_MESSAGE_BYTES);
    match call(client).await {
        Ok(inner) => Ok(Leased { inner, lease }),
        Err(status) if is_unreachable(&status) => Err(Failure::Unreachable(status.to_string())),
        Err(status) => Err(Failure::Refused(from_tonic(&status))),
    }
}

/// Whether a failure says that the replica is not there, or can do nothing now; its own refusals carry details.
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

/// Not the client's fault, so not a 403.
fn not_a_gateway() -> Status {
    let message = "the replicas refuse this gateway's certificate; join it to the cluster again";
    Status::new(Reason::ServiceUnavailable, message)
}

fn full() -> Status {
    let message = "too many requests are passed on by this gateway, please try again later";
    Status::new(Reason::TooManyRequests, message).with_retry_after(1)
}

impl Replicas for Remote {
    fn open(&self, client: Client) -> BoxFuture<'_, Result<Box<dyn Io>, Status>> {
        Box::pin(async move {
            let named = proto::ForwardedClient {
                certificate: client.cert.map_or_else(Bytes::new, |it| it.0.der.clone()),
                peer_address: client.peer.map_or_else(String::new, |it| it.to_string()),
                takes_over: client.takes_over,
            };
            // The channel outlives a failed attempt only with its sender: each attempt makes its own.
            let (senders, mut opened) = mpsc::unbounded_channel();
            let answer = self
                .each(move |mut client| {
                    let (named, senders) = (named.clone(), senders.clone());
                    Box::pin(async move {
                        let (sender, receiver) = mpsc::channel(pipe::MESSAGES);
                        let first = futures::stream::iter([Content::Client(named)]);
                        let rest = ReceiverStream::new(receiver).map(Content::Data);
                        let requests = first.chain(rest).map(|content| proto::ForwardRequest {
                            content: Some(content),
                        });
                        let answer = client.forward(requests).await?;
                        let _ = senders.send(sender);
                        Ok(answer)
                    })
                })
                .await?;
            let sender = opened.try_recv();
            let sender = sender.map_err(|_| Status::internal("a stream without its sender"))?;
            let (near, far) = tokio::io::duplex(GATEWAY_STREAM_BYTES);
            spawn(TaskKind::Request, carry(far, answer, sender));
            Ok(Box::new(near) as Box<dyn Io>)
        })
    }

    fn feed(&self, kind: Kind, start: Start) -> BoxFuture<'_, Result<Feed, Status>> {
        Box::pin(async move {
            let (start, revision) = feed::start_fields(start);
            let request = proto::FeedRequest {
                group: kind.group().to_owned(),
                version: kind.version().to_owned(),
                resource: kind.plural().to_owned(),
                start: start.into(),
                revision,
            };
            let Leased { inner, lease } = self
                .each(move |mut client| {
                    let request = request.clone();
                    Box::pin(async move { client.feed(request).await })
                })
                .await?;
            let mut messages = inner.into_inner();
            let head = messages.message().await.map_err(|it| from_tonic(&it))?;
            let head = head.ok_or_else(|| Status::internal("a feed without a beginning"))?;
            let resource = Arc::clone(kind.resource());
            let pieces = messages
                .map_err(|status| from_tonic(&status))
                .and_then(move |message| {
                    let _held = &lease;
                    std::future::ready(feed::fed(&resource, message))
                });
            Ok(Feed {
                floor: head.floor,
                pieces: Box::pin(pieces),
            })
        })
    }
}

/// Carries a stream's bytes; its place on the connection is free once it ends.
async fn carry(
    far: tokio::io::DuplexStream,
    answer: Leased<tonic::Response<tonic::Streaming<proto::ForwardResponse>>>,
    sender: mpsc::Sender<Bytes>,
) {
    let Leased { inner, lease } = answer;
    let incoming = inner.into_inner().map_ok(|message| message.data);
    pipe::carry(far, incoming, sender).await;
    drop::<Lease>(lease);
}
