//! Applies LimitRanges to pods and claims: container defaults, and minimum and maximum checks
//! (upstream plugin `LimitRanger`).
//!
//! The defaults and validation of a LimitRange itself are in `kontiki_kinds`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use k8s_openapi::api::core::v1::{
    Container, LimitRange, LimitRangeItem, PodSpec, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as RawQuantity;
use kontiki_apimachinery::field_error::MAX_ERRORS;
use kontiki_apimachinery::json::{Fields, decode, ensure_object, items_mut, list, object_mut};
use kontiki_apimachinery::pod::totals;
use kontiki_apimachinery::pod::totals::{Amounts, parse_list};
use kontiki_apimachinery::quantity::Quantity;
use kontiki_apimachinery::size::Size;
use serde_json::Value;

const ANNOTATION: &str = "kubernetes.io/limit-ranger";
const CONTAINER: &str = "Container";
const POD: &str = "Pod";
const CLAIM: &str = "PersistentVolumeClaim";

/// The most violations reported for one object.
const MAX_VIOLATIONS: usize = 100;
/// Bytes of JSON around a name and its amount: four quotes, a colon and a comma.
const ENTRY_BYTES: usize = 6;

/// An upper bound on what [`set_defaults`] adds to a pod. Each container gets a copy of each
/// default.
pub fn size_of_defaults(pod: &Value, range: &LimitRange) -> Size {
    let container_count =
        list(pod, "/spec/containers").len() + list(pod, "/spec/initContainers").len();
    let bytes: usize = items(range, CONTAINER)
        .into_iter()
        .flat_map(|item| item.default_request.iter().chain(&item.default))
        .flatten()
        .map(|(name, amount)| name.len() + amount.0.len() + ENTRY_BYTES)
        .sum();
    Size::flat(bytes.saturating_mul(container_count))
}

/// Sets the range's default requests and limits in a pod's containers, and records that in an
/// annotation.
pub fn set_defaults(pod: &mut Value, range: &LimitRange) {
    let items = items(range, CONTAINER);
    let defaults = |side: fn(&LimitRangeItem) -> Option<&BTreeMap<String, RawQuantity>>| -> Fields {
        let amounts = items.iter().filter_map(|item| side(item)).flatten();
        let text = |amount: &RawQuantity| Value::from(amount.0.as_str());
        amounts.map(|(name, amount)| (name.clone(), text(amount))).collect()
    };
    let requests = defaults(|item| item.default_request.as_ref());
    let limits = defaults(|item| item.default.as_ref());
    let mut notes = Vec::new();
    let spec = ensure_object(object_mut(pod), "spec");
    for (field, noun) in [("containers", "container"), ("initContainers", "init container")] {
        for container in items_mut(spec, field) {
            let name = container.get("name").and_then(Value::as_str).unwrap_or_default().to_owned();
            if requests.is_empty() && limits.is_empty() {
                continue;
            }
            let resources = ensure_object(container, "resources");
            for (side, defaults) in [("requests", &requests), ("limits", &limits)] {
                let set = add_missing(resources, side, defaults);
                if !set.is_empty() {
                    let side = side.trim_end_matches('s');
                    notes.push(format!("{} {side} for {noun} {name}", set.join(", ")));
                }
            }
        }
    }
    if !notes.is_empty() {
        let annotations = ensure_object(ensure_object(object_mut(pod), "metadata"), "annotations");
        let note = format!("LimitRanger plugin set: {}", notes.join("; "));
        annotations.insert(ANNOTATION.to_owned(), note.into());
    }
}

/// Adds the missing `defaults` to `requests` or `limits`, and returns their sorted names.
fn add_missing(resources: &mut Fields, side: &str, defaults: &Fields) -> Vec<String> {
    if defaults.is_empty() {
        return Vec::new();
    }
    let amounts = ensure_object(resources, side);
    let mut set = BTreeSet::new();
    for (name, amount) in defaults {
        if !amounts.contains_key(name) {
            amounts.insert(name.clone(), amount.clone());
            set.insert(name.clone());
        }
    }
    set.into_iter().collect()
}

