//! The client side of HTTP/1.1.
//!
//! hyper's client needs a task for each connection and three channels for each request. It also
//! consumes the request, whose headers would have to be cloned for a retry. This one is polled in
//! place, and encodes borrowed headers.

mod decode;
mod encode;
#[cfg(test)]
mod fuzz_tests;
mod head;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use http::{Method, Response, Version};
use http_body::{Body as _, Frame};
use socket2::SockRef;
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};

use self::decode::Decoder;
use self::encode::Encoder;
use self::head::HeadParser;
use super::Outgoing;
use super::connection::{Codec, PodIo, io_cause};
use crate::body::RequestBody;
use crate::error::{Cause, Error};

/// The size of a response's first read. It doubles whenever a read fills the buffer.
const MIN_READ_BYTES: usize = 8 * 1024;
const MAX_READ_BYTES: usize = 128 * 1024;
/// No more of a request's body is taken while this much waits to be written.
const MAX_OUTPUT_BYTES: usize = 32 * 1024;

pub struct Http1 {
    io: Box<dyn PodIo>,
    /// Whether only TLS's `close_notify` ends a response of unknown length. Anybody on the path
    /// could close the TCP connection, but many servers announce nothing.
    needs_close_notify: bool,
    output: BytesMut,
    encoder: Encoder,
    /// The bytes of the current request that have been written.
    n_written: usize,
    /// Why writing has failed. Reading goes on, because the pod may have responded.
    write_failure: Option<Cause>,
    input: BytesMut,
    read_bytes: usize,
    parser: HeadParser,
    decoder: Decoder,
    is_persistent: bool,
    has_progress: bool,
}

impl Http1 {
    pub fn new(io: Box<dyn PodIo>, needs_close_notify: bool) -> Self {
        Self {
            io,
            needs_close_notify,
            output: BytesMut::new(),
            encoder: Encoder::Ended,
            n_written: 0,
            write_failure: None,
            input: BytesMut::new(),
            read_bytes: MIN_READ_BYTES,
            parser: HeadParser::default(),
            decoder: Decoder::Ended,
            is_persistent: false,
            has_progress: false,
        }
    }

    /// Encodes as much of the body as is there, so that a small request takes a single write.
    fn fill_output(&mut self, cx: &mut Context<'_>, body: &mut RequestBody) -> Result<(), Error> {
        while self.encoder != Encoder::Ended && self.output.len() < MAX_OUTPUT_BYTES {
            let Poll::Ready(frame) = Pin::new(&mut *body).poll_frame(cx) else {
                break;
            };
            self.encoder.encode(frame.transpose()?, &mut self.output)?;
            self.has_progress = true;
        }
        Ok(())
    }

    fn poll_write_output(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            let n_bytes = ready!(Pin::new(&mut self.io).poll_write(cx, &self.output))?;
            if n_bytes == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.output.advance(n_bytes);
            self.n_written += n_bytes;
            self.has_progress = true;
        }
        Pin::new(&mut self.io).poll_flush(cx)
    }

    /// Reads more input, and returns false at its end.
    fn poll_read_input(&mut self, cx: &mut Context<'_>) -> Poll<Result<bool, Error>> {
        if self.input.capacity() - self.input.len() < self.read_bytes / 2 {
            self.input.reserve(self.read_bytes);
        }
        let read = tokio_util::io::poll_read_buf(Pin::new(&mut self.io), cx, &mut self.input);
        Poll::Ready(match ready!(read) {
            Ok(n_bytes) => {
                if self.input.len() == self.input.capacity() {
                    self.read_bytes = (2 * self.read_bytes).min(MAX_READ_BYTES);
                }
                self.has_progress = true;
                Ok(n_bytes > 0)
            }
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                if self.needs_close_notify { Err(self.truncated()) } else { Ok(false) }
            }
            Err(error) => Err(io_cause(&error).into()),
        })
    }

    /// The error for input that ends too early. A socket reports its error only once, and a write
    /// may have got it.
    fn truncated(&self) -> Error {
        self.write_failure.unwrap_or(Cause::Reset).into()
    }
}

