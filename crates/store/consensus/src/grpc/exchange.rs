//! Sends the most frequent requests, proposals and read indexes, over a single stream per replica.
//! A separate gRPC call for each would cost several times as much.
//!
//! Responses arrive in any order and are matched by number. If the stream breaks, the outcome of
//! pending requests is unknown, and the next request opens a new stream. Replicas of older versions
//! do not support the stream, and get unary calls instead.

use std::collections::HashMap;
use std::iter;
use std::time::Duration;

use bytes::Bytes;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_proto::raft as proto;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Streaming};

use super::client::{PeerClient, transport_error};
use crate::transport::TransportError;

/// Most requests in flight on a stream. Further ones wait to be sent.
pub(super) const MAX_IN_FLIGHT: usize = 1024;

type Reply = Result<Bytes, TransportError>;

struct PendingRequest {
    request: proto::PeerRequest,
    response: oneshot::Sender<Reply>,
}

/// A handle to the stream to one peer. The stream closes when the last clone is dropped.
#[derive(Clone)]
pub(super) struct Exchange(mpsc::Sender<PendingRequest>);

impl Exchange {
    /// The stream is opened lazily, by the first request.
    pub(super) fn new(peer: PeerClient, cluster_id: MetadataValue<Ascii>) -> Self {
        let (questions, waiting) = mpsc::channel(MAX_IN_FLIGHT);
        let multiplexer = Multiplexer { peer, cluster_id, waiting };
        spawn(TaskKind::Peer, multiplexer.run());
        Self(questions)
    }

    /// Sends a request and waits up to `limit` for the response.
    pub(super) async fn send(self, request: proto::PeerRequest, limit: Duration) -> Reply {
        let (response, response_rx) = oneshot::channel();
        let pending = PendingRequest { request, response };
        let sending = async {
            if self.0.send(pending).await.is_err() {
                return Err(not_sent(&"the connection was closed"));
            }
            let response = response_rx.await;
            response.unwrap_or_else(|_| Err(TransportError::Lost("the stream ended".to_owned())))
        };
        let response = timeout(limit, sending).await;
        response.unwrap_or_else(|_| Err(TransportError::Lost(format!("no answer in {limit:?}"))))
    }
}

struct Multiplexer {
    peer: PeerClient,
    cluster_id: MetadataValue<Ascii>,
    waiting: mpsc::Receiver<PendingRequest>,
}

impl Multiplexer {
    async fn run(mut self) {
        while let Some(pending) = self.waiting.recv().await {
            // The caller has stopped waiting.
            if pending.response.is_closed() {
                continue;
            }
            let (messages, body) = mpsc::channel(MAX_IN_FLIGHT);
            let opening = super::request(ReceiverStream::new(body), &self.cluster_id);
            match self.peer.exchange(opening).await {
                Ok(responses) => {
                    self.run_stream(pending, &messages, responses.into_inner()).await;
                }
                Err(status) if status.code() == Code::Unimplemented => {
                    for pending in self.drain_queue(pending) {
                        self.request(pending);
                    }
                }
                Err(status) => {
                    // Requests are only sent once the other side has accepted the stream, so none
                    // of these was.
                    let reason = not_sent(&transport_error(&status));
                    for pending in self.drain_queue(pending) {
                        let _ = pending.response.send(Err(reason.clone()));
                    }
                }
            }
        }
    }

    /// Sends requests and delivers responses until the stream ends. Callers that are still waiting
    /// then see their channel close.
    async fn run_stream(
        &mut self,
        first: PendingRequest,
        messages: &mpsc::Sender<proto::ExchangeRequest>,
        mut responses: Streaming<proto::ExchangeResponse>,
    ) {
        let mut in_flight = HashMap::new();
        let mut next = Some(first);
        let mut number = 0;
        loop {
            if let Some(PendingRequest { request, response }) = next.take() {
                number += 1;
                let request = Some(request);
                // The channel has room for `MAX_IN_FLIGHT` requests.
                let sent = messages.try_send(proto::ExchangeRequest { number, request });
                if sent.is_err() {
                    let _ = response.send(Err(not_sent(&"the stream ended")));
                    return;
                }
                in_flight.insert(number, response);
            }
            tokio::select! {
                response = responses.message() => {
                    let Ok(Some(response)) = response else { return };
                    let proto::ExchangeResponse { number, payload, refusal } = response;
                    if let Some(waiting) = in_flight.remove(&number) {
                        let refused = refusal.map(TransportError::Refused);
                        let _ = waiting.send(refused.map_or(Ok(payload), Err));
                    }
                }
                pending = self.waiting.recv(), if in_flight.len() < MAX_IN_FLIGHT => {
                    let Some(pending) = pending else { return };
                    next = Some(pending).filter(|pending| !pending.response.is_closed());
                }
            }
        }
    }

    /// Returns this request and all that are queued behind it.
    fn drain_queue(&mut self, pending: PendingRequest) -> Vec<PendingRequest> {
        let others = iter::from_fn(|| self.waiting.try_recv().ok());
        iter::once(pending).chain(others).collect()
    }

