//! Port-forward: multiplexes any number of connections to ports of a pod over one client
//! connection.
//!
//! There are three protocols: pairs of SPDY streams; the same SPDY inside a WebSocket; and the
//! channels of a WebSocket, two for each port in the query. Each connection has its own tunnel to
//! the pod's agent, so that a stalled connection does not block others.

pub mod over_spdy;
pub mod over_websocket;
#[cfg(test)]
mod tests;

use kontiki_base::status::Status;
use kontiki_base::tunnel::Tunnel;

/// Opens connections to the ports of a pod.
pub trait Dial: Clone + Send + Sync + 'static {
    fn dial(&self, port: u16) -> impl Future<Output = Result<Tunnel, Status>> + Send;
}
