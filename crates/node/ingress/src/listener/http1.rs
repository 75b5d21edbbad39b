//! Serves an HTTP/1 connection, and then the tunnel to which it may have been upgraded.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use http::header::{self, HeaderValue};
use http::{Request, Response, StatusCode, Version};
use http_body::{Body, Frame};
use hyper::body::Incoming;
use hyper::server::conn::http1::{Builder, Parts};
use hyper::service::Service;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::io::InspectReader;
use tokio_util::sync::CancellationToken;

use super::{ClientIo, DRAINING_IDLE_TIMEOUT, IDLE_TIMEOUT, MAX_HEADER_BYTES, linger};
use crate::body::RequestBody;
use crate::error::Error;
use crate::origin::Client;
use crate::record::RecordedBody;
use crate::tunnel::Tunnel;
use crate::{Proxy, forward};

/// Maximum number of headers in a request, as in nginx. A higher limit would be slower: for each
/// request, hyper allocates two arrays with 32 bytes per possible header, and jemalloc's per-thread
/// cache only serves up to 32 KiB.
const MAX_HEADERS: usize = 1000;
/// How much of a request's head is kept to preserve the capitalization of header names.
const MAX_RAW_HEAD_BYTES: usize = 16 * 1024;

fn builder() -> Builder {
    let mut builder = Builder::new();
    builder
        .max_headers(MAX_HEADERS)
        .max_header_size(MAX_HEADER_BYTES)
        .max_buf_size(MAX_HEADER_BYTES)
        .allow_multiple_spaces_in_request_line_delimiters(true)
        // Skipping a line such as `Content-Length : 5` would let a client smuggle a request past a
        // load balancer that obeys it.
        .ignore_invalid_headers(false)
        // Like nginx, assume that a client which closes its side has left. Otherwise nothing would
        // end the long polls of clients that have disconnected.
        .half_close(false)
        // `Connection::idle` covers this without a timer for each request.
        .header_read_timeout(None)
        .writev(true);
    builder
}

pub(super) async fn serve(proxy: Proxy, client: Client, io: ClientIo, draining: CancellationToken) {
    let state = State {
        n_requests: 0,
        idle_since: Instant::now(),
        raw_head: BytesMut::new(),
        tunnel: None,
    };
    let connection = Arc::new(Connection { proxy, client, draining, state: Mutex::new(state) });
    let reader = Arc::clone(&connection);
    let io = InspectReader::new(io, move |input: &[u8]| reader.note_input(input));
    let mut http = builder().serve_connection(TokioIo::new(io), Handler(Arc::clone(&connection)));
    let ended = tokio::select! {
        biased;
        result = &mut http => Some(result),
        () = connection.idle() => None,
    };
    let result = match ended {
        Some(result) => result,
        None => {
            // The end of the last response may still be in hyper's buffer.
            Pin::new(&mut http).graceful_shutdown();
            tokio::time::timeout(IDLE_TIMEOUT, &mut http).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = result {
        tracing::debug!(peer = %connection.client.address, %error, "connection ended");
        // hyper has only sent an error response if it failed to parse a request. Otherwise there is
        // nothing left to deliver.
        if !error.is_parse() {
            return;
        }
    }
    let Parts { io, read_buf, .. } = http.into_parts();
    let io = io.into_inner().into_inner();
    let tunnel = connection.state.lock().tunnel.take();
    match tunnel {
        Some(tunnel) => {
            Box::pin(tunnel.run(io, read_buf)).await;
        }
        None => linger(io).await,
    }
}

struct Connection {
    proxy: Proxy,
    client: Client,
    draining: CancellationToken,
    /// The lock is uncontended, because only the connection's own task takes it.
    state: Mutex<State>,
}

struct State {
    n_requests: usize,
    idle_since: Instant,
    /// The input since the last response, which is the next request's head unless the client
    /// pipelines its requests.
    raw_head: BytesMut,
    tunnel: Option<Tunnel>,
}

impl Connection {
    fn note_input(&self, input: &[u8]) {
        let mut state = self.state.lock();
        if state.n_requests == 0 {
            let room = MAX_RAW_HEAD_BYTES - state.raw_head.len();
            state.raw_head.extend_from_slice(&input[..input.len().min(room)]);
        }
    }

    /// Completes when the connection should be closed for lack of requests.
    async fn idle(&self) {
        tokio::select! {
            biased;
            () = self.idle_for(IDLE_TIMEOUT) => {}
            () = self.draining.cancelled() => self.idle_for(DRAINING_IDLE_TIMEOUT).await,
        }
    }

    async fn idle_for(&self, limit: Duration) {
        loop {
            let now = Instant::now();
            let deadline = {
                let state = self.state.lock();
                let since = if state.n_requests == 0 { state.idle_since } else { now };
                since + limit
            };
            if deadline <= now {
                return;
            }
            tokio::time::sleep_until(deadline).await;
        }
    }

    /// Tells the client whether the connection stays open, or prepares the tunnel.
    fn adapt(&self, response: &mut Response<RecordedBody>, version: Version) {
        // hyper would promise keep-alive to an HTTP/1.0 client even if closing ends the body.
        let is_close_delimited = version == Version::HTTP_10
            && !response.body().is_end_stream()
            && !response.headers().contains_key(header::CONTENT_LENGTH);
        *response.version_mut() = Version::HTTP_11;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            self.state.lock().tunnel = response.body_mut().take_tunnel();
        } else if is_close_delimited
            || response.body().has_unread_request()
            || self.draining.is_cancelled()
        {
            *response.version_mut() = version;
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
    }
}

/// Keeps the connection from being idle.
struct ActiveRequest(Arc<Connection>);

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.n_requests -= 1;
        state.idle_since = Instant::now();
    }
}

struct Handler(Arc<Connection>);

impl Service<Request<Incoming>> for Handler {
    type Response = Response<ResponseBody>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<ResponseBody>, Infallible>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let raw_head = {
            let mut state = self.0.state.lock();
            state.n_requests += 1;
            state.raw_head.split().freeze()
        };
        let active = ActiveRequest(Arc::clone(&self.0));
        Box::pin(async move {
            let Connection { proxy, client, .. } = &*active.0;
            let version = request.version();
            let request = request.map(RequestBody::from_http1);
            let mut response = forward::handle(proxy, client, request, raw_head).await;
            active.0.adapt(&mut response, version);
            Ok(response.map(|body| ResponseBody { body, error: None, _active: active }))
        })
    }
}

struct ResponseBody {
    body: RecordedBody,
    /// An error that is delayed by one poll, so that hyper first writes the data that preceded it.
    error: Option<Error>,
    _active: ActiveRequest,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let this = self.get_mut();
        if let Some(error) = this.error {
            return Poll::Ready(Some(Err(error)));
        }
        match ready!(Pin::new(&mut this.body).poll_frame(cx)) {
            Some(Err(error)) => {
                this.error = Some(error);
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            frame => Poll::Ready(frame),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
