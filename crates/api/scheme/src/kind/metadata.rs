//! Validates the metadata of an object. Upstream does this in the code of each kind, so the rules
//! differ a little between kinds.

use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::meta::{self, Meta};
use serde_json::Value;

use super::Kind;

/// Groups whose finalizers need no domain and path, like those of Events and custom resources.
const FREE_FINALIZERS: &[&str] = &[
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "apiregistration.k8s.io",
    "coordination.k8s.io",
    "node.k8s.io",
    "policy",
];

/// Built-in kinds whose `generateName` is only validated on create, like that of custom resources.
const FREE_PREFIX_ON_UPDATE: &[&str] = &[
    "APIService",
    "CSIDriver",
    "CronJob",
    "CustomResourceDefinition",
    "DaemonSet",
    "Deployment",
    "Event",
    "HorizontalPodAutoscaler",
    "Lease",
    "PodTemplate",
    "PriorityClass",
    "ReplicaSet",
    "ResourceQuota",
    "ResourceSlice",
    "Service",
    "ServiceCIDR",
    "StatefulSet",
];

impl Kind {
    pub(super) fn validate_new_metadata(&self, new: &Value) -> Vec<FieldError> {
        let mut errors = meta::validate(new, self.namespaced(), self.name_rule());
        errors.extend(self.validate_finalizer_domains(new, None));
        errors
    }

    pub(super) fn validate_changed_metadata(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = meta::validate_update(new, old);
        errors.extend(self.validate_finalizer_domains(new, Some(old)));
        let prefix = Meta::new(new).generate_name();
        let is_new = !prefix.is_empty() && prefix != Meta::new(old).generate_name();
        if is_new && self.definition().is_none() && !FREE_PREFIX_ON_UPDATE.contains(&self.kind()) {
            let messages = self.name_rule()(prefix, true);
            errors.extend(FieldError::invalid_each("metadata.generateName", prefix, messages));
        }
        errors
    }

    fn validate_finalizer_domains(&self, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let is_free = self.definition().is_some()
            || self.kind() == "Event"
            || FREE_FINALIZERS.contains(&self.group());
        if is_free {
            return Vec::new();
        }
        meta::validate_finalizer_domains(new, old)
    }
}