impl Codec for Http1 {
    fn socket(&self) -> SockRef<'_> {
        SockRef::from(self.io.tcp())
    }

    /// This takes no system call unless the socket has become readable.
    fn is_open(&mut self) -> bool {
        let mut cx = Context::from_waker(Waker::noop());
        let mut byte = [0];
        // rustls may hold input that the socket no longer has.
        if Pin::new(&mut self.io).poll_read(&mut cx, &mut ReadBuf::new(&mut byte)).is_ready() {
            return false;
        }
        // The poll also skips a readable socket if the task has used up its budget.
        self.io.tcp().try_read(&mut byte).is_err_and(|it| it.kind() == io::ErrorKind::WouldBlock)
    }

    fn start(&mut self, request: &Outgoing<'_>, body: &RequestBody) -> Result<(), Error> {
        self.encoder = Encoder::start(request, body.length(), &mut self.output);
        let keeps_case = request.raw_head.is_some() && request.parts.version != Version::HTTP_2;
        self.parser.start(request.parts.method == Method::HEAD, keeps_case);
        self.n_written = 0;
        self.read_bytes = MIN_READ_BYTES;
        Ok(())
    }

    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        body: &mut RequestBody,
    ) -> Poll<Result<(), Error>> {
        loop {
            self.fill_output(cx, body)?;
            let waits_for_body = self.output.len() < MAX_OUTPUT_BYTES;
            if let Err(error) = ready!(self.poll_write_output(cx)) {
                self.write_failure = Some(io_cause(&error));
                return Poll::Ready(if self.n_written == 0 { Err(Error::Refused) } else { Ok(()) });
            }
            if self.encoder == Encoder::Ended {
                return Poll::Ready(Ok(()));
            }
            if waits_for_body {
                return Poll::Pending;
            }
        }
    }

    fn is_blocked(&self) -> bool {
        !self.output.is_empty() || self.encoder == Encoder::Ended
    }

    fn poll_head(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response<()>, Error>> {
        loop {
            if let Some(head) = self.parser.parse(&mut self.input)? {
                self.decoder = head.decoder;
                self.is_persistent = head.is_persistent;
                return Poll::Ready(Ok(head.response));
            }
            if !ready!(self.poll_read_input(cx))? {
                return Poll::Ready(Err(self.truncated()));
            }
        }
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        loop {
            let frame = self.decoder.decode(&mut self.input)?;
            if frame.is_some() || self.decoder == Decoder::Ended {
                return Poll::Ready(frame.map(Ok));
            }
            if !ready!(self.poll_read_input(cx))? {
                // The input also ends when a write has got the error of a dead machine.
                let is_dead = self.write_failure == Some(Cause::Unreachable);
                if self.decoder != Decoder::UntilClose || is_dead {
                    return Poll::Ready(Some(Err(self.truncated())));
                }
                self.decoder = Decoder::Ended;
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.decoder == Decoder::Ended
    }

    fn take_progress(&mut self) -> bool {
        std::mem::take(&mut self.has_progress)
    }

    fn finish(&mut self) -> bool {
        // Further input would pass for the response to another client's request.
        let is_reusable =
            self.is_persistent && self.write_failure.is_none() && self.input.is_empty();
        // An idle connection keeps no large buffers.
        if self.n_written > MIN_READ_BYTES {
            self.output = BytesMut::new();
        }
        if self.read_bytes > MIN_READ_BYTES {
            self.input = BytesMut::new();
        }
        is_reusable
    }

    fn into_upgraded(self: Box<Self>) -> Option<(Box<dyn PodIo>, Bytes)> {
        Some((self.io, self.input.freeze()))
    }
}

fn invalid(problem: &str) -> Error {
    tracing::debug!(problem, "a pod's response is invalid");
    Cause::InvalidResponse.into()
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn dead_machine_does_not_complete_a_response_of_unknown_length() {
        let pod = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dead = Some(Cause::Unreachable);
        // A pod that responds early and closes makes the write fail too.
        for (write_failure, expected) in [(None, None), (Some(Cause::Reset), None), (dead, dead)] {
            let stream = TcpStream::connect(pod.local_addr().unwrap()).await.unwrap();
            drop(pod.accept().await.unwrap());
            let mut codec = Http1::new(Box::new(stream), false);
            codec.decoder = Decoder::UntilClose;
            codec.write_failure = write_failure;
            let end = poll_fn(|cx| codec.poll_frame(cx)).await;
            assert_eq!(end.map(Result::unwrap_err), expected.map(Error::Failed));
        }
    }
}
