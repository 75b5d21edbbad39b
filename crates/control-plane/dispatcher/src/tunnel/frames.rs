//! Decodes the messages that a node's agent sends on a tunnel, up to the final `End` message. A
//! tunnel is the gRPC stream that carries the data of one request to a node, such as an `exec`.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use kontiki_base::status::{Reason, Status};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_base::tunnel::Frame;
use kontiki_proto::node::ChannelData;
use kontiki_proto::node::tunnel_request::Message;

use super::{Incoming, end_status};

/// How long the tunnel stays open after the client has disconnected, so that the agent can pass the
/// client's remaining input to the process in the container.
const INPUT_TIMEOUT: Duration = Duration::from_secs(3600);

pub(super) struct Frames {
    /// The agent's messages, and the permit that counts this tunnel against the limit of open
    /// tunnels. This is `Some` until `drop` runs.
    open: Option<(Incoming, Box<dyn Send>)>,
    has_ended: bool,
}

impl Frames {
    pub(super) fn new(incoming: Incoming, permit: impl Send + 'static) -> Self {
        Self { open: Some((incoming.fuse().boxed(), Box::new(permit))), has_ended: false }
    }
}

impl Stream for Frames {
    type Item = Result<Frame, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { open: Some((incoming, _)), has_ended: false } = &mut *self else {
            return Poll::Ready(None);
        };
        let broken = |message: &str| Some(Status::new(Reason::ServiceUnavailable, message));
        let failure = loop {
            let message = match ready!(incoming.poll_next_unpin(cx)) {
                Some(Ok(request)) => request.message,
                Some(Err(error)) => break broken(error.message()),
                None => {
                    break broken(
                        "the node's agent closed the stream before the stream was complete",
                    );
                }
            };
            let frame = match message {
                Some(Message::Data(data)) => Frame::data(0, data),
                Some(Message::Channel(ChannelData { channel, data, end })) => Frame {
                    // Map an out-of-range channel to 255, which is unused.
                    channel: u8::try_from(channel).unwrap_or(u8::MAX),
                    data,
                    is_end: end,
                },
                Some(Message::End(end)) => break (!end.error.is_empty()).then(|| end_status(&end)),
                Some(Message::Hello(_) | Message::Ready(_)) | None => continue,
            };
            return Poll::Ready(Some(Ok(frame)));
        };
        self.has_ended = true;
        Poll::Ready(failure.map(Err))
    }
}

impl Drop for Frames {
    /// Keeps discarding the output until the agent closes the tunnel. Otherwise the process in the
    /// container could block on a write, and never read the input that is still on its way.
    fn drop(&mut self) {
        // If there is no tokio runtime, the replica itself is shutting down.
        if let Some((mut incoming, permit)) = self.open.take()
            && tokio::runtime::Handle::try_current().is_ok()
        {
            let discard = async move {
                let _permit = permit;
                while let Some(Ok(_)) = incoming.next().await {}
            };
            spawn(TaskKind::Request, tokio::time::timeout(INPUT_TIMEOUT, discard));
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_proto::node::TunnelRequest;
    use tokio::sync::{mpsc, oneshot};
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;

    #[tokio::test]
    async fn tunnel_without_its_last_message_is_an_error() {
        let frames: Vec<_> = Frames::new(futures::stream::empty().boxed(), ()).collect().await;
        assert!(matches!(frames[..], [Err(_)]), "{frames:?}");
    }

    #[tokio::test]
    async fn abandoned_tunnel_takes_output_and_counts_until_the_agent_closes_it() {
        let (agent, incoming) = mpsc::channel(1);
        let (mut released, permit) = oneshot::channel::<()>();
        drop(Frames::new(ReceiverStream::new(incoming).boxed(), permit));
        for _ in 0..3 {
            agent.send(Ok(TunnelRequest::default())).await.unwrap();
        }
        assert!(!released.is_closed());
        drop(agent);
        released.closed().await;
    }
}