    /// Sends a request as a unary call, for replicas of older versions.
    fn request(&self, pending: PendingRequest) {
        let request = super::request(pending.request, &self.cluster_id);
        let mut peer = self.peer.clone();
        let mut waiting = pending.response;
        spawn(TaskKind::Peer, async move {
            let response = tokio::select! {
                response = peer.request(request) => response,
                // The caller has stopped waiting.
                () = waiting.closed() => return,
            };
            let response = response.map(|response| response.into_inner().payload);
            let _ = waiting.send(response.map_err(|status| transport_error(&status)));
        });
    }
}

fn not_sent(reason: &dyn std::fmt::Display) -> TransportError {
    TransportError::NotSent(reason.to_string())
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;
    use futures::future::join_all;
    use futures::stream::BoxStream;
    use proto::peer_service_client::PeerServiceClient;
    use proto::peer_service_server::{PeerService, PeerServiceServer};
    use tokio::net::TcpListener;
    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::transport::{Endpoint, Server};
    use tonic::{Request, Response, Status};

    use super::*;

    /// Echoes requests. On a stream it responds in pairs, the later request first, and rejects
    /// empty payloads.
    struct Peer {
        supports_streams: bool,
    }

    #[tonic::async_trait]
    impl PeerService for Peer {
        type StreamAppendStream = BoxStream<'static, Result<proto::StreamAppendResponse, Status>>;
        type ExchangeStream = BoxStream<'static, Result<proto::ExchangeResponse, Status>>;
        type CallStream = BoxStream<'static, Result<proto::CallResponse, Status>>;

        async fn request(
            &self,
            request: Request<proto::PeerRequest>,
        ) -> Result<Response<proto::PeerResponse>, Status> {
            let payload = request.into_inner().payload;
            Ok(Response::new(proto::PeerResponse { payload }))
        }

        async fn exchange(
            &self,
            request: Request<Streaming<proto::ExchangeRequest>>,
        ) -> Result<Response<Self::ExchangeStream>, Status> {
            if !self.supports_streams {
                return Err(Status::unimplemented("older version"));
            }
            let pairs = request.into_inner().chunks(2);
            let responses =
                pairs.map(|pair| pair.into_iter().rev().map(echo)).flat_map(futures::stream::iter);
            Ok(Response::new(responses.boxed()))
        }

        async fn stream_append(
            &self,
            _: Request<Streaming<proto::StreamAppendRequest>>,
        ) -> Result<Response<Self::StreamAppendStream>, Status> {
            Err(Status::unimplemented("not used by this test"))
        }

        async fn install_snapshot(
            &self,
            _: Request<Streaming<proto::InstallSnapshotRequest>>,
        ) -> Result<Response<proto::InstallSnapshotResponse>, Status> {
            Err(Status::unimplemented("not used by this test"))
        }

        async fn call(
            &self,
            _: Request<proto::CallRequest>,
        ) -> Result<Response<Self::CallStream>, Status> {
            Err(Status::unimplemented("not used by this test"))
        }
    }

    fn echo(
        message: Result<proto::ExchangeRequest, Status>,
    ) -> Result<proto::ExchangeResponse, Status> {
        let proto::ExchangeRequest { number, request } = message?;
        let payload = request.unwrap_or_default().payload;
        let refusal = payload.is_empty().then(|| "empty payload".to_owned());
        Ok(proto::ExchangeResponse { number, payload, refusal })
    }

    async fn exchange_with(peer: Peer) -> Exchange {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let serving = Server::builder()
            .add_service(PeerServiceServer::new(peer))
            .serve_with_incoming(TcpListenerStream::new(listener));
        spawn(TaskKind::Listener, async move { serving.await.unwrap() });
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let client = PeerServiceClient::new(endpoint.connect_lazy());
        Exchange::new(client, MetadataValue::from_static("test"))
    }

    fn propose(payload: &'static str) -> proto::PeerRequest {
        proto::PeerRequest {
            kind: proto::RequestKind::Propose.into(),
            payload: Bytes::from_static(payload.as_bytes()),
            sum: 0,
        }
    }

    const TIMEOUT: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn out_of_order_responses_reach_their_callers() {
        for supports_streams in [true, false] {
            let exchange = exchange_with(Peer { supports_streams }).await;
            let payloads = ["a", "b", "c", "d"];
            let responses =
                payloads.map(|payload| exchange.clone().send(propose(payload), TIMEOUT));
            let responses = join_all(responses).await;
            assert_eq!(
                responses,
                payloads.map(|payload| Reply::Ok(Bytes::from_static(payload.as_bytes())))
            );
        }
    }

    #[tokio::test]
    async fn rejection_affects_one_request_and_unsent_requests_are_reported() {
        let exchange = exchange_with(Peer { supports_streams: true }).await;
        let (refused, accepted) = tokio::join!(
            exchange.clone().send(propose(""), TIMEOUT),
            exchange.clone().send(propose("a"), TIMEOUT),
        );
        assert!(matches!(refused, Err(TransportError::Refused(_))));
        assert_eq!(accepted, Ok(Bytes::from_static(b"a")));

        let closed = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = closed.local_addr().unwrap();
        drop(closed);
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let client = PeerServiceClient::new(endpoint.connect_lazy());
        let exchange = Exchange::new(client, MetadataValue::from_static("test"));
        let response = exchange.send(propose("a"), TIMEOUT).await;
        assert!(matches!(response, Err(TransportError::NotSent(_))), "{response:?}");
    }
}