fn items<'a>(range: &'a LimitRange, kind: &str) -> Vec<&'a LimitRangeItem> {
    range.spec.iter().flat_map(|spec| &spec.limits).filter(|item| item.type_ == kind).collect()
}

/// Checks a pod against a range. The error is upstream's message.
pub fn check_pod(pod: &Value, range: &LimitRange) -> Result<(), String> {
    let spec: Option<PodSpec> =
        decode(pod.get("spec")).map_err(|error| format!("failed to decode spec: {error}"))?;
    let Some(spec) = &spec else { return Ok(()) };
    let mut violations = Violations::default();
    for item in range.spec.iter().flat_map(|spec| &spec.limits) {
        match item.type_.as_str() {
            CONTAINER => {
                let init = spec.init_containers.iter().flatten();
                for container in spec.containers.iter().chain(init) {
                    let (requests, limits) = container_resources(container);
                    violations.check(item, &requests, &limits);
                }
            }
            POD => {
                let (requests, limits) = pod_resources(spec);
                violations.check(item, &requests, &limits);
            }
            _ => {}
        }
    }
    violations.finish()
}

/// Checks a claim against a range. The error is upstream's message.
pub fn check_claim(claim: &Value, range: &LimitRange) -> Result<(), String> {
    let resources: VolumeResourceRequirements = decode(claim.pointer("/spec/resources"))
        .map_err(|error| format!("failed to decode spec.resources: {error}"))?;
    let requests = parse_list(resources.requests.as_ref());
    let mut violations = Violations::default();
    for item in items(range, CLAIM) {
        // Only the requests of a claim are checked; its limits have no effect.
        for (name, min) in parse_list(item.min.as_ref()) {
            violations.min(CLAIM, &name, min, requests.get(&name), None);
        }
        for (name, max) in parse_list(item.max.as_ref()) {
            let Some(request) = requests.get(&name) else {
                violations.report(format!(
                    "maximum {name} usage per {CLAIM} is {max}.  No request is specified"
                ));
                continue;
            };
            violations.check_not_above(CLAIM, &name, max, *request, "request");
        }
    }
    violations.finish()
}

fn container_resources(container: &Container) -> (Amounts, Amounts) {
    let resources = container.resources.as_ref();
    (
        parse_list(resources.and_then(|resources| resources.requests.as_ref())),
        parse_list(resources.and_then(|resources| resources.limits.as_ref())),
    )
}

fn pod_resources(spec: &PodSpec) -> (Amounts, Amounts) {
    (
        totals::without_overhead(spec, |resources| resources.requests.as_ref()),
        totals::without_overhead(spec, |resources| resources.limits.as_ref()),
    )
}

/// Collects violations of a range, with upstream's messages.
#[derive(Default)]
struct Violations {
    violations: Vec<String>,
    /// The number of violations, including duplicates.
    total_count: usize,
}

impl Violations {
    fn report(&mut self, message: String) {
        self.total_count += 1;
        if self.violations.len() < MAX_VIOLATIONS && !self.violations.contains(&message) {
            self.violations.push(message);
        }
    }

    /// Formats the distinct violations like upstream's aggregate error.
    fn finish(self) -> Result<(), String> {
        match self.violations.as_slice() {
            [] => Ok(()),
            [only] => Err(only.clone()),
            all => Err(format!("[{}]", all.join(", "))),
        }
    }

    fn check(&mut self, item: &LimitRangeItem, requests: &Amounts, limits: &Amounts) {
        if self.total_count >= MAX_ERRORS {
            return;
        }
        let kind = item.type_.as_str();
        for (name, min) in parse_list(item.min.as_ref()) {
            self.min(kind, &name, min, requests.get(&name), limits.get(&name));
        }
        for (name, max) in parse_list(item.max.as_ref()) {
            self.max(kind, &name, max, requests.get(&name), limits.get(&name));
        }
        for (name, ratio) in parse_list(item.max_limit_request_ratio.as_ref()) {
            self.ratio(kind, &name, ratio, requests.get(&name), limits.get(&name));
        }
    }

