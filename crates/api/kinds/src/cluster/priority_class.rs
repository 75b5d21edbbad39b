//! PriorityClass (upstream `ValidatePriorityClass`, plugin `Priority`), and the two classes that
//! always exist.

use std::sync::Arc;

use k8s_openapi::api::scheduling::v1::PriorityClass;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::{default_if_null, int, object_mut, text};
use kontiki_apimachinery::meta::{Meta, metadata_mut};
use kontiki_base::resources::{PRIORITY_CLASSES, ResourceId};
use kontiki_scheme::admission::{AdmissionContext, Denied, ObjectReader};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::Value;

use crate::validation::validate_immutable;

pub const RESOURCE: &ResourceId = PRIORITY_CLASSES;

/// Names with this prefix are reserved for the system classes.
const SYSTEM_PREFIX: &str = "system-";
const MAX_USER_PRIORITY: i64 = 1_000_000_000;

/// The classes that always exist: name, value, description.
pub const SYSTEM_CLASSES: [(&str, i32, &str); 2] = [
    (
        "system-node-critical",
        2_000_001_000,
        "Used for system critical pods that must not be moved from their current node.",
    ),
    (
        "system-cluster-critical",
        2_000_000_000,
        "Used for system critical pods that must run in the cluster, but can be moved to another node if necessary.",
    ),
];

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "priorityclass",
    short_names: &["pc"],
    namespaced: false,
    columns: &[
        Column::NAME,
        Column::integer(
            "Value",
            "value represents the integer value of this priority class. This is the actual priority that pods receive \
             when they have the name of this class in their pod spec.",
        ),
        Column::boolean(
            "Global-Default",
            "globalDefault specifies whether this PriorityClass should be considered as the default priority for pods \
             that do not have any priority class.",
        ),
        Column::AGE,
        Column::text(
            "PreemptionPolicy",
            "preemptionPolicy is the Policy for preempting pods with lower priority. One of Never, \
             PreemptLowerPriority. Defaults to PreemptLowerPriority if unset.",
        ),
    ],
    hooks: Hooks {
        default: |class| {
            default_if_null(object_mut(class), "preemptionPolicy", "PreemptLowerPriority")
        },
        admit,
        admit_delete,
        // As upstream: the generation starts at 1 and never changes.
        prepare_create: |class| {
            metadata_mut(class).insert("generation".to_owned(), 1.into());
        },
        validate,
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<PriorityClass>()
});

/// The value of the system class with this name.
fn system_priority(name: &str) -> Option<i32> {
    SYSTEM_CLASSES.iter().find(|class| class.0 == name).map(|(_, value, _)| *value)
}

fn is_default(class: &Value) -> bool {
    class["globalDefault"] == true
}

/// The class for pods that specify none. If several are marked as default, the lowest value wins.
pub(crate) fn default_class(objects: &dyn ObjectReader) -> Option<Arc<Value>> {
    objects
        .list(PRIORITY_CLASSES)
        .into_iter()
        .filter(|class| is_default(class))
        .min_by_key(|class| int(class, "/value"))
}

/// Looks up a class by name. The system classes are found even before they are stored.
pub(crate) fn get_class(objects: &dyn ObjectReader, name: &str) -> Option<Arc<Value>> {
    objects.get(PRIORITY_CLASSES, "", name).or_else(|| {
        let value = system_priority(name)?;
        let class = serde_json::json!({
            "metadata": {"name": name}, "value": value, "preemptionPolicy": "PreemptLowerPriority",
        });
        Some(Arc::new(class))
    })
}

fn admit(
    new: &mut Value,
    old: Option<&Value>,
    admission: &AdmissionContext<'_>,
) -> Result<(), Denied> {
    if !is_default(new) {
        return Ok(());
    }
    match default_class(admission.objects) {
        Some(other) if old.is_none() || Meta::new(&other).name() != Meta::new(new).name() => {
            Err(Denied(format!(
                "PriorityClass {} is already marked as default. Only one default can exist",
                Meta::new(&other).name()
            )))
        }
        _ => Ok(()),
    }
}

