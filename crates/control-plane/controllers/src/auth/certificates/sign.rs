//! Signs approved requests (upstream `pkg/controller/certificates/signer`): what each of the
//! Kubernetes signers permits, and how long the certificates are valid.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_apimachinery::certificates::Certificate;
use kontiki_kinds::auth::certificate_signing_request::{CLIENT_SIGNER, pem};

use super::{NODE_CLIENT_SIGNER, Request, add_condition, has_condition, is_issued};
use crate::framework::prelude::*;

/// `--cluster-signing-duration`.
const MAX_LIFETIME_MS: u64 = 365 * 24 * 3_600_000;
const MIN_LIFETIME_MS: u64 = 600_000;
/// Certificates are backdated by this much to tolerate clock skew.
const BACKDATE_MS: u64 = 300_000;
/// For lifetimes of at least this length, the expiry is backdated too.
const SHORT_LIVED_MS: u64 = 8 * 3_600_000;
const SERVING_SIGNER: &str = "kubernetes.io/kubelet-serving";
const LEGACY_SIGNER: &str = "kubernetes.io/legacy-unknown";

/// Signs certificates with the cluster's CA.
pub trait CertificateSigner: fmt::Debug + Send + Sync {
    /// Returns the certificate in PEM, or an error message. Has no side effects, so an uncommitted
    /// result can be discarded.
    fn sign(&self, certificate: &Certificate<'_>) -> Result<String, String>;
}

/// Signs an approved request, or adds a `Failed` condition with the reason.
pub(super) fn sign(view: &View<'_>, request: &Request, plan: &mut Plan) {
    let Some(signer) = &view.settings.signer else {
        return;
    };
    if !has_condition(request, "Approved") || has_condition(request, "Failed") || is_issued(request)
    {
        return;
    }
    let spec = &request.spec;
    let usages = spec.usages.as_deref().unwrap_or_default();
    let Some(checked) = check(&spec.signer_name, &spec.request.0, usages) else {
        return;
    };
    let (not_before_ms, not_after_ms) = validity(view.now_ms, spec.expiration_seconds);
    let certificate =
        Certificate { request_pem: &spec.request.0, usages, not_before_ms, not_after_ms };
    let signed = checked.map_err(|message| ("SignerValidationFailure", message)).and_then(|()| {
        let signed = signer.sign(&certificate);
        signed.map_err(|message| ("SigningFailure", message))
    });
    plan.edit_status(&request.object, |value| match signed {
        Ok(pem) => value["status"]["certificate"] = STANDARD.encode(pem).into(),
        Err((reason, message)) => add_condition(view, value, "Failed", reason, &message),
    });
}

/// Validates a request against the rules of its signer. Returns `None` if the signer is not a
/// built-in one.
fn check(signer: &str, request_pem: &[u8], usages: &[String]) -> Option<Result<(), String>> {
    let csr = || pem::Request::from_pem(request_pem);
    match signer {
        CLIENT_SIGNER => Some(check_client(usages)),
        NODE_CLIENT_SIGNER => Some(csr().and_then(|csr| check_node_client(&csr, usages))),
        SERVING_SIGNER => Some(csr().and_then(|csr| check_serving(&csr, usages))),
        LEGACY_SIGNER => Some(Ok(())),
        _ => None,
    }
}

fn check_client(usages: &[String]) -> Result<(), String> {
    const REQUIRED: &str = "client auth";
    const OPTIONAL: [&str; 2] = ["digital signature", "key encipherment"];
    let mut others = usages.iter().filter(|usage| *usage != REQUIRED);
    if let Some(usage) = others.find(|usage| !OPTIONAL.contains(&usage.as_str())) {
        return Err(format!("invalid usage for client certificate: {usage}"));
    }
    if usages.iter().any(|usage| usage == REQUIRED) {
        return Ok(());
    }
    Err(format!("missing required usage for client certificate: {REQUIRED}"))
}

/// Upstream's `ValidateKubeletClientCSR`.
pub(super) fn check_node_client(csr: &pem::Request, usages: &[String]) -> Result<(), String> {
    check_organization(csr)?;
    for (n, what) in [
        (csr.dns_name_count, "DNS"),
        (csr.email_count, "Email"),
        (csr.ip_address_count, "IP"),
        (csr.uri_count, "URI"),
    ] {
        if n > 0 {
            return Err(format!("{what} subjectAltNames are not allowed"));
        }
    }
    check_name(csr)?;
    check_usages(usages, "client auth")
}

/// Upstream's `ValidateKubeletServingCSR`.
fn check_serving(csr: &pem::Request, usages: &[String]) -> Result<(), String> {
    check_organization(csr)?;
    if csr.dns_name_count + csr.ip_address_count == 0 {
        return Err("DNS or IP subjectAltName is required".to_owned());
    }
    for (n, what) in [(csr.email_count, "Email"), (csr.uri_count, "URI")] {
        if n > 0 {
            return Err(format!("{what} subjectAltNames are not allowed"));
        }
    }
    check_usages(usages, "server auth")?;
    check_name(csr)
}

fn check_organization(csr: &pem::Request) -> Result<(), String> {
    if csr.organizations == ["system:nodes"] {
        return Ok(());
    }
    Err("subject organization is not system:nodes".to_owned())
}

fn check_name(csr: &pem::Request) -> Result<(), String> {
    if csr.common_name.starts_with("system:node:") {
        return Ok(());
    }
    Err("subject common name does not begin with system:node:".to_owned())
}

/// Requires `purpose` and `digital signature`. The only other usage allowed is `key encipherment`,
/// for RSA keys.
fn check_usages(usages: &[String], purpose: &str) -> Result<(), String> {
    let mut all = [purpose, "digital signature", "key encipherment"];
    all.sort_unstable();
    let is_known = usages.iter().all(|usage| all.contains(&usage.as_str()));
    let has_condition = |name: &str| usages.iter().any(|usage| usage == name);
    if is_known && has_condition(purpose) && has_condition("digital signature") {
        return Ok(());
    }
    Err(format!("usages did not match [{}]", all.join(" ")))
}

/// The validity period of a certificate that is issued now.
fn validity(now_ms: u64, expiration_s: Option<i32>) -> (u64, u64) {
    let requested_ms = expiration_s.map_or(MAX_LIFETIME_MS, |seconds| {
        u64::try_from(seconds).unwrap_or(0).saturating_mul(1000)
    });
    let lifetime_ms = requested_ms.clamp(MIN_LIFETIME_MS, MAX_LIFETIME_MS);
    let early_ms = if lifetime_ms < SHORT_LIVED_MS { 0 } else { BACKDATE_MS };
    (now_ms.saturating_sub(BACKDATE_MS), now_ms + lifetime_ms - early_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strings(list: &[&str]) -> Vec<String> {
        list.iter().map(ToString::to_string).collect()
    }

    fn node() -> pem::Request {
        pem::Request {
            common_name: "system:node:n1".into(),
            organizations: strings(&["system:nodes"]),
            ..pem::Request::default()
        }
    }

    #[test]
    fn signer_validation_matches_upstream() {
        let client = strings(&["digital signature", "client auth"]);
        let serving = strings(&["server auth", "key encipherment", "digital signature"]);
        assert_eq!(check_node_client(&node(), &client), Ok(()));
        let mut named = node();
        named.dns_name_count = 1;
        assert_eq!(check_serving(&named, &serving), Ok(()));
        let mut other = node();
        other.organizations.push("dev".into());
        let mut jane = node();
        jane.common_name = "jane".into();
        for (got, message) in [
            (check_node_client(&named, &client), "DNS subjectAltNames are not allowed"),
            (
                check_node_client(&node(), &serving),
                "usages did not match [client auth digital signature key encipherment]",
            ),
            (check_node_client(&other, &client), "subject organization is not system:nodes"),
            (
                check_node_client(&jane, &client),
                "subject common name does not begin with system:node:",
            ),
            (check_serving(&node(), &serving), "DNS or IP subjectAltName is required"),
            (check_client(&serving), "invalid usage for client certificate: server auth"),
            (
                check_client(&strings(&["digital signature"])),
                "missing required usage for client certificate: client auth",
            ),
        ] {
            assert_eq!(got, Err(message.to_owned()));
        }
        assert_eq!(check_client(&client), Ok(()));
        assert_eq!(check(LEGACY_SIGNER, b"", &serving), Some(Ok(())));
        assert_eq!(check("example.com/x", b"", &serving), None);
    }

    #[test]
    fn requested_lifetime_is_clamped() {
        let now_ms = 2 * MAX_LIFETIME_MS;
        let lifetime = |csr| validity(now_ms, csr).1 - now_ms;
        assert_eq!(lifetime(None), MAX_LIFETIME_MS - BACKDATE_MS);
        assert_eq!(lifetime(Some(i32::MAX)), MAX_LIFETIME_MS - BACKDATE_MS);
        assert_eq!(lifetime(Some(3600)), 3_600_000);
        assert_eq!(lifetime(Some(1)), MIN_LIFETIME_MS);
        assert_eq!(validity(now_ms, None).0, now_ms - BACKDATE_MS);
    }
}
