//! Connections to one replica. An HTTP/2 connection carries a limited number of streams, so more connections are opened as
//! needed, up to a limit.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use kontiki_base::limits::{GATEWAY_CONNECTIONS, STREAMS_PER_CONNECTION};
use kontiki_failover::{ReplicaPicker, describe};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};

/// A name that each replica's certificate has, however it is reached.
const SERVER_NAME: &str = "kubernetes";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A quiet connection is pinged this often, and given up when no answer comes: its streams go elsewhere.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(3);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Bytes of an answer that wait for a client which does not read. Clients share a connection, so it has room for as much of
/// each of its streams: none holds up the others.
const STREAM_WINDOW_BYTES: u32 = 256 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = STREAM_WINDOW_BYTES * STREAMS_PER_CONNECTION;

/// The gateway's certificate and its trusted authorities, in PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's authority.
    pub ca_pem: String,
    /// The gateway's certificate.
    pub cert_pem: String,
    /// Its key.
    pub key_pem: String,
}

/// One replica.
pub(super) struct Replica {
    /// `host:port`.
    pub(super) endpoint: String,
    identity: Arc<ArcSwap<Identity>>,
    picker: Arc<ReplicaPicker>,
    connections: Mutex<Vec<Connection>>,
}

#[derive(Clone)]
struct Connection {
    channel: Channel,
    places: Arc<Semaphore>,
}

/// A place on a connection.
pub(super) struct Lease {
    pub(super) channel: Channel,
    _place: OwnedSemaphorePermit,
}

/// What is using one.
pub(super) struct Leased<T> {
    pub(super) inner: T,
    pub(super) lease: Lease,
}

impl Replica {
    pub(super) fn new(
        endpoint: String,
        identity: Arc<ArcSwap<Identity>>,
        picker: Arc<ReplicaPicker>,
    ) -> Self {
        Self {
            endpoint,
            identity,
            picker,
            connections: Mutex::default(),
        }
    }

    /// A place on a connection that is open, or on a new one; none when all are full.
    pub(super) async fn lease(&self) -> Result<Option<Lease>, String> {
        let open = self.connections.lock().clone();
        if let Some(lease) = open.iter().find_map(Connection::lease) {
            return Ok(Some(lease));
        }
        if open.len() >= GATEWAY_CONNECTIONS {
            return Ok(None);
        }
        let connection = self.connect().await?;
        let lease = connection.lease();
        let mut connections = self.connections.lock();
        // Others may have connected meanwhile: theirs are kept, ours ends with its lease.
        if connections.len() < GATEWAY_CONNECTIONS {
            connections.push(connection);
        }
        Ok(lease)
    }

    async fn connect(&self) -> Result<Connection, String> {
        let channel = dial(self.endpoint.clone(), self.identity.load_full()).await?;
        let verified = self.picker.verify(&self.endpoint, channel).await;
        Ok(Connection {
            channel: verified.map_err(|failure| failure.to_string())?.channel,
            places: Arc::new(Semaphore::new(STREAMS_PER_CONNECTION as usize)),
        })
    }
}

/// Opens a channel to a replica.
pub(super) async fn dial(endpoint: String, identity: Arc<Identity>) -> Result<Channel, String> {
    let pair = tonic::transport::Identity::from_pem(&identity.cert_pem, &identity.key_pem);
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(&identity.ca_pem))
        .identity(pair)
        .domain_name(SERVER_NAME);
    let endpoint = Endpoint::from_shared(format!("https://{endpoint}"))
        .and_then(|endpoint| endpoint.tls_config(tls))
        .map_err(|error| describe(&error))?;
    let channel = kept(endpoint).connect().await;
    channel.map_err(|error| describe(&error))
}

/// The settings of all connections.
fn kept(endpoint: Endpoint) -> Endpoint {
    endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
}

impl Connection {
    fn lease(&self) -> Option<Lease> {
        let place = self.places.clone().try_acquire_owned().ok()?;
        Some(Lease {
            channel: self.channel.clone(),
            _place: place,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::io::{Error, ErrorKind};

    use axum::body::{Body, to_bytes};
    use http::{Request, Response, Uri};
    use hyper::body::Incoming;
    use hyper::server::conn::http2;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use kontiki_base::task::{TaskKind, spawn};
    use tower::ServiceExt as _;

    use super::*;

    #[tokio::test]
    async fn answers_that_nobody_reads_hold_up_no_other() {
        const LONG_BYTES: usize = 4 << 20;
        let (near, far) = tokio::io::duplex(64 * 1024);
        let service = hyper::service::service_fn(|request: Request<Incoming>| async move {
            let body = match request.uri().path() {
                "/long" => Body::from(vec![0; LONG_BYTES]),
                _ => Body::from("short"),
            };
            Ok::<_, Infallible>(Response::new(body))
        });
        spawn(TaskKind::Connection, async move {
            let server = http2::Builder::new(TokioExecutor::new());
            let _ = server.serve_connection(TokioIo::new(far), service).await;
        });
        let mut near = Some(TokioIo::new(near));
        let connector = tower::service_fn(move |_: Uri| {
            let near = near.take();
            std::future::ready(near.ok_or_else(|| Error::from(ErrorKind::ConnectionRefused)))
        });
        let endpoint = kept(Endpoint::from_static("http://replica"));
        let channel = endpoint.connect_with_connector(connector).await.unwrap();
        let get = |path: &str| {
            let request = Request::get(path).body(tonic::body::Body::empty());
            channel.clone().oneshot(request.unwrap())
        };
        let unread = [get("/long").await.unwrap(), get("/long").await.unwrap()];
        let short = get("/short").await.unwrap().into_body();
        let short = to_bytes(Body::new(short), LONG_BYTES).await.unwrap();
        assert_eq!(short, "short");
        drop(unread);
    }
}
