//! What an autoscaler has to remember between two reconciles: its recent recommendations, and how much it has scaled.
//!
//! The data is stored in an annotation, which is only written when it changes: a recommendation is valid until the next one.

use k8s_openapi::api::autoscaling::v2::{
    HPAScalingRules, HorizontalPodAutoscaler, HorizontalPodAutoscalerBehavior,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

const ANNOTATION: &str = "autoscaling.kontiki.io/recent";
/// Longest window and longest period that validation permits, in milliseconds.
const LONGEST_MS: u64 = 3_600_000;
/// Entries of each list; the oldest go first.
const ENTRIES: usize = 128;

/// Moments are in Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Memory {
    /// Since when how many replicas were recommended.
    recommended: Vec<(u64, i32)>,
    /// When the target was scaled, and by how many replicas.
    scaled: Vec<(u64, i32)>,
}

impl Memory {
    pub fn of(hpa: &HorizontalPodAutoscaler) -> Self {
        let annotations = hpa.metadata.annotations.as_ref();
        let text = annotations.and_then(|annotations| annotations.get(ANNOTATION));
        // What someone else wrote there is as good as nothing.
        text.and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default()
    }

    pub fn write(&self, object: &mut Value) {
        let text = serde_json::to_string(self).expect("numbers serialize");
        object["metadata"]["annotations"][ANNOTATION] = text.into();
    }

    /// The first reconcile starts with the current number of replicas as its recommendation.
    pub fn begin(&mut self, current: i32, now_ms: u64) {
        if self.recommended.is_empty() {
            self.recommended.push((now_ms, current));
        }
    }

    /// What was recommended within the last `window_ms`.
    pub fn recommended(&self, window_ms: u64, now_ms: u64) -> impl Iterator<Item = i32> {
        let cutoff = now_ms.saturating_sub(window_ms);
        let ends = self.recommended.iter().skip(1).map(|(since, _)| *since);
        let ends = ends.chain([now_ms]);
        let held = self.recommended.iter().zip(ends);
        held.filter(move |(_, end)| *end > cutoff)
            .map(|((_, replicas), _)| *replicas)
    }

    pub fn recommend(&mut self, replicas: i32, now_ms: u64) {
        if self
            .recommended
            .last()
            .is_none_or(|(_, last)| *last != replicas)
        {
            self.recommended.push((now_ms, replicas));
        }
        // An entry is over when the next one begins.
        let cutoff = now_ms.saturating_sub(LONGEST_MS);
        let n_over = self
            .recommended
            .iter()
            .skip(1)
            .take_while(|(at, _)| *at <= cutoff);
        let n_over = n_over
            .count()
            .max(self.recommended.len().saturating_sub(ENTRIES));
        self.recommended.drain(..n_over);
    }

    /// Replicas that were added and taken away within a period.
    pub fn change_within(&self, period_ms: u64, now_ms: u64) -> i32 {
        let cutoff = now_ms.saturating_sub(period_ms);
        let recent = self.scaled.iter().filter(|(at, _)| *at > cutoff);
        recent.map(|(_, by)| *by).sum()
    }

    pub fn scaled(&mut self, by: i32, behavior: &HorizontalPodAutoscalerBehavior, now_ms: u64) {
        let longest = |rules: &Option<HPAScalingRules>| {
            let policies = rules
                .iter()
                .flat_map(|rules| rules.policies.iter().flatten());
            policies
                .map(|policy| policy.period_seconds)
                .max()
                .unwrap_or(0)
        };
        let longest = longest(&behavior.scale_up).max(longest(&behavior.scale_down));
        let cutoff = now_ms.saturating_sub(u64::from(longest.unsigned_abs()) * 1000);
        self.scaled.retain(|(at, _)| *at > cutoff);
        self.scaled.push((now_ms, by));
        let n_over = self.scaled.len().saturating_sub(ENTRIES);
        self.scaled.drain(..n_over);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recommendation_holds_until_the_next() {
        let mut memory = Memory::default();
        memory.begin(5, 0);
        memory.recommend(5, 15_000);
        memory.recommend(2, 30_000);
        let within = |memory: &Memory, now_ms| memory.recommended(300_000, now_ms).max();
        assert_eq!(within(&memory, 329_000), Some(5));
        assert_eq!(within(&memory, 330_000), Some(2), "5 ended when 2 began");
        assert_eq!(
            memory.recommended(0, 330_000).count(),
            0,
            "no window, no past"
        );
        memory.recommend(2, 9_000_000);
        assert_eq!(memory.recommended, [(30_000, 2)]);
    }

    #[test]
    fn the_annotation_is_read_as_it_was_written() {
        let memory = Memory {
            recommended: vec![(1, 2)],
            scaled: vec![(3, -4)],
        };
        let mut object = serde_json::json!({"metadata": {"name": "x"}, "spec": {
            "maxReplicas": 1, "scaleTargetRef": {"kind": "Deployment", "name": "x"},
        }});
        memory.write(&mut object);
        let hpa: HorizontalPodAutoscaler = serde_json::from_value(object).unwrap();
        assert_eq!(Memory::of(&hpa), memory);
    }
}
