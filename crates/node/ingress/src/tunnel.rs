//! Upgraded connections, and those of TCPRoutes and TLSRoutes: copies bytes in both directions
//! until both sides have closed, or have been silent for too long.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::Version;
use http::header::{self, HeaderValue};
use http::request::Parts;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::time::Instant;
use tokio_util::io::InspectReader;

use crate::access::Permit;
use crate::headers::has_connection_option;
use crate::pool::Gone;
use crate::upstream::PodIo;

/// The protocol to which a request wants to upgrade. Upgrades to another version of HTTP are
/// ignored, because the requests within would bypass routes and filters.
pub fn requested_protocol(request: &Parts) -> Option<HeaderValue> {
    let protocol = request.headers.get(header::UPGRADE)?;
    let name = String::from_utf8_lossy(protocol.as_bytes()).to_ascii_lowercase();
    let is_http = name.contains("http") || name.contains("h2");
    let is_upgrade =
        request.version == Version::HTTP_11 && has_connection_option(&request.headers, "upgrade");
    (is_upgrade && !is_http).then(|| protocol.clone())
}

/// The bytes that each side has sent.
#[derive(Debug, Clone, Copy, Default)]
pub struct Transferred {
    pub from_client: u64,
    pub from_pod: u64,
}

/// The pod's side of a connection whose bytes are copied.
pub struct Tunnel {
    pub pod: Box<dyn PodIo>,
    /// The bytes that were read together with the pod's response.
    pub from_pod: Bytes,
    pub gone: Gone,
    pub idle_timeout: Option<Duration>,
    /// The request counts against its client's limits until the tunnel ends.
    pub permits: Vec<Permit>,
}

impl Tunnel {
    /// `from_client` has the bytes that were read together with the request.
    pub async fn run(
        self,
        client: impl AsyncRead + AsyncWrite + Unpin,
        from_client: Bytes,
    ) -> Transferred {
        let Self { pod, from_pod, gone, idle_timeout, permits: _permits } = self;
        let last_read = Mutex::new(Instant::now());
        let mut transferred =
            Transferred { from_client: from_client.len() as u64, from_pod: from_pod.len() as u64 };
        let note_read = |total: &mut u64, data: &[u8]| {
            *last_read.lock() = Instant::now();
            *total += data.len() as u64;
        };
        let mut client =
            InspectReader::new(client, |data: &[u8]| note_read(&mut transferred.from_client, data));
        let mut pod =
            InspectReader::new(pod, |data: &[u8]| note_read(&mut transferred.from_pod, data));
        let copy = async {
            futures::try_join!(write(&mut client, &from_pod), write(&mut pod, &from_client))?;
            tokio::io::copy_bidirectional(&mut client, &mut pod).await
        };
        tokio::select! {
            // Either side may close the connection at any time, which is not an error.
            _ = copy => {}
            () = idle(&last_read, idle_timeout) => tracing::debug!("closing an idle tunnel"),
            () = gone => tracing::debug!("closing a tunnel to an endpoint that is gone"),
        }
        drop((client, pod));
        transferred
    }
}

async fn write(io: &mut (impl AsyncWrite + Unpin), data: &[u8]) -> io::Result<()> {
    io.write_all(data).await?;
    io.flush().await
}

/// Completes once nothing has been read for `timeout`.
async fn idle(last_read: &Mutex<Instant>, timeout: Option<Duration>) {
    let Some(timeout) = timeout else {
        return std::future::pending().await;
    };
    loop {
        let deadline = *last_read.lock() + timeout;
        if deadline <= Instant::now() {
            return;
        }
        tokio::time::sleep_until(deadline).await;
    }
}
