//! Encodes a session's messages as the body of its gRPC response.
//!
//! tonic encodes into one buffer for each stream, which keeps the size of the largest burst for as
//! long as the stream lives. This body keeps no buffer between frames, so it can afford large
//! frames. Large frames also shorten h2's queue, whose memory never shrinks.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut as _, Bytes};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use http::HeaderMap;
use http_body::Frame;
use kontiki_base::limits::RPC_MESSAGE_BYTES;
use kontiki_failover::SessionActivity;
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;

/// The messages of a session, in either version of the protocol.
type Messages<M> = BoxStream<'static, Result<M, Status>>;

/// Messages that are ready are added to a frame until it has this size.
const FRAME_BYTES: usize = 32 << 10;
/// gRPC puts a flag for compression and the length before each message.
const PREFIX_BYTES: usize = 5;

/// Carries the body through tonic, whose handlers can only return streams. An extension has to be
/// `Clone` and `Sync`.
#[derive(Clone)]
struct BodyExtension(Arc<Mutex<Option<Body>>>);

/// The response of a session's handler. It is empty until [`install`] has been applied to it.
pub(crate) fn response<M: prost::Message + 'static>(
    responses: Messages<M>,
    activity: SessionActivity,
) -> tonic::Response<Messages<M>> {
    let body = Body::new(SessionBody { responses, activity, state: State::Open });
    let mut response = tonic::Response::new(stream::empty().boxed());
    let extension = BodyExtension(Arc::new(Mutex::new(Some(body))));
    response.extensions_mut().insert(extension);
    response
}

/// Gives a session's response its body. Other responses are returned unchanged.
pub(crate) fn install(mut response: http::Response<Body>) -> http::Response<Body> {
    let extension = response.extensions_mut().remove::<BodyExtension>();
    if let Some(body) = extension.and_then(|extension| extension.0.lock().take()) {
        *response.body_mut() = body;
    }
    response
}

struct SessionBody<M> {
    responses: Messages<M>,
    activity: SessionActivity,
    state: State,
}

enum State {
    Open,
    /// The status has yet to be sent.
    Ending(Status),
    Ended,
}

impl<M: prost::Message> http_body::Body for SessionBody<M> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut data = Vec::new();
        while data.len() < FRAME_BYTES
            && matches!(self.state, State::Open)
            && let Poll::Ready(next) = self.responses.poll_next_unpin(cx)
        {
            let next = next.unwrap_or_else(|| Err(Status::ok("")));
            if let Err(status) = next.and_then(|message| encode(&message, &mut data)) {
                self.state = State::Ending(status);
            }
        }
        if !data.is_empty() {
            self.activity.record_message();
            return Poll::Ready(Some(Ok(Frame::data(data.into()))));
        }
        match &self.state {
            State::Open => Poll::Pending,
            State::Ending(status) => {
                let mut trailers = HeaderMap::new();
                let added = status.add_header(&mut trailers);
                self.state = State::Ended;
                Poll::Ready(Some(added.map(|()| Frame::trailers(trailers))))
            }
            State::Ended => Poll::Ready(None),
        }
    }
}

/// Appends a message in gRPC's framing.
fn encode<M: prost::Message>(message: &M, data: &mut Vec<u8>) -> Result<(), Status> {
    let n_bytes = message.encoded_len();
    if n_bytes > RPC_MESSAGE_BYTES {
        return Err(Status::out_of_range(format!(
            "a message of {n_bytes} bytes exceeds the limit of {RPC_MESSAGE_BYTES}"
        )));
    }
    data.reserve(PREFIX_BYTES + n_bytes);
    data.put_u8(0);
    data.put_u32(n_bytes as u32);
    message
        .encode(data)
        .map_err(|error| Status::internal(format!("failed to encode a message: {error}")))
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use futures::FutureExt as _;
    use http_body::Body as _;
    use kontiki_internal_proto::node::SessionResponse;
    use kontiki_internal_proto::node::session_response::Message;
    use kontiki_proto::node::Redirect;
    use prost::Message as _;
    use tokio::time::{Instant, advance};

    use super::*;

    fn message(n_bytes: usize) -> SessionResponse {
        let reason = "x".repeat(n_bytes);
        SessionResponse { message: Some(Message::Redirect(Redirect { reason })) }
    }

    fn body(responses: Messages<SessionResponse>, activity: &SessionActivity) -> Body {
        let (_, _, extensions) = response(responses, activity.clone()).into_parts();
        let mut response = http::Response::new(Body::empty());
        *response.extensions_mut() = extensions;
        install(response).into_body()
    }

    async fn next_frame(body: &mut Body) -> Option<Frame<Bytes>> {
        let frame = poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await;
        frame.map(Result::unwrap)
    }

    #[tokio::test(start_paused = true)]
    async fn ready_messages_share_a_frame_up_to_its_size() {
        let activity = SessionActivity::default();
        let start = Instant::now();
        let messages = stream::iter([FRAME_BYTES, 1, 2].map(|n_bytes| Ok(message(n_bytes))));
        let mut body = body(messages.chain(stream::pending()).boxed(), &activity);
        advance(Duration::from_secs(1)).await;
        for sizes in [&[FRAME_BYTES][..], &[1, 2]] {
            let mut expected = Vec::new();
            for n_bytes in sizes {
                let encoded = message(*n_bytes).encode_to_vec();
                expected.push(0);
                expected.extend((encoded.len() as u32).to_be_bytes());
                expected.extend(encoded);
            }
            let frame = next_frame(&mut body).await.unwrap();
            assert_eq!(frame.into_data().unwrap(), expected);
        }
        assert!(next_frame(&mut body).now_or_never().is_none());
        assert!(activity.last_message(start) > start);
    }

    #[tokio::test]
    async fn status_follows_the_last_message() {
        let ends = [
            (None, "0"),
            (Some(Err(Status::aborted("replaced"))), "10"),
            (Some(Ok(message(RPC_MESSAGE_BYTES))), "11"),
        ];
        for (end, code) in ends {
            let messages = stream::iter(std::iter::once(Ok(message(1))).chain(end));
            let mut body = body(messages.boxed(), &SessionActivity::default());
            assert!(next_frame(&mut body).await.unwrap().is_data());
            let last = next_frame(&mut body).await.unwrap();
            assert_eq!(last.trailers_ref().unwrap()["grpc-status"], code);
            assert!(next_frame(&mut body).await.is_none());
        }
    }
}
