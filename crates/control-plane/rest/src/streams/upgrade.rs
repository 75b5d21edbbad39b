//! HTTP upgrades: negotiates WebSocket or SPDY and a subprotocol, and responds with 101.

use axum::body::Body;
use axum::extract::Request;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{
    CONNECTION, HeaderMap, HeaderName, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{Method, StatusCode};
use hyper::upgrade::OnUpgrade;
use kontiki_base::status::Status;
use kontiki_base::task::{TaskKind, spawn};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::close_after;
use super::io::{UpgradedIo, unwrap_upgraded};
use crate::encoding::respond::{self, Response};

const STREAM_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");
const ACCEPTED_PROTOCOLS: HeaderName =
    HeaderName::from_static("x-accepted-stream-protocol-versions");
/// RFC 6455, 1.3.
const WEBSOCKET_GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// The protocol that a request wants to switch to.
#[derive(Debug)]
pub enum UpgradeRequest {
    /// The value for `Sec-WebSocket-Accept`, and the offered subprotocols.
    WebSocket(String, Vec<String>),
    /// The offered stream protocols.
    Spdy(Vec<String>),
}

impl UpgradeRequest {
    /// The first of the client's protocols that the server supports.
    pub fn protocol(
        &self,
        websocket: &[&'static str],
        spdy: &[&'static str],
    ) -> Result<&'static str, Rejection> {
        match self {
            Self::WebSocket(_, offered) => websocket_protocol(offered, websocket),
            Self::Spdy(offered) => spdy_protocol(offered, spdy),
        }
    }
}

/// Creates the response that switches the protocol. Then runs `serve` on the connection. `context`
/// is kept until the connection ends, because that completes its record in the audit log.
pub fn switch<F: Future<Output = ()> + Send>(
    connection: OnUpgrade,
    requested: UpgradeRequest,
    protocol: &'static str,
    context: impl Send + 'static,
    serve: impl FnOnce(UpgradeRequest, UpgradedIo, bytes::Bytes) -> F + Send + 'static,
) -> Response {
    let response = match &requested {
        UpgradeRequest::WebSocket(accept, _) => to_websocket(accept, protocol),
        UpgradeRequest::Spdy(_) => to_spdy(protocol),
    };
    spawn(TaskKind::Request, async move {
        let _context = context;
        if let Ok(upgraded) = connection.await {
            let (io, buffered) = unwrap_upgraded(upgraded);
            serve(requested, io, buffered).await;
        }
    });
    response
}

/// Determines the protocol that a request wants to switch to. Errors are the same as upstream's.
pub fn parse(method: &Method, headers: &HeaderMap) -> Result<UpgradeRequest, Rejection> {
    let lists = |header, value: &str| {
        header_list(headers, &header).iter().any(|item| item.eq_ignore_ascii_case(value))
    };
    if !lists(CONNECTION, "upgrade") {
        return Err(upgrade_required());
    }
    if lists(UPGRADE, "websocket") && *method == Method::GET {
        let key = headers.get(SEC_WEBSOCKET_KEY).map(HeaderValue::as_bytes);
        let version = headers.get(SEC_WEBSOCKET_VERSION);
        let key = key.filter(|key| STANDARD.decode(key).is_ok_and(|key| key.len() == 16));
        let (Some(key), true) = (key, version.is_some_and(|version| version == "13")) else {
            return Err(Rejection::bad_websocket());
        };
        let offered = header_list(headers, &SEC_WEBSOCKET_PROTOCOL);
        return Ok(UpgradeRequest::WebSocket(accept(key), offered));
    }
    if lists(UPGRADE, "SPDY/3.1") {
        return Ok(UpgradeRequest::Spdy(header_list(headers, &STREAM_PROTOCOL)));
    }
    Err(upgrade_required())
}

/// Upstream's error for a request without a supported upgrade.
pub fn upgrade_required() -> Rejection {
    Status::bad_request("Upgrade request required").into()
}

/// The items of a header that contains a comma-separated list, possibly in several lines.
pub fn header_list(headers: &HeaderMap, name: &HeaderName) -> Vec<String> {
    headers
        .get_all(name)
        .into_iter()
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(','))
        .map(|item| item.trim().to_owned())
        .filter(|item| !item.is_empty())
        .collect()
}

fn accept(key: &[u8]) -> String {
    let text = [key, WEBSOCKET_GUID.as_bytes()].concat();
    STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &text))
}

/// The response to an upgrade that is not accepted. It closes the connection.
#[derive(Debug)]
pub struct Rejection(Box<Response>);

impl From<Status> for Rejection {
    fn from(status: Status) -> Self {
        Self(Box::new(super::reject(&status)))
    }
}

impl Rejection {
    pub fn into_response(self) -> Response {
        *self.0
    }

    /// A plain-text error, like those of upstream's kubelet.
    pub fn text(code: StatusCode, text: &str) -> Self {
        let response = respond::text(code, format!("{text}\n"));
        Self(Box::new(close_after(response)))
    }

    fn bad_websocket() -> Self {
        let mut rejected = Self::text(StatusCode::BAD_REQUEST, "bad WebSocket handshake");
        rejected.0.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        rejected
    }
}

