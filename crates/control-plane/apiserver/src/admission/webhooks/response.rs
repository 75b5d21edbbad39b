//! Validates the response of a webhook like upstream, and builds the error for a denied request.

use base64::Engine as _;
use kontiki_base::status::{Details, Reason, Status};
use serde_json::{Value, json};

use super::call::WebhookResponse;
use super::configuration::Webhook;

/// Maximum number of warnings taken from one response. Far fewer fit into the client's headers.
const MAX_WARNINGS: usize = 1_000;

/// Parses the response to the review with `uid`. The error is upstream's message for an invalid
/// response.
pub(super) fn parse(hook: &Webhook, uid: &str, bytes: &[u8]) -> Result<WebhookResponse, String> {
    let review: Value = serde_json::from_slice(bytes)
        .map_err(|error| format!("couldn't get version/kind; json parse error: {error}"))?;
    let is_v1 = hook.review_version.ends_with("/v1");
    let response = review.get("response").filter(|found| found.is_object());
    let response = response.ok_or("webhook response was absent")?;
    if is_v1 {
        check_v1(&review, response, uid)?;
    }
    let allowed = response["allowed"].as_bool().unwrap_or_default();
    let patch = if allowed { patch(response, is_v1)? } else { None };
    let texts = response["warnings"].as_array().into_iter().flatten();
    let annotations = response["auditAnnotations"].as_object().into_iter().flatten();
    Ok(WebhookResponse {
        denial: (!allowed).then(|| denial(&hook.name, &response["status"])),
        patch,
        warnings: texts.filter_map(Value::as_str).take(MAX_WARNINGS).map(str::to_owned).collect(),
        annotations: annotations
            .filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())))
            .collect(),
    })
}

fn check_v1(review: &Value, response: &Value, uid: &str) -> Result<(), String> {
    let text = |field: &str| review[field].as_str().unwrap_or_default();
    let found = response["uid"].as_str().unwrap_or_default();
    if found != uid {
        return Err(format!("expected response.uid={uid:?}, got {found:?}"));
    }
    if text("apiVersion") != "admission.k8s.io/v1" || text("kind") != "AdmissionReview" {
        let (version, kind) = (text("apiVersion"), text("kind"));
        return Err(format!(
            "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got {version}, Kind={kind}"
        ));
    }
    Ok(())
}

fn patch(response: &Value, is_v1: bool) -> Result<Option<Value>, String> {
    let Some(encoded) = response["patch"].as_str().filter(|patch| !patch.is_empty()) else {
        if is_v1 && !response["patchType"].is_null() {
            return Err("webhook returned response.patchType but not response.patch".to_owned());
        }
        return Ok(None);
    };
    match response["patchType"].as_str() {
        Some("JSONPatch") => {}
        None if !is_v1 => {}
        None => return Err("webhook returned response.patch but not response.patchType".to_owned()),
        Some(other) => {
            return Err(format!("webhook returned invalid response.patchType of {other:?}"));
        }
    }
    let decoded = base64::engine::general_purpose::STANDARD.decode(encoded);
    let decoded = decoded.map_err(|error| format!("response.patch: {error}"))?;
    let patch: Value =
        serde_json::from_slice(&decoded).map_err(|error| format!("response.patch: {error}"))?;
    match patch.as_array() {
        None => Err("response.patch is not a JSON patch: expected an array".to_owned()),
        Some(operations) if operations.is_empty() => Ok(None),
        Some(_) => Ok(Some(patch)),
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
