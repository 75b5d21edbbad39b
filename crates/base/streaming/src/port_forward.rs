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
use kontiki_base::tunnel::{Frame, Tunnel};
use tokio::sync::mpsc;

use crate::DRAIN_TIMEOUT;

/// Opens connections to the ports of a pod.
pub trait Dial: Clone + Send + Sync + 'static {
    fn dial(&self, port: u16) -> impl Future<Output = Result<Tunnel, Status>> + Send;
}

/// Forwards a client's bytes to the pod, while `outbound` serves the other direction. Either side
/// may close its direction first. Returns when both directions are closed, or when the client has
/// gone.
async fn forward_input<T>(
    mut from_client: mpsc::Receiver<Frame>,
    to_node: mpsc::Sender<Frame>,
    outbound: impl Future<Output = T>,
) {
    let inbound = async {
        while let Some(frame) = from_client.recv().await {
            let is_end = frame.is_end;
            // If this fails, `outbound` notices that the pod has closed the connection.
            let _ = to_node.send(frame).await;
            if is_end {
                break;
            }
        }
        from_client
    };
    tokio::pin!(inbound, outbound);
    tokio::select! {
        _kept = &mut outbound => drop(tokio::time::timeout(DRAIN_TIMEOUT, inbound).await),
        mut from_client = &mut inbound => tokio::select! {
            _ = outbound => {}
            () = async { while from_client.recv().await.is_some() {} } => {}
        },
    }
}
