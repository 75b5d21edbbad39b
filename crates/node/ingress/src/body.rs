//! The bodies of requests and responses on their way through the proxy, with limits on their size
//! and on silence.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep};

use crate::access::Permit;
use crate::response::{self, respond};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error("the request's body exceeds the limit of its Ingress")]
    TooLarge,
    #[error("the pod stopped sending its response")]
    Silent,
}

/// What a request is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// More of the body from the client.
    AwaitingClient,
    /// The pod's readiness to take more of the body.
    Sending,
    AwaitingResponse,
}

/// The longest silence in each `Stage`.
#[derive(Debug, Clone, Copy)]
pub struct SilenceLimits {
    pub client: Duration,
    pub send: Duration,
    pub read: Duration,
}

#[derive(Debug, Clone, Copy)]
struct Progress {
    stage: Stage,
    since: Instant,
    is_read: bool,
    n_bytes: u64,
}

/// A request body that can be passed to several attempts, as long as none of them has read from it.
#[derive(Clone)]
pub struct SharedBody {
    body: Option<Arc<Mutex<Incoming>>>,
    progress: Arc<Mutex<Progress>>,
    max_bytes: u64,
}

impl SharedBody {
    pub fn empty() -> Self {
        let progress = Progress {
            stage: Stage::AwaitingResponse,
            since: Instant::now(),
            is_read: false,
            n_bytes: 0,
        };
        Self { body: None, progress: Arc::new(Mutex::new(progress)), max_bytes: u64::MAX }
    }

    /// Fails if the body's announced length exceeds `max_bytes`.
    pub fn new(
        body: Option<Incoming>,
        max_bytes: Option<u64>,
    ) -> Result<Self, Response<response::Body>> {
        let body = Self {
            body: body.map(|body| Arc::new(Mutex::new(body))),
            max_bytes: max_bytes.unwrap_or(u64::MAX),
            ..Self::empty()
        };
        body.check_size()?;
        Ok(body)
    }

    pub fn is_unread(&self) -> bool {
        !self.progress.lock().is_read
    }

    /// Fails if the body is known to be too large.
    pub fn check_size(&self) -> Result<(), Response<response::Body>> {
        let n_read = self.progress.lock().n_bytes;
        if n_read.max(self.size_hint().lower()) <= self.max_bytes {
            return Ok(());
        }
        let text = format!("the request's body is larger than {} bytes", self.max_bytes);
        Err(respond(StatusCode::PAYLOAD_TOO_LARGE, &text))
    }

    /// Completes when the request has made no progress for too long, counting from the first poll.
    pub async fn silence(&self, limits: SilenceLimits) -> Stage {
        let start = Instant::now();
        // The stage may change to one with a shorter limit during a sleep.
        let shortest = limits.client.min(limits.send).min(limits.read);
        loop {
            let Progress { stage, since, .. } = *self.progress.lock();
            let limit = match stage {
                Stage::AwaitingClient => limits.client,
                Stage::Sending => limits.send,
                Stage::AwaitingResponse => limits.read,
            };
            let (deadline, now) = (since.max(start) + limit, Instant::now());
            if deadline <= now {
                return stage;
            }
            tokio::time::sleep_until(deadline.min(now + shortest)).await;
        }
    }
}

impl Body for SharedBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let Some(body) = &self.body else {
            return Poll::Ready(None);
        };
        let polled = Pin::new(&mut *body.lock()).poll_frame(context);
        let (stage, n_bytes) = match &polled {
            Poll::Pending => (Stage::AwaitingClient, 0),
            Poll::Ready(Some(Ok(frame))) => {
                let is_last = frame.is_trailers() || self.is_end_stream();
                let stage = if is_last { Stage::AwaitingResponse } else { Stage::Sending };
                (stage, frame.data_ref().map_or(0, Bytes::len))
            }
            Poll::Ready(_) => (Stage::AwaitingResponse, 0),
        };
        let mut progress = self.progress.lock();
        if polled.is_ready() || progress.stage != stage {
            (progress.stage, progress.since) = (stage, Instant::now());
        }
        progress.is_read = true;
        progress.n_bytes += n_bytes as u64;
        if progress.n_bytes > self.max_bytes {
            return Poll::Ready(Some(Err(Error::TooLarge)));
        }
        polled.map_err(Error::Http)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(|it| it.lock().is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or(SizeHint::with_exact(0), |it| it.lock().size_hint())
    }
}

/// The body of a pod's response.
pub struct ResponseBody {
    body: Incoming,
    read_timeout: Option<Duration>,
    /// Runs while the proxy waits for the pod, but not while it waits for a slow client.
    timer: Option<Pin<Box<Sleep>>>,
    /// In a streaming call, data from the client also extends the timer.
    request: Arc<Mutex<Progress>>,
    /// The request counts against its client's limits until the response ends.
    _permits: Vec<Permit>,
}

impl ResponseBody {
    pub fn new(
        body: Incoming,
        request: &SharedBody,
        read_timeout: Option<Duration>,
        permits: Vec<Permit>,
    ) -> Self {
        Self {
            body,
            read_timeout,
            timer: None,
            request: Arc::clone(&request.progress),
            _permits: permits,
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.body).poll_frame(context);
        let Some(timeout) = this.read_timeout.filter(|_| polled.is_pending()) else {
            this.timer = None;
            return polled.map_err(Error::Http);
        };
        let timer = this.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
        loop {
            ready!(timer.as_mut().poll(context));
            let deadline = this.request.lock().since + timeout;
            if deadline <= Instant::now() {
                return Poll::Ready(Some(Err(Error::Silent)));
            }
            timer.as_mut().reset(deadline);
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
