//! The stream from which the transport takes a session's messages.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::Stream;
use kontiki_base::limits;
use kontiki_internal_proto::node::SessionResponse;
use tokio::sync::{Notify, mpsc};
use tonic::Status;

use crate::session::table::Outgoing;

pub(crate) struct Responses {
    receiver: mpsc::Receiver<Result<Box<SessionResponse>, Status>>,
    drained: Arc<Notify>,
}

/// Both ends of a session's queue, and the signal that the last message in it was taken.
pub(crate) fn channel() -> (Outgoing, Arc<Notify>, Responses) {
    let (outgoing, receiver) = mpsc::channel(limits::SESSION_QUEUE);
    let drained = Arc::new(Notify::new());
    let responses = Responses { receiver, drained: Arc::clone(&drained) };
    (outgoing, drained, responses)
}

impl Stream for Responses {
    type Item = Result<SessionResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = ready!(self.receiver.poll_recv(cx));
        if self.receiver.is_empty() {
            self.drained.notify_one();
        }
        Poll::Ready(next.map(|next| next.map(|response| *response)))
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, StreamExt as _};

    use super::*;

    #[tokio::test]
    async fn stream_reports_an_empty_queue() {
        let (outgoing, drained, mut responses) = channel();
        for _ in 0..2 {
            outgoing.try_send(Ok(Box::default())).unwrap();
        }
        for expected in [(true, false), (true, true), (false, false)] {
            let is_ready = responses.next().now_or_never().is_some();
            let is_drained = drained.notified().now_or_never().is_some();
            assert_eq!((is_ready, is_drained), expected);
        }
    }
}
