//! Decodes the server's messages on a tunnel directly from HTTP/2 frames.
//!
//! tonic would copy each message into its own buffer, often twice, which costs a sixth of the
//! agent's CPU time while it receives the input of a command. Here, only messages that span several
//! frames are copied.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use futures::{Stream, StreamExt as _};
use http::header::{CONTENT_TYPE, TE};
use http::{Request, StatusCode, Version};
use hyper::body::{Body as _, Frame};
use kontiki_base::limits::RPC_MESSAGE_BYTES;
use kontiki_proto::node::node_service_server::SERVICE_NAME;
use kontiki_proto::node::{TunnelRequest, TunnelResponse};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::codec::EncodeBody;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tonic_prost::ProstEncoder;
use tower::ServiceExt as _;

/// The size of the header of a gRPC message: whether it is compressed, and its length.
const HEAD_BYTES: usize = 5;

pub(super) struct Inbound {
    body: Body,
    /// The part of the last frame that has not been decoded yet.
    rest: Bytes,
    /// The beginning of a message whose end has not arrived yet.
    part: BytesMut,
}

impl Inbound {
    /// Opens a tunnel on a connection. The server gets the messages from `outgoing`.
    pub(super) async fn open(
        channel: Channel,
        outgoing: mpsc::Receiver<TunnelRequest>,
    ) -> Result<Self, Status> {
        let outgoing = ReceiverStream::new(outgoing).map(Ok::<_, Status>);
        let encoder = ProstEncoder::<TunnelRequest>::default();
        let body = EncodeBody::new_client(encoder, outgoing, None, Some(RPC_MESSAGE_BYTES));
        let request = Request::post(format!("/{SERVICE_NAME}/Tunnel"))
            .version(Version::HTTP_2)
            .header(TE, "trailers")
            .header(CONTENT_TYPE, "application/grpc")
            .body(Body::new(body))
            .map_err(|error| Status::internal(error.to_string()))?;
        let response =
            channel.oneshot(request).await.map_err(|error| Status::from_error(error.into()))?;
        match Status::from_header_map(response.headers()) {
            Some(rejection) if rejection.code() != Code::Ok => Err(rejection),
            _ if response.status() != StatusCode::OK => {
                Err(Status::unavailable(response.status().to_string()))
            }
            _ => Ok(Self::new(response.into_body())),
        }
    }

    fn new(body: Body) -> Self {
        Self { body, rest: Bytes::new(), part: BytesMut::new() }
    }

    /// The next message, if all of it has arrived.
    fn decoded(&mut self) -> Result<Option<TunnelResponse>, Status> {
        let Some(mut message) = self.next_raw()? else {
            return Ok(None);
        };
        message.advance(HEAD_BYTES);
        match TunnelResponse::decode(message) {
            Ok(message) => Ok(Some(message)),
            Err(error) => Err(Status::internal(error.to_string())),
        }
    }

    /// The next message as bytes, including its header.
    fn next_raw(&mut self) -> Result<Option<Bytes>, Status> {
        if self.part.is_empty()
            && let Some(n_bytes) = length(&self.rest)?
            && n_bytes <= self.rest.len()
        {
            return Ok(Some(self.rest.split_to(n_bytes)));
        }
        loop {
            let n_missing = match length(&self.part)? {
                Some(n_bytes) if n_bytes == self.part.len() => {
                    return Ok(Some(self.part.split().freeze()));
                }
                Some(n_bytes) => n_bytes - self.part.len(),
                None => HEAD_BYTES - self.part.len(),
            };
            if self.rest.is_empty() {
                return Ok(None);
            }
            let more = self.rest.split_to(n_missing.min(self.rest.len()));
            self.part.reserve(n_missing);
            self.part.extend_from_slice(&more);
        }
    }
}

/// The length of a message with its header. `None` if the header is incomplete.
fn length(bytes: &[u8]) -> Result<Option<usize>, Status> {
    let Some(head) = bytes.first_chunk::<HEAD_BYTES>() else {
        return Ok(None);
    };
    let [compression, length @ ..] = *head;
    let n_bytes = u32::from_be_bytes(length) as usize;
    if compression != 0 || n_bytes > RPC_MESSAGE_BYTES {
        let reason =
            format!("message too large or compressed: {n_bytes} bytes, compression {compression}");
        return Err(Status::out_of_range(reason));
    }
    Ok(Some(HEAD_BYTES + n_bytes))
}

impl Stream for Inbound {
    type Item = Result<TunnelResponse, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if let Some(decoded) = this.decoded().transpose() {
                return Poll::Ready(Some(decoded));
            }
            match ready!(Pin::new(&mut this.body).poll_frame(cx)) {
                Some(Ok(frame)) => match Frame::into_data(frame) {
                    Ok(data) => this.rest = data,
                    // Trailers are always the end.
                    Err(_) => this.body = Body::empty(),
                },
                Some(Err(status)) => return Poll::Ready(Some(Err(status))),
                None => return Poll::Ready(None),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::StreamBody;
    use kontiki_proto::node::tunnel_response::Message;

    use super::*;

    fn data_message(data: &'static str) -> TunnelResponse {
        TunnelResponse { message: Some(Message::Data(data.into())) }
    }

    fn encoded(message: &TunnelResponse) -> Vec<u8> {
        let message = message.encode_to_vec();
        let length = (message.len() as u32).to_be_bytes();
        [&[0][..], &length[..], &message[..]].concat()
    }

    impl Inbound {
        /// A tunnel whose client has sent `chunk` a number of times, and has then disconnected.
        pub(in crate::streams) fn repeating(chunk: &'static str, times: usize) -> Self {
            inbound(vec![encoded(&data_message(chunk)).into(); times])
        }
    }

    fn inbound(frames: Vec<Bytes>) -> Inbound {
        let frames = frames.into_iter().map(|data| Ok::<_, Status>(Frame::data(data)));
        Inbound::new(Body::new(StreamBody::new(futures::stream::iter(frames))))
    }

    #[tokio::test]
    async fn messages_are_reassembled_across_frames() {
        let nothing = TunnelResponse { message: None };
        let sent = [data_message("standard"), data_message(""), nothing, data_message("input")];
        let all: Vec<u8> = sent.iter().flat_map(encoded).collect();
        for step in 1..=all.len() {
            let frames = all.chunks(step).map(Bytes::copy_from_slice).collect();
            let received: Vec<_> = inbound(frames).map(Result::unwrap).collect().await;
            assert_eq!(received, sent, "{step}");
        }
    }

    #[tokio::test]
    async fn message_in_one_frame_is_not_copied() {
        let frame = Bytes::from(encoded(&data_message("standard input")));
        let received = inbound(vec![frame.clone()]).next().await.unwrap().unwrap();
        let Some(Message::Data(data)) = received.message else {
            panic!("{received:?}");
        };
        assert!(frame.as_ptr_range().contains(&data.as_ptr()));
    }

    #[tokio::test]
    async fn oversized_message_is_rejected_from_its_header() {
        let head = [&[0][..], &u32::MAX.to_be_bytes()[..]].concat();
        let received = inbound(vec![head.into()]).next().await.unwrap();
        assert_eq!(received.unwrap_err().code(), Code::OutOfRange);
    }
}
