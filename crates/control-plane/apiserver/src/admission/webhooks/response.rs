//! Validates the response of a webhook like upstream, and builds the error for a denied request.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use kontiki_base::status::{Details, Reason, Status};
use serde::Deserialize;
use serde_json::{Value, json};

use super::super::Phase;
use super::call::WebhookResponse;
use super::configuration::Webhook;
use crate::extensions::outbound::decode_reply;

/// Maximum number of warnings taken from one response. Far fewer fit into the client's headers.
const MAX_WARNINGS: usize = 1_000;
const JSON_PATCH: &str = "JSONPatch";
/// Go's decoder of base64 ignores the unused bits of the last character.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

/// An `AdmissionResponse`. As in Go, every value may be null, but none may have another type.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    uid: Option<String>,
    allowed: Option<bool>,
    patch: Option<EncodedBytes>,
    patch_type: Option<String>,
    warnings: Option<Vec<Option<String>>>,
    audit_annotations: Option<BTreeMap<String, Option<String>>>,
    #[serde(rename = "status")]
    _status: Option<StatusTypes>,
}

/// Only decoded in order to check the types of the fields that `denial` reads.
#[derive(Deserialize)]
#[expect(dead_code, reason = "only decoded")]
struct StatusTypes {
    code: Option<i32>,
    message: Option<String>,
    reason: Option<String>,
    status: Option<String>,
}

/// The two JSON forms in which Go accepts bytes. Webhooks that use kube-rs send a list.
#[derive(Deserialize)]
#[serde(untagged, expecting = "response.patch must be base64 or a list of bytes")]
enum EncodedBytes {
    Base64(String),
    List(Vec<u8>),
}

impl EncodedBytes {
    fn decode(self) -> Result<Vec<u8>, String> {
        match self {
            Self::Base64(text) => BASE64
                .decode(text.replace(['\r', '\n'], ""))
                .map_err(|error| format!("response.patch: {error}")),
            Self::List(bytes) => Ok(bytes),
        }
    }
}

/// Parses the response to the review with `uid`. The error is upstream's message for an invalid
/// response.
pub(super) fn parse(
    hook: &Webhook,
    phase: Phase,
    uid: &str,
    bytes: &[u8],
) -> Result<WebhookResponse, String> {
    let review = decode_reply(bytes)?;
    let fields = &review["response"];
    if !fields.is_object() {
        return Err("webhook response was absent".to_owned());
    }
    let mut response = Response::deserialize(fields).map_err(|error| error.to_string())?;
    let patch = response.patch.take().map(EncodedBytes::decode).transpose()?.unwrap_or_default();
    // A v1beta1 response is not checked in these ways, and its patch is always a JSON patch.
    let mut patch_type = JSON_PATCH;
    if hook.review_version.ends_with("/v1") {
        check_identity(&review, &response, uid)?;
        check_patch_fields(phase, &patch, response.patch_type.as_deref())?;
        patch_type = response.patch_type.as_deref().unwrap_or_default();
    }
    let is_allowed = response.allowed.unwrap_or_default();
    let patch =
        if is_allowed && phase == Phase::Mutating { operations(&patch, patch_type)? } else { None };
    let warnings = response.warnings.into_iter().flatten().flatten();
    let annotations = response.audit_annotations.into_iter().flatten();
    Ok(WebhookResponse {
        denial: (!is_allowed).then(|| denial(&hook.name, &fields["status"])),
        patch,
        warnings: warnings.filter(|text| !text.is_empty()).take(MAX_WARNINGS).collect(),
        annotations: annotations.map(|(key, value)| (key, value.unwrap_or_default())).collect(),
    })
}

