//! Admission plugins that check whether a pod's node can carry out a resize of the pod.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PodSpec};
use kontiki_apimachinery::json::decode;
use kontiki_apimachinery::pod::totals;
use kontiki_apimachinery::quantity::Quantity;
use kontiki_base::resources;
use kontiki_base::status::{Cause, Status};
use kontiki_declared_features::{declared_by, missing, required_to_resize};
use kontiki_scheme::kind::Subresource;
use serde_json::Value;

use super::{OperationMatcher, Plugin, Request};

const RESIZES: &[OperationMatcher] =
    &[OperationMatcher::update(resources::PODS).with_subresource(Subresource::Resize)];

/// `NodeDeclaredFeatureValidator`: refuses a resize if the pod's node does not declare the features
/// that the resize needs. The plugin checks only resizes, because no other pod update can require a
/// declared feature.
pub(super) struct DeclaredFeatures;

impl Plugin for DeclaredFeatures {
    fn matchers(&self) -> &'static [OperationMatcher] {
        RESIZES
    }

    fn validate_sync(&self, request: &Request<'_>, new: &Value) -> Result<(), Status> {
        let Some(resize) = Resize::read(request, new)? else {
            return Ok(());
        };
        let required = required_to_resize(&resize.old_spec, &resize.new_spec);
        let missing = missing(&required, declared_by(&resize.node));
        if missing.is_empty() {
            return Ok(());
        }
        let message = format!(
            "pod update requires features {} which are not available on node {:?}",
            missing.join(", "),
            resize.node_name
        );
        Err(request.forbidden(new, &message))
    }
}

/// `PodResizeValidator`: refuses a resize that the pod's node could never make.
pub(super) struct Feasibility;

impl Plugin for Feasibility {
    fn matchers(&self) -> &'static [OperationMatcher] {
        RESIZES
    }

    fn validate_sync(&self, request: &Request<'_>, new: &Value) -> Result<(), Status> {
        let Some(resize) = Resize::read(request, new)? else {
            return Ok(());
        };
        // Autoscalers read the cause to decide whether to replace the pod instead.
        let refusal = |cause: &str, message: &str| {
            let mut status = request.forbidden(new, message);
            let cause =
                Cause { reason: cause.into(), message: String::new(), field: String::new() };
            status.details.get_or_insert_default().causes.push(cause);
            status
        };
        let labels = resize.node.metadata.labels.as_ref();
        if let Some(system) = labels.and_then(|labels| labels.get("kubernetes.io/os"))
            && system != "linux"
        {
            let message = format!(
                "pod resize is only supported on linux nodes, node {:?} is {system:?}",
                resize.node_name
            );
            return Err(refusal("UnsupportedPlatform", &message));
        }
        let shortages = resize.shortages();
        if shortages.is_empty() {
            return Ok(());
        }
        let message =
            format!("node didn't have enough allocatable resources: {}", shortages.join("; "));
        Err(refusal("NodeCapacity", &message))
    }
}

/// A change to the spec of a pod that is bound to a node.
struct Resize {
    old_spec: PodSpec,
    new_spec: PodSpec,
    node_name: String,
    node: Arc<Node>,
}

impl Resize {
    /// `None` if the spec stays the same, or the pod has no node.
    fn read(request: &Request<'_>, new: &Value) -> Result<Option<Self>, Status> {
        // A stored pod that cannot be decoded is not running on any node, so it needs no check.
        let spec_of = |pod: &Value| decode::<PodSpec>(pod.get("spec")).ok();
        let Some((old_spec, new_spec)) = request.old.and_then(spec_of).zip(spec_of(new)) else {
            return Ok(None);
        };
        let name = new_spec.node_name.clone().unwrap_or_default();
        if name.is_empty() || old_spec == new_spec {
            return Ok(None);
        }
        let Some(node) = request.server.store().snapshot().find(resources::NODES, "", &name) else {
            return Err(request.forbidden(new, &format!("node {name:?} not found")));
        };
        let node = node
            .typed::<Node>()
            .map_err(|error| Status::internal(format!("failed to decode node {name}: {error}")))?;
        Ok(Some(Self { old_spec, new_spec, node_name: name, node }))
    }

    /// Describes each resource for which the pod's request exceeds the node's total allocatable
    /// amount.
    fn shortages(&self) -> Vec<String> {
        let requests = totals::requests(&self.new_spec);
        let status = self.node.status.as_ref();
        let allocatable = totals::parse_list(status.and_then(|it| it.allocatable.as_ref()));
        let shortage = |name: &str, in_units: fn(Quantity) -> i128| {
            let requested = requests.get(name).copied().map_or(0, in_units);
            let allocatable = allocatable.get(name).copied().map_or(0, in_units);
            (requested > allocatable)
                .then(|| format!("{name}, requested: {requested}, allocatable: {allocatable}"))
        };
        let shortages =
            [shortage("cpu", Quantity::milli_value), shortage("memory", Quantity::value)];
        shortages.into_iter().flatten().collect()
    }
}