/// The first of the client's WebSocket protocols that the server supports. Empty if the client has
/// not offered any.
pub fn websocket_protocol(
    offered: &[String],
    supported: &[&'static str],
) -> Result<&'static str, Rejection> {
    if offered.is_empty() && supported.contains(&"") {
        return Ok("");
    }
    first_supported(offered, supported)
        .ok_or_else(|| Rejection::text(StatusCode::FORBIDDEN, "no common WebSocket protocol"))
}

fn first_supported(offered: &[String], supported: &[&'static str]) -> Option<&'static str> {
    let find = |name: &String| supported.iter().copied().find(|it| it == name);
    offered.iter().find_map(find)
}

/// The first of the client's stream protocols that the server supports.
pub fn spdy_protocol(
    offered: &[String],
    supported: &[&'static str],
) -> Result<&'static str, Rejection> {
    if offered.is_empty() {
        let message = "unable to upgrade: X-Stream-Protocol-Version is required";
        return Err(Rejection::text(StatusCode::BAD_REQUEST, message));
    }
    if let Some(chosen) = first_supported(offered, supported) {
        return Ok(chosen);
    }
    let message = format!(
        "unable to upgrade: unable to negotiate protocol: client supports [{}], server accepts [{}]",
        offered.join(" "),
        supported.join(" ")
    );
    let mut rejected = Rejection::text(StatusCode::FORBIDDEN, &message);
    for name in supported {
        rejected.0.headers_mut().append(ACCEPTED_PROTOCOLS, HeaderValue::from_static(name));
    }
    Err(rejected)
}

/// Takes the connection out of a request. Fails if the protocol cannot be switched, as with HTTP/2.
pub fn connection(request: &mut Request) -> Result<OnUpgrade, Rejection> {
    request.extensions_mut().remove::<OnUpgrade>().ok_or_else(upgrade_required)
}

fn to_websocket(accept: &str, protocol: &'static str) -> Response {
    let mut response = switching("websocket");
    let headers = response.headers_mut();
    if let Ok(accept) = HeaderValue::try_from(accept) {
        headers.insert(SEC_WEBSOCKET_ACCEPT, accept);
    }
    if !protocol.is_empty() {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocol));
    }
    response
}

fn to_spdy(protocol: &'static str) -> Response {
    let mut response = switching("SPDY/3.1");
    response.headers_mut().insert(STREAM_PROTOCOL, HeaderValue::from_static(protocol));
    response
}

fn switching(to: &'static str) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static(to));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(&'static str, &'static str)]) -> HeaderMap {
        let parse = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
        lines.iter().map(parse).collect::<HeaderMap>()
    }

    #[test]
    fn websocket_handshake_computes_accept_and_selects_a_protocol() {
        // RFC 6455, 1.3.
        let sent = headers(&[
            ("connection", "keep-alive, Upgrade"),
            ("upgrade", "websocket"),
            ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
            ("sec-websocket-version", "13"),
            ("sec-websocket-protocol", "v5.channel.k8s.io, v4.channel.k8s.io"),
        ]);
        let Ok(UpgradeRequest::WebSocket(accept, offered)) = parse(&Method::GET, &sent) else {
            panic!("expected a WebSocket upgrade");
        };
        assert_eq!(accept, "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        assert_eq!(offered, ["v5.channel.k8s.io", "v4.channel.k8s.io"]);
        let chosen = websocket_protocol(&offered, &["", "v4.channel.k8s.io"]).unwrap();
        assert_eq!(chosen, "v4.channel.k8s.io");
        assert!(websocket_protocol(&offered, &["v9"]).is_err());
    }

    #[test]
    fn invalid_upgrades_are_rejected_like_upstream() {
        let key = ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==");
        let connection = ("connection", "upgrade");
        let websocket = headers(&[connection, ("upgrade", "websocket"), key]);
        for (method, sent) in [
            (Method::GET, headers(&[])),
            (Method::GET, headers(&[connection])),
            (Method::POST, websocket.clone()),
            (Method::GET, websocket),
            (Method::POST, headers(&[connection, ("upgrade", "h2c")])),
        ] {
            let rejected = parse(&method, &sent).unwrap_err().into_response();
            assert_eq!(rejected.status().as_u16(), 400);
            assert_eq!(rejected.headers()[CONNECTION], "close");
        }
        let spdy = headers(&[("connection", "Upgrade"), ("upgrade", "SPDY/3.1")]);
        let Ok(UpgradeRequest::Spdy(offered)) = parse(&Method::POST, &spdy) else {
            panic!("expected a SPDY upgrade");
        };
        let rejected = spdy_protocol(&offered, &["a"]).unwrap_err().into_response();
        assert_eq!(rejected.status(), StatusCode::BAD_REQUEST);
        let rejected = spdy_protocol(&["b".into()], &["a"]).unwrap_err().into_response();
        assert_eq!(rejected.status(), StatusCode::FORBIDDEN);
        assert_eq!(rejected.headers()[ACCEPTED_PROTOCOLS], "a");
    }
}
