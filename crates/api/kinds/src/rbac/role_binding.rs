//! RoleBinding (upstream `pkg/registry/rbac/rolebinding`, `ValidateRoleBinding`).
//! ClusterRoleBinding shares its defaults, validation and table row.

use k8s_openapi::Resource as _;
use k8s_openapi::api::rbac::v1::{RoleBinding, RoleRef, Subject};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::{decode, default_if_empty, ensure_object, items_mut, object_mut};
use kontiki_apimachinery::names;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::Value;

use crate::validation::{decode_new, invalid_row};

const ROLE: &str = "RoleRef can reference a Role in the current namespace or a ClusterRole in the global namespace. If \
                    the RoleRef cannot be resolved, the Authorizer must return an error. This field is immutable.";

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "rolebinding",
    columns: &[
        Column::NAME,
        Column::text("Role", ROLE),
        Column::AGE,
        Column::wide_text("Users", "Users in the roleBinding"),
        Column::wide_text("Groups", "Groups in the roleBinding"),
        Column::wide_text("ServiceAccounts", "ServiceAccounts in the roleBinding"),
    ],
    name_rule: names::path_segment,
    create_on_update: true,
    hooks: Hooks { default, validate: |new, old| validate(new, old, true), row, ..Hooks::NONE },
    ..BuiltIn::new::<RoleBinding>()
});

/// Defaults the `apiGroup` of the role reference, and of users and groups.
pub(crate) fn default(binding: &mut Value) {
    let binding = object_mut(binding);
    default_if_empty(ensure_object(binding, "roleRef"), "apiGroup", RoleBinding::GROUP);
    for subject in items_mut(binding, "subjects") {
        if matches!(subject.get("kind").and_then(Value::as_str), Some("User" | "Group")) {
            default_if_empty(subject, "apiGroup", RoleBinding::GROUP);
        }
    }
}

/// Validates a RoleBinding, or a ClusterRoleBinding if `namespaced` is false.
pub(crate) fn validate(new: &Value, old: Option<&Value>, namespaced: bool) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let reference = decode_new::<RoleRef>(&mut errors, new, old, "/roleRef");
    let subjects = decode_new::<Vec<Subject>>(&mut errors, new, old, "/subjects");
    if let Some(reference) = &reference {
        validate_reference(&mut errors, reference, namespaced);
    }
    let mut errors = errors.0;
    for (idx, subject) in subjects.iter().flatten().enumerate() {
        errors.extend(validate_subject(subject, namespaced, &format!("subjects[{idx}]")));
    }
    if old.is_some_and(|old| old["roleRef"] != new["roleRef"]) {
        errors.push(FieldError::invalid("roleRef", &new["roleRef"], "cannot change roleRef"));
    }
    errors
}

fn validate_reference(errors: &mut Errors, reference: &RoleRef, namespaced: bool) {
    let path = Path::root("roleRef");
    let group = reference.api_group.or_empty();
    errors.one_of_if_set(path.child("apiGroup"), Some(group), &[RoleBinding::GROUP]);
    let kinds: &[&str] = if namespaced { &["Role", "ClusterRole"] } else { &["ClusterRole"] };
    errors.one_of_if_set(path.child("kind"), Some(reference.kind.as_str()), kinds);
    names::validate_required_segment(errors, path.child("name"), &reference.name);
}

fn validate_subject(subject: &Subject, namespaced: bool, path: &str) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let name = subject.name.as_str();
    let group = subject.api_group.or_empty();
    let field_path = |field: &str| format!("{path}.{field}");
    if name.is_empty() {
        errors.push(FieldError::required(field_path("name"), ""));
    }
    let expected_group = match subject.kind.as_str() {
        "ServiceAccount" => {
            if !name.is_empty() {
                let messages = names::name_is_dns_subdomain(name, false);
                errors.extend(FieldError::invalid_each(&field_path("name"), name, messages));
            }
            if !namespaced && subject.namespace.or_empty().is_empty() {
                errors.push(FieldError::required(field_path("namespace"), ""));
            }
            ""
        }
        "User" | "Group" => RoleBinding::GROUP,
        other => {
            let kinds = ["ServiceAccount", "User", "Group"];
            errors.push(FieldError::not_supported(field_path("kind"), other, &kinds));
            return errors;
        }
    };
    if group != expected_group {
        errors.push(FieldError::not_supported(field_path("apiGroup"), group, &[expected_group]));
    }
    errors
}

