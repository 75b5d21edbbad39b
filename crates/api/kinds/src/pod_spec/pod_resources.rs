//! Pod-level resources (`spec.resources`): defaults and validation.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodSpec;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as RawQuantity;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::{Fields, child_mut, decode, object_mut};
use kontiki_apimachinery::pod::resources::{is_hugepages, parse};
use kontiki_apimachinery::pod::totals::is_pod_level;
use kontiki_apimachinery::pod::{resources, totals};
use kontiki_apimachinery::quantity::Quantity;
use serde_json::{Map, Value};

/// Defaults pod-level requests and hugepage limits from the containers and the pod-level limits, if
/// the pod has any of its own.
pub fn default(spec: &mut Fields) {
    let is_set = |resources: &Fields, list: &str| {
        resources.get(list).and_then(Value::as_object).is_some_and(|amounts| !amounts.is_empty())
    };
    let Some(resources) = child_mut(spec, "resources") else {
        return;
    };
    let has_limits = is_set(resources, "limits");
    if !has_limits && !is_set(resources, "requests") {
        return;
    }
    let Ok(decoded) = decode::<PodSpec>(Some(&Value::Object(spec.clone()))) else {
        // Validation rejects the pod.
        return;
    };
    let limits = totals::container_totals(&decoded, |resources| resources.limits.as_ref());
    let requests = totals::container_totals(&decoded, |resources| resources.requests.as_ref());
    let Some(resources) = child_mut(spec, "resources") else {
        return;
    };
    let requested = resource_list(resources, "requests").clone();
    let pod_level = resource_list(resources, "limits");
    for (name, amount) in limits.iter().filter(|(name, _)| is_hugepages(name)) {
        if !requested.contains_key(name) {
            let amount = || amount.to_string().into();
            pod_level.entry(name.clone()).or_insert_with(amount);
        }
    }
    let limits = pod_level.clone();
    let pod_level = resource_list(resources, "requests");
    if !limits.is_empty() {
        for (name, amount) in requests {
            if is_pod_level(&name) && !is_hugepages(&name) {
                let amount = || amount.to_string().into();
                pod_level.entry(name).or_insert_with(amount);
            }
        }
        for (name, limit) in limits.into_iter().filter(|(name, _)| is_pod_level(name)) {
            pod_level.entry(name).or_insert(limit);
        }
    }
    resources.retain(|_, amounts| amounts.as_object().is_none_or(|amounts| !amounts.is_empty()));
}

fn resource_list<'a>(resources: &'a mut Fields, name: &str) -> &'a mut Fields {
    let list = resources.entry(name);
    object_mut(list.or_insert_with(|| Map::new().into()))
}

/// Validates pod-level resources, also in relation to those of the containers.
pub fn validate(errors: &mut Errors, path: &Path<'_>, spec: &PodSpec) {
    let Some(requirements) = &spec.resources else {
        return;
    };
    if spec.os.as_ref().is_some_and(|os| os.name == "windows") {
        errors.forbidden(*path, "may not be set for a windows pod");
        return;
    }
    if requirements.claims.is_some() {
        let detail = "claims may not be set for Resources at pod-level";
        errors.forbidden(path.child("claims"), detail);
    }
    resources::validate_lists(errors, path, requirements, validate_name);
    let empty = BTreeMap::new();
    let requests = requirements.requests.as_ref().unwrap_or(&empty);
    let limits = requirements.limits.as_ref().unwrap_or(&empty);
    let requests_path = path.child("requests");
    for (name, aggregate) in totals::container_totals(spec, |resources| resources.requests.as_ref())
    {
        let path = requests_path.key(&name);
        validate_covers_containers(errors, path, requests.get(&name), aggregate, "requests");
    }
    let limits_path = path.child("limits");
    for (name, aggregate) in totals::container_totals(spec, |resources| resources.limits.as_ref()) {
        if is_hugepages(&name) {
            let path = limits_path.key(&name);
            validate_covers_containers(errors, path, limits.get(&name), aggregate, "limits");
        }
    }
    validate_container_limits(errors, path, spec, limits);
}

