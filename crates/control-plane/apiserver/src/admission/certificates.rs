//! `CertificateApproval` and `CertificateSigning` (upstream `plugin/pkg/admission/certificates`): to approve or sign a
//! certificate request, a user also needs that right for the signer that the request names.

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

impl Plugin for Approval {
    fn matchers(&self) -> &'static [OperationMatcher] {
        const {
            &[
                OperationMatcher::update(resources::CERTIFICATE_SIGNING_REQUESTS)
                    .with_subresource(Subresource::Approval),
            ]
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
            &[
                OperationMatcher::update(resources::CERTIFICATE_SIGNING_REQUESTS)
                    .with_subresource(Subresource::Status),
            ]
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
    let message = format!("user not permitted to {verb} requests with signerName {signer:?}");
    Err(request.forbidden(old, &message))
}