fn check_identity(review: &Value, response: &Response, uid: &str) -> Result<(), String> {
    let text = |field: &str| review[field].as_str().unwrap_or_default();
    let found = response.uid.as_deref().unwrap_or_default();
    if found != uid {
        return Err(format!("expected response.uid={uid:?}, got {found:?}"));
    }
    if text("apiVersion") != "admission.k8s.io/v1" || text("kind") != "AdmissionReview" {
        let version = text("apiVersion");
        let kind = text("kind");
        return Err(format!(
            "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got {version}, Kind={kind}"
        ));
    }
    Ok(())
}

fn check_patch_fields(phase: Phase, patch: &[u8], patch_type: Option<&str>) -> Result<(), String> {
    let message = match (phase, patch, patch_type) {
        (_, [], None) => return Ok(()),
        (Phase::Validating, [], _) => "validating webhook may not return response.patchType",
        (Phase::Validating, _, _) => "validating webhook may not return response.patch",
        (Phase::Mutating, [], _) => "webhook returned response.patchType but not response.patch",
        (Phase::Mutating, _, None) => "webhook returned response.patch but not response.patchType",
        (Phase::Mutating, _, Some("")) => "webhook returned invalid response.patchType of \"\"",
        (Phase::Mutating, _, Some(_)) => return Ok(()),
    };
    Err(message.to_owned())
}

/// The operations of a patch, or `None` if it has none. A webhook in Go encodes an empty list of
/// operations as `null`.
fn operations(patch: &[u8], patch_type: &str) -> Result<Option<Value>, String> {
    if patch.is_empty() {
        return Ok(None);
    }
    let patch: Value =
        serde_json::from_slice(patch).map_err(|error| format!("response.patch: {error}"))?;
    let is_operation = |item: &Value| item.is_object() || item.is_null();
    match &patch {
        Value::Null => Ok(None),
        Value::Array(items) if items.is_empty() => Ok(None),
        Value::Array(items) if items.iter().all(is_operation) => match patch_type {
            JSON_PATCH => Ok(Some(patch)),
            other => Err(format!("unsupported patch type {other:?}")),
        },
        _ => Err("response.patch is not a JSON patch: expected a list of operations".to_owned()),
    }
}

/// The status for the client. It keeps the webhook's fields, but is always a failure.
fn denial(hook: &str, status: &Value) -> Status {
    let text = |field: &str| status[field].as_str().unwrap_or_default();
    let denied = format!("admission webhook {hook:?} denied the request");
    let message = match (text("message"), text("reason")) {
        ("", "") => format!("{denied} without explanation"),
        ("", reason) => format!("{denied}: {reason}"),
        (message, _) => format!("{denied}: {message}"),
    };
    let code = match status["code"].as_u64() {
        // As upstream, a denial never has a success code.
        None | Some(..400) => 400,
        // Not a valid HTTP status code.
        Some(1000..) => 500,
        Some(code) => code,
    };
    let mut body = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}});
    for field in ["metadata", "status", "reason", "details"] {
        if let Some(found) = status.get(field).filter(|found| !found.is_null()) {
            body[field] = found.clone();
        }
    }
    if !matches!(body["status"].as_str(), Some(status) if !matches!(status, "" | "Success")) {
        body["status"] = "Failure".into();
    }
    body["message"] = message.as_str().into();
    body["code"] = code.into();
    let retry_after = body["details"]["retryAfterSeconds"].as_u64();
    let details = Details {
        retry_after_seconds: u32::try_from(retry_after.unwrap_or_default()).unwrap_or_default(),
        passthrough: Some(Box::new(body)),
        ..Details::default()
    };
    Status::new(reason_of(text("reason"), code), message).with_details(details)
}

/// The closest `Reason`, for gRPC clients: by name, or else by HTTP code.
fn reason_of(name: &str, code: u64) -> Reason {
    let reasons = || Reason::ALL.iter().copied();
    let by_code = || reasons().find(|reason| u64::from(reason.http_code()) == code);
    let by_word = reasons().find(|reason| reason.as_str() == name);
    by_word.or_else(by_code).unwrap_or(match code {
        500.. => Reason::InternalError,
        _ => Reason::BadRequest,
    })
}
