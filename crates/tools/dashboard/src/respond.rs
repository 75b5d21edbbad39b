//! Reads JSON requests, and builds responses with the headers that keep browsers from misusing
//! them.

use axum::extract::Request;
use axum::response::Response;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, StatusCode};
use kontiki_base::status::{Reason, Status};
use kontiki_client::error::reason_of;
use kontiki_rest::pages;
use serde::de::DeserializeOwned;
use serde_json::Value;

const JSON: &str = "application/json";

/// The headers of all responses. Assets replace the first two.
const HEADERS: [(&str, &str); 6] = [
    ("content-security-policy", "default-src 'none'; frame-ancestors 'none'; sandbox"),
    ("cache-control", "no-store"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

pub fn harden(mut response: Response) -> Response {
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

pub fn error(status: &Status) -> Response {
    harden(pages::status_response(status))
}

pub fn json(outcome: Result<Value, Status>) -> Response {
    match outcome {
        Ok(value) => harden(pages::with_body(StatusCode::OK, JSON, value.to_string().into())),
        Err(status) => error(&status),
    }
}

pub fn to_status(error: anyhow::Error) -> Status {
    Status::new(reason_of(&error), format!("{error:#}"))
}

pub fn require_method(request: &Request, method: &Method) -> Result<(), Status> {
    if request.method() == method {
        return Ok(());
    }
    Err(Status::new(Reason::MethodNotAllowed, format!("this endpoint only takes {method}")))
}

/// Reads the JSON body of a POST. Another site cannot send this content type without a preflight
/// request, which is never granted, so that site cannot act with a client certificate that the
/// browser holds.
pub async fn read_json<T: DeserializeOwned>(request: Request) -> Result<T, Status> {
    require_method(&request, &Method::POST)?;
    let (parts, body) = request.into_parts();
    let content_type =
        parts.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    if !content_type.is_some_and(|it| it.trim().eq_ignore_ascii_case(JSON)) {
        let message = format!("the content type must be {JSON}");
        return Err(Status::new(Reason::UnsupportedMediaType, message));
    }
    let body = pages::read_body(&parts.headers, body).await?;
    serde_json::from_slice(&body)
        .map_err(|error| Status::bad_request(format!("invalid request: {error}")))
}
