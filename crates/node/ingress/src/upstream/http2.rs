//! The client side of HTTP/2, with one stream at a time. A task drives the connection, so that the
//! pod's pings are answered while a client is slow or the connection is idle.

use std::io;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use futures::FutureExt as _;
use h2::client::{Builder, ResponseFuture, SendRequest};
use h2::{Reason, RecvStream};
use http::uri::{PathAndQuery, Scheme};
use http::{Request, Response, Uri, Version, header};
use http_body::{Body as _, Frame};
use kontiki_base::task::{TaskKind, spawn};
use socket2::{SockRef, Socket};
use tokio::task::JoinHandle;

use super::connection::{Codec, PodIo, io_cause};
use super::{MAX_HEADER_BYTES, Outgoing};
use crate::body::RequestBody;
use crate::error::{Cause, Error};
use crate::headers;
use crate::streams::{self, BodySender, SEND_BUFFER_BYTES, SendError};

/// The part of a response that the proxy holds for a client that does not read.
const WINDOW_BYTES: u32 = 256 * 1024;
/// h2 counts each unread frame as 256 bytes, and closes the connection beyond this budget. It
/// allows for a whole window of gRPC's smallest messages, which have 5 bytes.
const SMALL_FRAMES_BUDGET: usize = WINDOW_BYTES as usize / 5 * 256;

pub struct Http2 {
    sender: SendRequest<Bytes>,
    driver: JoinHandle<()>,
    /// A duplicate of the socket that the driver owns, for setting its options.
    socket: Socket,
    scheme: Scheme,
    /// `None` once the whole request has been sent.
    upload: Option<BodySender>,
    download: Download,
}

enum Download {
    Head(ResponseFuture),
    Body(RecvStream),
    Ended,
}

impl Http2 {
    pub async fn handshake(io: Box<dyn PodIo>, is_tls: bool) -> io::Result<Self> {
        let socket = SockRef::from(io.tcp()).try_clone()?;
        let mut builder = Builder::new();
        builder
            .enable_push(false)
            .initial_window_size(WINDOW_BYTES)
            // Larger than the stream's, so that earlier responses do not narrow it.
            .initial_connection_window_size(2 * WINDOW_BYTES)
            .data_frame_budget(SMALL_FRAMES_BUDGET)
            .max_header_list_size(MAX_HEADER_BYTES as u32)
            .max_send_buffer_size(SEND_BUFFER_BYTES);
        let (sender, connection) = builder.handshake(io).await.map_err(io::Error::other)?;
        let driver = spawn(TaskKind::Connection, async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "connection to a pod ended");
            }
        });
        let scheme = if is_tls { Scheme::HTTPS } else { Scheme::HTTP };
        Ok(Self { sender, driver, socket, scheme, upload: None, download: Download::Ended })
    }

    fn request(&self, request: &Outgoing<'_>, length: Option<u64>) -> http::Result<Request<()>> {
        let Outgoing { parts, authority, .. } = *request;
        let target = match parts.uri.path_and_query() {
            Some(target) if target.as_str().starts_with('/') => target.clone(),
            // The target of `GET http://host?query` has an empty path.
            other => format!("/{}", other.map_or("", PathAndQuery::as_str)).parse()?,
        };
        let uri = Uri::builder()
            .scheme(self.scheme.clone())
            .authority(authority.clone())
            .path_and_query(target)
            .build()?;
        let mut request = Request::builder()
            .method(parts.method.clone())
            .uri(uri)
            .version(Version::HTTP_2)
            .body(())?;
        let fields = request.headers_mut();
        fields.clone_from(&parts.headers);
        fields.remove(header::HOST);
        headers::remove_hop_by_hop(fields);
        // As with HTTP/1, the length comes from the body alone.
        if fields.remove(header::CONTENT_LENGTH).is_some()
            && let Some(length) = length
        {
            fields.insert(header::CONTENT_LENGTH, length.into());
        }
        Ok(request)
    }
}

impl Drop for Http2 {
    fn drop(&mut self) {
        // The driver would otherwise wait until a dead pod has taken the last frames.
        self.driver.abort();
    }
}

impl Codec for Http2 {
    fn socket(&self) -> SockRef<'_> {
        SockRef::from(&self.socket)
    }

    fn is_open(&mut self) -> bool {
        let ready = self.sender.poll_ready(&mut Context::from_waker(Waker::noop()));
        matches!(ready, Poll::Ready(Ok(())))
    }

    fn start(&mut self, request: &Outgoing<'_>, body: &RequestBody) -> Result<(), Error> {
        let request = self.request(request, body.length()).map_err(|_| Error::Refused)?;
        let has_ended = body.is_end_stream();
        let (response, stream) =
            self.sender.send_request(request, has_ended).map_err(|_| Error::Refused)?;
        self.upload = (!has_ended).then(|| BodySender::new(stream));
        self.download = Download::Head(response);
        Ok(())
    }

    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        body: &mut RequestBody,
    ) -> Poll<Result<(), Error>> {
        if let Some(upload) = &mut self.upload {
            match ready!(upload.poll_send(cx, body)) {
                Ok(()) => self.upload = None,
                Err(SendError::Closed) => {}
                Err(SendError::Body(error)) => return Poll::Ready(Err(error)),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn is_blocked(&self) -> bool {
        self.upload.as_ref().is_some_and(BodySender::is_blocked)
    }

    fn poll_head(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response<()>, Error>> {
        let Download::Head(response) = &mut self.download else {
            return Poll::Ready(Err(Error::Refused));
        };
        let response = ready!(response.poll_unpin(cx)).map_err(|error| convert(&error))?;
        let (parts, stream) = response.into_parts();
        self.download = Download::Body(stream);
        Poll::Ready(Ok(Response::from_parts(parts, ())))
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let Download::Body(stream) = &mut self.download else {
            return Poll::Ready(None);
        };
        let frame =
            ready!(streams::poll_frame(stream, cx)).transpose().map_err(|it| convert(&it))?;
        if frame.as_ref().is_none_or(Frame::is_trailers) {
            self.download = Download::Ended;
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        match &self.download {
            Download::Head(_) => false,
            Download::Body(stream) => stream.is_end_stream(),
            Download::Ended => true,
        }
    }

    fn take_progress(&mut self) -> bool {
        self.upload.as_mut().is_some_and(BodySender::take_progress)
    }

    fn finish(&mut self) -> bool {
        self.download = Download::Ended;
        self.upload.is_none()
    }

    fn into_upgraded(self: Box<Self>) -> Option<(Box<dyn PodIo>, Bytes)> {
        None
    }
}

fn convert(error: &h2::Error) -> Error {
    if let Some(error) = error.get_io() {
        return io_cause(error).into();
    }
    let remote_reason = if error.is_remote() { error.reason() } else { None };
    match remote_reason {
        // h2 only reports a graceful GOAWAY for the streams that the pod has not processed.
        Some(Reason::NO_ERROR) if error.is_go_away() => Error::Refused,
        Some(Reason::REFUSED_STREAM) if error.is_reset() => Error::Refused,
        Some(reason) if error.is_reset() => Error::StreamReset(reason),
        Some(_) => Cause::Reset.into(),
        None => {
            tracing::debug!(%error, "a pod's response is invalid");
            Cause::InvalidResponse.into()
        }
    }
}
