//! What an autoscaler has to remember between two reconciles: its recent recommendations, and how
//! much it has scaled.
//!
//! The data is stored in an annotation, which is only written when it changes: a recommendation is
//! valid until the next one.

use k8s_openapi::api::autoscaling::v2::{
    HPAScalingRules, HorizontalPodAutoscaler, HorizontalPodAutoscalerBehavior,
    HorizontalPodAutoscalerSpec,
};
use kontiki_apimachinery::meta::annotation;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Error;
use crate::framework::prelude::to_value;
use crate::workloads::hash::template_hash;

/// The annotation that holds the history. It is below `kubernetes.io`, because Terraform reports
/// any other annotation as drift.
const ANNOTATION: &str = "kontiki.kubernetes.io/scaling-history";
/// The annotation that earlier releases use. This release removes it with each write. So if both
/// annotations exist, an earlier release has written last, and this one is newer.
const OLD_ANNOTATION: &str = "autoscaling.kontiki.io/recent";
/// The longest stabilization window or policy period that validation permits.
const MAX_WINDOW_MS: u64 = 3_600_000;
/// The maximum length of each list. The oldest entries are dropped first.
const MAX_ENTRIES: usize = 128;

/// Times are in Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// Each recommended replica count, with the time since which it applied.
    recommended: Vec<(u64, i32)>,
    /// When the target was scaled, and by how many replicas.
    scaled: Vec<(u64, i32)>,
    /// The hash of the spec when the target was last scaled. Autoscalers have no generation.
    #[serde(rename = "specHash", skip_serializing_if = "Option::is_none")]
    spec_hash: Option<String>,
}

impl History {
    pub fn load(hpa: &HorizontalPodAutoscaler) -> Result<Self, Error> {
        match [OLD_ANNOTATION, ANNOTATION].iter().find_map(|it| annotation(&hpa.metadata, it)) {
            Some(text) => Ok(serde_json::from_str(text)?),
            None => Ok(Self::default()),
        }
    }

    /// Writes the history into the annotation. An autoscaler that has never found its target has
    /// nothing to remember, and gets no annotation.
    pub fn write(&self, object: &mut Value) {
        if let Some(Value::Object(annotations)) = object.pointer_mut("/metadata/annotations") {
            annotations.remove(OLD_ANNOTATION);
        }
        if *self == Self::default() && object["metadata"]["annotations"][ANNOTATION].is_null() {
            return;
        }
        let text = serde_json::to_string(self).expect("numbers and strings serialize");
        object["metadata"]["annotations"][ANNOTATION] = text.into();
    }

    pub fn record_spec(&mut self, spec: &HorizontalPodAutoscalerSpec) {
        self.spec_hash = Some(hash(spec));
    }

    /// Whether the spec differs from the recorded one. False if none is recorded.
    pub fn has_spec_changed(&self, spec: &HorizontalPodAutoscalerSpec) -> bool {
        self.spec_hash.as_ref().is_some_and(|recorded| *recorded != hash(spec))
    }

    /// The first reconcile starts with the current number of replicas as its recommendation.
    pub fn begin(&mut self, current: i32, now_ms: u64) {
        if self.recommended.is_empty() {
            self.recommended.push((now_ms, current));
        }
    }

    /// The recommendations that applied within the last `window_ms`.
    pub fn recommended(&self, window_ms: u64, now_ms: u64) -> impl Iterator<Item = i32> {
        let cutoff = now_ms.saturating_sub(window_ms);
        let ends = self.recommended.iter().skip(1).map(|(since, _)| *since).chain([now_ms]);
        let held = self.recommended.iter().zip(ends);
        held.filter(move |(_, end)| *end > cutoff).map(|((_, replicas), _)| *replicas)
    }

    pub fn recommend(&mut self, replicas: i32, now_ms: u64) {
        if self.recommended.last().is_none_or(|(_, last)| *last != replicas) {
            self.recommended.push((now_ms, replicas));
        }
        // A recommendation applies until the next one begins.
        let cutoff = now_ms.saturating_sub(MAX_WINDOW_MS);
        let num_expired = self
            .recommended
            .iter()
            .skip(1)
            .take_while(|(time, _)| *time <= cutoff)
            .count()
            .max(self.recommended.len().saturating_sub(MAX_ENTRIES));
        self.recommended.drain(..num_expired);
    }

    /// The net change of replicas within a period.
    pub fn change_within(&self, period_ms: u64, now_ms: u64) -> i32 {
        let cutoff = now_ms.saturating_sub(period_ms);
        self.scaled.iter().filter(|(time, _)| *time > cutoff).map(|(_, change)| *change).sum()
    }

    pub fn scaled(&mut self, change: i32, behavior: &HorizontalPodAutoscalerBehavior, now_ms: u64) {
        let longest = |rules: &Option<HPAScalingRules>| {
            let policies = rules.iter().flat_map(|rules| rules.policies.iter().flatten());
            policies.map(|policy| policy.period_seconds).max().unwrap_or(0)
        };
        let longest = longest(&behavior.scale_up).max(longest(&behavior.scale_down));
        let cutoff = now_ms.saturating_sub(u64::from(longest.unsigned_abs()) * 1000);
        self.scaled.retain(|(time, _)| *time > cutoff);
        self.scaled.push((now_ms, change));
        let num_expired = self.scaled.len().saturating_sub(MAX_ENTRIES);
        self.scaled.drain(..num_expired);
    }
}

fn hash(spec: &HorizontalPodAutoscalerSpec) -> String {
    template_hash(&to_value(spec), None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recommendation_applies_until_the_next() {
        let mut history = History::default();
        history.begin(5, 0);
        history.recommend(5, 15_000);
        history.recommend(2, 30_000);
        let context = |history: &History, now_ms| history.recommended(300_000, now_ms).max();
        assert_eq!(context(&history, 329_000), Some(5));
        assert_eq!(context(&history, 330_000), Some(2), "5 ended when 2 began");
        assert_eq!(history.recommended(0, 330_000).count(), 0, "empty window");
        history.recommend(2, 9_000_000);
        assert_eq!(history.recommended, [(30_000, 2)]);
    }

    #[test]
    fn annotation_round_trips() {
        let history = History {
            recommended: vec![(1, 2)],
            scaled: vec![(3, -4)],
            spec_hash: Some("h".into()),
        };
        let mut object = serde_json::json!({"metadata": {"name": "x"}, "spec": {
            "maxReplicas": 1, "scaleTargetRef": {"kind": "Deployment", "name": "x"},
        }});
        History::default().write(&mut object);
        assert_eq!(object["metadata"].get("annotations"), None);
        history.write(&mut object);
        let mut of_release = object.clone();
        let text = &object["metadata"]["annotations"][ANNOTATION];
        of_release["metadata"]["annotations"] = serde_json::json!({OLD_ANNOTATION: text});
        for stored in [&object, &of_release] {
            let hpa: HorizontalPodAutoscaler = serde_json::from_value(stored.clone()).unwrap();
            assert_eq!(History::load(&hpa).unwrap(), history);
        }
        history.write(&mut of_release);
        assert_eq!(of_release, object);
    }
}