    fn min(
        &mut self,
        kind: &str,
        name: &str,
        min: Quantity,
        request: Option<&Quantity>,
        limit: Option<&Quantity>,
    ) {
        let bound = format!("minimum {name} usage per {kind} is {min}");
        match (request, limit) {
            (None, _) => self.report(format!("{bound}.  No request is specified")),
            (Some(request), _) if *request < min => {
                self.report(format!("{bound}, but request is {request}"));
            }
            (_, Some(limit)) if *limit < min => {
                self.report(format!("{bound}, but limit is {limit}"));
            }
            _ => {}
        }
    }

    fn max(
        &mut self,
        kind: &str,
        name: &str,
        max: Quantity,
        request: Option<&Quantity>,
        limit: Option<&Quantity>,
    ) {
        let Some(limit) = limit else {
            let bound = format!("maximum {name} usage per {kind} is {max}");
            return self.report(format!("{bound}.  No limit is specified"));
        };
        if self.check_not_above(kind, name, max, *limit, "limit") {
            return;
        }
        if let Some(request) = request {
            self.check_not_above(kind, name, max, *request, "request");
        }
    }

    fn check_not_above(
        &mut self,
        kind: &str,
        name: &str,
        max: Quantity,
        amount: Quantity,
        side: impl Display,
    ) -> bool {
        let is_above = amount > max;
        if is_above {
            self.report(format!(
                "maximum {name} usage per {kind} is {max}, but {side} is {amount}"
            ));
        }
        is_above
    }

