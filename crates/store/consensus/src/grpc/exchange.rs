//! Sends the most frequent requests, proposals and read indexes, over a single stream per replica. A separate gRPC call for
//! each would cost several times as much.
//!
//! Answers arrive in any order and are matched by number. If the stream breaks, the outcome of unanswered requests is unknown,
//! and the next request opens a new stream. Replicas of earlier versions do not support this stream; they are asked by single
//! calls.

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

/// Unanswered requests on a stream. If there are this many, further ones wait to be sent.
pub(super) const UNANSWERED: usize = 1024;

type Answer = Result<Bytes, TransportError>;

struct Question {
    request: proto::PeerRequest,
    answer: oneshot::Sender<Answer>,
}

/// The stream with one peer. It ends with the last clone.
#[derive(Clone)]
pub(super) struct Exchange(mpsc::Sender<Question>);

impl Exchange {
    /// Opens nothing before the first question.
    pub(super) fn with(peer: PeerClient, cluster_id: MetadataValue<Ascii>) -> Self {
        let (questions, waiting) = mpsc::channel(UNANSWERED);
        let asker = Asker {
            peer,
            cluster_id,
            waiting,
        };
        spawn(TaskKind::Peer, asker.run());
        Self(questions)
    }

    /// Asks, and waits so long for the answer.
    pub(super) async fn ask(self, request: proto::PeerRequest, limit: Duration) -> Answer {
        let (answer, answered) = oneshot::channel();
        let question = Question { request, answer };
        let asking = async {
            if self.0.send(question).await.is_err() {
                return Err(not_sent(&"nobody asks any more"));
            }
            let answer = answered.await;
            answer.unwrap_or_else(|_| Err(TransportError::Lost("the stream ended".to_owned())))
        };
        let answer = timeout(limit, asking).await;
        answer.unwrap_or_else(|_| Err(TransportError::Lost(format!("no answer in {limit:?}"))))
    }
}

struct Asker {
    peer: PeerClient,
    cluster_id: MetadataValue<Ascii>,
    waiting: mpsc::Receiver<Question>,
}

impl Asker {
    async fn run(mut self) {
        while let Some(question) = self.waiting.recv().await {
            // Nobody waits for the answer any more.
            if question.answer.is_closed() {
                continue;
            }
            let (messages, body) = mpsc::channel(UNANSWERED);
            let opening = super::request(ReceiverStream::new(body), &self.cluster_id);
            match self.peer.exchange(opening).await {
                Ok(answers) => {
                    self.converse(question, &messages, answers.into_inner())
                        .await;
                }
                Err(status) if status.code() == Code::Unimplemented => {
                    for question in self.with_others(question) {
                        self.request(question);
                    }
                }
                Err(status) => {
                    // Requests are only sent once the other side has accepted the stream, so none of these was.
                    let why = not_sent(&transport_error(&status));
                    for question in self.with_others(question) {
                        let _ = question.answer.send(Err(why.clone()));
                    }
                }
            }
        }
    }

    /// Sends requests and passes on the answers until the stream ends. Callers still waiting then notice that their channel is
    /// closed.
    async fn converse(
        &mut self,
        first: Question,
        messages: &mpsc::Sender<proto::ExchangeRequest>,
        mut answers: Streaming<proto::ExchangeResponse>,
    ) {
        let mut unanswered = HashMap::new();
        let (mut next, mut number) = (Some(first), 0);
        loop {
            if let Some(Question { request, answer }) = next.take() {
                number += 1;
                let request = Some(request);
                // There is room for as many as may be unanswered.
                let sent = messages.try_send(proto::ExchangeRequest { number, request });
                if sent.is_err() {
                    let _ = answer.send(Err(not_sent(&"the stream ended")));
                    return;
                }
                unanswered.insert(number, answer);
            }
            tokio::select! {
                answer = answers.message() => {
                    let Ok(Some(answer)) = answer else { return };
                    let proto::ExchangeResponse { number, payload, refusal } = answer;
                    if let Some(waiting) = unanswered.remove(&number) {
                        let refused = refusal.map(TransportError::Refused);
                        let _ = waiting.send(refused.map_or(Ok(payload), Err));
                    }
                }
                question = self.waiting.recv(), if unanswered.len() < UNANSWERED => {
                    let Some(question) = question else { return };
                    next = Some(question).filter(|question| !question.answer.is_closed());
                }
            }
        }
    }

