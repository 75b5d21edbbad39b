//! `successPolicy`: decides when enough indexes have succeeded. The first rule that is satisfied
//! decides.

use k8s_openapi::api::batch::v1::SuccessPolicy;

use super::indexes::parse;
use crate::framework::ranges::Ranges;

/// The condition's message for the first rule that is met.
pub fn met(policy: &SuccessPolicy, completed: &Ranges) -> Option<String> {
    let rule = policy.rules.iter().position(|rule| {
        let named = rule.succeeded_indexes.as_deref().map(parse);
        let (done, all) = match &named {
            Some(named) => (named.count_common(completed), named.count()),
            None => (completed.count(), usize::MAX),
        };
        let desired = rule.succeeded_count.map(|count| usize::try_from(count).unwrap_or(0));
        done >= desired.unwrap_or(all)
    })?;
    Some(format!("Matched rules at index {rule}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn first_satisfied_rule_wins() {
        let policy: SuccessPolicy = serde_json::from_value(json!({"rules": [
            {"succeededIndexes": "0,2-3"},
            {"succeededIndexes": "4-9", "succeededCount": 1},
            {"succeededCount": 3},
        ]}))
        .unwrap();
        let message = |done: &[i32]| met(&policy, &done.iter().copied().collect());
        assert_eq!(message(&[0, 2]), None);
        for (done, rule) in [(&[0, 2, 3][..], 0), (&[5], 1), (&[1, 0, 2], 2)] {
            assert_eq!(message(done), Some(format!("Matched rules at index {rule}")));
        }
    }
}
