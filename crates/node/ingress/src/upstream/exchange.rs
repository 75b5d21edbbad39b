//! Drives one request and its response on a connection to a pod, and enforces the idle timeouts.
//!
//! The task of the client's connection polls the exchange, first for the response's head and then
//! as the response's body. Each poll also sends more of the request, so a pod may respond early, or
//! stream in both directions.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use http::{Response, StatusCode};
use http_body::Frame;
use tokio::time::{Instant, Sleep, sleep_until};

use super::connection::{ACK_TIMEOUT, Connection, Detection};
use super::{Outgoing, SilenceLimits};
use crate::access::Permit;
use crate::body::RequestBody;
use crate::error::{Cause, Error};
use crate::pool::{Endpoint, Gone};
use crate::tunnel::Tunnel;

/// How often a young exchange is checked, and the silence after which an exchange watches whether
/// its endpoint is gone.
const SHORT_CHECK: Duration = Duration::from_secs(1);
/// How often other exchanges are checked.
const LONG_CHECK: Duration = Duration::from_secs(60);
/// A connection that has lasted this long has had the start of its request acknowledged.
const FAST_DETECTION_PERIOD: Duration = ACK_TIMEOUT.saturating_add(SHORT_CHECK);
/// A pod's kernel takes this much of a body even if the pod reads nothing. With more, a live pod
/// may have a zero window.
const MAX_FAST_DETECTION_BYTES: u64 = 32 * 1024;

pub struct Exchange {
    endpoint: Arc<Endpoint>,
    connection: Box<Connection>,
    body: RequestBody,
    upload: Upload,
    limits: SilenceLimits,
    started: Instant,
    /// The start of the current wait. The time that a slow client takes does not count.
    silent_since: Option<Instant>,
    gone: Option<Gone>,
    /// Ends the exchange even while data flows.
    deadline: Option<Pin<Box<Sleep>>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Upload {
    Running,
    Ended,
    Failed(Error),
}

impl Exchange {
    pub fn new(
        endpoint: Arc<Endpoint>,
        connection: Box<Connection>,
        body: RequestBody,
        limits: SilenceLimits,
        deadline: Option<Instant>,
    ) -> Box<Self> {
        Box::new(Self {
            endpoint,
            connection,
            body,
            upload: Upload::Running,
            limits,
            started: Instant::now(),
            silent_since: None,
            gone: None,
            deadline: deadline.map(|deadline| Box::pin(sleep_until(deadline))),
        })
    }

    /// Prepares the request. `poll_head` sends it, and reports any error.
    pub fn start(&mut self, request: &Outgoing<'_>) {
        self.connection.set_detection(Detection::Fast);
        if let Err(error) = self.connection.codec.start(request, &self.body) {
            self.upload = Upload::Failed(error);
        }
    }

    pub fn poll_head(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response<()>, Error>> {
        if self.is_overdue(cx) {
            return Poll::Ready(Err(Cause::Deadline.into()));
        }
        self.drive_upload(cx);
        let error = match (self.upload, self.connection.codec.poll_head(cx)) {
            (Upload::Failed(error), _) | (_, Poll::Ready(Err(error))) => error,
            (upload, Poll::Ready(Ok(head))) => {
                // The rest of the body would end up in the tunnel.
                if head.status() == StatusCode::SWITCHING_PROTOCOLS && upload == Upload::Running {
                    return Poll::Ready(Err(Cause::InvalidResponse.into()));
                }
                self.endpoint.restore();
                self.silent_since = None;
                return Poll::Ready(Ok(head));
            }
            (_, Poll::Pending) => {
                let (limit, error) = self.limit_before_head();
                ready!(self.poll_silence(cx, Some(limit), error))
            }
        };
        Poll::Ready(Err(self.fail(error)))
    }

    pub fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        if self.is_overdue(cx) {
            return Poll::Ready(Some(Err(Cause::Deadline.into())));
        }
        self.drive_upload(cx);
        if self.upload == Upload::Ended {
            // There will be no retry, and the response may last for long.
            self.body = RequestBody::default();
        }
        let error = match (self.upload, self.connection.codec.poll_frame(cx)) {
            (Upload::Failed(error), _) | (_, Poll::Ready(Some(Err(error)))) => error,
            (_, Poll::Ready(frame)) => {
                self.silent_since = None;
                return Poll::Ready(frame);
            }
            (_, Poll::Pending) => {
                let limit = self.limits.response_body;
                ready!(self.poll_silence(cx, limit, Cause::ReadTimeout.into()))
            }
        };
        Poll::Ready(Some(Err(self.fail(error))))
    }

