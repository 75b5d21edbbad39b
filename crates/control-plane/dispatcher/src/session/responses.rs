//! The stream from which the transport takes a session's messages.
//!
//! tonic encodes all messages that are ready into one buffer, and keeps that buffer for as long as the stream lives. This stream
//! pauses after a few kilobytes, so that tonic passes them on and the buffer stays small.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::Stream;
use kontiki_base::limits;
use kontiki_proto::node::SessionResponse;
use prost::Message as _;
use tokio::sync::{Notify, mpsc};
use tonic::Status;

use crate::assignment::PART_BYTES;
use crate::session::table::Outgoing;

/// The stream pauses once it has yielded this much in a row.
const BURST_BYTES: usize = PART_BYTES / 2;

pub(crate) struct Responses {
    receiver: mpsc::Receiver<Result<Box<SessionResponse>, Status>>,
    drained: Arc<Notify>,
    burst_bytes: usize,
}

/// Both ends of a session's queue, and the signal that the last message in it was taken.
pub(crate) fn channel() -> (Outgoing, Arc<Notify>, Responses) {
    let (outgoing, receiver) = mpsc::channel(limits::SESSION_QUEUE);
    let drained = Arc::new(Notify::new());
    let responses = Responses {
        receiver,
        drained: Arc::clone(&drained),
        burst_bytes: 0,
    };
    (outgoing, drained, responses)
}

impl Stream for Responses {
    type Item = Result<SessionResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let burst_bytes = std::mem::take(&mut self.burst_bytes);
        if burst_bytes >= BURST_BYTES {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let next = ready!(self.receiver.poll_recv(cx));
        if let Some(Ok(response)) = &next {
            self.burst_bytes = burst_bytes + response.encoded_len();
        }
        if self.receiver.is_empty() {
            self.drained.notify_one();
        }
        Poll::Ready(next.map(|next| next.map(|response| *response)))
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, StreamExt as _};
    use kontiki_proto::node::Redirect;
    use kontiki_proto::node::session_response::Message;

    use super::*;

    #[tokio::test]
    async fn stream_pauses_after_a_burst_and_reports_an_empty_queue() {
        let (outgoing, drained, mut responses) = channel();
        for n_bytes in [1, BURST_BYTES, 1] {
            let reason = "x".repeat(n_bytes);
            let message = Some(Message::Redirect(Redirect { reason }));
            let response = Box::new(SessionResponse { message });
            outgoing.try_send(Ok(response)).unwrap();
        }
        for expected in [(true, false), (true, false), (false, false), (true, true)] {
            let is_ready = responses.next().now_or_never().is_some();
            let is_drained = drained.notified().now_or_never().is_some();
            assert_eq!((is_ready, is_drained), expected);
        }
    }
}
