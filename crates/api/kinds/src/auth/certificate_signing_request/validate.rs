//! Validation of a CertificateSigningRequest (upstream `ValidateCertificateSigningRequest`).
//!
//! As upstream does, an update may keep violating a rule that the old object already violated.

use std::collections::BTreeSet;

use kontiki_apimachinery::field_error::{FieldError, go_quote};
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::{diff, list, semantic_eq, text};
use kontiki_apimachinery::names;
use serde_json::Value;

use super::{conditions_of_type, pem};
use crate::validation::SPEC;

const USAGES: &[&str] = &[
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];
const MIN_EXPIRATION_SECONDS: i64 = 600;
const LEGACY_SIGNER: &str = "kubernetes.io/legacy-unknown";
const STATUS: Path<'static> = Path::root("status");
/// Condition types that cannot be removed once set.
const PERMANENT_CONDITIONS: [&str; 3] = ["Approved", "Denied", "Failed"];

/// Validates a create, or an update of the main resource.
pub fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_common_fields(&mut errors, new, old);
    if let Some(old) = old {
        validate_update(&mut errors, new, old, Writer::Anyone);
    }
    errors.0
}

/// Validates a signer's update through `/status`.
pub fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_common_fields(&mut errors, new, Some(old));
    validate_update(&mut errors, new, old, Writer::Signer);
    errors.0
}

/// Validates an approver's update through `/approval`.
pub fn validate_approval(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_common_fields(&mut errors, new, Some(old));
    validate_update(&mut errors, new, old, Writer::Approver);
    errors.0
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Writer {
    Anyone,
    Signer,
    Approver,
}

fn validate_common_fields(errors: &mut Errors, new: &Value, old: Option<&Value>) {
    let request = text(new, "/spec/request");
    if let Err(error) = pem::check_request(request) {
        errors.invalid(SPEC.child("request"), request, error);
    }
    validate_usages(errors, new, old);
    let signer = text(new, "/spec/signerName");
    let path = SPEC.child("signerName");
    let was_legacy = old.is_some_and(|old| text(old, "/spec/signerName") == LEGACY_SIGNER);
    if signer == LEGACY_SIGNER && !was_legacy {
        let detail = "the legacy signerName is not allowed via this API version";
        errors.invalid(path, signer, detail);
    } else {
        validate_signer_name(errors, path, signer);
    }
    let seconds = new.pointer("/spec/expirationSeconds").and_then(Value::as_i64);
    if let Some(seconds) = seconds.filter(|seconds| *seconds < MIN_EXPIRATION_SECONDS) {
        let detail = "may not specify a duration less than 600 seconds (10 minutes)";
        errors.invalid(SPEC.child("expirationSeconds"), seconds, detail);
    }
    validate_conditions(errors, new, old);
    let certificate = |request: &Value| text(request, "/status/certificate").to_owned();
    let skip_check = old.is_some_and(|old| {
        certificate(old) == certificate(new) || pem::check_certificates(&certificate(old)).is_err()
    });
    if let Err(error) = pem::check_certificates(&certificate(new))
        && !skip_check
    {
        errors.invalid(STATUS.child("certificate"), "<certificate data>", error);
    }
}

fn strings<'a>(object: &'a Value, pointer: &str) -> Vec<&'a str> {
    list(object, pointer).iter().map(|item| item.as_str().unwrap_or_default()).collect()
}

fn has_duplicates(items: &[&str]) -> bool {
    let unique: BTreeSet<_> = items.iter().collect();
    unique.len() < items.len()
}

fn validate_usages(errors: &mut Errors, new: &Value, old: Option<&Value>) {
    let path = SPEC.child("usages");
    let usages = strings(new, "/spec/usages");
    let previous = old.map(|old| strings(old, "/spec/usages")).unwrap_or_default();
    if usages.is_empty() {
        errors.required(path, "");
    }
    if previous.iter().all(|usage| USAGES.contains(usage)) {
        for (i, usage) in usages.iter().enumerate() {
            errors.one_of_if_set(path.index(i), Some(usage), USAGES);
        }
    }
    if !has_duplicates(&previous) {
        let mut seen = BTreeSet::new();
        for (i, usage) in usages.iter().enumerate() {
            if !seen.insert(usage) {
                errors.duplicate(path.index(i), *usage);
            }
        }
    }
}

