//! Responses that the proxy creates itself.

use bytes::Bytes;
use http::{Response, StatusCode, header};
use http_body_util::{Either, Full};
use hyper::body::Incoming;

/// A response body from a pod or from the proxy itself.
pub type Body = Either<Incoming, Full<Bytes>>;

/// A response with one line of text, which tells operators what to look for.
pub fn respond(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = Response::new(Either::Right(Full::from(format!("{text}\n"))));
    *response.status_mut() = status;
    let plain = header::HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, plain);
    response
}
