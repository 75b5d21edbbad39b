//! The annotations, labels and Events of the certificate issuer. They are shared by the issuer and
//! by the tools that report on certificates.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// An Ingress or a Gateway with this annotation set to `false` gets no certificates.
pub const ISSUE_ANNOTATION: &str = "kontiki.io/issue-certificates";
/// The label of the Secrets that the issuer has written. Removing it ends their renewal.
pub const ISSUED_LABEL: &str = "kontiki.io/issued";
/// The annotation of such a Secret that names the issuer: `local`, or an ACME directory.
pub const ISSUER_ANNOTATION: &str = "kontiki.io/issuer";
/// With this annotation set to `true`, the issuer replaces the certificate in a Secret that it has
/// not written, and renews it from then on.
pub const TAKE_OVER_ANNOTATION: &str = "kontiki.io/take-over";

/// The reason of the event that an order has begun.
pub const ISSUING: &str = "Issuing";
/// The reason of the event that a certificate has been stored.
pub const ISSUED: &str = "Issued";
/// The reason of the warning that an order or a write has failed.
pub const ISSUE_FAILED: &str = "IssueFailed";
/// The reason of the warning that a host cannot have a certificate, or has to wait for one.
pub const NOT_ISSUED: &str = "NotIssued";

/// The message of the issuer's event about a Secret.
pub fn event_message(secret: &str, text: &str) -> String {
    format!("TLS Secret {secret}: {text}")
}

/// Extracts the text from an issuer's Event about `secret`. `None` if the Event is not from the
/// issuer, or is about another Secret.
pub fn event_text<'a>(secret: &str, reason: &str, message: &'a str) -> Option<&'a str> {
    let (_, text) = message.split_once(&event_message(secret, ""))?;
    [ISSUING, ISSUED, ISSUE_FAILED, NOT_ISSUED].contains(&reason).then_some(text)
}

/// The Secret that is served while the Secret `name` does not exist. A local cluster keeps its
/// certificates there, so that users can still create their own Secret at any time.
pub fn stand_in_name(name: &str) -> String {
    format!("{name}.kontiki-local")
}

pub fn opts_out(metadata: &ObjectMeta) -> bool {
    let value = metadata.annotations.as_ref().and_then(|all| all.get(ISSUE_ANNOTATION));
    // A misspelled value must not order certificates.
    value.is_some_and(|value| !value.eq_ignore_ascii_case("true"))
}

/// Whether an object asks cert-manager or kube-lego for its certificates.
pub fn names_other_issuer(metadata: &ObjectMeta) -> bool {
    metadata.annotations.iter().flatten().any(|(key, value)| match key.split_once('/') {
        Some(("kubernetes.io", "tls-acme")) => value != "false",
        Some((domain, _)) => domain.ends_with("cert-manager.io") || domain == "certmanager.k8s.io",
        None => false,
    })
}