/// A signer name has the form `domain/path`, both made of DNS labels.
pub(crate) fn validate_signer_name(errors: &mut Errors, field_path: Path<'_>, name: &str) {
    const MAX_BYTES: usize = 253 + 1 + 253 + 63 + 1;
    if name.is_empty() {
        errors.required(field_path, "");
        return;
    }
    let segments: Vec<&str> = name.split('/').collect();
    let [domain, path] = segments.as_slice() else {
        let detail =
            "must be a fully qualified domain and path of the form 'example.com/signer-name'";
        errors.invalid(field_path, name, detail);
        return;
    };
    if domain.len() > 253 {
        errors.too_long(field_path, 253);
    }
    let mut check = |whole: &str, rule: fn(&str) -> Vec<String>| {
        // Stop at the first invalid label: later ones would repeat the messages.
        for label in whole.split('.') {
            let messages = rule(label);
            for message in &messages {
                let detail = format!("validating label {}: {message}", go_quote(label));
                errors.invalid(field_path, whole, detail);
            }
            if !messages.is_empty() {
                break;
            }
        }
    };
    check(domain, names::dns1123_label);
    check(path, names::dns1123_subdomain);
    if !domain.contains('.') {
        let detail = "should be a domain with at least two segments separated by dots";
        errors.invalid(field_path, *domain, detail);
    }
    if name.len() > MAX_BYTES {
        errors.too_long(field_path, MAX_BYTES);
    }
}

fn validate_conditions(errors: &mut Errors, new: &Value, old: Option<&Value>) {
    const EXCLUSIVE: &str = "Approved and Denied conditions are mutually exclusive";
    let old_conditions = old.map_or(&[][..], |old| list(old, "/status/conditions"));
    let previous: Vec<&str> =
        old_conditions.iter().map(|condition| text(condition, "/type")).collect();
    let had_both = previous.contains(&"Approved") && previous.contains(&"Denied");
    let had_duplicates = has_duplicates(&previous);
    let had_empty_type = previous.contains(&"");
    let list_path = STATUS.child("conditions");
    let mut seen: BTreeSet<&str> = BTreeSet::new();
    for (path, condition) in list_path.items(list(new, "/status/conditions")) {
        let kind = text(condition, "/type");
        let status = text(condition, "/status");
        if kind.is_empty() && !had_empty_type {
            errors.required(path.child("type"), "");
        }
        let allowed: &[&str] = if PERMANENT_CONDITIONS.contains(&kind) {
            &["True"]
        } else {
            &["False", "True", "Unknown"]
        };
        errors.one_of(path.child("status"), status, allowed);
        let opposite = match kind {
            "Approved" => "Denied",
            "Denied" => "Approved",
            _ => "",
        };
        if !opposite.is_empty() && seen.contains(&opposite) && !had_both {
            errors.invalid(path.child("type"), kind, EXCLUSIVE);
        }
        if seen.contains(&kind) && !had_duplicates {
            errors.duplicate(path.child("type"), kind);
        }
        seen.insert(kind);
    }
}

fn validate_update(errors: &mut Errors, new: &Value, old: &Value, writer: Writer) {
    let path = STATUS.child("conditions");
    for kind in PERMANENT_CONDITIONS {
        if conditions_of_type(new, kind).len() < conditions_of_type(old, kind).len() {
            let detail = format!("updates may not remove a condition of type \"{kind}\"");
            errors.forbidden(path, detail);
        }
    }
    if writer != Writer::Approver {
        for kind in ["Approved", "Denied"] {
            validate_approval_unchanged(errors, path, kind, new, old);
        }
    }
    let certificate = |request: &Value| text(request, "/status/certificate").to_owned();
    if certificate(new) != certificate(old) {
        let path = STATUS.child("certificate");
        if writer != Writer::Signer {
            errors.forbidden(path, "updates may not set certificate content");
        } else if !certificate(old).is_empty() {
            errors.forbidden(path, "updates may not modify existing certificate content");
        }
    }
}

