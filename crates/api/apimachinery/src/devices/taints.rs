//! Taints of devices and the tolerations of requests: the rules that the scheduler and the eviction
//! controller share.

use k8s_openapi::api::resource::v1::{DeviceTaint, DeviceTaintRule, DeviceToleration};

use crate::field_path::OrEmpty as _;

pub const NO_EXECUTE: &str = "NoExecute";
pub const NO_SCHEDULE: &str = "NoSchedule";

/// Whether a rule selects a device, which is given by its driver, pool and name. A rule without a
/// selector selects none.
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

/// Whether a taint keeps a request with these tolerations from getting the device. An unknown
/// effect is treated like the effect `None`.
pub fn blocks(taint: &DeviceTaint, tolerations: &[DeviceToleration]) -> bool {
    matches!(taint.effect.as_str(), NO_SCHEDULE | NO_EXECUTE)
        && !tolerations.iter().any(|it| tolerates(it, taint))
}

/// For how many seconds after a `NoExecute` taint was added pods may keep the device; `None` means
/// forever.
pub fn tolerated_seconds(taint: &DeviceTaint, tolerations: &[DeviceToleration]) -> Option<u64> {
    let matching = tolerations.iter().filter(|it| tolerates(it, taint));
    let seconds: Option<Vec<i64>> = matching.map(|it| it.toleration_seconds).collect();
    Some(u64::try_from(seconds?.into_iter().min().unwrap_or(0)).unwrap_or(0))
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
