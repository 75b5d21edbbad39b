//! ResourceClaimTemplate (upstream `ValidateResourceClaimTemplate`).

use k8s_openapi::api::resource::v1::{ResourceClaimTemplate, ResourceClaimTemplateSpec};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::Errors;
use kontiki_apimachinery::json::{Fields, child_mut, object_mut};
use kontiki_scheme::kind::{BuiltIn, Hooks, Kind};
use serde_json::Value;

use super::resource_claim::{requested_admin_access, validate_admin_access};
use crate::resource::common::claim;
use crate::validation::{SPEC, decode_new, validate_immutable, validate_template_metadata};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "resourceclaimtemplate",
    returns_deleted: true,
    hooks: Hooks {
        default: |template| with_claim(template, claim::default),
        prepare_create: |template| with_claim(template, claim::drop_disabled),
        prepare_update: |new, _| with_claim(new, claim::drop_disabled),
        validate,
        validate_in_cluster: |new, old, objects| {
            let field =
                if old.is_none() { requested_admin_access(&new["spec"]["spec"]) } else { None };
            validate_admin_access(field, new, objects)
        },
        dropped_warnings: |new| claim::warnings(new, "/spec/spec"),
        ..Hooks::NONE
    },
    ..BuiltIn::new::<ResourceClaimTemplate>()
});

fn with_claim(template: &mut Value, change: fn(&mut Fields)) {
    let spec = child_mut(object_mut(template), "spec");
    if let Some(claim) = spec.and_then(|spec| child_mut(spec, "spec")) {
        change(claim);
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    if let Some(old) = old {
        validate_immutable(&mut errors, SPEC, &new["spec"], &old["spec"]);
        if errors.0.is_empty() {
            return errors.0;
        }
    }
    let Some(spec) = decode_new::<ResourceClaimTemplateSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    let metadata = spec.metadata.unwrap_or_default();
    validate_template_metadata(&mut errors, &SPEC.child("metadata"), &metadata);
    let devices = spec.spec.and_then(|it| it.devices).unwrap_or_default();
    let claim_path = SPEC.child("spec");
    claim::validate(&mut errors, &claim_path.child("devices"), &devices);
    errors.0
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, check_updates};

    #[test]
    fn validation_errors_match_upstream() {
        let template = json!({"spec": {"spec": {"devices": {
            "requests": [{"name": "gpu", "exactly": {"deviceClassName": "gpu.example.com"}}],
        }}}});
        check_creates(
            &KIND,
            &template,
            &[(
                "/spec/spec/devices/requests/0/name",
                json!("A"),
                "spec.spec.devices.requests[0].name: Invalid value: \"A\": a lowercase RFC 1123 label must consist of \
                 lower case alphanumeric characters or '-', and must start and end with an alphanumeric character \
                 (e.g. 'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')",
            )],
        );
        check_updates(
            &KIND,
            &template,
            &[(
                "/spec",
                json!({"spec": {}}),
                "spec: Invalid value: {\"spec\":{}}: field is immutable",
            )],
        );
    }
}
