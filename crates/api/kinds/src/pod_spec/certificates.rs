//! Validation of the sources of projected volumes that hold certificates: `clusterTrustBundle` and
//! `podCertificate`.

use k8s_openapi::api::core::v1::{
    ClusterTrustBundleProjection, PodCertificateProjection, VolumeProjection,
};
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::{label_selector, names};

use crate::auth::certificate_signing_request::validate_signer_name;
use crate::auth::cluster_trust_bundle::name_errors;
use crate::auth::pod_certificate_request::{max_lifetime_s, validate_user_annotations};

/// Upstream also has `ECDSAP521`, which the TLS library cannot generate or verify.
const KEY_TYPES: &[&str] = &["RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ED25519"];

pub fn validate(errors: &mut Errors, path: &Path<'_>, source: &VolumeProjection) {
    if let Some(bundle) = &source.cluster_trust_bundle {
        validate_bundle(errors, &path.child("clusterTrustBundle"), bundle);
    }
    if let Some(certificate) = &source.pod_certificate {
        validate_certificate(errors, &path.child("podCertificate"), certificate);
    }
}

/// The paths of the files that a source writes.
pub fn paths(source: &VolumeProjection) -> impl Iterator<Item = &str> {
    let bundle = source.cluster_trust_bundle.iter().map(|it| it.path.as_str());
    let certificate = source.pod_certificate.iter().flat_map(files);
    bundle.chain(certificate.map(|(_, path)| path))
}

fn files(source: &PodCertificateProjection) -> [(&'static str, &str); 3] {
    [
        ("credentialBundlePath", source.credential_bundle_path.or_empty()),
        ("keyPath", source.key_path.or_empty()),
        ("certificateChainPath", source.certificate_chain_path.or_empty()),
    ]
}

fn validate_bundle(errors: &mut Errors, path: &Path<'_>, source: &ClusterTrustBundleProjection) {
    let selector = source.label_selector.as_ref();
    match (source.name.as_deref(), source.signer_name.as_deref()) {
        (Some(_), Some(_)) => {
            errors.invalid_without_value(*path, "only one of name and signerName may be used")
        }
        (Some(""), None) => errors.required(path.child("name"), "must be a valid object name"),
        (Some(name), None) => {
            let signer = name.rsplit_once(':').map(|(signer, _)| signer.replace(':', "/"));
            errors.invalid_each(path.child("name"), name, name_errors(name, signer.or_empty()));
            if selector.is_some() {
                errors.invalid_without_value(
                    path.child("labelSelector"),
                    "labelSelector must be unset if name is specified",
                );
            }
        }
        (None, Some(signer)) => {
            validate_signer_name(errors, path.child("signerName"), signer);
            label_selector::validate(errors, &path.child("labelSelector"), selector);
        }
        (None, None) => errors.required(*path, "either name or signerName must be specified"),
    }
    if source.path.is_empty() {
        errors.required(path.child("path"), "");
    } else {
        names::validate_local_nonreserved_path(errors, path.child("path"), &source.path);
    }
}

fn validate_certificate(errors: &mut Errors, path: &Path<'_>, source: &PodCertificateProjection) {
    validate_signer_name(errors, path.child("signerName"), &source.signer_name);
    validate_user_annotations(
        errors,
        path.child("userAnnotations"),
        source.user_annotations.as_ref(),
    );
    errors.one_of_if_set(path.child("keyType"), Some(source.key_type.as_str()), KEY_TYPES);
    let seconds_path = path.child("maxExpirationSeconds");
    let max_s = max_lifetime_s(&source.signer_name);
    match source.max_expiration_seconds {
        Some(seconds @ ..3600) => {
            errors.invalid(
                seconds_path,
                seconds,
                "if provided, maxExpirationSeconds must be >= 3600",
            );
        }
        Some(seconds) if seconds > max_s => {
            errors.invalid(
                seconds_path,
                seconds,
                format!("if provided, maxExpirationSeconds must be <= {max_s}"),
            );
        }
        _ => {}
    }
    let files = files(source);
    for (field, file) in files.iter().filter(|(_, file)| !file.is_empty()) {
        names::validate_local_nonreserved_path(errors, path.child(field), file);
    }
    if files.iter().all(|(_, file)| file.is_empty()) {
        errors.required(
            *path,
            "specify at least one of credentialBundlePath, keyPath, and certificateChainPath",
        );
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::core::pod::KIND;
    use crate::testing::check_creates;

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        let sources = json!([
            {"clusterTrustBundle": {"name": "example.com:mesh:a", "path": "ca.pem"}},
            {"podCertificate": {"signerName": "example.com/mesh", "keyType": "ED25519", "keyPath": "key.pem"}},
        ]);
        let pod = json!({"spec": {
            "containers": [{"name": "a", "image": "b"}], "volumes": [{"name": "v", "projected": {"sources": sources}}],
        }});
        const BUNDLE: &str = "/spec/volumes/0/projected/sources/0/clusterTrustBundle";
        const CERTIFICATE: &str = "/spec/volumes/0/projected/sources/1/podCertificate";
        check_creates(&KIND, &pod, &[
            (&format!("{BUNDLE}/name"), Value::Null,
             "spec.volumes[0].projected.sources[0].clusterTrustBundle: Required value: either name or signerName must be specified"),
            (&format!("{BUNDLE}/path"), json!("key.pem"),
             "spec.volumes[0].projected: Invalid value: \"key.pem\": conflicting duplicate paths"),
            (&format!("{CERTIFICATE}/keyPath"), Value::Null,
             "spec.volumes[0].projected.sources[1].podCertificate: Required value: specify at least one of \
              credentialBundlePath, keyPath, and certificateChainPath"),
            (&format!("{CERTIFICATE}/maxExpirationSeconds"), json!(60),
             "spec.volumes[0].projected.sources[1].podCertificate.maxExpirationSeconds: Invalid value: 60: if provided, \
              maxExpirationSeconds must be >= 3600"),
        ]);
    }
}