fn validate_approval_unchanged(
    errors: &mut Errors,
    path: Path<'_>,
    kind: &str,
    new: &Value,
    old: &Value,
) {
    let all =
        |request| -> Value { conditions_of_type(request, kind).into_iter().cloned().collect() };
    let new = all(new);
    let old = all(old);
    let count = |conditions: &Value| conditions.as_array().map_or(0, Vec::len);
    if count(&new) > count(&old) {
        let detail = format!("updates may not add a condition of type \"{kind}\"");
        errors.forbidden(path, detail);
    } else if count(&new) == count(&old) && !semantic_eq(&new, &old) {
        let difference = diff(&old, &new);
        let detail = format!("updates may not modify a condition of type \"{kind}\"\n{difference}");
        errors.forbidden(path, detail);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::KIND;
    use super::super::tests::request;
    use super::*;
    use crate::testing::{check_creates, check_statuses, created, texts, with};

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        check_creates(&KIND, &request(), &[
            ("/spec/request", json!("eA=="),
             "spec.request: Invalid value: \"eA==\": PEM block type must be CERTIFICATE REQUEST"),
            ("/spec/usages", json!([]), "spec.usages: Required value"),
            ("/spec/usages/1", json!("digital signature"), "spec.usages[1]: Duplicate value: \"digital signature\""),
            ("/spec/signerName", json!(""), "spec.signerName: Required value"),
            ("/spec/signerName", json!("example.com"),
             "spec.signerName: Invalid value: \"example.com\": must be a fully qualified domain and path of \
              the form 'example.com/signer-name'"),
            ("/spec/signerName", json!("example/x"),
             "spec.signerName: Invalid value: \"example\": should be a domain with at least two segments \
              separated by dots"),
            ("/spec/signerName", json!("example.com/"),
             "spec.signerName: Invalid value: \"\": validating label \"\": a lowercase RFC 1123 subdomain must \
              consist of lower case alphanumeric characters, '-' or '.', and must start and end with an \
              alphanumeric character (e.g. 'example.com', regex used for validation is \
              '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')"),
            ("/spec/signerName", json!(LEGACY_SIGNER),
             "spec.signerName: Invalid value: \"kubernetes.io/legacy-unknown\": the legacy signerName is not \
              allowed via this API version"),
            ("/spec/expirationSeconds", json!(599),
             "spec.expirationSeconds: Invalid value: 599: may not specify a duration less than 600 seconds (10 \
              minutes)"),
        ]);
        let unknown = created(&KIND, &with(&request(), "/spec/usages/0", &json!("magic")));
        let errors = texts(&KIND.validate(&unknown, None));
        assert!(errors[0].starts_with(
            "spec.usages[0]: Unsupported value: \"magic\": supported values: \"any\", "
        ));
    }

    #[test]
    #[rustfmt::skip]
    fn signers_do_not_approve_and_set_certificates_once() {
        let certificate = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0K";
        check_statuses(&KIND, &request(), &[
            ("/status/conditions", json!([{"type": "Approved", "status": "True"}]),
             "status.conditions: Forbidden: updates may not add a condition of type \"Approved\""),
            ("/status/conditions", json!([{"type": "Failed", "status": "False"}]),
             "status.conditions[0].status: Unsupported value: \"False\": supported values: \"True\""),
            ("/status/conditions", json!([{"type": "X", "status": "True"}, {"type": "X", "status": "True"}]),
             "status.conditions[1].type: Duplicate value: \"X\""),
            ("/status/certificate", json!(certificate),
             "status.certificate: Invalid value: \"<certificate data>\": must contain at least one CERTIFICATE \
              PEM block"),
        ]);
        let mut old = created(&KIND, &request());
        old["status"] = json!({"certificate": "eA=="});
        let new = with(&old, "/status/certificate", &json!("eQ=="));
        assert_eq!(
            texts(&validate_status(&new, &old)),
            ["status.certificate: Forbidden: updates may not modify existing certificate content"]
        );
        assert_eq!(
            texts(&validate_approval(&new, &old)),
            ["status.certificate: Forbidden: updates may not set certificate content"]
        );
    }

    #[test]
    fn approval_is_permanent_and_excludes_denial() {
        let mut old = created(&KIND, &request());
        let mut new = old.clone();
        new["status"] = json!({"conditions": [
            {"type": "Approved", "status": "True"}, {"type": "Denied", "status": "True"},
        ]});
        assert_eq!(
            texts(&validate_approval(&new, &old)),
            [
                "status.conditions[1].type: Invalid value: \"Denied\": Approved and Denied conditions are mutually \
              exclusive"
            ]
        );
        new["status"] = json!({"conditions": [{"type": "Approved", "status": "True"}]});
        assert_eq!(texts(&validate_approval(&new, &old)), [""; 0]);
        old["status"] = new["status"].clone();
        new["status"] = json!({});
        assert_eq!(
            texts(&validate_approval(&new, &old)),
            [
                "status.conditions: Forbidden: updates may not remove a condition of type \"Approved\""
            ]
        );
        new["status"] = with(&old, "/status/conditions/0/reason", &json!("X"))["status"].clone();
        assert_eq!(
            texts(&KIND.validate(&new, Some(&old))),
            [
                "status.conditions: Forbidden: updates may not modify a condition of type \"Approved\"\n  + [0].reason: \
              \"X\"\n"
            ]
        );
    }
}
