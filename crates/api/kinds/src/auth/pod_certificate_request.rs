//! PodCertificateRequest (upstream `ValidatePodCertificateRequestCreate`): a node asks a signer for
//! the certificate of a pod.
//!
//! The module `status` validates the signer's response.

mod status;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::certificates::v1::{PodCertificateRequest, PodCertificateRequestSpec};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::{default_if_null, ensure_object, object_mut, text};
use kontiki_apimachinery::meta::StatusMetadata;
use kontiki_apimachinery::names;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use serde_json::Value;
pub use status::outcome;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::oid_registry::{OID_EC_P256, OID_NIST_EC_P384, OID_SIG_ED25519};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};
use x509_parser::public_key::PublicKey;

use super::certificate_signing_request::validate_signer_name;
use crate::validation::{SPEC, decode_new, validate_immutable};

const DEFAULT_LIFETIME_S: i32 = 24 * 3600;
const MIN_LIFETIME_S: i32 = 3600;
const MAX_LIFETIME_S: i32 = 91 * 24 * 3600;
const MAX_UID_BYTES: usize = 128;
const MAX_REQUEST_BYTES: usize = 10 * 1024;
const MAX_ANNOTATION_BYTES: usize = 256 * 1024;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "podcertificaterequest",
    subresources: &[Subresource::Status],
    status_metadata: StatusMetadata::Unchanged,
    columns: &[
        Column::NAME,
        Column::text("PodName", "The pod that the certificate is for."),
        Column::text("ServiceAccountName", "The ServiceAccount of the pod."),
        Column::text("NodeName", "The node of the pod."),
        Column::text("SignerName", "The signer that is asked."),
        Column::text("State", "Pending, Issued, Denied or Failed."),
    ],
    selectable: &["spec.signerName", "spec.podName", "spec.nodeName"],
    unconditional_update: false,
    hooks: Hooks {
        default: |request| {
            let spec = ensure_object(object_mut(request), "spec");
            default_if_null(spec, "maxExpirationSeconds", DEFAULT_LIFETIME_S);
        },
        admit: status::admit,
        validate,
        validate_status: status::validate,
        row,
        fields: |request| {
            let field = |name, pointer| (name, text(request, pointer).to_owned());
            vec![
                field("spec.signerName", "/spec/signerName"),
                field("spec.podName", "/spec/podName"),
                field("spec.nodeName", "/spec/nodeName"),
            ]
        },
        ..Hooks::NONE
    },
    ..BuiltIn::new::<PodCertificateRequest>()
});

fn row(request: &Value, _: u64) -> Vec<Value> {
    let fields = ["podName", "serviceAccountName", "nodeName", "signerName"];
    let cells = fields.map(|field| request["spec"][field].as_str().unwrap_or_default());
    let state = outcome(request).unwrap_or("Pending");
    cells.into_iter().chain([state]).map(Value::from).collect()
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    if let Some(old) = old {
        validate_immutable(&mut errors, SPEC, &new["spec"], &old["spec"]);
        return errors.0;
    }
    let Some(spec) = decode_new::<PodCertificateRequestSpec>(&mut errors, new, None, "/spec")
    else {
        return errors.0;
    };
    validate_signer_name(&mut errors, SPEC.child("signerName"), &spec.signer_name);
    let annotations = spec.unverified_user_annotations.as_ref();
    validate_user_annotations(&mut errors, SPEC.child("unverifiedUserAnnotations"), annotations);
    for (name_field, uid_field) in [
        ("podName", "podUID"),
        ("serviceAccountName", "serviceAccountUID"),
        ("nodeName", "nodeUID"),
    ] {
        let [name, uid] =
            [name_field, uid_field].map(|field| new["spec"][field].as_str().unwrap_or_default());
        errors.check(SPEC.child(name_field), name, names::dns1123_subdomain);
        if uid.is_empty() {
            errors.invalid(SPEC.child(uid_field), "", "must not be empty");
        } else if uid.len() > MAX_UID_BYTES {
            errors.too_long(SPEC.child(uid_field), MAX_UID_BYTES);
        }
    }
    let seconds = spec.max_expiration_seconds.unwrap_or(DEFAULT_LIFETIME_S);
    let max_s = max_lifetime_s(&spec.signer_name);
    if !(MIN_LIFETIME_S..=max_s).contains(&seconds) {
        let detail = format!("must be in the range [{MIN_LIFETIME_S}, {max_s}]");
        errors.invalid(SPEC.child("maxExpirationSeconds"), seconds, detail);
    }
    validate_stub(&mut errors, &stub(new));
    errors.0
}

