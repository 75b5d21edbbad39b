//! Approves the requests of nodes for their own certificates (upstream
//! `pkg/controller/certificates/approver`).

use kontiki_kinds::auth::certificate_signing_request::pem;
use kontiki_policy::rbac::RequestAttributes;
use kontiki_scheme::kind::Subresource;

use super::{
    NODE_CLIENT_SIGNER, Request, add_condition, authorization, has_condition, is_issued, sign,
};
use crate::framework::prelude::*;

/// Approves a request for a node's client certificate if the requester may request one for itself
/// or for any node.
pub(super) fn approve(view: &View<'_>, request: &Request, plan: &mut Plan) -> Result<(), Error> {
    let spec = &request.spec;
    let is_decided = is_issued(request)
        || has_condition(request, "Approved")
        || has_condition(request, "Denied");
    if is_decided || spec.signer_name != NODE_CLIENT_SIGNER {
        return Ok(());
    }
    let csr = pem::Request::from_pem(&spec.request.0).map_err(Error::Invalid)?;
    let usages = spec.usages.as_deref().unwrap_or_default();
    if sign::check_node_client(&csr, usages).is_err() {
        return Ok(());
    }
    let user = spec.username.as_deref().unwrap_or_default();
    let groups = spec.groups.as_deref().unwrap_or_default();
    let own = (
        "selfnodeclient",
        "Auto approving self kubelet client certificate after SubjectAccessReview.",
    );
    let any =
        ("nodeclient", "Auto approving kubelet client certificate after SubjectAccessReview.");
    let own = if user == csr.common_name { Some(own) } else { None };
    for (subresource, message) in own.into_iter().chain([any]) {
        let ask = RequestAttributes {
            verb: "create",
            group: "certificates.k8s.io",
            resource: "certificatesigningrequests",
            subresource,
            ..RequestAttributes::default()
        };
        if authorization::is_allowed(view, user, groups, &ask)? {
            plan.edit_subresource(&request.object, Some(Subresource::Approval), |value| {
                add_condition(view, value, "Approved", "AutoApproved", message);
            });
            return Ok(());
        }
    }
    Ok(())
}
