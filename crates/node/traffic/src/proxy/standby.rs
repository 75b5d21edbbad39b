//! Passes ports between the nodes of one machine.
//!
//! A process whose agent does not return would serve outdated routes for ever. So it offers its
//! ports, and a process of the same cluster that has an agent takes their sockets. An offer is an
//! abstract Unix socket, which belongs to a network namespace as the port does.

use std::io;
use std::time::Duration;

use kontiki_base::task::{TaskKind, spawn};
use kontiki_network::node_hash;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::connection::Connection;
use crate::protocol::Message;
use crate::socket::{Socket, SocketKey};

/// How long a process may take to send the socket that it has offered.
const TAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a failed handover, so that the loop does not spin.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Why a port is offered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    NoAgent,
    /// The process lacks the HTTP port, and only the one that has it takes the offer. Processes
    /// that start together may each win some of the ports, and then no node would count as serving.
    Split,
}

/// Starts a task that ends when the socket has been taken. `None` if it cannot be offered.
pub fn offer(cluster_id: &str, socket: &Socket, reason: Reason) -> Option<AbortOnDropHandle<()>> {
    let listener = UnixListener::bind(address(cluster_id, socket.key, reason)).ok()?;
    let socket = socket.clone();
    let offering = async move {
        while let Err(error) = hand_over(&listener, &socket).await {
            tracing::debug!(%error, "failed to pass a port to another node");
            sleep(RETRY_PAUSE).await;
        }
        let address = socket.key.address;
        tracing::info!(%address, ?reason, "passed a port to another node of this machine");
    };
    Some(AbortOnDropHandle::new(spawn(TaskKind::Listener, offering)))
}

async fn hand_over(listener: &UnixListener, socket: &Socket) -> io::Result<()> {
    let connection = Connection::new(listener.accept().await?.0)?;
    connection.writer.send_with(&Message::Port, &[], std::slice::from_ref(socket)).await
}

/// The socket of a port, if the process of another node offers it.
pub async fn take(cluster_id: &str, key: SocketKey, reason: Reason) -> Option<Socket> {
    let stream = UnixStream::connect(address(cluster_id, key, reason)).await.ok()?;
    let mut connection = Connection::new(stream).ok()?;
    let frame = timeout(TAKE_TIMEOUT, connection.reader.receive()).await.ok()?.ok()?;
    frame.sockets.into_iter().find(|socket| socket.key == key)
}

/// Versions look for each other's offers, so this never changes.
fn address(cluster_id: &str, SocketKey { protocol, address }: SocketKey, reason: Reason) -> String {
    let suffix = if reason == Reason::Split { "/split" } else { "" };
    format!("\0kontiki-traffic/{}/{protocol:?}/{address}{suffix}", node_hash(cluster_id, ""))
}