/// The longest lifetime that can be asked of a signer. Signers in Kubernetes' own domain issue
/// certificates for a day at most.
pub(crate) fn max_lifetime_s(signer: &str) -> i32 {
    let domain = signer.split('/').next().unwrap_or_default();
    if domain == "kubernetes.io" || domain.ends_with(".kubernetes.io") {
        DEFAULT_LIFETIME_S
    } else {
        MAX_LIFETIME_S
    }
}

/// Validates the annotations that a pod's author passes to the signer.
pub(crate) fn validate_user_annotations(
    errors: &mut Errors,
    path: Path<'_>,
    annotations: Option<&BTreeMap<String, String>>,
) {
    let mut size_bytes = 0;
    for (key, value) in annotations.into_iter().flatten() {
        size_bytes += key.len() + value.len();
        if key.contains('/') {
            names::validate_label_key(errors, path, &key.to_lowercase());
        } else {
            let detail = "must be a domain-prefixed key (such as \"acme.io/foo\")";
            errors.invalid(path, key.as_str(), detail);
        }
    }
    if size_bytes > MAX_ANNOTATION_BYTES {
        errors.too_long(path, MAX_ANNOTATION_BYTES);
    }
}

/// The PKCS #10 request in DER, which carries the public key and proves that the node has the
/// private key.
fn stub(request: &Value) -> Vec<u8> {
    let encoded = text(request, "/spec/stubPKCS10Request");
    STANDARD.decode(encoded).unwrap_or_default()
}

fn validate_stub(errors: &mut Errors, der: &[u8]) {
    let path = SPEC.child("stubPKCS10Request");
    if der.is_empty() {
        let detail =
            "exactly one of (stubPKCS10Request) or (pkixPublicKey, proofOfPossession) must be set";
        return errors.invalid_without_value(SPEC, detail);
    }
    if der.len() > MAX_REQUEST_BYTES {
        return errors.too_long(path, MAX_REQUEST_BYTES);
    }
    let Ok(([], request)) = X509CertificationRequest::from_der(der) else {
        return errors.invalid_without_value(path, "must be a valid PKCS#10 CSR");
    };
    if let Some(detail) = public_key_error(&request.certification_request_info.subject_pki) {
        errors.invalid_without_value(path, detail);
    } else if request.verify_signature().is_err() {
        errors.invalid_without_value(path, "invalid signature");
    }
}

fn public_key_error(key: &SubjectPublicKeyInfo<'_>) -> Option<&'static str> {
    let curve = key.algorithm.parameters.as_ref().and_then(|it| it.as_oid().ok());
    match key.parsed() {
        _ if key.algorithm.algorithm == OID_SIG_ED25519 => None,
        Ok(PublicKey::EC(_))
            if curve.is_some_and(|it| it == OID_EC_P256 || it == OID_NIST_EC_P384) =>
        {
            None
        }
        Ok(PublicKey::EC(_)) => Some("elliptic public keys must use curve P256 or P384"),
        Ok(PublicKey::RSA(rsa)) if matches!(rsa.key_size(), 3072 | 4096) => None,
        Ok(PublicKey::RSA(_)) => Some("RSA keys must have modulus size 3072 or 4096"),
        _ => Some("unknown public key type; supported types are Ed25519, ECDSA, and RSA"),
    }
}
