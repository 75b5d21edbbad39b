//! The `RequestMirror` filter: sends copies of requests to other backends, and ignores their
//! responses.
//!
//! Each copy has its own task, and the request never waits for it. A copy that exceeds a limit or
//! falls behind the request's body is given up.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::Frame;
use kontiki_base::fair_quota::{Quota, Share};
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_routes::{MatchedRule, Mirror};
use tokio::sync::mpsc;

use crate::Proxy;
use crate::body::RequestBody;
use crate::error::Error;
use crate::head::Head;
use crate::record::Outcome;
use crate::upstream::{self, Outgoing, Upstream};

/// The copies that may be under way on a node.
const MAX_COPIES: u64 = 4096;
/// The frames of a body that may wait for one mirror.
const MAX_QUEUED_FRAMES: usize = 256;
/// The bytes that may wait for all mirrors together.
const MAX_QUEUED_BYTES: u64 = 64 << 20;
/// The limit for a copy and its response.
const COPY_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Mirrors {
    copies: Arc<Quota>,
    bytes: Arc<Quota>,
}

impl Default for Mirrors {
    fn default() -> Self {
        Self { copies: Quota::new(MAX_COPIES), bytes: Quota::new(MAX_QUEUED_BYTES) }
    }
}

#[cfg(test)]
impl Mirrors {
    /// Leaves no room for a copy until the result is dropped.
    pub fn exhaust(&self) -> Share {
        let mut share = self.copies.share(None);
        share.resize(MAX_COPIES).expect("no copy is under way");
        share
    }
}

/// Starts to mirror a request, if it falls within the fraction of requests that the mirror asks
/// for. The request's body must not have been read yet.
pub fn start(
    proxy: &Proxy,
    mirror: &Mirror,
    matched: &MatchedRule,
    head: &Head,
    body: &mut RequestBody,
) {
    let is_chosen = SystemRandom.below(mirror.denominator.into()) < u64::from(mirror.numerator);
    if !is_chosen || head.upgrade.is_some() {
        return;
    }
    let namespace = &matched.source.namespace;
    let mut share = proxy.0.mirrors.copies.share(Some(head.origin.address)).of(namespace);
    if share.resize(1).is_err() {
        return tracing::debug!(
            "did not mirror a request, because too many mirrored requests are in flight"
        );
    }
    let Some(endpoints) = proxy.0.backends.load().get(&mirror.backend) else {
        return;
    };
    let mut upstream = Upstream::for_rule(matched, endpoints, head.secure);
    if upstream.apply_tls_policy(proxy, &mirror.backend).is_err() {
        return;
    }
    let parts = head.parts.clone();
    let authority = head.authority.clone();
    let mut body = body.tee(proxy.0.mirrors.bytes.share(None).of(namespace));
    spawn(TaskKind::Request, async move {
        let request = Outgoing { parts: &parts, authority: &authority, raw_head: None };
        let sent = tokio::time::timeout(COPY_TIMEOUT, send(&upstream, &request, &mut body)).await;
        if let Ok(Err(error)) = sent {
            tracing::debug!(%error, "a mirrored request failed");
        }
        drop(share);
    });
}

async fn send(
    upstream: &Upstream,
    request: &Outgoing<'_>,
    body: &mut RequestBody,
) -> Result<(), Error> {
    let mut outcome = Outcome::default();
    let mut response = upstream::send(upstream, request, body, &mut outcome).await?.into_body();
    while poll_fn(|cx| response.poll_frame(cx)).await.transpose()?.is_some() {}
    Ok(())
}

/// A frame with the memory that it holds, or `None` for the end of the body.
type Queued = Option<(Frame<Bytes>, Share)>;

/// Creates the queue between a request's body and its copy. The size of each queued frame counts
/// against the same quota as `bytes`.
pub fn queue(bytes: Share) -> (CopySender, CopyReceiver) {
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_FRAMES);
    (CopySender { sender, bytes }, CopyReceiver(receiver))
}

/// If this is dropped before `finish`, the copy fails.
pub struct CopySender {
    sender: mpsc::Sender<Queued>,
    bytes: Share,
}

impl CopySender {
    /// Queues a copy of a frame. Returns false if the mirror has fallen behind.
    pub fn send(&self, frame: &Frame<Bytes>) -> bool {
        let mut share = self.bytes.sibling();
        let copy = match (frame.data_ref(), frame.trailers_ref()) {
            // A clone would keep the connection's whole buffer alive.
            (Some(data), _) if share.resize(data.len() as u64).is_ok() => {
                Frame::data(Bytes::copy_from_slice(data))
            }
            (_, Some(trailers)) => Frame::trailers(trailers.clone()),
            _ => return false,
        };
        self.sender.try_send(Some((copy, share))).is_ok()
    }

    pub fn finish(self) {
        let _ = self.sender.try_send(None);
    }
}

pub struct CopyReceiver(mpsc::Receiver<Queued>);

impl CopyReceiver {
    pub fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        Poll::Ready(match ready!(self.0.poll_recv(cx)) {
            Some(queued) => queued.map(|(frame, _)| Ok(frame)),
            None => Some(Err(Error::InvalidBody)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn copy_that_falls_behind_fails_and_frees_its_memory() {
        let frame = Frame::data(Bytes::from_static(b"ab"));
        for (max_bytes, n_frames) in [(5, 2), (MAX_QUEUED_BYTES, MAX_QUEUED_FRAMES)] {
            let bytes = Quota::new(max_bytes);
            let (sender, mut receiver) = queue(bytes.share(None));
            for _ in 0..n_frames {
                assert!(sender.send(&frame));
            }
            assert!(!sender.send(&frame));
            drop(sender);
            for _ in 0..n_frames {
                assert!(poll_fn(|cx| receiver.poll_frame(cx)).await.unwrap().is_ok());
            }
            let end = poll_fn(|cx| receiver.poll_frame(cx)).await;
            assert_eq!(end.unwrap().err(), Some(Error::InvalidBody));
            assert_eq!(bytes.used(), 0);
        }
    }
}
