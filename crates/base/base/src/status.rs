//! The errors that clients see: for each of Kubernetes' `Status.reason`s, its HTTP status and gRPC
//! code.
//!
//! Source of the pairs: `k8s.io/apimachinery/pkg/apis/meta/v1.StatusReason` and `api/errors`; gRPC
//! codes follow google.rpc's guidance.

use serde::{Deserialize, Serialize};

macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident $http:literal $grpc:literal,)*) => {
        /// The `reason` of a `Status`.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub enum Reason { $($(#[$doc])* $name,)* }

        impl Reason {
            pub const ALL: &'static [Reason] = &[$(Reason::$name,)*];

            /// The value of `Status.reason`.
            pub const fn as_str(self) -> &'static str {
                match self { $(Reason::$name => stringify!($name),)* }
            }

            pub const fn http_code(self) -> u16 {
                match self { $(Reason::$name => $http,)* }
            }

            /// Canonical gRPC code.
            pub const fn grpc_code(self) -> i32 {
                match self { $(Reason::$name => $grpc,)* }
            }
        }
    };
}

reasons! {
    BadRequest 400 3,
    /// Authentication failed.
    Unauthorized 401 16,
    /// Authenticated, but not authorized.
    Forbidden 403 7,
    /// No such object, or no such URL.
    NotFound 404 5,
    /// The resource does not support the verb.
    MethodNotAllowed 405 12,
    /// No media type in the `Accept` header is supported.
    NotAcceptable 406 3,
    AlreadyExists 409 6,
    /// The object was modified concurrently.
    Conflict 409 10,
    /// A watch started at a revision that has been compacted.
    Gone 410 11,
    /// A list continued at a revision that has been compacted.
    Expired 410 11,
    RequestEntityTooLarge 413 8,
    UnsupportedMediaType 415 3,
    /// The object failed validation.
    Invalid 422 3,
    /// Overloaded; try later.
    TooManyRequests 429 8,
    /// A bug in the server.
    InternalError 500 13,
    /// Temporarily unable to serve: there is no leader, or the replica is stopping.
    ServiceUnavailable 503 14,
    /// The server gave up waiting; the outcome of a write is unknown.
    Timeout 504 4,
    /// Like `Timeout`, but the client may retry.
    ServerTimeout 500 14,
}

/// One cause of a failure, for `Status.details.causes`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cause {
    /// `FieldValueInvalid`, `FieldValueRequired`, `FieldManagerConflict`, ...; empty when none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    pub message: String,
    /// Path of the field, such as `spec.replicas`; empty when none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub field: String,
}

/// `Status.details`: the object that the failure concerns, and its causes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Details {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub group: String,
    /// Resource (plural), as upstream fills it, or kind for `Invalid`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub kind: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub uid: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<Cause>,
    /// Seconds to wait before a retry; 0 for none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub retry_after_seconds: u32,
    /// Token to continue an expired list. It is sent as `metadata.continue` of the `Status`, not in
    /// the details.
    #[serde(skip)]
    pub continue_: String,
    /// The whole `Status` as a webhook or an aggregated API server sent it. It may contain any
    /// code, reason and details.
    #[serde(skip)]
    pub passthrough: Option<Box<serde_json::Value>>,
    /// Warnings to send as `Warning` headers of the response.
    #[serde(skip)]
    pub warnings: Vec<String>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// A failure as a client sees it: the body of every error response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {message}", reason.as_str())]
pub struct Status {
    pub reason: Reason,
    pub message: String,
    pub details: Option<Box<Details>>,
}

impl Status {
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        Self { reason, message: message.into(), details: None }
    }

    pub fn with_details(mut self, details: Details) -> Self {
        self.details = Some(Box::new(details));
        self
    }

    /// Attaches the warnings collected before the request failed: an unknown field often explains
    /// why a required one is missing. A status without details is left unchanged.
    pub fn with_warnings(mut self, warnings: &[String]) -> Self {
        if let Some(details) = &mut self.details {
            details.warnings.extend_from_slice(warnings);
        }
        self
    }

    pub fn with_retry_after(mut self, seconds: u32) -> Self {
        self.details.get_or_insert_default().retry_after_seconds = seconds;
        self
    }

    /// `NotFound` with upstream's message: `pods "x" not found`.
    pub fn not_found(group: &str, resource: &str, name: &str) -> Self {
        let message = format!("{} \"{name}\" not found", qualified(group, resource));
        Self::new(Reason::NotFound, message).with_object(group, resource, name)
    }

    /// `AlreadyExists` with upstream's message.
    pub fn already_exists(group: &str, resource: &str, name: &str) -> Self {
        let message = format!("{} \"{name}\" already exists", qualified(group, resource));
        Self::new(Reason::AlreadyExists, message).with_object(group, resource, name)
    }

    /// `Conflict` with upstream's message, which ends with `detail`.
    pub fn conflict(group: &str, resource: &str, name: &str, detail: &str) -> Self {
        let message = format!(
            "Operation cannot be fulfilled on {} \"{name}\": {detail}",
            qualified(group, resource)
        );
        Self::new(Reason::Conflict, message).with_object(group, resource, name)
    }

    fn with_object(self, group: &str, resource: &str, name: &str) -> Self {
        self.with_details(Details {
            name: name.into(),
            group: group.into(),
            kind: resource.into(),
            ..Details::default()
        })
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(Reason::BadRequest, message)
    }

    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(Reason::InternalError, message)
    }

    fn passthrough(&self) -> Option<&serde_json::Value> {
        self.details.as_ref()?.passthrough.as_deref()
    }

    /// Whether this server itself failed with `reason`. Errors passed through from extensions may
    /// claim any reason.
    pub fn has_local_reason(&self, reason: Reason) -> bool {
        self.reason == reason && self.passthrough().is_none()
    }

    /// The HTTP status code of the reason, or the one that an extension sent.
    pub fn http_code(&self) -> u16 {
        self.passthrough()
            .and_then(|status| u16::try_from(status["code"].as_u64()?).ok())
            .unwrap_or(self.reason.http_code())
    }

    /// The `v1.Status` object.
    pub fn to_json(&self) -> serde_json::Value {
        if let Some(status) = self.passthrough() {
            return status.clone();
        }
        let mut status = serde_json::json!({
            "kind": "Status",
            "apiVersion": "v1",
            "metadata": {},
            "status": "Failure",
            "message": self.message,
            "reason": self.reason.as_str(),
            "code": self.reason.http_code(),
        });
        if let Some(details) = &self.details {
            if !details.continue_.is_empty() {
                status["metadata"]["continue"] = details.continue_.clone().into();
            }
            status["details"] = serde_json::to_value(details).unwrap_or_default();
        }
        status
    }
}

/// `deployments.apps`, or `pods` for the core group.
pub fn qualified(group: &str, resource: &str) -> String {
    if group.is_empty() { resource.to_owned() } else { format!("{resource}.{group}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_has_reason_code_and_details() {
        let body = Status::not_found("apps", "deployments", "web").to_json();
        assert_eq!(body["code"], 404);
        assert_eq!(body["reason"], "NotFound");
        assert_eq!(body["message"], "deployments.apps \"web\" not found");
        assert_eq!(body["details"]["kind"], "deployments");
    }

    #[test]
    fn every_reason_maps_to_http_and_grpc_error_codes() {
        for reason in Reason::ALL {
            assert!(reason.http_code() >= 400, "{reason:?}");
            assert!((1..=16).contains(&reason.grpc_code()), "{reason:?}");
        }
    }
}
