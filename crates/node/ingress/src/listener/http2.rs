//! Serves an HTTP/2 connection.
//!
//! This uses h2 directly. hyper would start a task for each stream, which then contend for the
//! connection's lock, and it cannot time out a stream whose client does not read.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use h2::server::{Builder, Connection, SendResponse};
use h2::{Reason, RecvStream};
use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Request, Response};
use http_body::Body as _;
use kontiki_base::clock::SystemClock;
use kontiki_base::limits::{HANDSHAKE_TIMEOUT, STREAM_WINDOW_BYTES, STREAMS_PER_CONNECTION};
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::CancellationToken;

use super::batch::Batch;
use super::{
    ClientIo, DRAINING_IDLE_TIMEOUT, IDLE_TIMEOUT, MAX_HEADER_BYTES, StreamAdmission, StreamQuota,
    linger,
};
use crate::body::RequestBody;
use crate::error::Error;
use crate::origin::Client;
use crate::record::RecordedBody;
use crate::streams::{BodySender, SEND_BUFFER_BYTES, SendError};
use crate::{Proxy, forward, headers};

/// How much unread request data one connection may buffer. A load balancer's connection carries
/// many clients, and with this window only 16 stalled uploads together can block the others.
const CONNECTION_WINDOW_BYTES: u32 = 16 * STREAM_WINDOW_BYTES;
/// After the proxy resets a stream, frames that were already in flight are ignored for this long.
const RESET_STREAM_DURATION: Duration = Duration::from_secs(5);
/// A connection is closed after this many invalid streams (CVE-2025-8671).
const MAX_STREAM_ERRORS: usize = 1024;
/// How long a client may go without reading any of a response (nginx's `send_timeout`).
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

fn builder() -> Builder {
    let max_streams = STREAMS_PER_CONNECTION as usize;
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .max_header_list_size(MAX_HEADER_BYTES as u32)
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .data_frame_budget(CONNECTION_WINDOW_BYTES as usize)
        .max_send_buffer_size(SEND_BUFFER_BYTES)
        // A browser may cancel all of its streams at once, but more is an attack (CVE-2023-44487).
        .max_pending_accept_reset_streams(max_streams)
        .max_concurrent_reset_streams(max_streams)
        .reset_stream_duration(RESET_STREAM_DURATION)
        .max_local_error_reset_streams(Some(MAX_STREAM_ERRORS));
    builder
}

pub(super) async fn serve(
    proxy: Proxy,
    mut client: Client,
    io: ClientIo,
    quota: Arc<StreamQuota>,
    draining: CancellationToken,
) {
    client.streams = Some(Arc::clone(&quota));
    let peer = client.address;
    let batch = Batch::new(io);
    let handshake = Box::pin(builder().handshake::<_, Bytes>(batch.clone()));
    let Ok(Ok(connection)) = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await else {
        return tracing::debug!(%peer, "HTTP/2 handshake failed");
    };
    let mut server = Box::new(Server {
        handler: Arc::new(Handler { proxy, client, quota }),
        connection,
        batch: batch.clone(),
        streams: FuturesUnordered::new(),
        idle_since: Instant::now(),
        timer: Box::pin(sleep(IDLE_TIMEOUT)),
    });
    let mut end = tokio::select! {
        biased;
        end = poll_fn(|cx| server.poll(cx, IDLE_TIMEOUT)) => end,
        () = draining.cancelled() => End::Idle,
    };
    if matches!(end, End::Idle) {
        server.go_away();
        end = poll_fn(|cx| server.poll(cx, DRAINING_IDLE_TIMEOUT)).await;
    }
    drop(server);
    match end {
        End::Idle | End::Closed => linger(batch).await,
        End::Failed(error) => tracing::debug!(%peer, error, "connection ended"),
    }
}

struct Server {
    handler: Arc<Handler>,
    connection: Connection<Batch, Bytes>,
    batch: Batch,
    streams: FuturesUnordered<BoxFuture<'static, ()>>,
    idle_since: Instant,
    timer: Pin<Box<Sleep>>,
}

enum End {
    Idle,
    Closed,
    Failed(String),
}

impl Server {
    fn poll(&mut self, cx: &mut Context<'_>, idle_timeout: Duration) -> Poll<End> {
        let n_before = self.streams.len();
        while let Poll::Ready(Some(())) = self.streams.poll_next_unpin(cx) {}
        let is_finished = n_before > 0 && self.streams.is_empty();
        if let Poll::Ready(end) = self.poll_connection(cx) {
            return Poll::Ready(end);
        }
        if let Poll::Ready(Err(error)) = self.batch.poll_send(cx) {
            return Poll::Ready(End::Failed(error.to_string()));
        }
        if is_finished {
            self.idle_since = Instant::now();
            self.batch.shrink();
        }
        self.poll_idle(cx, idle_timeout).map(|()| End::Idle)
    }

