//! Errors in gRPC: a code for each reason, and `google.rpc` details that programs can parse.

use std::collections::HashMap;
use std::time::Duration;

use kontiki_base::status::{Reason, Status};
use tonic::Code;
use tonic_types::{ErrorDetails, StatusExt as _};

/// The `ErrorInfo.domain` of all Kontiki errors.
const DOMAIN: &str = "kontiki";

/// Converts an error. The result always has `ErrorInfo`, plus `BadRequest` for invalid fields and
/// `RetryInfo` for retry delays.
pub fn to_tonic(status: &Status) -> tonic::Status {
    let details = status.details.as_deref().cloned().unwrap_or_default();
    let metadata: HashMap<String, String> =
        [("kind", details.kind), ("group", details.group), ("name", details.name)]
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| (name.to_owned(), value))
            .collect();
    let mut error_details = ErrorDetails::with_error_info(status.reason.as_str(), DOMAIN, metadata);
    for cause in details.causes.into_iter().filter(|cause| !cause.field.is_empty()) {
        error_details.add_bad_request_violation(cause.field, cause.message);
    }
    let retry_after_s = match (details.retry_after_seconds, status.reason) {
        (0, Reason::TooManyRequests | Reason::ServiceUnavailable) => 1,
        (seconds, _) => seconds,
    };
    if retry_after_s > 0 {
        error_details.set_retry_info(Some(Duration::from_secs(retry_after_s.into())));
    }
    let code = Code::from_i32(status.reason.grpc_code());
    tonic::Status::with_error_details(code, status.message.clone(), error_details)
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
    use kontiki_base::status::{Cause, Details};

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
}
