//! Requests to the node itself (`nodes/NAME/proxy`), which the agent answers like a kubelet.

use std::convert::Infallible;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kontiki_base::limits::TUNNEL_CHUNK_BYTES;

use super::outbound::Outbound;
use super::{Failure, Inbound, ports};
use crate::http_api::HttpApi;

/// Serves HTTP/1.1 over a tunnel.
pub(super) async fn serve(
    http_api: &HttpApi,
    inbound: &mut Inbound,
    outbound: &Outbound,
) -> Result<(), Failure> {
    let (near, far) = tokio::io::duplex(TUNNEL_CHUNK_BYTES);
    let service =
        service_fn(|request| async move { Ok::<_, Infallible>(http_api.handle(request).await) });
    let connection = http1::Builder::new().serve_connection(TokioIo::new(near), service);
    let (read, write) = tokio::io::split(far);
    let (served, passed) = tokio::join!(
        connection.with_upgrades(),
        ports::copy_streams(read, write, inbound, outbound)
    );
    if let Err(error) = served {
        tracing::debug!(%error, "a node proxy connection failed");
    }
    passed
}
