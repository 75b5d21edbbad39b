//! CSIStorageCapacity (upstream `ValidateCSIStorageCapacity`).

use k8s_openapi::api::storage::v1::CSIStorageCapacity;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::lenient::fields;
use kontiki_apimachinery::json::{list, text};
use kontiki_apimachinery::pod::resources::parse;
use kontiki_apimachinery::{label_selector, names};
use kontiki_scheme::kind::{BuiltIn, Hooks, Kind};
use serde_json::Value;

use crate::deprecated_labels;
use crate::rbac::role;
use crate::validation::{decode_new, validate_immutable};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "csistoragecapacity",
    columns: role::COLUMNS,
    unconditional_update: false,
    hooks: Hooks { validate, warnings, row: role::row, ..Hooks::NONE },
    ..BuiltIn::new::<CSIStorageCapacity>()
});

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(capacity) = decode_new::<CSIStorageCapacity>(&mut errors, new, old, "") else {
        return errors.0;
    };
    label_selector::validate(
        &mut errors,
        &Path::root("nodeTopology"),
        capacity.node_topology.as_ref(),
    );
    let class = capacity.storage_class_name.as_str();
    errors.check(Path::root("storageClassName"), class, names::dns1123_subdomain);
    if let Some(amount) = capacity.capacity.as_ref().and_then(parse)
        && amount.sign() < 0
    {
        let detail = "must be greater than or equal to 0";
        errors.invalid(Path::root("capacity"), amount.to_string(), detail);
    }
    if let Some(old) = old {
        for field in ["nodeTopology", "storageClassName"] {
            validate_immutable(&mut errors, Path::root(field), &new[field], &old[field]);
        }
    }
    errors.0
}

fn warnings(new: &Value, _: Option<&Value>) -> Vec<String> {
    let expressions = list(new, "/nodeTopology/matchExpressions").iter().enumerate().filter_map(
        |(i, expression)| {
            let path = format!("nodeTopology.matchExpressions[{i}].key");
            deprecated_labels::warning(&path, text(expression, "/key"))
        },
    );
    let labels = fields(&new["nodeTopology"]["matchLabels"]).filter_map(|(key, _)| {
        deprecated_labels::warning(&format!("nodeTopology.matchLabels.{key}"), key)
    });
    expressions.chain(labels).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, check_updates, created};

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        let capacity = json!({
            "storageClassName": "fast", "capacity": "10Gi",
            "nodeTopology": {"matchLabels": {"beta.kubernetes.io/os": "linux"}},
        });
        check_creates(&KIND, &capacity, &[
            ("/capacity", json!("-1"), "capacity: Invalid value: \"-1\": must be greater than or equal to 0"),
            ("/nodeTopology/matchExpressions", json!([{"key": "a", "operator": "In"}]),
             "nodeTopology.matchExpressions[0].values: Required value: must be specified when `operator` is \
              'In' or 'NotIn'"),
        ]);
        check_updates(&KIND, &capacity, &[
            ("/capacity", json!("1Gi"), ""),
            ("/storageClassName", json!("slow"), "storageClassName: Invalid value: \"slow\": field is immutable"),
            ("/nodeTopology", json!({}), "nodeTopology: Invalid value: {}: field is immutable"),
        ]);
        let capacity = created(&KIND, &capacity);
        assert_eq!(
            warnings(&capacity, None),
            [
                "nodeTopology.matchLabels.beta.kubernetes.io/os: deprecated since v1.14; use \"kubernetes.io/os\" \
                 instead"
            ]
        );
    }
}
