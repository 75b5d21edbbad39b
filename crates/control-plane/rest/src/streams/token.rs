//! Bearer tokens from browsers. JavaScript cannot set `Authorization` for a WebSocket, so the token
//! is sent as one of the offered subprotocols (upstream's `authentication/request/websocket`).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{HeaderMap, HeaderValue, SEC_WEBSOCKET_PROTOCOL};

use super::upgrade::header_list;

/// The prefix of the subprotocol that contains the base64-encoded token.
const PREFIX: &str = "base64url.bearer.authorization.k8s.io.";

/// Returns the token and removes it from the request, so that it is never forwarded.
pub fn take(headers: &mut HeaderMap) -> Option<String> {
    let offered = header_list(headers, &SEC_WEBSOCKET_PROTOCOL).into_iter();
    let (tokens, others): (Vec<_>, Vec<_>) = offered.partition(|item| item.starts_with(PREFIX));
    let token = tokens.first()?.strip_prefix(PREFIX)?;
    headers.remove(SEC_WEBSOCKET_PROTOCOL);
    if !others.is_empty()
        && let Ok(others) = HeaderValue::try_from(others.join(", "))
    {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, others);
    }
    String::from_utf8(URL_SAFE_NO_PAD.decode(token).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_extracted_and_removed() {
        let mut headers = HeaderMap::new();
        let offer = |headers: &mut HeaderMap, protocols| {
            headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocols));
        };
        let offered = "a, base64url.bearer.authorization.k8s.io.dG9rZW4,b";
        offer(&mut headers, offered);
        assert_eq!(take(&mut headers).as_deref(), Some("token"));
        assert_eq!(headers[SEC_WEBSOCKET_PROTOCOL], "a, b");
        assert_eq!(take(&mut headers), None);
        offer(&mut headers, "base64url.bearer.authorization.k8s.io.?");
        assert_eq!(take(&mut headers), None);
        assert!(headers.is_empty());
    }
}
