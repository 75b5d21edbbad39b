//! The binding of a validating or a mutating policy, parsed once per revision.

use kontiki_apimachinery::json::lenient::{items, text};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::super::matching::MatchCriteria;

/// The scope and parameters of a policy, and the actions on failure.
pub(super) struct Binding {
    pub(super) name: String,
    /// Name of the policy.
    pub(super) policy: String,
    pub(super) criteria: MatchCriteria,
    /// `paramRef`, or null.
    pub(super) param_ref: Value,
    /// `validationActions`, which only the binding of a validating policy has.
    pub(super) actions: Value,
    pub(super) denies: bool,
    pub(super) warns: bool,
    pub(super) audits: bool,
}

impl<'de> Deserialize<'de> for Binding {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let object = Value::deserialize(deserializer)?;
        let spec = &object["spec"];
        let actions = &spec["validationActions"];
        let has = |name: &str| items(actions).iter().any(|action| action == name);
        Ok(Self {
            name: text(&object["metadata"]["name"]).to_owned(),
            policy: text(&spec["policyName"]).to_owned(),
            criteria: MatchCriteria::from_policy(&spec["matchResources"], true),
            param_ref: spec["paramRef"].clone(),
            denies: has("Deny"),
            warns: has("Warn"),
            audits: has("Audit"),
            actions: actions.clone(),
        })
    }
}
