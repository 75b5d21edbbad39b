//! `NodeDeclaredFeatureValidator`: a pod can only be resized if its node declares the features that
//! this needs. No other update that the API accepts needs one.

use k8s_openapi::api::core::v1::{Node, PodSpec};
use kontiki_apimachinery::json::decode;
use kontiki_base::resources;
use kontiki_base::status::Status;
use kontiki_declared_features::{declared_by, missing, required_to_resize};
use kontiki_scheme::kind::Subresource;
use serde_json::Value;

use super::{OperationMatcher, Plugin, Request};

pub(super) struct DeclaredFeatures;

impl Plugin for DeclaredFeatures {
    fn matchers(&self) -> &'static [OperationMatcher] {
        const { &[OperationMatcher::update(resources::PODS).with_subresource(Subresource::Resize)] }
    }

    fn validate_sync(&self, request: &Request<'_>, new: &Value) -> Result<(), Status> {
        // A stored pod that does not decode runs on no node.
        let spec_of = |pod: &Value| decode::<PodSpec>(pod.get("spec")).ok();
        let Some((old_spec, new_spec)) = request.old.and_then(spec_of).zip(spec_of(new)) else {
            return Ok(());
        };
        let name = new_spec.node_name.as_deref().unwrap_or_default();
        let required = required_to_resize(&old_spec, &new_spec);
        if name.is_empty() || required.is_empty() {
            return Ok(());
        }
        let Some(node) = request.server.store().snapshot().find(resources::NODES, "", name) else {
            return Err(request.forbidden(new, &format!("node {name:?} not found")));
        };
        let node = node
            .typed::<Node>()
            .map_err(|error| Status::internal(format!("failed to decode node {name}: {error}")))?;
        let missing = missing(&required, declared_by(&node));
        if missing.is_empty() {
            return Ok(());
        }
        let message = format!(
            "pod update requires features {} which are not available on node {name:?}",
            missing.join(", ")
        );
        Err(request.forbidden(new, &message))
    }
}
