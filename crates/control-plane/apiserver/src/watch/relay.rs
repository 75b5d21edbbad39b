//! The interface between a separate gateway process and the replicas, including watches that a
//! replica starts and the gateway continues.
//!
//! A gateway forwards a client's request unchanged, through a byte stream that identifies the
//! client. The replica authenticates, authorizes, admits, audits and serves it. A watch starts on a
//! replica too, so every watcher has been authorized by one; its later events come from the
//! gateway's own ring.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use kontiki_base::concurrency::ConcurrencyLimiter;
use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use kontiki_state::{RemoteHistory, Revision};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::authn::PeerCert;
use crate::request::{Target, WatchOptions};
use crate::verbs::watch::{WatchStream, follow_relay};
use crate::watch::feed::{Feed, Start};

/// Extension of a request from a gateway that continues watches itself, from its own ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GatewayContinuesWatch;

/// The client whose request is forwarded.
#[derive(Debug, Clone, Default)]
pub struct Client {
    /// The certificate that the client presented to the gateway.
    pub cert: Option<PeerCert>,
    pub peer: Option<SocketAddr>,
    /// The gateway continues a watch once the replica has started it.
    pub continues_watch: bool,
}

/// A bidirectional byte stream.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A gateway's connections to the replicas, with failover.
pub trait Replicas: Send + Sync + 'static {
    /// Opens a stream on which a replica serves one HTTP/1.1 request of a client. Fails only if no
    /// replica is reachable, and before any part of the request is sent.
    fn open(&self, client: Client) -> BoxFuture<'_, Result<Box<dyn Io>, Status>>;
    /// Starts a feed of all events of a kind.
    fn feed(&self, kind: Kind, start: Start) -> BoxFuture<'_, Result<Feed, Status>>;
}

/// The watches of a gateway.
#[derive(Debug, Clone)]
pub struct Watches(Arc<ConcurrencyLimiter>);

impl Watches {
    pub fn new(max_watches: usize) -> Self {
        Self(crate::watch::limiter(max_watches))
    }

    /// Continues a watch that a replica has started, after revision `from`.
    pub fn follow(
        &self,
        relay: RemoteHistory,
        target: &Target,
        options: &WatchOptions,
        from: Revision,
    ) -> Result<WatchStream, Status> {
        follow_relay(relay, &self.0, target, options, from)
    }
}
