//! `CertificateApproval` and `CertificateSigning` (upstream `plugin/pkg/admission/certificates`):
//! to approve or sign a certificate request, a user also needs that right for the signer that the
//! request names. The same goes for answering a PodCertificateRequest, and for
//! `ClusterTrustBundleAttest`.

use kontiki_base::resources;
use kontiki_base::status::Status;
use kontiki_policy::rbac::RequestAttributes;
use kontiki_scheme::kind::Subresource;
use serde_json::Value;

use super::{OperationMatcher, Plugin, Request};
use crate::authz::Attributes;

const GROUP: &str = "certificates.k8s.io";

/// Checks who approves or denies a request.
pub(super) struct Approval;
/// Checks who issues a certificate or marks a request as failed.
pub(super) struct Signing;

/// Checks who publishes a trust bundle in the name of a signer.
pub(super) struct Attesting;

/// Checks who answers a PodCertificateRequest.
pub(super) struct PodSigning;

impl Plugin for Attesting {
    fn matchers(&self) -> &'static [OperationMatcher] {
        const { &[OperationMatcher::write(resources::CLUSTER_TRUST_BUNDLES)] }
    }

    fn validate_sync(&self, request: &Request<'_>, new: &Value) -> Result<(), Status> {
        // Pods select bundles by their labels too. Other changes pass, such as those of the garbage
        // collector.
        let is_same = |old: &Value| {
            old["spec"] == new["spec"] && old["metadata"]["labels"] == new["metadata"]["labels"]
        };
        if new["spec"]["signerName"].as_str().is_none_or(str::is_empty)
            || request.old.is_some_and(is_same)
        {
            return Ok(());
        }
        authorize_signer(request, new, "attest")
    }
}

impl Plugin for PodSigning {
    fn matchers(&self) -> &'static [OperationMatcher] {
        const {
            &[OperationMatcher::update(resources::POD_CERTIFICATE_REQUESTS)
                .with_subresource(Subresource::Status)]
        }
    }

    fn validate_sync(&self, request: &Request<'_>, new: &Value) -> Result<(), Status> {
        match request.old {
            Some(old) if old["status"] != new["status"] => authorize_signer(request, old, "sign"),
            _ => Ok(()),
        }
    }
}

impl Plugin for Approval {
    fn matchers(&self) -> &'static [OperationMatcher] {
        const {
            &[OperationMatcher::update(resources::CERTIFICATE_SIGNING_REQUESTS)
                .with_subresource(Subresource::Approval)]
        }
    }

    fn validate_sync(&self, request: &Request<'_>, _: &Value) -> Result<(), Status> {
        match request.old {
            Some(old) => authorize_signer(request, old, "approve"),
            None => Ok(()),
        }
    }
}

impl Plugin for Signing {
    fn matchers(&self) -> &'static [OperationMatcher] {
        const {
            &[OperationMatcher::update(resources::CERTIFICATE_SIGNING_REQUESTS)
                .with_subresource(Subresource::Status)]
        }
    }

    fn validate_sync(&self, request: &Request<'_>, new: &Value) -> Result<(), Status> {
        match request.old {
            Some(old) if status_changed(old, new) => authorize_signer(request, old, "sign"),
            _ => Ok(()),
        }
    }
}

fn status_changed(old: &Value, new: &Value) -> bool {
    ["certificate", "conditions"]
        .iter()
        .any(|field| old["status"].get(field) != new["status"].get(field))
}

/// Requires `verb` on the request's signer, or on all signers of its domain.
fn authorize_signer(request: &Request<'_>, old: &Value, verb: &str) -> Result<(), Status> {
    let signer = old["spec"]["signerName"].as_str().unwrap_or_default();
    let domain = signer.split('/').next().unwrap_or_default();
    let is_allowed = |name: &str| {
        let attributes = Attributes {
            user: &request.context.user,
            namespace: "",
            ask: RequestAttributes {
                verb,
                group: GROUP,
                resource: "signers",
                name,
                ..RequestAttributes::default()
            },
            node_name: None,
        };
        request.server.decide(&attributes).is_allowed()
    };
    if is_allowed(signer) || is_allowed(&format!("{domain}/*")) {
        return Ok(());
    }
    let what = if verb == "attest" { "for" } else { "requests with" };
    let message = format!("user not permitted to {verb} {what} signerName {signer:?}");
    Err(request.forbidden(old, &message))
}
