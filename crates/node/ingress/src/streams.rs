//! Reads and writes the bodies of HTTP/2 streams, towards clients and pods alike.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::{Reason, RecvStream, SendStream};
use http_body::{Body, Frame};

use crate::error::Error;
use crate::headers;

/// The data that h2 takes from one stream before it has written earlier data.
pub const SEND_BUFFER_BYTES: usize = 128 * 1024;

/// The next data or the trailers. The peer may send more as soon as data has been taken.
pub fn poll_frame(
    stream: &mut RecvStream,
    cx: &mut Context<'_>,
) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
    if let Some(data) = ready!(stream.poll_data(cx)).transpose()? {
        // This only fails for more bytes than have been received.
        let _ = stream.flow_control().release_capacity(data.len());
        return Poll::Ready(Some(Ok(Frame::data(data))));
    }
    let trailers = ready!(stream.poll_trailers(cx))?;
    Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))))
}

/// Why a body has not been sent completely.
pub enum SendError {
    Body(Error),
    /// The peer has reset the stream, or the connection has failed.
    Closed,
}

/// Sends a body no faster than the peer's window allows.
pub struct BodySender {
    stream: SendStream<Bytes>,
    /// The rest of a chunk that waits for the window.
    unsent: Bytes,
    has_progress: bool,
}

impl BodySender {
    pub fn new(stream: SendStream<Bytes>) -> Self {
        Self { stream, unsent: Bytes::new(), has_progress: false }
    }

    /// Whether the sender waits for the peer, as opposed to the body.
    pub fn is_blocked(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Whether anything has moved since the last call.
    pub fn take_progress(&mut self) -> bool {
        std::mem::take(&mut self.has_progress)
    }

    pub fn reset(&mut self, reason: Reason) {
        self.stream.send_reset(reason);
    }

    pub fn poll_send<B>(
        &mut self,
        cx: &mut Context<'_>,
        body: &mut B,
    ) -> Poll<Result<(), SendError>>
    where
        B: Body<Data = Bytes, Error = Error> + Unpin,
    {
        loop {
            while self.is_blocked() {
                let capacity = ready!(self.poll_capacity(cx))?;
                let data = self.unsent.split_to(capacity.min(self.unsent.len()));
                let is_last = self.unsent.is_empty() && body.is_end_stream();
                self.stream.send_data(data, is_last).map_err(|_| SendError::Closed)?;
                self.has_progress = true;
                if is_last {
                    return Poll::Ready(Ok(()));
                }
            }
            let Poll::Ready(frame) = Pin::new(&mut *body).poll_frame(cx) else {
                return self.stream.poll_reset(cx).map(|_| Err(SendError::Closed));
            };
            self.has_progress = true;
            let frame = frame.transpose().map_err(SendError::Body)?;
            let ended = match frame.map(Frame::into_data) {
                Some(Ok(data)) => {
                    self.unsent = data;
                    continue;
                }
                Some(Err(frame)) => {
                    let mut trailers = frame.into_trailers().expect("a frame has data or trailers");
                    // h2 would refuse them, and leave the stream open.
                    headers::remove_hop_by_hop(&mut trailers);
                    self.stream.send_trailers(trailers)
                }
                None => self.stream.send_data(Bytes::new(), true),
            };
            return Poll::Ready(ended.map_err(|_| SendError::Closed));
        }
    }

    fn poll_capacity(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, SendError>> {
        self.stream.reserve_capacity(self.unsent.len());
        let capacity = match self.stream.capacity() {
            0 => ready!(self.stream.poll_capacity(cx)).and_then(Result::ok),
            capacity => Some(capacity),
        };
        Poll::Ready(capacity.ok_or(SendError::Closed))
    }
}
