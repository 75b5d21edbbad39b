//! The status of ValidatingAdmissionPolicies: type errors of their expressions, for the kinds that
//! they match.

use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources::VALIDATING_ADMISSION_POLICIES;
use kontiki_kinds::admissionregistration::validating_admission_policy::expression_warnings;
use serde_json::json;

use crate::framework::prelude::*;

pub struct AdmissionPolicyStatus;

impl Controller for AdmissionPolicyStatus {
    fn name(&self) -> &'static str {
        "validatingadmissionpolicy-status-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![VALIDATING_ADMISSION_POLICIES => own_key]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(object) = view.snapshot.find(VALIDATING_ADMISSION_POLICIES, "", &key.name) else {
            return Ok(plan);
        };
        let policy = object.value();
        let generation = Meta::new(&policy).generation();
        if policy["status"]["observedGeneration"] == generation {
            return Ok(plan);
        }
        let warnings = expression_warnings(&policy, view.kinds);
        plan.edit_status(&object, |value| {
            value["status"]["observedGeneration"] = generation.into();
            value["status"]["typeChecking"] = if warnings.is_empty() {
                json!({})
            } else {
                json!({"expressionWarnings": warnings})
            };
        });
        Ok(plan)
    }
}
