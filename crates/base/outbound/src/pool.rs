//! Keeps the connections to one server open between requests.

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::SendRequest;
use tokio::time::Instant;

use crate::Trust;

const MAX_CONNECTIONS: usize = 8;
/// A connection that has been idle for this long is not reused, because a firewall may have
/// silently dropped it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The connections of [`send_pooled`](crate::direct::send_pooled). All requests that share a pool
/// must have the same origin and proxies.
#[derive(Default)]
pub struct Pool(Mutex<Vec<Connection>>);

struct Connection {
    sender: SendRequest<Full<Bytes>>,
    trust: Trust,
    used_at: Instant,
}

impl Pool {
    /// Takes an idle connection out of the pool. A connection is idle once its last response has
    /// been read completely.
    pub(crate) fn take(&self, trust: &Trust) -> Option<SendRequest<Full<Bytes>>> {
        let mut open = self.0.lock().expect("no holder of this lock panics");
        open.retain(|it| {
            !it.sender.is_closed() && it.trust == *trust && it.used_at.elapsed() < IDLE_TIMEOUT
        });
        let position = open.iter().rposition(|it| it.sender.is_ready())?;
        Some(open.remove(position).sender)
    }

    pub(crate) fn put(&self, sender: SendRequest<Full<Bytes>>, trust: &Trust) {
        let mut open = self.0.lock().expect("no holder of this lock panics");
        if open.len() < MAX_CONNECTIONS {
            open.push(Connection { sender, trust: trust.clone(), used_at: Instant::now() });
        }
    }
}
