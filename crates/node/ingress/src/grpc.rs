//! Turns the proxy's own errors into gRPC statuses.

use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Response, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

use crate::filters::set_header;
use crate::record::RecordedBody;

const CONTENT_TYPE: &str = "application/grpc";
const UNIMPLEMENTED: &str = "12";
const UNAVAILABLE: &str = "14";
/// The ASCII characters that `grpc-message` must escape.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

pub fn is_call(request: &Parts) -> bool {
    let content_type = request.headers.get(header::CONTENT_TYPE);
    content_type.is_some_and(|it| it.as_bytes().starts_with(CONTENT_TYPE.as_bytes()))
}

/// Replaces an error of the proxy by a response without a body, whose headers have the status.
/// Metrics and logs keep the HTTP status code. A pod's response stays as it is.
pub fn convert_error(response: &mut Response<RecordedBody>) {
    let code = match response.status().as_u16() {
        ..400 => return,
        404 => UNIMPLEMENTED,
        _ => UNAVAILABLE,
    };
    let Some(text) = response.body_mut().take_text() else {
        return;
    };
    *response.status_mut() = StatusCode::OK;
    let headers = response.headers_mut();
    headers.remove(header::CONTENT_LENGTH);
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
    set_header(headers, "grpc-status", code);
    set_header(headers, "grpc-message", &percent_encode(text.trim_ascii(), ESCAPED).to_string());
}
