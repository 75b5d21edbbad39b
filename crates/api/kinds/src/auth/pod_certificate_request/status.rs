//! Validates a signer's response to a PodCertificateRequest (upstream
//! `ValidatePodCertificateRequestStatusUpdate`). The status is immutable once the request is
//! issued, denied or failed.

use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::{int, list, semantic_eq, text};
use kontiki_apimachinery::pem_blocks::{self, CERTIFICATE};
use kontiki_apimachinery::{conditions, time};
use kontiki_scheme::admission::{AdmissionContext, Denied};
use serde_json::{Value, json};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::{MIN_LIFETIME_S, stub};

const STATUS: Path<'static> = Path::root("status");
const CHAIN: Path<'static> = Path::root("status.certificateChain");
const OUTCOMES: [&str; 3] = ["Issued", "Denied", "Failed"];
const MAX_CHAIN_BYTES: usize = 100 * 1024;
/// How far the start of a certificate's validity may be from the server's time.
const MAX_SKEW_MS: u64 = 5 * 60 * 1000;
/// The minimum distance of `beginRefreshAt` from both ends of the validity period.
const REFRESH_MARGIN_S: i64 = 10 * 60;

/// `Issued`, `Denied` or `Failed`; `None` while the request is pending.
pub fn outcome(request: &Value) -> Option<&str> {
    let conditions = list(request, "/status/conditions").iter();
    conditions
        .filter(|condition| condition["status"] == "True")
        .map(|condition| text(condition, "/type"))
        .find(|kind| OUTCOMES.contains(kind))
}

/// Checks that `notBefore` is close to the current time. This is done in admission, because
/// validation has no clock.
pub(super) fn admit(
    new: &mut Value,
    old: Option<&Value>,
    admission: &AdmissionContext<'_>,
) -> Result<(), Denied> {
    let is_answer =
        admission.subresource.is_some() && old.is_some_and(|old| outcome(old).is_none());
    let times = time::parse(text(new, "/status/notBefore")).zip(time::parse(admission.now));
    if is_answer && times.is_some_and(|(start_ms, now_ms)| start_ms.abs_diff(now_ms) >= MAX_SKEW_MS)
    {
        let now = admission.now;
        return Err(Denied(format!(
            "status.notBefore must be set to within 5 minutes of the API server's current time, {now}"
        )));
    }
    Ok(())
}

pub(super) fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_conditions(&mut errors, new);
    if !errors.0.is_empty() {
        return errors.0;
    }
    let status = &new["status"];
    let only_conditions = json!({"conditions": new["status"]["conditions"]});
    let (expected, detail) = match (outcome(old), outcome(new)) {
        (None, Some("Issued")) => {
            validate_issued(&mut errors, new);
            return errors.0;
        }
        (Some(_), _) => {
            (&old["status"], "immutable after PodCertificateRequest is issued, denied, or failed")
        }
        (None, Some(_)) => (
            &only_conditions,
            "non-condition status fields must be empty when denying or failing the PodCertificateRequest",
        ),
        (None, None) => (
            &old["status"],
            "status is immutable unless transitioning to \"Issued\", \"Denied\", or \"Failed\"",
        ),
    };
    if !semantic_eq(status, expected) {
        errors.invalid_without_value(STATUS, detail);
    }
    errors.0
}

fn validate_conditions(errors: &mut Errors, request: &Value) {
    let list_path = STATUS.child("conditions");
    let mut has_outcome = false;
    for (path, condition) in list_path.items(list(request, "/status/conditions")) {
        let kind = text(condition, "/type");
        if !OUTCOMES.contains(&kind) {
            errors.not_supported(path.child("type"), kind, &OUTCOMES);
            continue;
        }
        if std::mem::replace(&mut has_outcome, true) {
            let detail = "There may be at most one condition with type \"Issued\", \"Denied\", or \"Failed\"";
            errors.invalid(path.child("type"), kind, detail);
        }
        if condition["status"] != "True" {
            errors.not_supported(path.child("status"), text(condition, "/status"), &["True"]);
        }
    }
    conditions::validate(errors, &list_path, request, "/status/conditions");
}