pub(crate) fn row(binding: &Value, _: u64) -> Vec<Value> {
    let reference = decode::<RoleRef>(binding.get("roleRef"));
    let subjects = decode::<Vec<Subject>>(binding.get("subjects"));
    let (Ok(reference), Ok(subjects)) = (reference, subjects) else {
        return invalid_row(&KIND);
    };
    let subjects_of_kind = |kind: &str| -> Value {
        let names: Vec<String> = subjects
            .iter()
            .filter(|subject| subject.kind == kind)
            .map(|subject| match kind {
                "ServiceAccount" => format!("{}/{}", subject.namespace.or_empty(), subject.name),
                _ => subject.name.clone(),
            })
            .collect();
        names.join(", ").into()
    };
    vec![
        format!("{}/{}", reference.kind, reference.name).into(),
        subjects_of_kind("User"),
        subjects_of_kind("Group"),
        subjects_of_kind("ServiceAccount"),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::texts;

    fn errors(binding: &Value, old: Option<&Value>, namespaced: bool) -> Vec<String> {
        texts(&validate(binding, old, namespaced))
    }

    #[test]
    fn api_groups_are_defaulted() {
        let mut binding = json!({"roleRef": {"kind": "Role", "name": "r"}, "subjects": [
            {"kind": "User", "name": "u"}, {"kind": "ServiceAccount", "name": "s"}]});
        default(&mut binding);
        assert_eq!(binding["roleRef"]["apiGroup"], RoleBinding::GROUP);
        assert_eq!(binding["subjects"][0]["apiGroup"], RoleBinding::GROUP);
        assert!(binding["subjects"][1].get("apiGroup").is_none());
        assert!(errors(&binding, None, true).is_empty());
        let cells = KIND.row(&binding, 0);
        assert_eq!(
            (&cells[1], &cells[3], &cells[5]),
            (&json!("Role/r"), &json!("u"), &json!("/s"))
        );
    }

    #[test]
    fn subjects_are_validated_and_role_ref_is_immutable() {
        let binding = json!({"roleRef": {"apiGroup": RoleBinding::GROUP, "kind": "Role", "name": "a/b"}, "subjects": [
            {"kind": "ServiceAccount", "name": "S", "apiGroup": RoleBinding::GROUP}, {"kind": "Robot"},
            {"kind": "Group", "name": "g"}]});
        let messages = errors(&binding, None, false);
        assert_eq!(
            messages[..2],
            [
                "roleRef.kind: Unsupported value: \"Role\": supported values: \"ClusterRole\"",
                "roleRef.name: Invalid value: \"a/b\": may not contain '/'",
            ]
        );
        assert!(messages[2].starts_with("subjects[0].name: Invalid value: \"S\": a lowercase"));
        assert_eq!(
            messages[3..],
            [
                "subjects[0].namespace: Required value",
                "subjects[0].apiGroup: Unsupported value: \"rbac.authorization.k8s.io\": supported values: \"\"",
                "subjects[1].name: Required value",
                "subjects[1].kind: Unsupported value: \"Robot\": supported values: \"ServiceAccount\", \"User\", \
                 \"Group\"",
                "subjects[2].apiGroup: Unsupported value: \"\": supported values: \"rbac.authorization.k8s.io\"",
            ]
        );
        let old = json!({"roleRef": {"apiGroup": RoleBinding::GROUP, "kind": "Role", "name": "b"}});
        let new = json!({"roleRef": {"apiGroup": RoleBinding::GROUP, "kind": "Role", "name": "c"}});
        assert!(errors(&new, Some(&old), true)[0].ends_with("cannot change roleRef"));
    }
}
