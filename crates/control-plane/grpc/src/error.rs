//! Errors in gRPC: a code for each reason, and `google.rpc` details that programs can parse.

use std::collections::HashMap;
use std::time::Duration;

use kontiki_apimachinery::field_error::truncated;
use kontiki_base::status::{Details, Reason, Status};
use tonic::Code;
use tonic_types::{ErrorDetails, StatusExt as _};

/// The `ErrorInfo.domain` of all Kontiki errors.
const DOMAIN: &str = "kontiki";
/// The maximum size of an error. gRPC sends errors in headers, and the clients for Java, C++ and
/// Python accept only 8 KiB of headers. They replace a larger error with a failure of their own,
/// which has a different code.
const MAX_ERROR_BYTES: usize = 7 * 1024;
/// Texts are never cut below this length. If the error is still too large, it lists fewer fields
/// instead.
const MIN_TEXT_BYTES: usize = 512;
const MAX_FIELDS: usize = 128;

/// Converts an error to a gRPC status. The result always has `ErrorInfo`, plus `BadRequest` for
/// invalid fields and `RetryInfo` for retry delays. To fit into `MAX_ERROR_BYTES`, long texts are
/// shortened first, and then the last fields are dropped.
pub fn to_tonic(status: &Status) -> tonic::Status {
    let mut text_bytes = MAX_ERROR_BYTES;
    let mut n_fields = MAX_FIELDS;
    loop {
        let error = abridged(status, text_bytes, n_fields);
        if header_bytes(&error) <= MAX_ERROR_BYTES || n_fields == 0 {
            return error;
        }
        if text_bytes > MIN_TEXT_BYTES {
            text_bytes = (text_bytes * 3 / 4).max(MIN_TEXT_BYTES);
        } else {
            n_fields = n_fields * 3 / 4;
        }
    }
}

/// An upper bound for the percent-encoded message and the details in base64.
fn header_bytes(error: &tonic::Status) -> usize {
    let encoded = |byte: u8| if byte.is_ascii_alphanumeric() { 1 } else { 3 };
    error.message().bytes().map(encoded).sum::<usize>() + error.details().len().div_ceil(3) * 4
}

fn abridged(status: &Status, text_bytes: usize, n_fields: usize) -> tonic::Status {
    let cut = |text: &str| truncated(text.to_owned(), text_bytes);
    let no_details = Details::default();
    let details = status.details.as_deref().unwrap_or(&no_details);
    let metadata: HashMap<String, String> =
        [("kind", &details.kind), ("group", &details.group), ("name", &details.name)]
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| (name.to_owned(), cut(value)))
            .collect();
    let mut error_details = ErrorDetails::with_error_info(status.reason.as_str(), DOMAIN, metadata);
    for cause in details.causes.iter().filter(|cause| !cause.field.is_empty()).take(n_fields) {
        error_details.add_bad_request_violation(cut(&cause.field), cut(&cause.message));
    }
    let retry_after_s = match (details.retry_after_seconds, status.reason) {
        (0, Reason::TooManyRequests | Reason::ServiceUnavailable) => 1,
        (seconds, _) => seconds,
    };
    if retry_after_s > 0 {
        error_details.set_retry_info(Some(Duration::from_secs(retry_after_s.into())));
    }
    let code = Code::from_i32(status.reason.grpc_code());
    tonic::Status::with_error_details(code, cut(&status.message), error_details)
}

/// The inverse of `to_tonic`. Without Kontiki's `ErrorInfo`, the reason is derived from the gRPC
/// code.
pub fn from_tonic(status: &tonic::Status) -> Status {
    let details = status.get_error_details();
    let error_info = details.error_info().filter(|info| info.domain == DOMAIN);
    let has_name = |reason: &&Reason| error_info.is_some_and(|info| info.reason == reason.as_str());
    let has_code = |reason: &&Reason| Code::from_i32(reason.grpc_code()) == status.code();
    let reason = match status.code() {
        _ if error_info.is_some() => Reason::ALL.iter().find(has_name),
        Code::Unavailable => Some(&Reason::ServiceUnavailable),
        Code::DeadlineExceeded => Some(&Reason::Timeout),
        _ => Reason::ALL.iter().find(has_code),
    };
    Status::new(reason.copied().unwrap_or(Reason::InternalError), status.message())
}

#[cfg(test)]
mod tests {
    use kontiki_base::status::Cause;

    use super::*;

    #[test]
    fn details_carry_the_reason_invalid_fields_and_retry_delay() {
        let cause = Cause {
            reason: "FieldValueRequired".into(),
            message: "Required value".into(),
            field: "spec.replicas".into(),
        };
        let details =
            Details { kind: "Deployment".into(), causes: vec![cause], ..Details::default() };
        let status = to_tonic(&Status::new(Reason::Invalid, "no").with_details(details));
        assert_eq!(status.code(), Code::InvalidArgument);
        let error_details = status.get_error_details();
        assert_eq!(error_details.error_info().unwrap().reason, "Invalid");
        assert_eq!(error_details.error_info().unwrap().metadata["kind"], "Deployment");
        assert_eq!(error_details.bad_request().unwrap().field_violations[0].field, "spec.replicas");
        assert!(error_details.retry_info().is_none());

        for reason in Reason::ALL {
            let status = Status::new(*reason, "why");
            assert_eq!(from_tonic(&to_tonic(&status)), status);
        }
        assert_eq!(
            from_tonic(&tonic::Status::unavailable("gone")).reason,
            Reason::ServiceUnavailable
        );

        let status = to_tonic(&Status::new(Reason::TooManyRequests, "full").with_retry_after(3));
        assert_eq!(status.code(), Code::ResourceExhausted);
        let delay = status.get_error_details().retry_info().unwrap().retry_delay;
        assert_eq!(delay, Some(Duration::from_secs(3)));
    }

    #[test]
    fn largest_error_fits_into_the_headers_that_clients_accept() {
        let long = "ü ".repeat(10_000);
        let cause = Cause { reason: String::new(), message: long.clone(), field: long.clone() };
        let details =
            Details { name: long.clone(), causes: vec![cause; 200], ..Details::default() };
        let error = to_tonic(&Status::new(Reason::Invalid, long).with_details(details));
        assert_eq!(from_tonic(&error).reason, Reason::Invalid);
        assert!(!error.get_details_bad_request().unwrap().field_violations.is_empty());
        let response = error.into_http::<()>();
        // RFC 9113 counts 32 bytes for each header.
        let sizes = response.headers().iter().map(|(name, it)| name.as_str().len() + it.len() + 32);
        assert!(sizes.sum::<usize>() < 8192);
    }
}
