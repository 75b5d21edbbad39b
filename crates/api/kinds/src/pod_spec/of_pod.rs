//! Pod-level resources (`spec.resources`): defaults and validation.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodSpec;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::{Fields, child, into_object, typed};
use kontiki_apimachinery::pod::resources::{is_hugepages, parse};
use kontiki_apimachinery::pod::totals::is_of_pods;
use kontiki_apimachinery::pod::{resources, totals};
use kontiki_apimachinery::quantity::Quantity;
use serde_json::{Map, Value};

/// Fills in what follows from its containers and its limits; nothing where the pod says nothing itself.
pub fn default(spec: &mut Fields) {
    let is_given = |resources: &Fields, list: &str| {
        let amounts = resources.get(list).and_then(Value::as_object);
        amounts.is_some_and(|amounts| !amounts.is_empty())
    };
    let Some(resources) = child(spec, "resources") else {
        return;
    };
    let has_limits = is_given(resources, "limits");
    if !has_limits && !is_given(resources, "requests") {
        return;
    }
    let of: PodSpec = typed(Some(&Value::Object(spec.clone())));
    let limits = totals::of_containers(&of, |it| it.limits.as_ref());
    let requests = totals::of_containers(&of, |it| it.requests.as_ref());
    let Some(resources) = child(spec, "resources") else {
        return;
    };
    let requested = list(resources, "requests").clone();
    let own = list(resources, "limits");
    for (name, amount) in limits.iter().filter(|(name, _)| is_hugepages(name)) {
        if !requested.contains_key(name) {
            let amount = || amount.to_string().into();
            own.entry(name.clone()).or_insert_with(amount);
        }
    }
    let limits = own.clone();
    let own = list(resources, "requests");
    if !limits.is_empty() {
        for (name, amount) in requests {
            if is_of_pods(&name) && !is_hugepages(&name) {
                let amount = || amount.to_string().into();
                own.entry(name).or_insert_with(amount);
            }
        }
        for (name, limit) in limits.into_iter().filter(|(name, _)| is_of_pods(name)) {
            own.entry(name).or_insert(limit);
        }
    }
    resources.retain(|_, amounts| amounts.as_object().is_none_or(|it| !it.is_empty()));
}

fn list<'a>(resources: &'a mut Fields, name: &str) -> &'a mut Fields {
    let list = resources.entry(name);
    into_object(list.or_insert_with(|| Map::new().into()))
}

/// Validates pod-level resources, also in relation to those of the containers.
pub fn validate(errors: &mut Errors, at: &Path<'_>, spec: &PodSpec) {
    let Some(requirements) = &spec.resources else {
        return;
    };
    if spec.os.as_ref().is_some_and(|os| os.name == "windows") {
        return errors.forbidden(*at, "may not be set for a windows pod");
    }
    if requirements.claims.is_some() {
        let detail = "claims may not be set for Resources at pod-level";
        errors.forbidden(at.child("claims"), detail);
    }
    resources::lists(errors, at, requirements, name);
    let none = BTreeMap::new();
    let requests = requirements.requests.as_ref().unwrap_or(&none);
    let limits = requirements.limits.as_ref().unwrap_or(&none);
    let requests_at = at.child("requests");
    for (name, asked) in totals::of_containers(spec, |it| it.requests.as_ref()) {
        covers(
            errors,
            requests_at.key(&name),
            requests.get(&name),
            asked,
            "requests",
        );
    }
    let limits_at = at.child("limits");
    for (name, asked) in totals::of_containers(spec, |it| it.limits.as_ref()) {
        if is_hugepages(&name) {
            covers(
                errors,
                limits_at.key(&name),
                limits.get(&name),
                asked,
                "limits",
            );
        }
    }
    containers_fit(errors, at, spec, limits);
}

/// Names of resources that pods can ask for as a whole.
fn name(errors: &mut Errors, at: Path<'_>, name: &str) {
    let n_before = errors.0.len();
    resources::name(errors, at, name);
    if errors.0.len() == n_before && !is_of_pods(name) {
        errors.not_supported(at, name, &["cpu", "hugepages-", "memory"]);
    }
}

fn covers(errors: &mut Errors, at: Path<'_>, given: Option<&Text>, asked: Quantity, what: &str) {
    if let Some(given) = given.and_then(parse)
        && asked > given
    {
        let detail =
            format!("must be greater than or equal to aggregate container {what} of {asked}");
        errors.invalid(at, given.to_string(), detail);
    }
}

/// No container may have a higher limit than its pod.
fn containers_fit(
    errors: &mut Errors,
    at: &Path<'_>,
    spec: &PodSpec,
    limits: &BTreeMap<String, Text>,
) {
    let list = at.child("containers");
    for (i, container) in spec.containers.iter().enumerate() {
        let own = container.resources.as_ref();
        let own = own.and_then(|resources| resources.limits.as_ref());
        for (name, limit) in own.into_iter().flatten() {
            let (Some(limit), Some(most)) = (parse(limit), limits.get(name).and_then(parse)) else {
                continue;
            };
            if limit > most {
                let item = list.index(i);
                let item = item.key(name);
                let detail = format!("must be less than or equal to pod limits of {most}");
                errors.invalid(item.child("limits"), limit.to_string(), detail);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn defaulted(resources: Value) -> Value {
        let mut spec = json!({"resources": resources, "containers": [
            {"name": "a", "resources": {"requests": {"cpu": "1"}}},
            {"name": "b", "resources": {"requests": {"cpu": "500m"}, "limits": {"hugepages-2Mi": "4Mi"}}},
        ]});
        default(into_object(&mut spec));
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
    fn a_pod_asks_for_what_its_containers_ask_for() {
        let said = |resources: Value| -> Vec<String> {
            let spec = json!({"resources": resources, "containers": [
                {"name": "a", "resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "2"}}},
            ]});
            let mut errors = Errors::default();
            validate(
                &mut errors,
                &Path::root("spec.resources"),
                &typed(Some(&spec)),
            );
            errors.0.iter().map(ToString::to_string).collect()
        };
        let good = json!({"requests": {"cpu": "1"}, "limits": {"cpu": "2"}});
        assert_eq!(said(good), [""; 0]);
        assert_eq!(
            said(json!({"requests": {"cpu": "500m"}, "limits": {"cpu": "1"}})),
            [
                "spec.resources.requests[cpu]: Invalid value: \"500m\": must be greater than or equal to aggregate \
                 container requests of 1",
                "spec.resources.containers[0][cpu].limits: Invalid value: \"2\": must be less than or equal to pod \
                 limits of 1",
            ]
        );
        assert_eq!(
            said(json!({"limits": {"ephemeral-storage": "1"}})),
            [
                "spec.resources.limits[ephemeral-storage]: Unsupported value: \"ephemeral-storage\": supported values: \
              \"cpu\", \"hugepages-\", \"memory\""
            ]
        );
    }
}
