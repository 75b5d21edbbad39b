//! Ends the two directions of a connection without losing data.
//!
//! A finished write only means that the data is in the kernel's buffers, which hold megabytes. If
//! the peer sends anything to a closed socket, such as a ping, the kernel resets the connection and
//! discards those buffers. So a connection stays open until the peer has closed it.

use std::io;
use std::pin::pin;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

/// How long a peer may take to read the rest of a stream (the kubelet's
/// `streamingConnectionIdleTimeout`).
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(4 * 3600);
/// The time limit for writing the last frames to a client that has closed its side.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How many bytes are read from one peer and discarded after the other peer has disconnected.
const MAX_DISCARDED_BYTES: u64 = 64 << 20;

/// Runs both directions of a client's connection until the client closes the connection. If
/// `outbound` finishes earlier, its result is not dropped until then.
pub(crate) async fn run_duplex<T>(
    inbound: impl Future<Output = ()>,
    outbound: impl Future<Output = T>,
) {
    let mut inbound = pin!(inbound);
    let mut outbound = pin!(outbound);
    tokio::select! {
        () = &mut inbound => drop(timeout(CLOSE_TIMEOUT, outbound).await),
        _kept = &mut outbound => drop(timeout(DRAIN_TIMEOUT, inbound).await),
    }
}

/// Copies bytes between two connections in both directions. If one direction fails, the data in
/// flight in the other direction is still delivered. tokio's `copy_bidirectional` would discard it.
pub async fn splice(one: impl AsyncRead + AsyncWrite, other: impl AsyncRead + AsyncWrite) {
    let (from_one, to_one) = tokio::io::split(one);
    let (from_other, to_other) = tokio::io::split(other);
    let mut forth = pin!(copy(from_one, to_other));
    let mut back = pin!(copy(from_other, to_one));
    let _ = tokio::select! {
        ended = &mut forth => timeout(DRAIN_TIMEOUT, async { ended?; back.await }).await,
        ended = &mut back => timeout(DRAIN_TIMEOUT, async { ended?; forth.await }).await,
    };
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let copied = tokio::io::copy(&mut from, &mut to).await;
    // Ignore an error, which only means that the receiver has already disconnected.
    let _ = to.shutdown().await;
    if copied.is_ok() { Ok(()) } else { discard(from).await }
}

/// Reads and discards a stream whose receiver has gone. Otherwise the sender would block on its
/// writes, and stop reading its own input. Fails if the stream does not end within the limits.
pub(crate) async fn discard(from: impl AsyncRead + Unpin) -> io::Result<()> {
    let mut rest = from.take(MAX_DISCARDED_BYTES);
    let mut sink = tokio::io::sink();
    match timeout(DRAIN_TIMEOUT, tokio::io::copy(&mut rest, &mut sink)).await? {
        Ok(MAX_DISCARDED_BYTES) => Err(io::ErrorKind::BrokenPipe.into()),
        // A failed read also counts as the end of the stream.
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ping_to_a_closed_server_does_not_cost_its_output() {
        let (mut client, near) = tokio::io::duplex(16);
        let (far, mut server) = tokio::io::duplex(1 << 16);
        server.write_all(&[7; 1 << 16]).await.unwrap();
        drop(server);
        client.write_all(b"ping").await.unwrap();
        let reading = async move { client.read_to_end(&mut Vec::new()).await.unwrap() };
        assert_eq!(tokio::join!(splice(near, far), reading).1, 1 << 16);
    }
}
