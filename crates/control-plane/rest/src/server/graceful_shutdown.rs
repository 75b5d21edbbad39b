//! Ends long-running responses (watches, followed logs, gRPC streams) cleanly when the server stops
//! or cannot serve, so that clients immediately reconnect to another replica and the shutdown does
//! not wait for them.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body::{Frame, SizeHint};
use tokio::sync::watch;

use crate::encoding::codec;

/// A response extension that marks a body which does not end by itself.
#[derive(Clone)]
pub(crate) struct LongRunning;

/// A request extension that tells the handler of an upgraded connection when to close it, since
/// there is no body to end here.
#[derive(Clone)]
pub(crate) struct Draining(pub watch::Receiver<bool>);

impl Draining {
    /// Completes when long-running responses should end. Never completes for a request that did not
    /// come through a listener.
    pub(crate) async fn wait(draining: Option<Self>) {
        match draining {
            Some(Self(mut draining)) => drop(draining.wait_for(|draining| *draining).await),
            None => std::future::pending().await,
        }
    }
}

/// The gRPC code that makes clients retry on another replica.
const UNAVAILABLE: HeaderValue = HeaderValue::from_static("14");
const REASON: HeaderValue = HeaderValue::from_static("this replica is stopping or has no leader");

/// Makes a gRPC or long-running response end when the server stops. Other responses are returned
/// unchanged.
pub(crate) fn end_on_shutdown(response: Response, mut stopping: watch::Receiver<bool>) -> Response {
    let is_grpc = codec::is_grpc(response.headers());
    if !is_grpc && response.extensions().get::<LongRunning>().is_none() {
        return response;
    }
    let stop = async move { drop(stopping.wait_for(|stop| *stop).await) };
    response.map(|body| Body::new(ShutdownAwareBody { body, stop: Some(stop.boxed()), is_grpc }))
}

struct ShutdownAwareBody {
    body: Body,
    /// `None` after the body has been ended.
    stop: Option<BoxFuture<'static, ()>>,
    is_grpc: bool,
}

impl http_body::Body for ShutdownAwareBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = &mut *self;
        let Some(stop) = &mut this.stop else {
            return Poll::Ready(None);
        };
        // Data that is ready is still sent: it may be the response to a write.
        if let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(context) {
            return Poll::Ready(frame);
        }
        if stop.poll_unpin(context).is_pending() {
            return Poll::Pending;
        }
        this.stop = None;
        Poll::Ready(this.is_grpc.then(|| {
            let trailers = [("grpc-status", UNAVAILABLE), ("grpc-message", REASON)]
                .map(|(name, value)| (HeaderName::from_static(name), value));
            Ok(Frame::trailers(HeaderMap::from_iter(trailers)))
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.stop.is_none() || self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