    /// Sends as much of the request as possible. The next poll for the response reports a failure.
    pub fn drive_upload(&mut self, cx: &mut Context<'_>) {
        if self.upload != Upload::Running {
            return;
        }
        self.upload = match self.connection.codec.poll_send(cx, &mut self.body) {
            Poll::Pending => Upload::Running,
            Poll::Ready(Ok(())) => Upload::Ended,
            Poll::Ready(Err(error)) => Upload::Failed(error),
        };
        if self.body.n_bytes() > MAX_FAST_DETECTION_BYTES {
            self.connection.set_detection(Detection::Patient);
        }
    }

    pub fn is_body_received(&self) -> bool {
        self.body.is_received()
    }

    pub fn is_end_stream(&self) -> bool {
        self.connection.codec.is_end_stream()
    }

    /// Ends an exchange whose response is complete, and keeps the connection if possible.
    pub fn release(mut self) {
        if self.upload == Upload::Ended && self.connection.codec.finish() {
            self.endpoint.put_idle(self.connection);
        }
    }

    /// Ends an exchange that has failed.
    pub fn into_body(self) -> RequestBody {
        self.body
    }

    /// Ends an exchange in which the pod has switched protocols.
    pub fn into_tunnel(mut self, permits: Vec<Permit>) -> Option<Tunnel> {
        self.connection.set_detection(Detection::Patient);
        let (pod, from_pod) = self.connection.codec.into_upgraded()?;
        let gone = self.endpoint.gone();
        let idle_timeout = self.limits.response_body;
        Some(Tunnel { pod, from_pod, gone, idle_timeout, permits })
    }

    fn is_overdue(&mut self, cx: &mut Context<'_>) -> bool {
        self.deadline.as_mut().is_some_and(|deadline| deadline.as_mut().poll(cx).is_ready())
    }

    fn fail(&self, error: Error) -> Error {
        if error == Error::Failed(Cause::Unreachable) {
            self.endpoint.eject(Cause::Unreachable);
        }
        error
    }

    /// The limit for the current silence, and the error for exceeding it.
    fn limit_before_head(&self) -> (Duration, Error) {
        if self.upload != Upload::Running {
            (self.limits.read, Cause::ReadTimeout.into())
        } else if self.connection.codec.is_blocked() {
            (self.limits.send, Cause::SendTimeout.into())
        } else {
            (self.limits.client, Error::BodyTimeout)
        }
    }

    /// Completes with `timed_out` after a silence of `limit`, or if the endpoint is gone.
    fn poll_silence(
        &mut self,
        cx: &mut Context<'_>,
        limit: Option<Duration>,
        timed_out: Error,
    ) -> Poll<Error> {
        let now = Instant::now();
        if self.connection.codec.take_progress() {
            self.silent_since = None;
        }
        let silence = now - *self.silent_since.get_or_insert(now);
        if limit.is_some_and(|limit| silence >= limit) {
            return Poll::Ready(timed_out);
        }
        if silence >= SHORT_CHECK && self.gone.is_none() {
            self.gone = Some(self.endpoint.gone());
        }
        if self.gone.take_if(|gone| gone.poll_unpin(cx).is_ready()).is_some() {
            return Poll::Ready(Cause::Unreachable.into());
        }
        let is_young = now - self.started < FAST_DETECTION_PERIOD;
        if !is_young {
            self.connection.set_detection(Detection::Patient);
        }
        let interval = if is_young || self.gone.is_none() { SHORT_CHECK } else { LONG_CHECK };
        let next_check = now + limit.map_or(interval, |limit| interval.min(limit - silence));
        // An early check does no harm, so a timer that is already running is left alone.
        let timer = &mut self.connection.timer;
        if timer.is_elapsed() || timer.deadline() > next_check {
            timer.as_mut().reset(next_check);
        }
        if timer.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}
