//! The object that is scaled: any kind with a scale subresource.

use std::sync::Arc;

use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec};
use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_base::resources::PODS;
use kontiki_queries::select;
use kontiki_scheme::kind::{Kind, Subresource};
use serde_json::{Value, json};

use crate::framework::prelude::*;

/// The scaled object and its scale subresource.
pub struct Target {
    pub object: Arc<Object>,
    kind: Kind,
    scale: Value,
    /// `spec.replicas`.
    pub replicas: i32,
    /// `status.replicas`.
    pub running: i32,
    /// `status.selector`, as text.
    pub selector: String,
}

impl Target {
    /// The object with `spec.replicas` of its scale changed.
    pub fn scaled_to(&self, replicas: i32) -> Result<Value, String> {
        let mut object = self.object.value();
        let mut scale = self.scale.clone();
        scale["spec"]["replicas"] = json!(replicas);
        self.kind.apply_scale(&mut object, &scale).map_err(|errors| {
            let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
            errors.join(", ")
        })?;
        Ok(object)
    }
}

/// Resolves `scaleTargetRef`. The error is the message for the `FailedGetScale` condition.
pub fn resolve(
    view: &View<'_>,
    namespace: &str,
    spec: &HorizontalPodAutoscalerSpec,
) -> Result<Target, String> {
    let reference = &spec.scale_target_ref;
    let version = reference.api_version.as_deref().unwrap_or("v1");
    let kind = &reference.kind;
    let name = &reference.name;
    let served = view
        .kinds
        .by_gvk(version, kind)
        .ok_or_else(|| format!("no matches for kind {kind:?} in version {version:?}"))?;
    let resource = served.resource();
    if !served.has_subresource(Subresource::Scale) {
        return Err("the server could not find the requested resource".to_owned());
    }
    let object = view
        .snapshot
        .find(resource, namespace, name)
        .ok_or_else(|| format!("{resource} {name:?} not found"))?;
    // Objects are in the stored version, whatever the reference says.
    let kind = view.kinds.by_resource(resource).unwrap_or(served).clone();
    let scale = kind.scale_of(&object.value())?;
    let number = |part: &str| {
        let number = scale[part]["replicas"].as_i64().unwrap_or(0);
        i32::try_from(number).unwrap_or(i32::MAX)
    };
    Ok(Target {
        replicas: number("spec"),
        running: number("status"),
        selector: scale["status"]["selector"].as_str().unwrap_or_default().to_owned(),
        object,
        kind,
        scale,
    })
}

pub fn pods(
    view: &View<'_>,
    namespace: &str,
    selector: &LabelSelector,
) -> Result<Vec<Stored<Pod>>, Error> {
    select(view.snapshot, PODS, namespace, selector).into_iter().map(typed).collect()
}

/// The autoscalers whose targets select any of these pods, formatted for the message of a
/// condition.
pub fn autoscalers_of(view: &View<'_>, namespace: &str, pods: &[Stored<Pod>]) -> Vec<String> {
    let mut found = Vec::new();
    for hpa in view.list_decodable::<HorizontalPodAutoscaler>(Some(namespace)) {
        let target = resolve(view, namespace, &hpa.spec).ok();
        let selector = target
            .filter(|target| !target.selector.is_empty())
            .and_then(|target| LabelSelector::parse(&target.selector).ok());
        let selects = |selector: LabelSelector| {
            let mut labels = pods.iter().map(|pod| &pod.object.header.labels);
            labels.any(|labels| selector.matches(labels))
        };
        if selector.is_some_and(selects) {
            found.push(format!("{{{} {namespace}}}", hpa.name()));
        }
    }
    found
}
