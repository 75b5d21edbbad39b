//! StorageClass (upstream `ValidateStorageClass`), and the validation that it shares with
//! VolumeAttributesClass.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::TopologySelectorTerm;
use k8s_openapi::api::storage::v1::StorageClass;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::{default_if_null, list, object_mut, semantic_eq, text};
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::names;
use kontiki_apimachinery::names::validate_label_key;
use kontiki_base::resources::STORAGE_CLASSES;
use kontiki_scheme::admission::ObjectReader;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use kontiki_scheme::table;
use serde_json::Value;

use crate::deprecated_labels;
use crate::validation::{decode_new, validate_immutable};

const MAX_PARAMETERS: usize = 512;
const MAX_PARAMETERS_BYTES: usize = 256 << 10;
const DEFAULT_ANNOTATIONS: [&str; 2] = [
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
];

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "storageclass",
    short_names: &["sc"],
    namespaced: false,
    columns: &[
        Column { cell: Some(|class, _| name_cell(class, &DEFAULT_ANNOTATIONS)), ..Column::NAME },
        Column::text("Provisioner", "provisioner indicates the type of the provisioner."),
        Column::text(
            "ReclaimPolicy",
            "reclaimPolicy controls the reclaimPolicy for dynamically provisioned PersistentVolumes of this storage \
             class. Defaults to Delete.",
        ),
        Column::text(
            "VolumeBindingMode",
            "volumeBindingMode indicates how PersistentVolumeClaims should be provisioned and bound.",
        ),
        Column::text(
            "AllowVolumeExpansion",
            "allowVolumeExpansion shows whether the storage class allow volume expand.",
        ),
        Column::AGE,
    ],
    returns_deleted: true,
    hooks: Hooks { default, validate, warnings, row, ..Hooks::NONE },
    ..BuiltIn::new::<StorageClass>()
});

/// The class for claims that specify none.
pub(crate) fn default_class(objects: &dyn ObjectReader) -> Option<Arc<Value>> {
    default_among(objects.list(STORAGE_CLASSES).into_iter())
}

/// The default among these classes. Of several defaults the newest wins, then the first by name.
pub fn default_among(classes: impl Iterator<Item = Arc<Value>>) -> Option<Arc<Value>> {
    let is_default = |class: &Arc<Value>| {
        Meta::new(class)
            .annotations()
            .any(|(key, value)| DEFAULT_ANNOTATIONS.contains(&key) && value == "true")
    };
    let newest_first = |class: &Arc<Value>| {
        let meta = Meta::new(class);
        let created = kontiki_apimachinery::time::parse(meta.creation_timestamp());
        (Reverse(created), meta.name().to_owned())
    };
    classes.filter(is_default).min_by_key(newest_first)
}

fn default(class: &mut Value) {
    let fields = object_mut(class);
    default_if_null(fields, "reclaimPolicy", "Delete");
    default_if_null(fields, "volumeBindingMode", "Immediate");
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(class) = decode_new::<StorageClass>(&mut errors, new, old, "") else {
        return errors.0;
    };
    validate_driver_name(&mut errors, Path::root("provisioner"), &class.provisioner);
    validate_parameters(&mut errors, class.parameters.as_ref(), true);
    let policy = class.reclaim_policy.or_empty();
    if !policy.is_empty() {
        let path = Path::root("reclaimPolicy");
        errors.one_of_if_set(path, Some(policy), &["Delete", "Retain"]);
    }
    errors.one_of_if_set(
        Path::root("volumeBindingMode"),
        class.volume_binding_mode.as_deref(),
        &["Immediate", "WaitForFirstConsumer"],
    );
    validate_topologies(&mut errors, class.allowed_topologies.or_empty());
    if let Some(old) = old {
        for field in ["parameters", "provisioner", "reclaimPolicy"] {
            forbid_change(&mut errors, field, new, old);
        }
        validate_immutable(
            &mut errors,
            Path::root("volumeBindingMode"),
            &new["volumeBindingMode"],
            &old["volumeBindingMode"],
        );
    }
    errors.0
}

