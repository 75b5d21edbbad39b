//! Upgraded connections, mainly WebSockets: copies bytes in both directions until either side closes.

use http::header::{self, HeaderMap, HeaderValue};
use http::{Request, Response};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use kontiki_base::task::{TaskKind, spawn};

/// The protocol to which a request wants to upgrade. Upgrades to another version of HTTP are ignored, because the requests
/// within would bypass routes and filters.
pub fn wanted(headers: &HeaderMap) -> Option<HeaderValue> {
    let lines = headers.get_all(header::CONNECTION).iter();
    let words = lines
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(','));
    let asks = words
        .into_iter()
        .any(|word| word.trim().eq_ignore_ascii_case("upgrade"));
    let is_http = |protocol: &HeaderValue| {
        let protocol = String::from_utf8_lossy(protocol.as_bytes()).to_ascii_lowercase();
        protocol.contains("http") || protocol.contains("h2")
    };
    let wanted = headers.get(header::UPGRADE).filter(|_| asks);
    wanted.filter(|protocol| !is_http(protocol)).cloned()
}

/// The client's connection, once it is ours.
pub fn of_client<B>(request: &mut Request<B>) -> OnUpgrade {
    hyper::upgrade::on(request)
}

/// Joins the client's connection and the pod's after the pod agreed.
pub fn join<B>(client: OnUpgrade, response: &mut Response<B>) {
    let pod = hyper::upgrade::on(response);
    spawn(TaskKind::Connection, async move {
        let ended = async {
            // The client's comes about once it has read the pod's answer.
            let (client, pod) = futures::try_join!(client, pod)?;
            let (mut client, mut pod) = (TokioIo::new(client), TokioIo::new(pod));
            let copied = tokio::io::copy_bidirectional(&mut client, &mut pod).await;
            // Either side may close the connection at any time, which is not an error.
            drop(copied);
            Ok::<_, hyper::Error>(())
        };
        if let Err(error) = ended.await {
            tracing::debug!(%error, "no upgrade");
        }
    });
}