    /// Reads and writes frames, and starts new streams.
    fn poll_connection(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        for _ in 0..STREAMS_PER_CONNECTION {
            let (request, responder) = match ready!(self.connection.poll_accept(cx)) {
                None => return Poll::Ready(End::Closed),
                Some(Err(error)) => return Poll::Ready(End::Failed(error.to_string())),
                Some(Ok(stream)) => stream,
            };
            self.streams.push(Box::pin(Arc::clone(&self.handler).answer(request, responder)));
            // New streams need their first poll.
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    fn poll_idle(&mut self, cx: &mut Context<'_>, timeout: Duration) -> Poll<()> {
        loop {
            ready!(self.timer.as_mut().poll(cx));
            let now = Instant::now();
            let idle = if self.streams.is_empty() { now - self.idle_since } else { Duration::ZERO };
            // The end of a response may still be on its way to a slow client.
            let is_sending = self.connection.has_streams() || !self.batch.is_empty();
            if idle >= IDLE_TIMEOUT || (idle >= timeout && !is_sending) {
                return Poll::Ready(());
            }
            let wait = if idle < timeout { timeout - idle } else { timeout };
            self.timer.as_mut().reset(now + wait);
        }
    }

    /// Asks the client to use another connection. Streams that it starts meanwhile are served.
    fn go_away(&mut self) {
        self.connection.graceful_shutdown();
        self.idle_since = Instant::now();
        self.timer.as_mut().reset(self.idle_since + DRAINING_IDLE_TIMEOUT);
    }
}

struct Handler {
    proxy: Proxy,
    client: Client,
    quota: Arc<StreamQuota>,
}

impl Handler {
    async fn answer(
        self: Arc<Self>,
        request: Request<RecvStream>,
        mut responder: SendResponse<Bytes>,
    ) {
        let (parts, stream) = request.into_parts();
        let is_head = parts.method == Method::HEAD;
        let body = RequestBody::from_http2(stream, &parts.headers);
        let request = Request::from_parts(parts, body);
        let response = tokio::select! {
            // A stream that was reset at once does not get to a pod.
            biased;
            _ = poll_fn(|cx| responder.poll_reset(cx)) => return,
            response = forward::handle(&self.proxy, &self.client, request, Bytes::new()) => response,
        };
        let (mut parts, mut body) = response.into_parts();
        let permit = match body.take_stream_admission() {
            StreamAdmission::Admitted(permit) => Some(permit),
            // The proxy's own responses also take memory until the client reads them. They count
            // against the namespace with the empty name.
            StreamAdmission::Uncounted => self.quota.acquire(""),
            StreamAdmission::Refused => None,
        };
        // No pod has seen a request without a permit, so the client may send it again.
        let Some(_permit) = permit else {
            return responder.send_reset(Reason::REFUSED_STREAM);
        };
        adapt_headers(&mut parts.headers);
        let has_ended = is_head || body.is_end_stream();
        let Ok(stream) = responder.send_response(Response::from_parts(parts, ()), has_ended) else {
            return;
        };
        if !has_ended {
            send_body(BodySender::new(stream), &mut body).await;
        }
    }
}

fn adapt_headers(fields: &mut HeaderMap) {
    // A filter may have added such a header, which h2 refuses to send.
    headers::remove_hop_by_hop(fields);
    fields.entry(header::DATE).or_insert_with(|| {
        let now = UNIX_EPOCH + Duration::from_millis(SystemClock::shared().unix_ms());
        HeaderValue::try_from(httpdate::fmt_http_date(now)).expect("a date is a valid header value")
    });
}

async fn send_body(mut sender: BodySender, body: &mut RecordedBody) {
    let mut timer: Option<Pin<Box<Sleep>>> = None;
    let sent = poll_fn(|cx| {
        if let Poll::Ready(sent) = sender.poll_send(cx, body) {
            return Poll::Ready(Some(sent));
        }
        if sender.take_progress() {
            timer = None;
        }
        if !sender.is_blocked() {
            return Poll::Pending;
        }
        body.drive_upload(cx);
        let timer = timer.get_or_insert_with(|| Box::pin(sleep(SEND_TIMEOUT)));
        timer.as_mut().poll(cx).map(|()| None)
    });
    let reason = match sent.await {
        Some(Ok(()) | Err(SendError::Closed)) => return,
        Some(Err(SendError::Body(Error::StreamReset(Reason::CANCEL)))) | None => Reason::CANCEL,
        Some(Err(SendError::Body(_))) => Reason::INTERNAL_ERROR,
    };
    sender.reset(reason);
}
