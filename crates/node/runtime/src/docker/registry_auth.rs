//! Passes the credentials for a registry to the engine, in the header `X-Registry-Auth`.

use bollard::auth::DockerCredentials;
use http::{HeaderValue, Request};

use crate::types::Credentials;

pub(super) fn docker_credentials(credentials: &Credentials) -> DockerCredentials {
    let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    DockerCredentials {
        username: given(&credentials.username),
        password: given(&credentials.password),
        serveraddress: given(&credentials.registry),
        identitytoken: given(&credentials.identity_token),
        ..DockerCredentials::default()
    }
}

/// Converts the header from standard base64, which bollard writes, to base64url. The engine reads
/// only the latter, and silently pulls without credentials if it meets a `+` or `/`. Those appear
/// if a password has `~`, `?`, `>` or letters beyond ASCII.
pub(super) fn use_url_alphabet<B>(mut request: Request<B>) -> Request<B> {
    if let Some(header) = request.headers_mut().get_mut("x-registry-auth") {
        let translate = |byte: &u8| match byte {
            b'+' => b'-',
            b'/' => b'_',
            other => *other,
        };
        let translated: Vec<u8> = header.as_bytes().iter().map(translate).collect();
        *header = HeaderValue::from_bytes(&translated).expect("`-` and `_` are valid in a header");
    }
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_is_base64url_with_padding() {
        // `~~~???>` in standard base64.
        let request = Request::builder().header("X-Registry-Auth", "fn5+Pz8/Pg==");
        let request = use_url_alphabet(request.body(()).unwrap());
        assert_eq!(request.headers()["X-Registry-Auth"], "fn5-Pz8_Pg==");
    }
}
