//! Bearer tokens of browsers. JavaScript cannot set the header `Authorization` for a WebSocket, so the token is among the offered
//! protocols (upstream's `authentication/request/websocket`).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{HeaderMap, HeaderValue, SEC_WEBSOCKET_PROTOCOL};

use super::upgrade::words;

/// The beginning of the protocol that contains the token, in base64.
const PREFIX: &str = "base64url.bearer.authorization.k8s.io.";

/// Removes the token from the request, so that it is not forwarded to anyone.
pub fn take(headers: &mut HeaderMap) -> Option<String> {
    let offered = words(headers, &SEC_WEBSOCKET_PROTOCOL).into_iter();
    let (tokens, others): (Vec<_>, Vec<_>) = offered.partition(|word| word.starts_with(PREFIX));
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
    fn the_token_is_read_and_goes_no_further() {
        let mut headers = HeaderMap::new();
        let offer = |headers: &mut HeaderMap, protocols| {
            headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocols));
        };
        offer(
            &mut headers,
            "a, base64url.bearer.authorization.k8s.io.dG9rZW4,b",
        );
        assert_eq!(take(&mut headers).as_deref(), Some("token"));
        assert_eq!(headers[SEC_WEBSOCKET_PROTOCOL], "a, b");
        assert_eq!(take(&mut headers), None);
        offer(&mut headers, "base64url.bearer.authorization.k8s.io.?");
        assert_eq!(take(&mut headers), None);
        assert!(headers.is_empty());
    }
}
