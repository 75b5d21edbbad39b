//! Limits how fast an autoscaler follows its metrics: by stabilization windows and scaling
//! policies.

use k8s_openapi::api::autoscaling::v2::{HPAScalingRules, HorizontalPodAutoscalerBehavior};

use super::history::History;

/// `--horizontal-pod-autoscaler-downscale-stabilization`.
const DOWN_WINDOW_MS: u64 = 300_000;
/// Without `spec.behavior`, one step at most doubles the replicas, or raises them to this number.
const MIN_SCALE_UP_LIMIT: i32 = 4;

/// The target's current replicas and the range that they must stay in.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    pub current: i32,
    pub min: i32,
    pub max: i32,
    pub now_ms: u64,
}

/// The permitted number of replicas, and the conditions that explain it.
#[derive(Debug, PartialEq, Eq)]
pub struct Limited {
    pub replicas: i32,
    /// Reason and message of `AbleToScale`.
    pub able_to_scale: (&'static str, &'static str),
    /// Status, reason and message of `ScalingLimited`.
    pub limited: (bool, &'static str, &'static str),
}

const LOWER: (&str, &str) = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
);
const HIGHER: (&str, &str) = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent recommendation",
);
const READY: (&str, &str) = ("ReadyForNewScale", "recommended size matches current size");
const TOO_FAST_UP: (&str, &str) =
    ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate");
const TOO_FAST_DOWN: (&str, &str) = (
    "ScaleDownLimit",
    "the desired replica count is decreasing faster than the maximum scale rate",
);
const TOO_MANY: (&str, &str) =
    ("TooManyReplicas", "the desired replica count is more than the maximum replica count");
const TOO_FEW: (&str, &str) =
    ("TooFewReplicas", "the desired replica count is less than the minimum replica count");
const WITHIN: (&str, &str) =
    ("DesiredWithinRange", "the desired count is within the acceptable range");

/// Applies the stabilization windows and scaling policies to a proposal, and records it in the
/// history.
pub fn limit(
    behavior: Option<&HorizontalPodAutoscalerBehavior>,
    history: &mut History,
    bounds: Bounds,
    proposed: i32,
) -> Limited {
    let stable = match behavior {
        None => history.recommended(DOWN_WINDOW_MS, bounds.now_ms).fold(proposed, i32::max),
        Some(behavior) => stabilized(behavior, history, bounds, proposed),
    };
    history.recommend(proposed, bounds.now_ms);
    let able_to_scale = if stable == proposed {
        READY
    } else if behavior.is_some() && proposed >= bounds.current {
        LOWER
    } else {
        HIGHER
    };
    let (replicas, (reason, message)) = match behavior {
        None => limit_by_default_rate(bounds, stable),
        Some(behavior) => limit_by_policies(behavior, history, bounds, stable),
    };
    Limited { replicas, able_to_scale, limited: (replicas != stable, reason, message) }
}

/// Scales up to at most the lowest recommendation in the scale-up window, and down to at least the
/// highest in the other.
fn stabilized(
    behavior: &HorizontalPodAutoscalerBehavior,
    history: &History,
    bounds: Bounds,
    proposed: i32,
) -> i32 {
    let window_ms = |rules: &Option<HPAScalingRules>, default_ms: u64| {
        let seconds = rules.as_ref().and_then(|rules| rules.stabilization_window_seconds);
        seconds.map_or(default_ms, |seconds| u64::from(seconds.unsigned_abs()) * 1000)
    };
    let recent = |window_ms| history.recommended(window_ms, bounds.now_ms);
    let up = recent(window_ms(&behavior.scale_up, 0)).fold(proposed, i32::min);
    let down = recent(window_ms(&behavior.scale_down, DOWN_WINDOW_MS)).fold(proposed, i32::max);
    bounds.current.max(up).min(down)
}

fn limit_by_default_rate(bounds: Bounds, desired: i32) -> (i32, (&'static str, &'static str)) {
    let rate_limit = bounds.current.saturating_mul(2).max(MIN_SCALE_UP_LIMIT);
    if desired < bounds.min {
        (bounds.min, TOO_FEW)
    } else if desired > bounds.max.min(rate_limit) {
        let cause = if bounds.max > rate_limit { TOO_FAST_UP } else { TOO_MANY };
        (bounds.max.min(rate_limit), cause)
    } else {
        (desired, WITHIN)
    }
}

fn limit_by_policies(
    behavior: &HorizontalPodAutoscalerBehavior,
    history: &History,
    bounds: Bounds,
    desired: i32,
) -> (i32, (&'static str, &'static str)) {
    let current = bounds.current;
    if desired > current {
        let rate_limit = rate(behavior.scale_up.as_ref(), history, bounds, true).max(current);
        let max = bounds.max.min(rate_limit);
        if desired > max {
            let cause = if bounds.max > rate_limit { TOO_FAST_UP } else { TOO_MANY };
            return (max, cause);
        }
    } else if desired < current {
        let rate_limit = rate(behavior.scale_down.as_ref(), history, bounds, false).min(current);
        let min = bounds.min.max(rate_limit);
        if desired < min {
            let cause = if bounds.min < rate_limit { TOO_FAST_DOWN } else { TOO_FEW };
            return (min, cause);
        }
    }
    (desired, WITHIN)
}

