//! CSINode (upstream `ValidateCSINode`).

use std::collections::BTreeSet;

use k8s_openapi::api::storage::v1::{CSINode, CSINodeDriver};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::names::{validate_csi_driver_name, validate_label_key};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use kontiki_scheme::table;
use serde_json::Value;

use crate::validation::{SPEC, decode_new, decode_old};

const MAX_ID_BYTES: usize = 256;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "csinode",
    namespaced: false,
    columns: &[
        Column::NAME,
        Column::integer(
            "Drivers",
            "Drivers indicates the number of CSI drivers registered on the node",
        ),
        Column::AGE,
    ],
    unconditional_update: false,
    returns_deleted: true,
    hooks: Hooks {
        default: |node| crate::disabled::remove_from(node, &["status"]),
        validate,
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<CSINode>()
});

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(new) = decode_new::<Vec<CSINodeDriver>>(&mut errors, new, old, "/spec/drivers") else {
        return errors.0;
    };
    let old: Vec<CSINodeDriver> =
        old.and_then(|old| decode_old(old, "/spec/drivers")).unwrap_or_default();
    let list_path = SPEC.child("drivers");
    let mut names = BTreeSet::new();
    for (i, driver) in new.iter().enumerate() {
        validate_driver(&mut errors, &list_path.index(i), driver);
        if !names.insert(driver.name.as_str()) {
            let path = list_path.index(i);
            errors.duplicate(path.child("name"), driver.name.as_str());
        }
    }
    for old in old {
        for new in new.iter().filter(|new| new.name == old.name) {
            // Only `allocatable` may change.
            let without_allocatable =
                |driver: &CSINodeDriver| CSINodeDriver { allocatable: None, ..driver.clone() };
            errors.immutable(list_path, &without_allocatable(new), &without_allocatable(&old));
        }
    }
    errors.0
}

fn validate_driver(errors: &mut Errors, path: &Path<'_>, driver: &CSINodeDriver) {
    validate_csi_driver_name(errors, path.child("name"), &driver.name);
    let id_path = path.child("nodeID");
    if driver.node_id.is_empty() {
        errors.required(id_path, "");
    } else if driver.node_id.len() > MAX_ID_BYTES {
        let detail = format!("must be {MAX_ID_BYTES} characters or less");
        errors.invalid(id_path, driver.node_id.as_str(), detail);
    }
    let count = driver.allocatable.as_ref().and_then(|allocatable| allocatable.count);
    errors.nonnegative_if_set(path.child("allocatable.count"), count);
    let mut keys = BTreeSet::new();
    for key in driver.topology_keys.or_empty() {
        if key.is_empty() {
            errors.required(*path, "");
        }
        if !keys.insert(key) {
            errors.duplicate(*path, key.as_str());
        }
        validate_label_key(errors, *path, key);
    }
}

fn row(node: &Value, _: u64) -> Vec<Value> {
    vec![table::count(node, "/spec/drivers").into()]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, check_updates, created};

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        let node = json!({"spec": {"drivers": [
            {"name": "csi.example.com", "nodeID": "n1", "topologyKeys": ["example.com/zone"]},
        ]}});
        check_creates(&KIND, &node, &[
            ("/spec/drivers/0/name", json!(""), "spec.drivers[0].name: Required value"),
            ("/spec/drivers/0/nodeID", json!(""), "spec.drivers[0].nodeID: Required value"),
            ("/spec/drivers/0/nodeID", json!("n".repeat(257)),
             &format!(
                 "spec.drivers[0].nodeID: Invalid value: \"{}\": must be 256 characters or less",
                 "n".repeat(257)
             )),
            ("/spec/drivers/0/allocatable", json!({"count": -1}),
             "spec.drivers[0].allocatable.count: Invalid value: -1: must be greater than or equal to 0"),
            ("/spec/drivers/0/topologyKeys", json!(["a", "a"]), "spec.drivers[0]: Duplicate value: \"a\""),
        ]);
        check_updates(&KIND, &node, &[
            ("/spec/drivers/0/allocatable", json!({"count": 3}), ""),
            ("/spec/drivers/0/nodeID", json!("n2"),
             "spec.drivers: Invalid value: {\"name\":\"csi.example.com\",\"nodeID\":\"n2\",\
              \"topologyKeys\":[\"example.com/zone\"]}: field is immutable"),
        ]);
        assert_eq!(KIND.row(&created(&KIND, &node), 0)[1], 1);
    }
}
