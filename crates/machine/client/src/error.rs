//! Errors that keep their reason, so that a server that acts for a client can respond with the
//! right status code.

use http_body_util::{BodyExt as _, Limited};
use kontiki_base::status::Reason;

use crate::https::Response;

/// The maximum size of an error's body that [`refusal`] reads.
const MAX_ERROR_BYTES: usize = 1 << 16;

/// An error with the `Status` reason that the API returned, or would return, for it.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct ReasonedError {
    reason: Reason,
    message: String,
}

/// Creates an error with a reason. Only the message is displayed.
pub fn with_reason(reason: Reason, message: impl Into<String>) -> anyhow::Error {
    let message = message.into();
    ReasonedError { reason, message }.into()
}

/// The error for a response with this HTTP status code.
pub(crate) fn from_code(code: u16, message: String) -> anyhow::Error {
    let known = Reason::ALL.iter().find(|it| it.http_code() == code);
    let reason = match (code, known) {
        (409, _) => Reason::Conflict,
        (_, Some(reason)) => *reason,
        (..500, None) => Reason::BadRequest,
        (500.., None) => Reason::ServiceUnavailable,
    };
    with_reason(reason, message)
}

/// Reads the body of a failed response, and converts it to an error.
pub async fn refusal<B>(response: http::Response<B>) -> anyhow::Error
where
    B: hyper::body::Body<Error: Into<Box<dyn std::error::Error + Send + Sync>>>,
{
    let code = response.status().as_u16();
    let body = Limited::new(response.into_body(), MAX_ERROR_BYTES)
        .collect()
        .await
        .map(|body| body.to_bytes())
        .unwrap_or_default();
    let error = Response { code, body, warnings: Vec::new() }.check().err();
    error.unwrap_or_else(|| anyhow::anyhow!("unexpected response with status {code}"))
}

/// The reason of an error or of its cause. An error without a reason is attributed to the user's
/// input.
pub fn reason_of(error: &anyhow::Error) -> Reason {
    error.downcast_ref::<ReasonedError>().map_or(Reason::BadRequest, |it| it.reason)
}