    /// This request and all that are queued behind it.
    fn with_others(&mut self, question: Question) -> Vec<Question> {
        let others = iter::from_fn(|| self.waiting.try_recv().ok());
        iter::once(question).chain(others).collect()
    }

    /// Sends a request as a single call, for replicas of earlier versions.
    fn request(&self, question: Question) {
        let request = super::request(question.request, &self.cluster_id);
        let mut peer = self.peer.clone();
        let mut waiting = question.answer;
        spawn(TaskKind::Peer, async move {
            let answer = tokio::select! {
                answer = peer.request(request) => answer,
                // Nobody waits for it any more.
                () = waiting.closed() => return,
            };
            let answer = answer.map(|answer| answer.into_inner().payload);
            let _ = waiting.send(answer.map_err(|status| transport_error(&status)));
        });
    }
}

fn not_sent(why: &dyn std::fmt::Display) -> TransportError {
    TransportError::NotSent(why.to_string())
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

    /// Answers with what it is asked, on a stream in pairs with the later one first, and refuses there what asks nothing.
    struct Peer {
        knows_streams: bool,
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
            if !self.knows_streams {
                return Err(Status::unimplemented("an earlier build"));
            }
            let pairs = request.into_inner().chunks(2);
            let answers = pairs.map(|pair| pair.into_iter().rev().map(answer));
            let answers = answers.flat_map(futures::stream::iter);
            Ok(Response::new(answers.boxed()))
        }

        async fn stream_append(
            &self,
            _: Request<Streaming<proto::StreamAppendRequest>>,
        ) -> Result<Response<Self::StreamAppendStream>, Status> {
            Err(Status::unimplemented("not asked here"))
        }

        async fn install_snapshot(
            &self,
            _: Request<Streaming<proto::InstallSnapshotRequest>>,
        ) -> Result<Response<proto::InstallSnapshotResponse>, Status> {
            Err(Status::unimplemented("not asked here"))
        }

        async fn call(
            &self,
            _: Request<proto::CallRequest>,
        ) -> Result<Response<Self::CallStream>, Status> {
            Err(Status::unimplemented("not asked here"))
        }
    }

    fn answer(
        message: Result<proto::ExchangeRequest, Status>,
    ) -> Result<proto::ExchangeResponse, Status> {
        let proto::ExchangeRequest { number, request } = message?;
        let payload = request.unwrap_or_default().payload;
        let refusal = payload.is_empty().then(|| "nothing asked".to_owned());
        Ok(proto::ExchangeResponse {
            number,
            payload,
            refusal,
        })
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
        Exchange::with(client, MetadataValue::from_static("test"))
    }

    fn question(payload: &'static str) -> proto::PeerRequest {
        proto::PeerRequest {
            kind: proto::RequestKind::Propose.into(),
            payload: Bytes::from_static(payload.as_bytes()),
            sum: 0,
        }
    }

    const PATIENCE: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn everyone_gets_his_own_answer_whatever_the_order() {
        for knows_streams in [true, false] {
            let exchange = exchange_with(Peer { knows_streams }).await;
            let asked = ["a", "b", "c", "d"];
            let answers = asked.map(|it| exchange.clone().ask(question(it), PATIENCE));
            let answers = join_all(answers).await;
            assert_eq!(
                answers,
                asked.map(|it| Answer::Ok(Bytes::from_static(it.as_bytes())))
            );
        }
    }

    #[tokio::test]
    async fn a_refusal_is_of_one_question_and_what_was_never_sent_is_told() {
        let exchange = exchange_with(Peer {
            knows_streams: true,
        })
        .await;
        let (refused, taken) = tokio::join!(
            exchange.clone().ask(question(""), PATIENCE),
            exchange.clone().ask(question("a"), PATIENCE),
        );
        assert!(matches!(refused, Err(TransportError::Refused(_))));
        assert_eq!(taken, Ok(Bytes::from_static(b"a")));

        let nobody = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = nobody.local_addr().unwrap();
        drop(nobody);
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let client = PeerServiceClient::new(endpoint.connect_lazy());
        let exchange = Exchange::with(client, MetadataValue::from_static("test"));
        let answer = exchange.ask(question("a"), PATIENCE).await;
        assert!(
            matches!(answer, Err(TransportError::NotSent(_))),
            "{answer:?}"
        );
    }
}
