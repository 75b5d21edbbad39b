//! Namespace (upstream `pkg/registry/core/namespace`).

use k8s_openapi::api::core::v1::Namespace;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::json::{list, text};
use kontiki_apimachinery::meta::{Meta, metadata_mut, object_mut};
use kontiki_apimachinery::names;
use kontiki_scheme::admission::Denied;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use kontiki_scheme::table;
use serde_json::{Value, json};

/// The finalizer that keeps a namespace until its contents are deleted.
pub const FINALIZER: &str = "kubernetes";
/// Namespaces that cannot be deleted (upstream plugin `NamespaceLifecycle`).
const IMMORTAL_NAMESPACES: [&str; 3] = ["default", "kube-system", "kube-public"];
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "namespace",
    short_names: &["ns"],
    namespaced: false,
    subresources: &[Subresource::Finalize, Subresource::Status],
    columns: &[Column::NAME, Column::text("Status", "The status of the namespace"), Column::AGE],
    selectable: &["status.phase"],
    name_rule: names::name_is_dns_label,
    hooks: Hooks {
        default,
        admit_delete,
        prepare_create,
        prepare_update,
        validate,
        validate_status,
        row,
        fields,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<Namespace>()
});

fn default(object: &mut Value) {
    let name = Meta::new(object).name().to_owned();
    let deleting = Meta::new(object).is_deleting();
    if !name.is_empty() {
        let labels = metadata_mut(object).entry("labels").or_insert_with(|| json!({}));
        object_mut(labels).insert(NAME_LABEL.to_owned(), name.into());
    }
    if !deleting && let Some(status) = object.get_mut("status") {
        object_mut(status).entry("phase").or_insert_with(|| "Active".into());
    }
}

fn admit_delete(namespace: &Value) -> Result<(), Denied> {
    if IMMORTAL_NAMESPACES.contains(&Meta::new(namespace).name()) {
        return Err(Denied("this namespace may not be deleted".to_owned()));
    }
    Ok(())
}

fn prepare_create(object: &mut Value) {
    let fields = object_mut(object);
    fields.insert("status".to_owned(), json!({"phase": "Active"}));
    let spec = object_mut(fields.entry("spec").or_insert_with(|| json!({})));
    let finalizers = spec.entry("finalizers").or_insert_with(|| json!([]));
    if let Value::Array(finalizers) = finalizers
        && !finalizers.iter().any(|finalizer| finalizer == FINALIZER)
    {
        finalizers.push(FINALIZER.into());
    }
}

fn prepare_update(new: &mut Value, old: &Value) {
    kontiki_scheme::kind::copy_field(new, old, "spec");
}

fn validate(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    list(new, "/spec/finalizers")
        .iter()
        .filter_map(Value::as_str)
        .flat_map(finalizer_errors)
        .collect()
}

fn finalizer_errors(finalizer: &str) -> Vec<FieldError> {
    let mut errors = FieldError::check("spec.finalizers", finalizer, names::qualified_name);
    if !finalizer.contains('/') && !names::is_standard_finalizer(finalizer) {
        let detail = "name is neither a standard finalizer name nor is it fully qualified";
        errors.push(FieldError::invalid("spec.finalizers", finalizer, detail));
    }
    errors
}

fn validate_status(new: &Value, _: &Value) -> Vec<FieldError> {
    let phase = text(new, "/status/phase");
    let (expected, detail) = if !Meta::new(new).is_deleting() {
        ("Active", "may only be 'Active' if `deletionTimestamp` is empty")
    } else {
        ("Terminating", "may only be 'Terminating' if `deletionTimestamp` is not empty")
    };
    if phase == expected {
        return Vec::new();
    }
    vec![FieldError::invalid("status.Phase", phase, detail)]
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    vec![table::text(object, "/status/phase", "")]
}

fn fields(object: &Value) -> Vec<(&'static str, String)> {
    vec![("status.phase", text(object, "/status/phase").to_owned())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_namespace_gets_phase_finalizer_and_name_label() {
        let mut object = json!({"metadata": {"name": "a"}, "status": {"phase": "Terminating"}});
        KIND.default(&mut object);
        KIND.prepare_create(&mut object);
        assert_eq!(
            object,
            json!({
                "metadata": {"name": "a", "labels": {"kubernetes.io/metadata.name": "a"}},
                "spec": {"finalizers": ["kubernetes"]},
                "status": {"phase": "Active"},
            })
        );
        assert!(KIND.validate(&object, None).is_empty());
    }

    #[test]
    fn updates_keep_finalizers_and_finalize_changes_only_them() {
        let old = json!({"metadata": {"name": "a"}, "spec": {"finalizers": ["kubernetes"]}});
        let mut new = json!({"metadata": {"name": "a"}, "spec": {}});
        KIND.prepare_update(&mut new, &old);
        assert_eq!(new, old);
        let mut new = json!({"metadata": {"name": "a", "labels": {"x": "y"}}, "spec": {}});
        KIND.prepare_finalize(&mut new, &old);
        assert_eq!(new, json!({"metadata": {"name": "a"}, "spec": {}}));
    }

    #[test]
    fn terminating_phase_requires_deletion_timestamp() {
        let new = json!({"metadata": {"name": "a"}, "status": {"phase": "Terminating"}});
        assert_eq!(validate_status(&new, &new).len(), 1);
    }
}