/// Validates the name of a pod-level resource.
fn validate_name(errors: &mut Errors, path: Path<'_>, name: &str) {
    let previous_error_count = errors.0.len();
    resources::validate_name(errors, path, name);
    if errors.0.len() == previous_error_count && !is_pod_level(name) {
        errors.not_supported(path, name, &["cpu", "hugepages-", "memory"]);
    }
}

fn validate_covers_containers(
    errors: &mut Errors,
    path: Path<'_>,
    specified: Option<&RawQuantity>,
    aggregate: Quantity,
    list_name: &str,
) {
    if let Some(specified) = specified.and_then(parse)
        && aggregate > specified
    {
        let detail = format!(
            "must be greater than or equal to aggregate container {list_name} of {aggregate}"
        );
        errors.invalid(path, specified.to_string(), detail);
    }
}

/// No container may have a higher limit than its pod.
fn validate_container_limits(
    errors: &mut Errors,
    path: &Path<'_>,
    spec: &PodSpec,
    limits: &BTreeMap<String, RawQuantity>,
) {
    for (path, container) in path.child("containers").items(&spec.containers) {
        let pod_level =
            container.resources.as_ref().and_then(|resources| resources.limits.as_ref());
        for (name, limit) in pod_level.into_iter().flatten() {
            let (Some(limit), Some(pod_limit)) = (parse(limit), limits.get(name).and_then(parse))
            else {
                continue;
            };
            if limit > pod_limit {
                let path = path.key(name);
                let detail = format!("must be less than or equal to pod limits of {pod_limit}");
                errors.invalid(path.child("limits"), limit.to_string(), detail);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::texts;

    fn defaulted(resources: Value) -> Value {
        let mut spec = json!({"resources": resources, "containers": [
            {"name": "a", "resources": {"requests": {"cpu": "1"}}},
            {"name": "b", "resources": {"requests": {"cpu": "500m"}, "limits": {"hugepages-2Mi": "4Mi"}}},
        ]});
        default(object_mut(&mut spec));
        spec["resources"].take()
    }

    #[test]
    fn requests_follow_from_containers_and_limits() {
        assert_eq!(defaulted(json!({})), json!({}));
        assert_eq!(
            defaulted(json!({"limits": {"cpu": "2", "memory": "1Gi"}})),
            json!({
                "limits": {"cpu": "2", "memory": "1Gi", "hugepages-2Mi": "4Mi"},
                "requests": {"cpu": "1500m", "memory": "1Gi", "hugepages-2Mi": "4Mi"},
            })
        );
        let requests = json!({"requests": {"cpu": "2", "hugepages-2Mi": "4Mi"}});
        assert_eq!(defaulted(requests.clone()), requests);
    }

    #[test]
    fn pod_level_resources_must_cover_the_containers() {
        let errors_for = |resources: Value| -> Vec<String> {
            let spec = json!({"resources": resources, "containers": [
                {"name": "a", "resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "2"}}},
            ]});
            let mut errors = Errors::default();
            validate(
                &mut errors,
                &Path::root("spec.resources"),
                &serde_json::from_value(spec).unwrap(),
            );
            texts(&errors.0)
        };
        let good = json!({"requests": {"cpu": "1"}, "limits": {"cpu": "2"}});
        assert_eq!(errors_for(good), [""; 0]);
        assert_eq!(
            errors_for(json!({"requests": {"cpu": "500m"}, "limits": {"cpu": "1"}})),
            [
                "spec.resources.requests[cpu]: Invalid value: \"500m\": must be greater than or equal to aggregate \
                 container requests of 1",
                "spec.resources.containers[0][cpu].limits: Invalid value: \"2\": must be less than or equal to pod \
                 limits of 1",
            ]
        );
        assert_eq!(
            errors_for(json!({"limits": {"ephemeral-storage": "1"}})),
            [
                "spec.resources.limits[ephemeral-storage]: Unsupported value: \"ephemeral-storage\": supported values: \
              \"cpu\", \"hugepages-\", \"memory\""
            ]
        );
    }
}