fn validate_issued(errors: &mut Errors, request: &Value) {
    let chain = text(request, "/status/certificateChain");
    if chain.len() > MAX_CHAIN_BYTES {
        return errors.too_long(CHAIN, MAX_CHAIN_BYTES);
    }
    let mut reject = |detail: &str| errors.invalid_without_value(CHAIN, detail);
    let blocks = pem_blocks::parse(chain);
    let Some((leaf, intermediates)) = blocks.split_first() else {
        return reject("issued certificate chain must contain at least one certificate");
    };
    if blocks.iter().any(|block| block.label != CERTIFICATE) {
        return reject("issued certificate chain must consist entirely of CERTIFICATE PEM blocks");
    }
    let Ok(([], leaf)) = X509Certificate::from_der(&leaf.der) else {
        return reject("leaf certificate does not parse as valid X.509");
    };
    if intermediates.iter().any(|block| X509Certificate::from_der(&block.der).is_err()) {
        return reject("intermediate certificate does not parse as valid X.509");
    }
    let der = stub(request);
    let is_for_key = X509CertificationRequest::from_der(&der).is_ok_and(|(_, asked)| {
        let key = &asked.certification_request_info.subject_pki;
        key.subject_public_key.data == leaf.public_key().subject_public_key.data
    });
    if !is_for_key {
        return reject("leaf certificate was not issued to the requested public key");
    }
    validate_names(errors, &leaf);
    validate_times(errors, request, &leaf);
}

fn validate_names(errors: &mut Errors, leaf: &X509Certificate<'_>) {
    let extension = leaf.subject_alternative_name().ok().flatten();
    for name in extension.iter().flat_map(|it| &it.value.general_names) {
        let (name, detail) = match name {
            GeneralName::DNSName("") => ("", "leaf certificate should not contain empty DNSName"),
            GeneralName::DNSName(name) if name.contains("..") => {
                (*name, "leaf certificate's DNSName should not contain '..'")
            }
            GeneralName::DNSName(name) if name.starts_with('.') || name.ends_with('.') => {
                (*name, "leaf certificate's DNSName should not start or end with '.'")
            }
            GeneralName::RFC822Name(name) if !name.trim_matches('@').contains('@') => {
                (*name, "leaf certificate should not contain invalid EmailAddress")
            }
            _ => continue,
        };
        errors.invalid(CHAIN, name, detail);
    }
}

fn validate_times(errors: &mut Errors, request: &Value, leaf: &X509Certificate<'_>) {
    let status = &request["status"];
    let unix_s = |field: &str| i64::try_from(time::parse(status[field].as_str()?)? / 1000).ok();
    let validity = leaf.validity();
    let start_s = validity.not_before.timestamp();
    let end_s = validity.not_after.timestamp();
    for (field, name, expected_s) in
        [("notBefore", "NotBefore", start_s), ("notAfter", "NotAfter", end_s)]
    {
        let path = STATUS.child(field);
        match unix_s(field) {
            None => {
                errors.required(path, "must be present and consistent with the issued certificate")
            }
            Some(at_s) if at_s == expected_s => {}
            Some(_) => {
                let detail =
                    format!("must be set to the {name} time encoded in the leaf certificate");
                errors.invalid(path, status[field].clone(), detail);
            }
        }
    }
    let lifetime_s = end_s - start_s;
    let max_s = int(request, "/spec/maxExpirationSeconds");
    if lifetime_s < MIN_LIFETIME_S.into() {
        errors.invalid_without_value(CHAIN, "leaf certificate lifetime must be >= 1 hour");
    } else if lifetime_s > max_s {
        let detail =
            format!("leaf certificate lifetime must be <= spec.maxExpirationSeconds ({max_s})");
        errors.invalid_without_value(CHAIN, detail);
    }
    let path = STATUS.child("beginRefreshAt");
    let value = status["beginRefreshAt"].clone();
    match unix_s("beginRefreshAt") {
        None => errors
            .required(path, "must be present and in the range [notbefore+10min, notafter-10min]"),
        Some(at_s) if at_s < start_s + REFRESH_MARGIN_S => {
            errors.invalid(path, value, "must be at least 10 minutes after status.notBefore");
        }
        Some(at_s) if at_s > end_s - REFRESH_MARGIN_S => {
            errors.invalid(path, value, "must be at least 10 minutes before status.notAfter");
        }
        Some(_) => {}
    }
}