    fn ratio(
        &mut self,
        kind: &str,
        name: &str,
        ratio: Quantity,
        request: Option<&Quantity>,
        limit: Option<&Quantity>,
    ) {
        let bound = format!("{name} max limit to request ratio per {kind} is {ratio}");
        let present =
            |amount: Option<&Quantity>| amount.filter(|amount| amount.sign() != 0).copied();
        let Some(request) = present(request) else {
            let message = "but no request is specified or request is 0";
            return self.report(format!("{bound}, {message}"));
        };
        let Some(limit) = present(limit) else {
            let message = "but no limit is specified or limit is 0";
            return self.report(format!("{bound}, {message}"));
        };
        let provided = limit.milli_value() as f64 / request.milli_value() as f64;
        if provided * 1000.0 > ratio.milli_value() as f64 {
            self.report(format!("{bound}, but provided ratio is {provided:.6}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn range(item: Value) -> LimitRange {
        serde_json::from_value(json!({"spec": {"limits": [item]}})).unwrap()
    }

    fn pod(requests: Value, limits: Value) -> Value {
        json!({"metadata": {"name": "p"}, "spec": {"containers": [
            {"name": "a", "resources": {"requests": requests, "limits": limits}}]}})
    }

    #[test]
    fn containers_get_missing_defaults() {
        let range = range(json!({"type": "Container", "default": {"cpu": "2", "memory": "1Gi"},
            "defaultRequest": {"cpu": "1"}}));
        let mut pod = json!({"spec": {
            "containers": [{"name": "a"}, {"name": "b", "resources": {"limits": {"cpu": "3"}}}],
            "initContainers": [{"name": "i", "resources": {
                "requests": {"cpu": "1m"}, "limits": {"cpu": "1", "memory": "1"}}}],
        }});
        set_defaults(&mut pod, &range);
        let resources = |pointer: &str| pod.pointer(pointer).unwrap().clone();
        assert_eq!(
            resources("/spec/containers/0/resources"),
            json!({"requests": {"cpu": "1"}, "limits": {"cpu": "2", "memory": "1Gi"}})
        );
        assert_eq!(
            resources("/spec/containers/1/resources"),
            json!({"requests": {"cpu": "1"}, "limits": {"cpu": "3", "memory": "1Gi"}})
        );
        assert_eq!(
            pod["metadata"]["annotations"][ANNOTATION],
            "LimitRanger plugin set: cpu request for container a; cpu, memory limit for container a; cpu request for \
             container b; memory limit for container b"
        );
    }

    #[test]
    fn undecodable_objects_are_denied() {
        let range = range(json!({"type": "Container", "max": {"cpu": "1"}}));
        let pod = json!({"spec": {"containers": "a"}});
        assert!(check_pod(&pod, &range).unwrap_err().starts_with("failed to decode spec: "));
        assert!(check_claim(&json!({"spec": {"resources": 1}}), &range).is_err());
    }

    #[test]
    fn a_range_without_defaults_changes_nothing() {
        let mut pod = pod(json!({"cpu": "1"}), json!({}));
        let previous = pod.clone();
        set_defaults(&mut pod, &range(json!({"type": "Container", "max": {"cpu": "1"}})));
        set_defaults(&mut pod, &range(json!({"type": "Pod", "max": {"cpu": "1"}})));
        assert_eq!(pod, previous);
    }

    #[test]
    #[rustfmt::skip]
    fn violation_messages_match_upstream() {
        for (item, requests, limits, expected) in [
            (json!({"type": "Container", "min": {"cpu": "100m"}}), json!({}), json!({}),
             "minimum cpu usage per Container is 100m.  No request is specified"),
            (json!({"type": "Container", "min": {"cpu": "100m"}}), json!({"cpu": "50m"}), json!({}),
             "minimum cpu usage per Container is 100m, but request is 50m"),
            (json!({"type": "Container", "min": {"cpu": "100m"}}), json!({"cpu": "100m"}), json!({"cpu": "50m"}),
             "minimum cpu usage per Container is 100m, but limit is 50m"),
            (json!({"type": "Container", "max": {"memory": "1Gi"}}), json!({}), json!({}),
             "maximum memory usage per Container is 1Gi.  No limit is specified"),
            (json!({"type": "Container", "max": {"cpu": "1", "memory": "1Gi"}}),
             json!({"cpu": "2"}),
             json!({"cpu": "1", "memory": "2Gi"}),
             "[maximum cpu usage per Container is 1, but request is 2, maximum memory usage per Container is 1Gi, \
              but limit is 2Gi]"),
            (json!({"type": "Container", "maxLimitRequestRatio": {"cpu": "2"}}), json!({"cpu": "300m"}), json!({"cpu": "1"}),
             "cpu max limit to request ratio per Container is 2, but provided ratio is 3.333333"),
            (json!({"type": "Container", "maxLimitRequestRatio": {"cpu": "2"}}), json!({"cpu": "0"}), json!({"cpu": "1"}),
             "cpu max limit to request ratio per Container is 2, but no request is specified or request is 0"),
            (json!({"type": "Container", "maxLimitRequestRatio": {"cpu": "2"}}), json!({"cpu": "1"}), json!({}),
             "cpu max limit to request ratio per Container is 2, but no limit is specified or limit is 0"),
            (json!({"type": "Pod", "max": {"cpu": "1"}}), json!({"cpu": "1"}), json!({"cpu": "1500m"}),
             "maximum cpu usage per Pod is 1, but limit is 1500m"),
            (json!({"type": "PersistentVolumeClaim", "max": {"storage": "1"}}), json!({}), json!({}), ""),
            (json!({"type": "Container", "min": {"cpu": "1"}, "max": {"cpu": "2"}, "maxLimitRequestRatio": {"cpu": "2"}}),
             json!({"cpu": "1"}),
             json!({"cpu": "2"}),
             ""),
        ] {
            let result = check_pod(&pod(requests, limits), &range(item.clone()));
            assert_eq!(result.err().unwrap_or_default(), expected, "{item}");
        }
    }

    #[test]
    fn claim_requests_are_checked() {
        let claim =
            |storage: &str| json!({"spec": {"resources": {"requests": {"storage": storage}}}});
        let range = range(
            json!({"type": "PersistentVolumeClaim", "min": {"storage": "1Gi"}, "max": {"storage": "2Gi"}}),
        );
        for (claim, expected) in [
            (claim("1Gi"), ""),
            (
                claim("1Mi"),
                "minimum storage usage per PersistentVolumeClaim is 1Gi, but request is 1Mi",
            ),
            (
                claim("3Gi"),
                "maximum storage usage per PersistentVolumeClaim is 2Gi, but request is 3Gi",
            ),
        ] {
            assert_eq!(check_claim(&claim, &range).err().unwrap_or_default(), expected);
        }
        let result = check_claim(&json!({}), &range).unwrap_err();
        assert!(
            result.starts_with("[minimum storage") && result.contains("No request"),
            "{result}"
        );
    }
}