pub(crate) fn forbid_change(errors: &mut Errors, field: &str, new: &Value, old: &Value) {
    if !semantic_eq(&new[field], &old[field]) {
        let detail = format!("updates to {field} are forbidden.");
        errors.forbidden(Path::root(field), detail);
    }
}

pub(crate) fn validate_driver_name(errors: &mut Errors, path: Path<'_>, name: &str) {
    if name.is_empty() {
        errors.required(path, "");
        return;
    }
    let name = name.to_lowercase();
    errors.check(path, &name, names::qualified_name);
}

pub(crate) fn validate_parameters(
    errors: &mut Errors,
    parameters: Option<&BTreeMap<String, String>>,
    may_be_empty: bool,
) {
    let path = Path::root("parameters");
    let empty = BTreeMap::new();
    let parameters = parameters.unwrap_or(&empty);
    if parameters.len() > MAX_PARAMETERS {
        return errors.too_long(path, MAX_PARAMETERS);
    }
    if parameters.contains_key("") {
        errors.invalid(path, "", "field can not be empty.");
    }
    let size = |(key, value): (&String, &String)| key.len() + value.len();
    if parameters.iter().map(size).sum::<usize>() > MAX_PARAMETERS_BYTES {
        errors.too_long(path, MAX_PARAMETERS_BYTES);
    }
    if parameters.is_empty() && !may_be_empty {
        errors.required(path, "must contain at least one key/value pair");
    }
}

fn validate_topologies(errors: &mut Errors, topologies: &[TopologySelectorTerm]) {
    let list_path = Path::root("allowedTopologies");
    // As upstream, a term without requirements counts as a duplicate.
    let mut seen = BTreeSet::from([BTreeMap::new()]);
    for (path, term) in list_path.items(topologies) {
        let expressions_path = path.child("matchLabelExpressions");
        let mut term_values: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for (path, requirement) in expressions_path.items(term.match_label_expressions.or_empty()) {
            let values_path = path.child("values");
            if requirement.values.is_empty() {
                errors.required(values_path, "");
            }
            let mut values = BTreeSet::new();
            for (i, value) in requirement.values.iter().enumerate() {
                if !values.insert(value.as_str()) {
                    errors.duplicate(values_path.index(i), value.as_str());
                }
            }
            validate_label_key(errors, path.child("key"), &requirement.key);
            if term_values.insert(&requirement.key, values).is_some() {
                errors.duplicate(path.child("key"), requirement.key.as_str());
            }
        }
        if !seen.insert(term_values) {
            errors.duplicate(expressions_path, "");
        }
    }
}

fn warnings(new: &Value, _: Option<&Value>) -> Vec<String> {
    list(new, "/allowedTopologies")
        .iter()
        .enumerate()
        .flat_map(|(i, term)| {
            list(term, "/matchLabelExpressions").iter().enumerate().filter_map(
                move |(j, expression)| {
                    let path = format!("allowedTopologies[{i}].matchLabelExpressions[{j}].key");
                    deprecated_labels::warning(&path, text(expression, "/key"))
                },
            )
        })
        .collect()
}

/// The name cell of a class, marked `(default)` if one of `annotations` is `true`.
pub(crate) fn name_cell(class: &Value, annotations: &[&str]) -> Value {
    let meta = Meta::new(class);
    let is_default = |key: &&str| meta.annotation(key) == Some("true");
    if annotations.iter().any(is_default) {
        format!("{} (default)", meta.name()).into()
    } else {
        meta.name().into()
    }
}

