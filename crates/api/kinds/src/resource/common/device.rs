//! A device of a slice: its name, attributes and capacities.

use k8s_openapi::api::resource::v1::{Device, DeviceAttribute};
use kontiki_apimachinery::field_path::{Errors, Path, to_value};
use kontiki_apimachinery::json::{Fields, child_mut};
use kontiki_apimachinery::names;

use super::names::{is_semver, validate_qualified_name};

const MAX_PROPERTIES: usize = 32;
/// The longest attribute name: a domain, a slash and an identifier.
const MAX_KEY_BYTES: usize = 63 + 1 + 32;
const MAX_VALUE_BYTES: usize = 64;

/// Drops the fields of disabled features.
pub fn drop_disabled(device: &mut Fields) {
    for field in [
        "nodeAllocatableResources",
        "consumesCounters",
        "nodeName",
        "nodeSelector",
        "allNodes",
        "allowMultipleAllocations",
        "bindsToNode",
        "bindingConditions",
        "bindingFailureConditions",
    ] {
        device.remove(field);
    }
    let attributes = child_mut(device, "attributes").into_iter().flatten();
    for attribute in attributes.filter_map(|(_, attribute)| attribute.as_object_mut()) {
        attribute
            .retain(|kind, _| !matches!(kind.as_str(), "bools" | "ints" | "strings" | "versions"));
    }
    let capacities = child_mut(device, "capacity").into_iter();
    for (_, capacity) in capacities.flatten() {
        if let Some(capacity) = capacity.as_object_mut() {
            capacity.remove("requestPolicy");
        }
    }
}

pub fn validate(errors: &mut Errors, path: &Path<'_>, device: &Device) {
    let name = device.name.as_str();
    errors.check(path.child("name"), name, names::dns1123_label);
    let attributes = device.attributes.iter().flatten();
    let capacity = device.capacity.iter().flatten();
    let property_count = attributes.clone().count() + capacity.clone().count();
    if property_count > MAX_PROPERTIES {
        let detail = format!(
            "the total number of attributes and capacities must not exceed {MAX_PROPERTIES}"
        );
        errors.invalid(*path, property_count, detail);
    }
    crate::resource::taints::validate_device(errors, path, device);
    let map = path.child("attributes");
    for (key, value) in attributes {
        let short = shortened(key);
        let path = map.key(&short);
        validate_qualified_name(errors, path, key);
        validate_attribute(errors, &path, value);
    }
    let map = path.child("capacity");
    for (key, _) in capacity {
        validate_qualified_name(errors, map.key(&shortened(key)), key);
    }
}

/// Elides the middle of a key that is too long to show in a field path.
fn shortened(key: &str) -> String {
    if key.len() <= MAX_KEY_BYTES {
        return key.to_owned();
    }
    let rest = MAX_KEY_BYTES - 3;
    let mut head = rest.div_ceil(2);
    let mut tail = key.len() - rest / 2;
    while !key.is_char_boundary(head) {
        head -= 1;
    }
    while !key.is_char_boundary(tail) {
        tail += 1;
    }
    format!("{}...{}", &key[..head], &key[tail..])
}

fn validate_attribute(errors: &mut Errors, path: &Path<'_>, attribute: &DeviceAttribute) {
    if attribute.string.as_ref().is_some_and(|text| text.len() > MAX_VALUE_BYTES) {
        errors.too_long(path.child("string"), MAX_VALUE_BYTES);
    }
    if let Some(version) = attribute.version.as_deref() {
        let path = path.child("version");
        if !is_semver(version) {
            let detail = "must be a string compatible with semver.org spec 2.0.0";
            errors.invalid(path, version, detail);
        }
        if version.len() > MAX_VALUE_BYTES {
            errors.too_long(path, MAX_VALUE_BYTES);
        }
    }
    let specified = [
        attribute.bool.is_some(),
        attribute.int.is_some(),
        attribute.string.is_some(),
        attribute.version.is_some(),
    ];
    const EXACTLY_ONE: &str = "exactly one value must be specified";
    match specified.iter().filter(|specified| **specified).count() {
        0 => errors.invalid(*path, "", EXACTLY_ONE),
        1 => {}
        _ => errors.invalid(*path, to_value(attribute), EXACTLY_ONE),
    }
}
