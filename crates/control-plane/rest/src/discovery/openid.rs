//! OpenID discovery: the issuer of ServiceAccount tokens and its public keys, for external services
//! that accept these tokens.

use axum::body::Body;
use http::StatusCode;
use http::header::{CACHE_CONTROL, HeaderValue};
use kontiki_apiserver::ApiServer;

use crate::encoding::respond::{self, Response};

/// Upstream's `max-age`. Both documents only change with the signing key or the issuer.
const CACHE: HeaderValue = HeaderValue::from_static("public, max-age=3600");

/// `/openid/v1/jwks`.
pub fn jwks(api: &ApiServer) -> Response {
    document("application/jwk-set+json", api.options().issuer.jwks().to_string())
}

/// `/.well-known/openid-configuration`.
pub fn configuration(api: &ApiServer) -> Response {
    document("application/json", api.openid_configuration().to_string())
}

fn document(content_type: &'static str, text: String) -> Response {
    let mut response = respond::with_body(StatusCode::OK, content_type, Body::from(text));
    response.headers_mut().insert(CACHE_CONTROL, CACHE);
    response
}
