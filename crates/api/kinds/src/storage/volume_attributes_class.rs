//! VolumeAttributesClass (upstream `ValidateVolumeAttributesClass`).

use k8s_openapi::api::storage::v1::VolumeAttributesClass;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::text;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::Value;

use super::storage_class::{forbid_change, name_cell, validate_driver_name, validate_parameters};
use crate::validation::decode_new;

const DEFAULT_ANNOTATION: &str = "volumeattributesclass.alpha.kubernetes.io/is-default-class";

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "volumeattributesclass",
    short_names: &["vac"],
    namespaced: false,
    columns: &[
        Column { cell: Some(|class, _| name_cell(class, &[DEFAULT_ANNOTATION])), ..Column::NAME },
        Column::text("DriverName", "Name of the CSI driver This field is immutable."),
        Column::AGE,
    ],
    returns_deleted: true,
    hooks: Hooks { validate, row, ..Hooks::NONE },
    ..BuiltIn::new::<VolumeAttributesClass>()
});

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(class) = decode_new::<VolumeAttributesClass>(&mut errors, new, old, "") else {
        return errors.0;
    };
    if let Some(old) = old {
        for field in ["driverName", "parameters"] {
            forbid_change(&mut errors, field, new, old);
        }
    }
    validate_driver_name(&mut errors, Path::root("driverName"), &class.driver_name);
    validate_parameters(&mut errors, class.parameters.as_ref(), false);
    errors.0
}

fn row(class: &Value, _: u64) -> Vec<Value> {
    vec![text(class, "/driverName").into()]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, check_updates, created};

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        let class = json!({"driverName": "csi.example.com", "parameters": {"iops": "3000"}});
        check_creates(&KIND, &class, &[
            ("/driverName", json!(""), "driverName: Required value"),
            ("/parameters", Value::Null, "parameters: Required value: must contain at least one key/value pair"),
        ]);
        check_updates(&KIND, &class, &[
            ("/driverName", json!("other"), "driverName: Forbidden: updates to driverName are forbidden."),
            ("/parameters/iops", json!("1"), "parameters: Forbidden: updates to parameters are forbidden."),
        ]);
        assert_eq!(
            KIND.row(&created(&KIND, &class), 0)[..2],
            ["x", "csi.example.com"]
        );
    }
}
