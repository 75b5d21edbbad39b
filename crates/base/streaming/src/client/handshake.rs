//! The HTTP request that upgrades a connection to SPDY/3.1.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use kontiki_base::status::{Reason, Status};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

/// How long the server may take to respond.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of the explanation in a refusal.
const MAX_MESSAGE_BYTES: usize = 16 * 1024;
const PROTOCOL_HEADER: &str = "x-stream-protocol-version";

/// A connection that speaks SPDY.
pub type Upgraded = TokioIo<hyper::upgrade::Upgraded>;

/// Asks for an upgrade to `protocol`, which is [`super::REMOTE_COMMAND`] or
/// [`super::PORT_FORWARD`]. `target` is the path and the query. The error has the server's
/// explanation.
pub async fn upgrade(
    io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    host: &str,
    target: &str,
    protocol: &str,
) -> Result<Upgraded, Status> {
    let request = Request::post(target)
        .header(HOST, host)
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "SPDY/3.1")
        .header(PROTOCOL_HEADER, protocol)
        .body(Empty::<Bytes>::new())
        .map_err(failure)?;
    let (mut client, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(io)).await.map_err(failure)?;
    let exchange = async {
        let response = client.send_request(request).await.map_err(failure)?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(refusal(response).await);
        }
        if response.headers().get(PROTOCOL_HEADER).is_none_or(|chosen| chosen != protocol) {
            return Err(failure(format_args!("the server does not speak {protocol}")));
        }
        hyper::upgrade::on(response).await.map(TokioIo::new).map_err(failure)
    };
    // The exchange sees every failure of the connection.
    let driving = async {
        let _ = connection.with_upgrades().await;
        std::future::pending().await
    };
    tokio::select! {
        result = timeout(TIMEOUT, exchange) => {
            result.unwrap_or_else(|_| Err(failure(format_args!("no response within {TIMEOUT:?}"))))
        }
        result = driving => result,
    }
}

async fn refusal(response: Response<Incoming>) -> Status {
    let code = response.status();
    let body = Limited::new(response.into_body(), MAX_MESSAGE_BYTES).collect().await;
    // The code alone explains a refusal whose body cannot be read.
    let body = body.map(|body| body.to_bytes()).unwrap_or_default();
    failure(format_args!("{code}: {}", String::from_utf8_lossy(&body).trim()))
}

fn failure(cause: impl Display) -> Status {
    Status::new(Reason::InternalError, format!("unable to upgrade connection: {cause}"))
}
