//! Taints of devices and the tolerations of requests: their validation, and the rules that the scheduler and the eviction
//! controller share.

use k8s_openapi::api::resource::v1::{Device, DeviceTaint, DeviceTaintRule, DeviceToleration};
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::{Fields, default_if_empty, default_if_null, items_mut};
use kontiki_apimachinery::names;

use crate::resource::common::names::check_len;

pub const NO_EXECUTE: &str = "NoExecute";
pub const NO_SCHEDULE: &str = "NoSchedule";

const EFFECTS: &[&str] = &[NO_EXECUTE, NO_SCHEDULE, "None"];
const MAX_TAINTS: usize = 16;
const MAX_TOLERATIONS: usize = 16;

/// Whether a rule selects a device, which is given by its driver, pool and name. A rule without a selector selects none.
pub fn selects(rule: &DeviceTaintRule, [driver, pool, device]: [&str; 3]) -> bool {
    rule.spec.device_selector.as_ref().is_some_and(|selector| {
        [(&selector.driver, driver), (&selector.pool, pool), (&selector.device, device)]
            .iter()
            .all(|(wanted, actual)| wanted.as_deref().is_none_or(|wanted| wanted == *actual))
    })
}

pub fn tolerates(toleration: &DeviceToleration, taint: &DeviceTaint) -> bool {
    let covers = |wanted: &str, actual: &str| wanted.is_empty() || wanted == actual;
    covers(toleration.effect.or_empty(), &taint.effect)
        && covers(toleration.key.or_empty(), &taint.key)
        && (toleration.operator.or_empty() == "Exists"
            || toleration.value.or_empty() == taint.value.or_empty())
}

/// Whether a taint keeps a request with these tolerations from getting the device. Unknown effects count as `None`.
pub fn blocks(taint: &DeviceTaint, tolerations: &[DeviceToleration]) -> bool {
    matches!(taint.effect.as_str(), NO_SCHEDULE | NO_EXECUTE)
        && !tolerations.iter().any(|it| tolerates(it, taint))
}

/// For how many seconds after a `NoExecute` taint was added pods may keep the device; `None` means forever.
pub fn tolerated_seconds(taint: &DeviceTaint, tolerations: &[DeviceToleration]) -> Option<u64> {
    let matching = tolerations.iter().filter(|it| tolerates(it, taint));
    let seconds: Option<Vec<i64>> = matching.map(|it| it.toleration_seconds).collect();
    Some(u64::try_from(seconds?.into_iter().min().unwrap_or(0)).unwrap_or(0))
}

pub(super) fn default_tolerations(request: &mut Fields) {
    for toleration in items_mut(request, "tolerations") {
        default_if_empty(toleration, "operator", "Equal");
    }
}

/// Sets the time from which tolerations count.
pub(super) fn default_time_added(taint: &mut Fields, now: &str) {
    default_if_null(taint, "timeAdded", now);
}

pub(super) fn validate_device(errors: &mut Errors, path: &Path<'_>, device: &Device) {
    let (list_path, taints) = (path.child("taints"), device.taints.or_empty());
    if check_len(errors, list_path, taints.len(), MAX_TAINTS) {
        for (path, taint) in list_path.items(taints) {
            validate_taint(errors, &path, taint);
        }
    }
}

pub(super) fn validate_taint(errors: &mut Errors, path: &Path<'_>, taint: &DeviceTaint) {
    names::validate_label_key(errors, path.child("key"), &taint.key);
    errors.check_if_set(path.child("value"), taint.value.or_empty(), names::label_value);
    errors.one_of(path.child("effect"), &taint.effect, EFFECTS);
}

pub(super) fn validate_tolerations(
    errors: &mut Errors,
    path: &Path<'_>,
    tolerations: &[DeviceToleration],
) {
    let list_path = path.child("tolerations");
    if !check_len(errors, list_path, tolerations.len(), MAX_TOLERATIONS) {
        return;
    }
    for (path, toleration) in list_path.items(tolerations) {
        let (key, value) = (toleration.key.or_empty(), toleration.value.or_empty());
        if !key.is_empty() {
            names::validate_label_key(errors, path.child("key"), key);
        }
        match toleration.operator.or_empty() {
            "Exists" if value.is_empty() => {}
            "Exists" => {
                errors.invalid(path.child("value"), value, "must be empty for operator `Exists`")
            }
            "Equal" => errors.check(path.child("value"), value, names::label_value),
            other => errors.one_of(path.child("operator"), other, &["Equal", "Exists"]),
        }
        let effect = toleration.effect.as_deref().filter(|effect| !effect.is_empty());
        errors.one_of_if_set(path.child("effect"), effect, EFFECTS);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn shortest_toleration_counts_unless_one_is_forever() {
        let taint = json!({"key": "broken", "value": "fan", "effect": NO_EXECUTE});
        let taint: DeviceTaint = serde_json::from_value(taint).unwrap();
        let timed = |seconds: i64| json!({"key": "broken", "operator": "Exists", "tolerationSeconds": seconds});
        for (tolerations, is_blocked, seconds) in [
            (json!([]), true, Some(0)),
            (json!([{"key": "broken", "value": "disk"}]), true, Some(0)),
            (json!([{"operator": "Exists", "effect": NO_SCHEDULE}]), true, Some(0)),
            (json!([timed(60), timed(30)]), false, Some(30)),
            (json!([timed(-1)]), false, Some(0)),
            (json!([timed(60), {"key": "broken", "value": "fan"}]), false, None),
        ] {
            let decoded: Vec<DeviceToleration> =
                serde_json::from_value(Value::clone(&tolerations)).unwrap();
            let found = (blocks(&taint, &decoded), tolerated_seconds(&taint, &decoded));
            assert_eq!(found, (is_blocked, seconds), "{tolerations}");
        }
    }
}