fn admit_delete(class: &Value) -> Result<(), Denied> {
    if system_priority(Meta::new(class).name()).is_some() {
        let message = "this is a system priority class and cannot be deleted";
        return Err(Denied(message.to_owned()));
    }
    Ok(())
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let value_path = Path::root("value");
    let policy_path = Path::root("preemptionPolicy");
    if let Some(old) = old {
        if int(new, "/value") != int(old, "/value") {
            errors.forbidden(value_path, "may not be changed in an update.");
        }
        let policy = |class: &Value| class["preemptionPolicy"].clone();
        validate_immutable(&mut errors, policy_path, &policy(new), &policy(old));
        return errors.0;
    }
    if Meta::new(new).name().starts_with(SYSTEM_PREFIX) {
        if let Err(error) = check_system_class(new) {
            let detail = format!(
                "priority class names with '{SYSTEM_PREFIX}' prefix are reserved for system use only. error: {error}"
            );
            errors.forbidden(Path::root("metadata.name"), detail);
        }
    } else if int(new, "/value") > MAX_USER_PRIORITY {
        let detail =
            format!("maximum allowed value of a user defined priority is {MAX_USER_PRIORITY}");
        errors.forbidden(value_path, detail);
    }
    match new.get("preemptionPolicy").and_then(Value::as_str) {
        Some("") => errors.required(policy_path, ""),
        policy => errors.one_of_if_set(policy_path, policy, &["PreemptLowerPriority", "Never"]),
    }
    errors.0
}

fn check_system_class(class: &Value) -> Result<(), String> {
    let name = Meta::new(class).name();
    let Some(value) = system_priority(name) else {
        return Err(format!("{name} is not a known system priority class"));
    };
    if int(class, "/value") != i64::from(value) {
        return Err(format!("value of {name} PriorityClass must be {value}"));
    }
    if is_default(class) {
        Err(format!("globalDefault of {name} PriorityClass must be false"))
    } else {
        Ok(())
    }
}

fn row(class: &Value, _: u64) -> Vec<Value> {
    vec![
        int(class, "/value").into(),
        is_default(class).into(),
        text(class, "/preemptionPolicy").into(),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{FakeObjects, check_creates, check_updates, created};

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        let class = json!({"value": 1000});
        check_creates(&KIND, &class, &[
            ("/value", json!(1_000_000_001),
             "value: Forbidden: maximum allowed value of a user defined priority is 1000000000"),
            ("/metadata", json!({"name": "system-mine"}),
             "metadata.name: Forbidden: priority class names with 'system-' prefix are reserved for system use \
              only. error: system-mine is not a known system priority class"),
            ("/metadata", json!({"name": "system-node-critical"}),
             "metadata.name: Forbidden: priority class names with 'system-' prefix are reserved for system use \
              only. error: value of system-node-critical PriorityClass must be 2000001000"),
            ("/preemptionPolicy", json!("Maybe"),
             "preemptionPolicy: Unsupported value: \"Maybe\": supported values: \"PreemptLowerPriority\", \
              \"Never\""),
        ]);
        check_updates(&KIND, &class, &[
            ("/value", json!(1), "value: Forbidden: may not be changed in an update."),
            ("/preemptionPolicy", json!("Never"), "preemptionPolicy: Invalid value: \"Never\": field is immutable"),
            ("/description", json!("x"), ""),
        ]);
    }

    #[test]
    fn second_default_and_deleting_system_classes_are_denied() {
        let default = json!({"metadata": {"name": "a"}, "value": 1, "globalDefault": true});
        let objects = FakeObjects::new(vec![(PRIORITY_CLASSES, vec![default.clone()])]);
        let mut second = json!({"metadata": {"name": "b"}, "value": 2, "globalDefault": true});
        let message = "PriorityClass a is already marked as default. Only one default can exist";
        let denied = admit(&mut second, None, &objects.admission());
        assert_eq!(denied, Err(Denied(message.to_owned())));
        let mut same = default.clone();
        assert!(admit(&mut same, Some(&default), &objects.admission()).is_ok());
        assert!(admit_delete(&default).is_ok());
        let system = json!({"metadata": {"name": "system-node-critical"}});
        assert!(admit_delete(&system).is_err());
    }

    #[test]
    fn new_class_has_generation_and_row() {
        let class = created(&KIND, &json!({"value": 7}));
        assert_eq!(class["metadata"]["generation"], 1);
        let cells = KIND.row(&class, 0);
        assert_eq!(cells[1..3], [json!(7), json!(false)]);
        assert_eq!(cells[4], "PreemptLowerPriority");
    }
}
