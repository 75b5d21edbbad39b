//! Defaults and validation of the taints of devices and the tolerations of requests.

use k8s_openapi::api::resource::v1::{Device, DeviceTaint, DeviceToleration};
use kontiki_apimachinery::devices::taints::{NO_EXECUTE, NO_SCHEDULE};
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::{Fields, default_if_empty, default_if_null, items_mut};
use kontiki_apimachinery::names;

use crate::resource::common::names::check_len;

const EFFECTS: &[&str] = &[NO_EXECUTE, NO_SCHEDULE, "None"];
const MAX_TAINTS: usize = 16;
const MAX_TOLERATIONS: usize = 16;

pub(super) fn default_tolerations(request: &mut Fields) {
    for toleration in items_mut(request, "tolerations") {
        default_if_empty(toleration, "operator", "Equal");
    }
}

/// Defaults `timeAdded`, from which `tolerationSeconds` counts.
pub(super) fn default_time_added(taint: &mut Fields, now: &str) {
    default_if_null(taint, "timeAdded", now);
}

pub(super) fn validate_device(errors: &mut Errors, path: &Path<'_>, device: &Device) {
    let list_path = path.child("taints");
    let taints = device.taints.or_empty();
    if check_len(errors, list_path, taints.len(), MAX_TAINTS) {
        for (path, taint) in list_path.items(taints) {
            validate_taint(errors, &path, taint);
        }
    }
}

pub(super) fn validate_taint(errors: &mut Errors, path: &Path<'_>, taint: &DeviceTaint) {
    names::validate_label_key(errors, path.child("key"), &taint.key);
    errors.check_if_set(path.child("value"), taint.value.or_empty(), names::label_value);
    errors.one_of(path.child("effect"), &taint.effect, EFFECTS);
}

pub(super) fn validate_tolerations(
    errors: &mut Errors,
    path: &Path<'_>,
    tolerations: &[DeviceToleration],
) {
    let list_path = path.child("tolerations");
    if !check_len(errors, list_path, tolerations.len(), MAX_TOLERATIONS) {
        return;
    }
    for (path, toleration) in list_path.items(tolerations) {
        let key = toleration.key.or_empty();
        let value = toleration.value.or_empty();
        if !key.is_empty() {
            names::validate_label_key(errors, path.child("key"), key);
        }
        match toleration.operator.or_empty() {
            "Exists" if value.is_empty() => {}
            "Exists" => {
                errors.invalid(path.child("value"), value, "must be empty for operator `Exists`")
            }
            "Equal" => errors.check(path.child("value"), value, names::label_value),
            other => errors.one_of(path.child("operator"), other, &["Equal", "Exists"]),
        }
        let effect = toleration.effect.as_deref().filter(|effect| !effect.is_empty());
        errors.one_of_if_set(path.child("effect"), effect, EFFECTS);
    }
}
