//! Upgraded connections, mainly WebSockets: copies bytes in both directions until either side closes.

use http::Response;
use http::header::{self, HeaderMap, HeaderValue};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use kontiki_base::task::{TaskKind, spawn};

/// The protocol to which a request wants to upgrade. Upgrades to another version of HTTP are ignored, because the requests
/// within would bypass routes and filters.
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
    headers
        .get(header::UPGRADE)
        .filter(|protocol| is_upgrade && !is_http(protocol))
        .cloned()
}

/// Connects the client to the pod after the pod has accepted the upgrade.
pub fn join<B>(client: OnUpgrade, response: &mut Response<B>) {
    let pod = hyper::upgrade::on(response);
    spawn(TaskKind::Connection, async move {
        let ended = async {
            // The client's upgrade completes once the pod's response has been sent to it.
            let (client, pod) = futures::try_join!(client, pod)?;
            let (mut client, mut pod) = (TokioIo::new(client), TokioIo::new(pod));
            let copied = tokio::io::copy_bidirectional(&mut client, &mut pod).await;
            // Either side may close the connection at any time, which is not an error.
            drop(copied);
            Ok::<_, hyper::Error>(())
        };
        if let Err(error) = ended.await {
            tracing::debug!(%error, "connection upgrade failed");
        }
    });
}
