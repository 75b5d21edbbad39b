//! Responses that the proxy creates itself.

use bytes::Bytes;
use http::{Response, StatusCode, header};
use http_body_util::{Either, Full};

use crate::body::ResponseBody;

/// A response body from a pod or from the proxy itself.
pub type Body = Either<ResponseBody, Full<Bytes>>;

/// A response with one line of text, which tells operators what to look for.
pub fn respond(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = Response::new(Either::Right(Full::from(format!("{text}\n"))));
    *response.status_mut() = status;
    let plain = header::HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, plain);
    response
}

/// A redirect, or an error if the request has put something into `location` that a header cannot
/// contain.
pub fn redirect_to(status: StatusCode, location: &str) -> Response<Body> {
    let Ok(location) = header::HeaderValue::from_str(location) else {
        return respond(StatusCode::BAD_REQUEST, "the URL to redirect to is invalid");
    };
    let mut response = respond(status, "redirecting to the URL in the Location header");
    response.headers_mut().insert(header::LOCATION, location);
    response
}
