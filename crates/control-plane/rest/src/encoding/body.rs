//! Reads request bodies, with limits on size and time.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use bytes::{Bytes, BytesMut};
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH};
use http::{HeaderMap, Version};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt as _;
use kontiki_base::limits::REQUEST_BYTES;
use kontiki_base::status::{Reason, Status};
use kontiki_base::task::{TaskKind, spawn};

/// How long a client may pause while it sends a body.
const FRAME_TIMEOUT: Duration = Duration::from_secs(10);

/// How much of a rejected body is read and discarded before responding. A client that is still
/// writing when the connection is closed never sees the response (RFC 9112, 9.6).
const DISCARD_BYTES: usize = REQUEST_BYTES;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads a whole body. An oversized body is rejected by its `Content-Length`, or else as soon as it
/// exceeds the limit.
pub async fn read(headers: &HeaderMap, mut body: Body) -> Result<Bytes, Status> {
    // As upstream, compressed bodies are not supported: a small body could expand to a very large
    // one.
    if let Some(encoding) = headers.get(CONTENT_ENCODING).filter(|encoding| *encoding != "identity")
    {
        discard(body, DISCARD_BYTES).await;
        return Err(Status::new(
            Reason::UnsupportedMediaType,
            format!("content encoding {encoding:?} of a request body is not supported"),
        ));
    }
    let content_length: usize = headers
        .get(CONTENT_LENGTH)
        .and_then(|value| value.to_str().ok()?.parse().ok())
        .unwrap_or(0);
    if content_length > REQUEST_BYTES {
        discard(body, DISCARD_BYTES).await;
        return Err(too_large());
    }
    let mut bytes = BytesMut::with_capacity(content_length.min(64 * 1024));
    loop {
        let frame = tokio::time::timeout(FRAME_TIMEOUT, body.frame())
            .await
            .map_err(|_| Status::bad_request("timed out reading the request body"))?;
        let Some(frame) = frame else {
            return Ok(bytes.freeze());
        };
        let frame = frame.map_err(|error| {
            Status::bad_request(format!("failed to read the request body: {error}"))
        })?;
        let Ok(data) = frame.into_data() else {
            continue;
        };
        if bytes.len() + data.len() > REQUEST_BYTES {
            discard(body, DISCARD_BYTES).await;
            return Err(too_large());
        }
        bytes.extend_from_slice(&data);
    }
}

/// How much of an unread body is discarded after responding, as in Go's server.
const DRAIN_BYTES: usize = 256 * 1024;

/// A request body that is drained when it is dropped early. Otherwise an HTTP/1 client that is
/// still writing would see a network error instead of the response. HTTP/2 does not need this,
/// because it only resets the one stream.
pub struct DrainingBody(Option<Body>);

impl DrainingBody {
    /// Wraps the body of an HTTP/1 request, unless it has already ended.
    pub fn wrap(request: Request) -> Request {
        if request.version() >= Version::HTTP_2 || request.body().is_end_stream() {
            return request;
        }
        request.map(|body| Body::new(Self(Some(body))))
    }
}

impl http_body::Body for DrainingBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        match &mut self.0 {
            Some(body) => Pin::new(body).poll_frame(cx),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}

impl Drop for DrainingBody {
    fn drop(&mut self) {
        if let Some(body) = self.0.take().filter(|body| !body.is_end_stream()) {
            spawn(TaskKind::Request, discard(body, DRAIN_BYTES));
        }
    }
}

async fn discard(mut body: Body, limit: usize) {
    let drain = async {
        let mut discarded_bytes = 0;
        while discarded_bytes <= limit
            && let Some(Ok(frame)) = body.frame().await
        {
            discarded_bytes += frame.data_ref().map_or(0, Bytes::len);
        }
    };
    let _ = tokio::time::timeout(DISCARD_TIMEOUT, drain).await;
}

fn too_large() -> Status {
    let message = format!("Request entity too large: limit is {REQUEST_BYTES}");
    Status::new(Reason::RequestEntityTooLarge, message)
}
