//! ControllerRevision: an immutable snapshot of a workload's template (upstream `pkg/apis/apps`).

use k8s_openapi::api::apps::v1::ControllerRevision;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::int;
use kontiki_apimachinery::meta::{Meta, group_of};
use kontiki_apimachinery::{meta, names};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::Value;

use crate::validation::validate_immutable;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "controllerrevision",
    columns: &[
        Column::NAME,
        Column::text("Controller", "The controller that owns the revision."),
        Column::text("Revision", "The revision number. Later revisions have higher numbers."),
        Column::AGE,
    ],
    row_fields: &["metadata.ownerReferences", "revision"],
    hooks: Hooks { validate, row, ..Hooks::NONE },
    ..BuiltIn::new::<ControllerRevision>()
});

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let data = |object: &Value| object.get("data").cloned().unwrap_or_default();
    if old.is_some() {
        // Upstream also runs the create validation on an update.
        errors.0.extend(meta::validate(new, true, names::name_is_dns_subdomain));
    }
    match &new["data"] {
        _ if old.is_some() => {}
        Value::Object(_) => {}
        Value::Null => errors.required(Path::root("data"), "data is mandatory"),
        _ => errors.required(Path::root("data"), "data must be a valid JSON object"),
    }
    errors.nonnegative(Path::root("revision"), int(new, "/revision"));
    if let Some(old) = old {
        validate_immutable(&mut errors, Path::root("data"), &data(new), &data(old));
    }
    errors.0
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let owners = Meta::new(object).owners();
    let controller = owners.iter().find(|owner| owner["controller"] == true).map_or(
        "<none>".to_owned(),
        |owner| {
            let text = |field: &str| owner[field].as_str().unwrap_or_default();
            let group = group_of(text("apiVersion"));
            let kind = kontiki_base::status::qualified(group, text("kind"));
            format!("{}/{}", kind.to_lowercase(), text("name"))
        },
    );
    vec![controller.into(), int(object, "/revision").into()]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::texts;

    fn revision() -> Value {
        json!({
            "metadata": {"name": "web-1", "namespace": "default", "ownerReferences": [
                {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "web", "uid": "u",
                 "controller": true},
            ]},
            "revision": 1,
            "data": {"spec": {}},
        })
    }

    #[test]
    fn data_is_required_and_immutable() {
        let errors_for =
            |new: &Value, old: Option<&Value>| -> Vec<String> { texts(&validate(new, old)) };
        assert_eq!(errors_for(&revision(), None), [""; 0]);
        assert_eq!(
            errors_for(&json!({"revision": -1}), None),
            [
                "data: Required value: data is mandatory",
                "revision: Invalid value: -1: must be greater than or equal to 0",
            ]
        );
        assert_eq!(
            errors_for(&json!({"data": []}), None),
            ["data: Required value: data must be a valid JSON object"]
        );
        let mut new = revision();
        new["revision"] = json!(2);
        assert_eq!(errors_for(&new, Some(&revision())), [""; 0]);
        new["data"] = json!({"spec": {"a": 1}});
        assert_eq!(
            errors_for(&new, Some(&revision())),
            ["data: Invalid value: {\"spec\":{\"a\":1}}: field is immutable"]
        );
    }

    #[test]
    fn rows_name_the_controller() {
        assert_eq!(KIND.row(&revision(), 0)[1..3], [json!("statefulset.apps/web"), json!(1)]);
        assert_eq!(KIND.row(&json!({}), 0)[1], "<none>");
    }
}
