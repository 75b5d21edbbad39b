//! `CertificateApproval` and `CertificateSigning` (upstream `plugin/pkg/admission/certificates`): to approve or sign a
//! certificate request, a user also needs that right for the signer that the request names.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kontiki_base::status::Status;
use kontiki_policy::rbac::Ask;
use kontiki_scheme::kind::Subresource;
use serde_json::Value;

use super::{Effects, On, Plugin, Request};
use crate::authz::Attributes;

const GROUP: &str = "certificates.k8s.io";
const REQUESTS: &str = "certificatesigningrequests.certificates.k8s.io";

/// Approvals and denials.
pub(super) struct Approval;
/// Certificates and failures.
pub(super) struct Signing;

impl Plugin for Approval {
    fn name(&self) -> &'static str {
        "CertificateApproval"
    }

    fn on(&self) -> &'static [On] {
        const { &[On::update(REQUESTS).by(Subresource::Approval)] }
    }

    fn validate<'a>(
        &'a self,
        request: &'a Request<'a>,
        _: Option<&'a Value>,
        _: &'a mut Effects,
    ) -> BoxFuture<'a, Result<(), Status>> {
        let judged = match request.old {
            Some(old) => require(request, old, "approve"),
            None => Ok(()),
        };
        std::future::ready(judged).boxed()
    }
}

impl Plugin for Signing {
    fn name(&self) -> &'static str {
        "CertificateSigning"
    }

    fn on(&self) -> &'static [On] {
        const { &[On::update(REQUESTS).by(Subresource::Status)] }
    }

    fn validate<'a>(
        &'a self,
        request: &'a Request<'a>,
        new: Option<&'a Value>,
        _: &'a mut Effects,
    ) -> BoxFuture<'a, Result<(), Status>> {
        let judged = match (request.old, new) {
            (Some(old), Some(new)) if differ(old, new) => require(request, old, "sign"),
            _ => Ok(()),
        };
        std::future::ready(judged).boxed()
    }
}

fn differ(old: &Value, new: &Value) -> bool {
    ["certificate", "conditions"]
        .iter()
        .any(|field| old["status"].get(field) != new["status"].get(field))
}

/// The right to the signer itself, or to all of its domain.
fn require(request: &Request<'_>, old: &Value, verb: &str) -> Result<(), Status> {
    let signer = old["spec"]["signerName"].as_str().unwrap_or_default();
    let domain = signer.split('/').next().unwrap_or_default();
    let may = |name: &str| {
        let attributes = Attributes {
            user: &request.context.user,
            namespace: "",
            ask: Ask {
                verb,
                group: GROUP,
                resource: "signers",
                name,
                ..Ask::default()
            },
            node_name: None,
        };
        request.server.decide(&attributes).is_allowed()
    };
    if may(signer) || may(&format!("{domain}/*")) {
        return Ok(());
    }
    let why = format!("user not permitted to {verb} requests with signerName {signer:?}");
    Err(request.forbidden(old, &why))
}
