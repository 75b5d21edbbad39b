//! StorageVersionMigration (upstream `ValidateStorageVersionMigration`): asks for all objects of a
//! resource to be stored in its current storage version.

use k8s_openapi::api::storagemigration::v1::StorageVersionMigration;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::{list, text};
use kontiki_apimachinery::meta::StatusMetadata;
use kontiki_apimachinery::{conditions, names};
use kontiki_base::resources::ResourceId;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use serde_json::Value;

use crate::validation::{SPEC, validate_immutable};

/// The types of conditions.
pub const RUNNING: &str = "Running";
pub const SUCCEEDED: &str = "Succeeded";
pub const FAILED: &str = "Failed";

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "storageversionmigration",
    namespaced: false,
    subresources: &[Subresource::Status],
    status_metadata: StatusMetadata::Unchanged,
    columns: &[
        Column::NAME,
        Column::text("Resource", "The resource whose objects are migrated."),
        Column::text("Status", "Pending, Running, Succeeded or Failed."),
        Column::AGE,
    ],
    unconditional_update: false,
    hooks: Hooks {
        validate,
        validate_status,
        row: |migration, _| {
            let mut states = [FAILED, SUCCEEDED, RUNNING].into_iter();
            let state = states.find(|state| is(migration, state)).unwrap_or("Pending");
            vec![resource(migration).as_str().into(), state.into()]
        },
        ..Hooks::NONE
    },
    ..BuiltIn::new::<StorageVersionMigration>()
});

/// The resource that is migrated.
pub fn resource(migration: &Value) -> ResourceId {
    ResourceId::from_parts(
        text(migration, "/spec/resource/group"),
        text(migration, "/spec/resource/resource"),
    )
}

/// Whether the condition of this type is true.
pub fn is(migration: &Value, state: &str) -> bool {
    let mut conditions = list(migration, "/status/conditions").iter();
    conditions.any(|condition| condition["type"] == state && condition["status"] == "True")
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let path = SPEC.child("resource");
    match text(new, "/spec/resource/resource") {
        "" => errors.required(path.child("resource"), "resource is required to be set"),
        plural => errors.check(path.child("resource"), plural, names::dns1035_label),
    }
    errors.check_if_set(
        path.child("group"),
        text(new, "/spec/resource/group"),
        names::dns1123_subdomain,
    );
    if let Some(old) = old {
        validate_immutable(&mut errors, SPEC, &new["spec"], &old["spec"]);
    }
    errors.0
}

fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let version_path = Path::root("status.resourceVersion");
    let list_path = Path::root("status.conditions");
    let [version, old_version] = [new, old].map(|it| text(it, "/status/resourceVersion"));
    if version.starts_with('0') || !version.bytes().all(|byte| byte.is_ascii_digit()) {
        errors.invalid(
            version_path,
            version,
            format!("resource version is not well formed: {version}"),
        );
    }
    conditions::validate(&mut errors, &list_path, new, "/status/conditions");
    if !old_version.is_empty() {
        errors.immutable(version_path, &version, &old_version);
    }
    if is(new, SUCCEEDED) && is(new, FAILED) {
        errors.invalid_without_value(
            list_path,
            "Both success and failed conditions cannot be true at the same time",
        );
    }
    for (state, name) in [(SUCCEEDED, "Success"), (FAILED, "Failed")] {
        if is(old, state) && !is(new, state) {
            errors.invalid_without_value(
                list_path,
                format!("{name} condition cannot be set to false once it is true"),
            );
        }
    }
    errors.0
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, check_statuses};

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        let migration = json!({"spec": {"resource": {"group": "example.com", "resource": "widgets"}}});
        check_creates(&KIND, &migration, &[
            ("/spec/resource/resource", json!(""), "spec.resource.resource: Required value: resource is required to be set"),
        ]);
        let condition = |kind| json!({"type": kind, "status": "True", "reason": kind, "lastTransitionTime": "2026-01-01T00:00:00Z"});
        check_statuses(&KIND, &migration, &[
            ("/status", json!({"resourceVersion": "7", "conditions": [condition(SUCCEEDED)]}), ""),
            ("/status/resourceVersion", json!("x"),
             "status.resourceVersion: Invalid value: \"x\": resource version is not well formed: x"),
            ("/status/conditions", json!([condition(SUCCEEDED), condition(FAILED)]),
             "status.conditions: Invalid value: Both success and failed conditions cannot be true at the same time"),
        ]);
    }
}
