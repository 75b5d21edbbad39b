//! Explains why a HorizontalPodAutoscaler does not scale: its target or its metrics are missing,
//! another autoscaler has the same target, or a limit or a stabilization window holds it back.

use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::PodSpec;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::group_of;
use kontiki_base::json::from_value;
use kontiki_client::typed::{name_of, namespace_of};
use kontiki_findings::autoscaler::{self, Related};
use serde_json::Value;

use super::Explanation;
use super::reader::{Lookup, Reader};

/// The version in which an autoscaler has its metrics and conditions.
pub const API_VERSION: &str = "autoscaling/v2";

pub async fn explain(reader: &Reader<'_>, autoscaler: &HorizontalPodAutoscaler) -> Explanation {
    let name = name_of(autoscaler);
    let spec = &autoscaler.spec;
    let status = autoscaler.status.as_ref();
    let kind = &spec.scale_target_ref.kind;
    let target_name = &spec.scale_target_ref.name;
    let target = match target(reader, autoscaler).await {
        Lookup::Found(target) => from_value::<PodSpec>(&target["spec"]["template"]["spec"])
            .map_or(Lookup::Unknown, Lookup::Found),
        Lookup::Missing => Lookup::Missing,
        Lookup::Unknown => Lookup::Unknown,
    };
    let namespace = namespace_of(autoscaler);
    let path = format!("/apis/{API_VERSION}/namespaces/{namespace}/horizontalpodautoscalers");
    let all = reader.list::<HorizontalPodAutoscaler>(&path, "").await.unwrap_or_default();
    let is_served =
        |group: &str| reader.resources().iter().any(|it| group_of(&it.api_version) == group);
    let related = Related {
        target: target.as_ref(),
        autoscalers: &Vec::from_iter(&all),
        is_served: &is_served,
    };
    let causes = autoscaler::causes(autoscaler, &related);
    let is_active = autoscaler::is_active(autoscaler);
    let current = status.and_then(|it| it.current_replicas).unwrap_or(0);
    // Without metrics, the desired number has never been computed, or is out of date.
    let desired = match status {
        Some(status) if is_active => {
            format!(", and the desired number is {}", status.desired_replicas)
        }
        _ => String::new(),
    };
    let min = spec.min_replicas.unwrap_or(1);
    let max = spec.max_replicas;
    let state = format!(
        "horizontalpodautoscalers/{name} scales {kind} {target_name} between {min} and {max} \
         pods. The current number is {current}{desired}."
    );
    Explanation::of_state(state, causes)
}

async fn target(reader: &Reader<'_>, autoscaler: &HorizontalPodAutoscaler) -> Lookup<Value> {
    let reference = &autoscaler.spec.scale_target_ref;
    let group = group_of(reference.api_version.or_empty());
    let mut resources = reader.resources().iter();
    match resources.find(|it| it.kind == reference.kind && group_of(&it.api_version) == group) {
        Some(resource) => {
            reader.get_untyped(&resource.path(namespace_of(autoscaler), ""), &reference.name).await
        }
        None => Lookup::Missing,
    }
}
