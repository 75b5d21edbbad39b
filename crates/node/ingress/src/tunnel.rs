//! Upgraded connections, mainly WebSockets: copies bytes in both directions until either side
//! closes, or both have been silent for too long.

use std::time::Duration;

use http::Response;
use http::header::{self, HeaderMap, HeaderValue};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use kontiki_base::task::{TaskKind, spawn};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::io::InspectReader;

use crate::access::Permit;

/// The protocol to which a request wants to upgrade. Upgrades to another version of HTTP are
/// ignored, because the requests within would bypass routes and filters.
pub fn requested_protocol(headers: &HeaderMap) -> Option<HeaderValue> {
    let is_upgrade = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(','))
        .any(|token| token.trim().eq_ignore_ascii_case("upgrade"));
    let is_http = |protocol: &HeaderValue| {
        let protocol = String::from_utf8_lossy(protocol.as_bytes()).to_ascii_lowercase();
        protocol.contains("http") || protocol.contains("h2")
    };
    headers.get(header::UPGRADE).filter(|protocol| is_upgrade && !is_http(protocol)).cloned()
}

/// Connects the client to the pod after the pod has accepted the upgrade. The permits are held
/// until the tunnel ends.
pub fn join<B>(
    client: OnUpgrade,
    response: &mut Response<B>,
    idle_timeout: Option<Duration>,
    permits: Vec<Permit>,
) {
    let pod = hyper::upgrade::on(response);
    spawn(TaskKind::Connection, async move {
        let _permits = permits;
        // The client's upgrade completes once the pod's response has been sent to it.
        let (client, pod) = match futures::try_join!(client, pod) {
            Ok(both) => both,
            Err(error) => return tracing::debug!(%error, "connection upgrade failed"),
        };
        let last_read = Mutex::new(Instant::now());
        let watch = |io| {
            InspectReader::new(TokioIo::new(io), |_: &[u8]| *last_read.lock() = Instant::now())
        };
        let (mut client, mut pod) = (watch(client), watch(pod));
        tokio::select! {
            // Either side may close the connection at any time, which is not an error.
            _ = tokio::io::copy_bidirectional(&mut client, &mut pod) => {}
            () = idle(&last_read, idle_timeout) => tracing::debug!("closing an idle tunnel"),
        }
    });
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