fn row(class: &Value, _: u64) -> Vec<Value> {
    let expands = class["allowVolumeExpansion"].as_bool().unwrap_or_default();
    vec![
        text(class, "/provisioner").into(),
        table::text(class, "/reclaimPolicy", "Delete"),
        table::text(class, "/volumeBindingMode", "Immediate"),
        expands.into(),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, check_updates, created};

    #[test]
    fn newest_default_class_wins() {
        let class = |name: &str, created: &str, default: &str| {
            json!({"metadata": {"name": name, "creationTimestamp": created,
                "annotations": {DEFAULT_ANNOTATIONS[0]: default}}})
        };
        let input = crate::testing::FakeObjects::new(vec![(
            STORAGE_CLASSES,
            vec![
                class("old", "2026-01-01T00:00:00Z", "true"),
                class("z", "2026-02-01T00:00:00Z", "true"),
                class("b", "2026-02-01T00:00:00Z", "true"),
                class("a", "2026-03-01T00:00:00Z", "false"),
            ],
        )]);
        let default = default_class(&input).unwrap();
        assert_eq!(default["metadata"]["name"], "b");
        for (claim, expected) in [
            (json!({"spec": {}}), json!("b")),
            (json!({"spec": {"storageClassName": ""}}), json!("")),
            (
                json!({"metadata": {"annotations": {"volume.beta.kubernetes.io/storage-class": "x"}}, "spec": {}}),
                Value::Null,
            ),
        ] {
            let mut claim = claim;
            let kind = &crate::core::persistent_volume_claim::KIND;
            kind.admit(&mut claim, None, &input.admission()).unwrap();
            assert_eq!(claim["spec"]["storageClassName"], expected);
        }
    }

    fn class() -> Value {
        json!({"provisioner": "csi.example.com", "parameters": {"type": "ssd"}})
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        let term = |key: &str, values: Value| json!([{"matchLabelExpressions": [{"key": key, "values": values}]}]);
        check_creates(&KIND, &class(), &[
            ("/provisioner", json!(""), "provisioner: Required value"),
            ("/provisioner", json!("a/b/c"),
             "provisioner: Invalid value: \"a/b/c\": a valid label key must consist of alphanumeric \
              characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. \
              'MyName',  or 'my.name',  or '123-abc', regex used for validation is \
              '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]') with an optional DNS subdomain prefix and '/' (e.g. \
              'example.com/MyName')"),
            ("/parameters", json!({"": "x"}), "parameters: Invalid value: \"\": field can not be empty."),
            ("/parameters", json!({"x": "y".repeat(MAX_PARAMETERS_BYTES)}),
             "parameters: Too long: may not be more than 262144 bytes"),
            ("/reclaimPolicy", json!("Recycle"),
             "reclaimPolicy: Unsupported value: \"Recycle\": supported values: \"Delete\", \"Retain\""),
            ("/volumeBindingMode", json!("Later"),
             "volumeBindingMode: Unsupported value: \"Later\": supported values: \"Immediate\", \
              \"WaitForFirstConsumer\""),
            ("/allowedTopologies", term("zone", json!([])),
             "allowedTopologies[0].matchLabelExpressions[0].values: Required value"),
            ("/allowedTopologies", term("zone", json!(["a", "a"])),
             "allowedTopologies[0].matchLabelExpressions[0].values[1]: Duplicate value: \"a\""),
            ("/allowedTopologies", json!([{}]), "allowedTopologies[0].matchLabelExpressions: Duplicate value: \"\""),
        ]);
        check_updates(&KIND, &class(), &[
            ("/parameters/type", json!("hdd"), "parameters: Forbidden: updates to parameters are forbidden."),
            ("/provisioner", json!("other"), "provisioner: Forbidden: updates to provisioner are forbidden."),
            ("/reclaimPolicy", json!("Retain"), "reclaimPolicy: Forbidden: updates to reclaimPolicy are forbidden."),
            ("/volumeBindingMode", json!("WaitForFirstConsumer"),
             "volumeBindingMode: Invalid value: \"WaitForFirstConsumer\": field is immutable"),
            ("/allowVolumeExpansion", json!(true), ""),
        ]);
    }

    #[test]
    fn row_and_warnings_match_upstream() {
        let mut class = created(&KIND, &class());
        class["metadata"]["annotations"] = json!({DEFAULT_ANNOTATIONS[0]: "true"});
        assert_eq!(
            KIND.row(&class, 0)[..5],
            [
                json!("x (default)"),
                json!("csi.example.com"),
                json!("Delete"),
                json!("Immediate"),
                json!(false)
            ]
        );
        class["allowedTopologies"] = json!([{"matchLabelExpressions": [
            {"key": "failure-domain.beta.kubernetes.io/zone", "values": ["a"]},
        ]}]);
        assert_eq!(
            warnings(&class, None),
            ["allowedTopologies[0].matchLabelExpressions[0].key: deprecated since v1.17; use \
                 \"topology.kubernetes.io/zone\" instead"]
        );
    }
}