/// The furthest replica count that the policies of one direction currently allow.
fn rate(rules: Option<&HPAScalingRules>, history: &History, bounds: Bounds, up: bool) -> i32 {
    let select = rules.and_then(|rules| rules.select_policy.as_deref());
    if select == Some("Disabled") {
        return bounds.current;
    }
    let policies = rules.iter().flat_map(|rules| rules.policies.iter().flatten());
    let reach = policies.map(|policy| {
        let period_ms = u64::from(policy.period_seconds.unsigned_abs()) * 1000;
        let before = bounds.current - history.change_within(period_ms, bounds.now_ms);
        let change = if up { policy.value } else { -policy.value };
        match policy.type_.as_str() {
            "Percent" => {
                let reached = f64::from(before) * (1.0 + f64::from(change) / 100.0);
                // Round away from the current count, or a small target would never be scaled.
                (if up { reached.ceil() } else { reached.trunc() }) as i32
            }
            _ => before.saturating_add(change),
        }
    });
    // `Min` selects the smallest change in either direction.
    let furthest = if up == (select != Some("Min")) { reach.max() } else { reach.min() };
    furthest.unwrap_or(if up { i32::MAX } else { i32::MIN })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn bounds(current: i32, now_ms: u64) -> Bounds {
        Bounds { current, min: 1, max: 100, now_ms }
    }

    fn behavior(up: Value, down: Value) -> HorizontalPodAutoscalerBehavior {
        serde_json::from_value(json!({"scaleUp": up, "scaleDown": down})).unwrap()
    }

    #[test]
    fn default_behavior_doubles_and_delays_scale_down() {
        let mut history = History::default();
        history.begin(3, 0);
        let up = limit(None, &mut history, bounds(3, 15_000), 20);
        assert_eq!((up.replicas, up.limited.1), (6, "ScaleUpLimit"));
        assert_eq!(limit(None, &mut history, bounds(1, 16_000), 20).replicas, 4);
        let held = limit(None, &mut history, bounds(20, 30_000), 2);
        assert_eq!((held.replicas, held.able_to_scale.0), (20, "ScaleDownStabilized"));
        assert_eq!(limit(None, &mut history, bounds(20, 329_000), 2).replicas, 20);
        let down = limit(None, &mut history, bounds(20, 331_000), 2);
        assert_eq!((down.replicas, down.able_to_scale.0), (2, "ReadyForNewScale"));
        let floor = limit(None, &mut history, bounds(2, 700_000), 0);
        assert_eq!(floor.replicas, 2, "the recommendation of 2 still holds");
    }

    #[test]
    fn policies_count_changes_within_their_period() {
        let rules = behavior(
            json!({"policies": [{"type": "Pods", "value": 2, "periodSeconds": 60}]}),
            json!({"stabilizationWindowSeconds": 0, "selectPolicy": "Min", "policies": [
                {"type": "Pods", "value": 5, "periodSeconds": 60},
                {"type": "Percent", "value": 10, "periodSeconds": 60},
            ]}),
        );
        let mut history = History::default();
        let first = limit(Some(&rules), &mut history, bounds(10, 1_000_000), 20);
        assert_eq!((first.replicas, first.limited.1), (12, "ScaleUpLimit"));
        history.scaled(2, &rules, 1_000_000);
        assert_eq!(limit(Some(&rules), &mut history, bounds(12, 1_030_000), 20).replicas, 12);
        assert_eq!(limit(Some(&rules), &mut history, bounds(12, 1_061_000), 20).replicas, 14);
        let down = limit(Some(&rules), &mut history, bounds(20, 2_000_000), 1);
        assert_eq!((down.replicas, down.limited.1), (18, "ScaleDownLimit"));
    }

    #[test]
    fn disabled_policy_and_scale_up_window_prevent_scaling() {
        let pods = json!([{"type": "Pods", "value": 9, "periodSeconds": 60}]);
        let rules = behavior(
            json!({"stabilizationWindowSeconds": 60, "policies": pods}),
            json!({"selectPolicy": "Disabled", "policies": pods}),
        );
        let mut history = History::default();
        history.begin(3, 1_000_000);
        let held = limit(Some(&rules), &mut history, bounds(3, 1_015_000), 8);
        assert_eq!((held.replicas, held.able_to_scale.0), (3, "ScaleUpStabilized"));
        assert_eq!(limit(Some(&rules), &mut history, bounds(3, 1_076_000), 8).replicas, 8);
        let closed = limit(Some(&rules), &mut history, bounds(8, 9_000_000), 1);
        assert_eq!(closed.replicas, 8);
    }
}
