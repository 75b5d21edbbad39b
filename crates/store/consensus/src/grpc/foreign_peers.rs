//! Detects replicas of another cluster that connect to this machine's peer port. Such connections
//! show that the machine was a member of that cluster before it lost its data directory.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use rustls::AlertDescription;
use rustls::server::Acceptor;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};
use tokio_rustls::LazyConfigAcceptor;

use super::{bind, tls};
use crate::StartError;

/// Connections whose TLS ClientHello is awaited at the same time.
const PENDING_CONNECTIONS: usize = 64;
/// Replicas reconnect several times a second; their failures are logged at most this often.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// Listens on the peer port for `window`, and returns the address of the first client that expects
/// a replica there. The client is not authenticated, because this machine has no keys yet.
pub async fn await_peer_call(
    address: SocketAddr,
    window: Duration,
) -> Result<Option<IpAddr>, StartError> {
    let listener = bind(address).await?;
    let mut pending = FuturesUnordered::new();
    let mut deadline = std::pin::pin!(sleep(window));
    loop {
        tokio::select! {
            () = &mut deadline => return Ok(None),
            Ok((tcp, from)) = listener.accept(), if pending.len() < PENDING_CONNECTIONS => {
                pending.push(async move { expects_replica(tcp).await.then_some(from.ip()) });
            }
            Some(caller) = pending.next() => if caller.is_some() {
                return Ok(caller);
            },
        }
    }
}

/// Distinguishes replicas from port scanners and health checks by the server name in their TLS
/// ClientHello.
async fn expects_replica(tcp: TcpStream) -> bool {
    let hello = LazyConfigAcceptor::new(Acceptor::default(), tcp).await;
    hello.is_ok_and(|hello| hello.client_hello().server_name() == Some(tls::SERVER_NAME))
}

/// Logs failed handshakes on the peer port.
#[derive(Default)]
pub(super) struct HandshakeFailureLog {
    last_logged: Mutex<Option<Instant>>,
}

impl HandshakeFailureLog {
    pub(super) fn refused(&self, address: SocketAddr, error: &std::io::Error) {
        if !rejects_our_ca(error) {
            tracing::warn!(%address, %error, "refused a peer connection");
            return;
        }
        let mut last_logged = self.last_logged.lock();
        if last_logged.is_some_and(|last| last.elapsed() < LOG_PERIOD) {
            return;
        }
        *last_logged = Some(Instant::now());
        tracing::warn!(
            %address,
            %error,
            "refused a peer connection: the caller has another cluster's certificate authority, \
             and expects a replica of that cluster at this address. If this machine was \
             reinstalled, stop this replica, empty its data directory and join that cluster \
             again. See `kontiki help operate/replace-replica`."
        );
    }
}

/// The CAs of all clusters have the same name, so a client usually reports a bad signature rather
/// than an unknown issuer.
fn rejects_our_ca(error: &std::io::Error) -> bool {
    matches!(
        error.get_ref().and_then(|inner| inner.downcast_ref()),
        Some(rustls::Error::AlertReceived(
            AlertDescription::UnknownCA | AlertDescription::DecryptError
        ))
    )
}
