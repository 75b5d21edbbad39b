//! Opaque configuration for drivers.

use k8s_openapi::api::resource::v1::OpaqueDeviceConfiguration;
use kontiki_apimachinery::field_path::{Errors, Path, to_value};
use kontiki_apimachinery::names::validate_csi_driver_name;
use serde_json::Value;

const MAX_PARAMETERS_BYTES: usize = 10 * 1024;

/// Validates a device configuration, which must be `opaque`. One that is already stored may exceed
/// the size limit.
pub fn validate(
    errors: &mut Errors,
    path: &Path<'_>,
    opaque: Option<&OpaqueDeviceConfiguration>,
    is_stored: bool,
) {
    let path = path.child("opaque");
    let Some(opaque) = opaque else {
        errors.required(path, "");
        return;
    };
    validate_csi_driver_name(errors, path.child("driver"), &opaque.driver);
    let max = (!is_stored).then_some(MAX_PARAMETERS_BYTES);
    validate_json_object(errors, path.child("parameters"), &to_value(&opaque.parameters), max);
}

/// Validates an opaque JSON object.
pub fn validate_json_object(
    errors: &mut Errors,
    path: Path<'_>,
    value: &Value,
    max_bytes: Option<usize>,
) {
    let too_long = |max: &usize| value.to_string().len() > *max;
    if value.is_null() {
        errors.required(path, "");
    } else if let Some(max) = max_bytes.filter(too_long) {
        errors.too_long(path, max);
    } else if !value.is_object() {
        errors.invalid(path, "<value omitted>", "must be a valid JSON object");
    }
}
