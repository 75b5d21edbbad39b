//! Notices replicas of another cluster that call this machine's peer port. They show that the machine was a member of that
//! cluster before it lost its data directory.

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

/// Connections whose first message is awaited at the same time.
const PENDING_CONNECTIONS: usize = 64;
/// Replicas reconnect several times a second; their failures are logged at most this often.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// Listens on the peer port for `window`, and returns the address of the first caller that asks for a replica. The caller is
/// not authenticated: a machine without keys cannot do that.
pub async fn await_peer_call(
    address: SocketAddr,
    window: Duration,
) -> Result<Option<IpAddr>, StartError> {
    let listener = bind(address).await?;
    let mut pending = FuturesUnordered::new();
    let mut over = std::pin::pin!(sleep(window));
    loop {
        tokio::select! {
            () = &mut over => return Ok(None),
            Ok((tcp, from)) = listener.accept(), if pending.len() < PENDING_CONNECTIONS => {
                pending.push(async move { asks_for_replica(tcp).await.then_some(from.ip()) });
            }
            Some(caller) = pending.next() => if caller.is_some() {
                return Ok(caller);
            },
        }
    }
}

/// Tells replicas from port scanners and health checks by the server name in their TLS ClientHello.
async fn asks_for_replica(tcp: TcpStream) -> bool {
    let hello = LazyConfigAcceptor::new(Acceptor::default(), tcp).await;
    hello.is_ok_and(|hello| hello.client_hello().server_name() == Some(tls::SERVER_NAME))
}

/// Logs failed handshakes on the peer port.
#[derive(Default)]
pub(super) struct StrangerLog {
    last_logged: Mutex<Option<Instant>>,
}

impl StrangerLog {
    pub(super) fn refused(&self, address: SocketAddr, error: &std::io::Error) {
        if !distrusts_our_authority(error) {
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
            "refused a peer connection: the caller has another cluster's certificate authority and expects one of its replicas \
             here. If this machine was reinstalled, stop this replica, empty its data directory and join that cluster again \
             (docs/operations.md, Replace a member)"
        );
    }
}

/// The authorities of all clusters have the same name, so a client finds a wrong signature rather than an unknown issuer.
fn distrusts_our_authority(error: &std::io::Error) -> bool {
    matches!(
        error.get_ref().and_then(|inner| inner.downcast_ref()),
        Some(rustls::Error::AlertReceived(
            AlertDescription::UnknownCA | AlertDescription::DecryptError
        ))
    )
}
