//! Limits how fast an autoscaler follows its metrics: by stabilization windows and scaling policies.

use k8s_openapi::api::autoscaling::v2::{HPAScalingRules, HorizontalPodAutoscalerBehavior};

use super::memory::Memory;

/// `--horizontal-pod-autoscaler-downscale-stabilization`.
const DOWN_WINDOW_MS: u64 = 300_000;
/// Without a behaviour, replicas double at most, or grow to this many.
const QUICK_START: i32 = 4;

/// Between what the target is held.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    pub current: i32,
    pub fewest: i32,
    pub most: i32,
    pub now_ms: u64,
}

/// The number that may be set, and what the conditions say of it.
#[derive(Debug, PartialEq, Eq)]
pub struct Limited {
    pub replicas: i32,
    /// Reason and message of `AbleToScale`.
    pub able: (&'static str, &'static str),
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
const TOO_FAST_UP: (&str, &str) = (
    "ScaleUpLimit",
    "the desired replica count is increasing faster than the maximum scale rate",
);
const TOO_FAST_DOWN: (&str, &str) = (
    "ScaleDownLimit",
    "the desired replica count is decreasing faster than the maximum scale rate",
);
const TOO_MANY: (&str, &str) = (
    "TooManyReplicas",
    "the desired replica count is more than the maximum replica count",
);
const TOO_FEW: (&str, &str) = (
    "TooFewReplicas",
    "the desired replica count is less than the minimum replica count",
);
const WITHIN: (&str, &str) = (
    "DesiredWithinRange",
    "the desired count is within the acceptable range",
);

/// Holds a proposal to the windows and rates, and remembers it.
pub fn limit(
    behavior: Option<&HorizontalPodAutoscalerBehavior>,
    memory: &mut Memory,
    bounds: Bounds,
    proposed: i32,
) -> Limited {
    let stable = match behavior {
        None => memory
            .recommended(DOWN_WINDOW_MS, bounds.now_ms)
            .fold(proposed, i32::max),
        Some(behavior) => stabilized(behavior, memory, bounds, proposed),
    };
    memory.recommend(proposed, bounds.now_ms);
    let able = match stable == proposed {
        true => READY,
        false if behavior.is_some() && proposed >= bounds.current => LOWER,
        false => HIGHER,
    };
    let (replicas, (reason, message)) = match behavior {
        None => plainly(bounds, stable),
        Some(behavior) => by_rates(behavior, memory, bounds, stable),
    };
    Limited {
        replicas,
        able,
        limited: (replicas != stable, reason, message),
    }
}

/// No higher than the lowest recommendation of the window up, no lower than the highest of the window down.
fn stabilized(
    behavior: &HorizontalPodAutoscalerBehavior,
    memory: &Memory,
    bounds: Bounds,
    proposed: i32,
) -> i32 {
    let window_ms = |rules: &Option<HPAScalingRules>, default_ms: u64| {
        let seconds = rules
            .as_ref()
            .and_then(|rules| rules.stabilization_window_seconds);
        seconds.map_or(default_ms, |seconds| {
            u64::from(seconds.unsigned_abs()) * 1000
        })
    };
    let recent = |window_ms| memory.recommended(window_ms, bounds.now_ms);
    let up = recent(window_ms(&behavior.scale_up, 0)).fold(proposed, i32::min);
    let down = recent(window_ms(&behavior.scale_down, DOWN_WINDOW_MS)).fold(proposed, i32::max);
    bounds.current.max(up).min(down)
}

fn plainly(bounds: Bounds, wanted: i32) -> (i32, (&'static str, &'static str)) {
    let quickest = bounds.current.saturating_mul(2).max(QUICK_START);
    if wanted < bounds.fewest {
        (bounds.fewest, TOO_FEW)
    } else if wanted > bounds.most.min(quickest) {
        let why = if bounds.most > quickest {
            TOO_FAST_UP
        } else {
            TOO_MANY
        };
        (bounds.most.min(quickest), why)
    } else {
        (wanted, WITHIN)
    }
}

fn by_rates(
    behavior: &HorizontalPodAutoscalerBehavior,
    memory: &Memory,
    bounds: Bounds,
    wanted: i32,
) -> (i32, (&'static str, &'static str)) {
    let current = bounds.current;
    if wanted > current {
        let quickest = rate(behavior.scale_up.as_ref(), memory, bounds, true).max(current);
        let most = bounds.most.min(quickest);
        if wanted > most {
            let why = if bounds.most > quickest {
                TOO_FAST_UP
            } else {
                TOO_MANY
            };
            return (most, why);
        }
    } else if wanted < current {
        let quickest = rate(behavior.scale_down.as_ref(), memory, bounds, false).min(current);
        let fewest = bounds.fewest.max(quickest);
        if wanted < fewest {
            let why = if bounds.fewest < quickest {
                TOO_FAST_DOWN
            } else {
                TOO_FEW
            };
            return (fewest, why);
        }
    }
    (wanted, WITHIN)
}

/// How far the policies of one direction let the count go now.
fn rate(rules: Option<&HPAScalingRules>, memory: &Memory, bounds: Bounds, up: bool) -> i32 {
    let select = rules.and_then(|rules| rules.select_policy.as_deref());
    if select == Some("Disabled") {
        return bounds.current;
    }
    let policies = rules
        .iter()
        .flat_map(|rules| rules.policies.iter().flatten());
    let reach = policies.map(|policy| {
        let period_ms = u64::from(policy.period_seconds.unsigned_abs()) * 1000;
        let before = bounds.current - memory.change_within(period_ms, bounds.now_ms);
        let by = if up { policy.value } else { -policy.value };
        match policy.type_.as_str() {
            "Percent" => {
                let reached = f64::from(before) * (1.0 + f64::from(by) / 100.0);
                // Away from where it stands, or a small target would never move.
                (if up { reached.ceil() } else { reached.trunc() }) as i32
            }
            _ => before.saturating_add(by),
        }
    });
    // `Min` is the smallest change, whichever way it goes.
    let furthest = if up == (select != Some("Min")) {
        reach.max()
    } else {
        reach.min()
    };
    furthest.unwrap_or(if up { i32::MAX } else { i32::MIN })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn at(current: i32, now_ms: u64) -> Bounds {
        Bounds {
            current,
            fewest: 1,
            most: 100,
            now_ms,
        }
    }

    fn behavior(up: Value, down: Value) -> HorizontalPodAutoscalerBehavior {
        serde_json::from_value(json!({"scaleUp": up, "scaleDown": down})).unwrap()
    }

    #[test]
    fn without_a_behaviour_it_doubles_at_once_and_shrinks_after_five_minutes() {
        let mut memory = Memory::default();
        memory.begin(3, 0);
        let up = limit(None, &mut memory, at(3, 15_000), 20);
        assert_eq!((up.replicas, up.limited.1), (6, "ScaleUpLimit"));
        assert_eq!(limit(None, &mut memory, at(1, 16_000), 20).replicas, 4);
        let held = limit(None, &mut memory, at(20, 30_000), 2);
        assert_eq!((held.replicas, held.able.0), (20, "ScaleDownStabilized"));
        assert_eq!(limit(None, &mut memory, at(20, 329_000), 2).replicas, 20);
        let down = limit(None, &mut memory, at(20, 331_000), 2);
        assert_eq!((down.replicas, down.able.0), (2, "ReadyForNewScale"));
        let floor = limit(None, &mut memory, at(2, 700_000), 0);
        assert_eq!(floor.replicas, 2, "the recommendation of 2 still holds");
    }

    #[test]
    fn rates_count_what_was_done_within_their_period() {
        let rules = behavior(
            json!({"policies": [{"type": "Pods", "value": 2, "periodSeconds": 60}]}),
            json!({"stabilizationWindowSeconds": 0, "selectPolicy": "Min", "policies": [
                {"type": "Pods", "value": 5, "periodSeconds": 60},
                {"type": "Percent", "value": 10, "periodSeconds": 60},
            ]}),
        );
        let mut memory = Memory::default();
        let first = limit(Some(&rules), &mut memory, at(10, 1_000_000), 20);
        assert_eq!((first.replicas, first.limited.1), (12, "ScaleUpLimit"));
        memory.scaled(2, &rules, 1_000_000);
        assert_eq!(
            limit(Some(&rules), &mut memory, at(12, 1_030_000), 20).replicas,
            12
        );
        assert_eq!(
            limit(Some(&rules), &mut memory, at(12, 1_061_000), 20).replicas,
            14
        );
        let down = limit(Some(&rules), &mut memory, at(20, 2_000_000), 1);
        assert_eq!((down.replicas, down.limited.1), (18, "ScaleDownLimit"));
    }

    #[test]
    fn a_direction_can_be_closed_and_a_window_holds_growth_back() {
        let pods = json!([{"type": "Pods", "value": 9, "periodSeconds": 60}]);
        let rules = behavior(
            json!({"stabilizationWindowSeconds": 60, "policies": pods}),
            json!({"selectPolicy": "Disabled", "policies": pods}),
        );
        let mut memory = Memory::default();
        memory.begin(3, 1_000_000);
        let held = limit(Some(&rules), &mut memory, at(3, 1_015_000), 8);
        assert_eq!((held.replicas, held.able.0), (3, "ScaleUpStabilized"));
        assert_eq!(
            limit(Some(&rules), &mut memory, at(3, 1_076_000), 8).replicas,
            8
        );
        let closed = limit(Some(&rules), &mut memory, at(8, 9_000_000), 1);
        assert_eq!(closed.replicas, 8);
    }
}
