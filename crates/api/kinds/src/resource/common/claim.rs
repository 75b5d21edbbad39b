//! Requests for devices, their constraints, and their configuration.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::resource::v1::{
    DeviceClaim, DeviceConstraint, DeviceRequest, DeviceSelector, DeviceToleration,
};
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::{Fields, child_mut, default_if_empty, default_if_zero, items_mut};
use kontiki_apimachinery::names;
use kontiki_cel::device_selector::check_selector;
use serde_json::Value;

use super::config;
use super::names::{check_len, validate_fully_qualified_name};
use crate::disabled;
use crate::resource::taints;

const MAX_REQUESTS: usize = 32;
const MAX_SUBREQUESTS: usize = 8;
const MAX_CONSTRAINTS: usize = 32;
pub(super) const MAX_CONFIGS: usize = 32;
const MAX_SELECTORS: usize = 32;
const MAX_EXPRESSION_BYTES: usize = 10 * 1024;
const INVALID_REFERENCE: &str = "must be the name of a request in the claim or the name of a request and a subrequest \
                               separated by '/'";

pub fn default(spec: &mut Fields) {
    let Some(devices) = child_mut(spec, "devices") else {
        return;
    };
    for request in items_mut(devices, "requests") {
        if let Some(exactly) = child_mut(request, "exactly") {
            default_count(exactly);
        }
        items_mut(request, "firstAvailable").for_each(default_count);
    }
}

fn default_count(request: &mut Fields) {
    taints::default_tolerations(request);
    default_if_empty(request, "allocationMode", "ExactCount");
    if request["allocationMode"] == "ExactCount" {
        default_if_zero(request, "count", 1);
    }
}

/// Drops the fields of disabled features.
pub fn drop_disabled(spec: &mut Fields) {
    let Some(devices) = child_mut(spec, "devices") else {
        return;
    };
    let drop = |request: &mut Fields| {
        request.remove("derivedAttributes");
        request.remove("capacity");
    };
    for request in items_mut(devices, "requests") {
        if let Some(exactly) = child_mut(request, "exactly") {
            drop(exactly);
        }
        items_mut(request, "firstAvailable").for_each(drop);
    }
    for constraint in items_mut(devices, "constraints") {
        constraint.remove("distinctAttribute");
    }
}

/// Warnings about the dropped fields of beta features, for the claim spec at a JSON pointer.
pub fn warnings(object: &Value, pointer: &str) -> Vec<String> {
    let field_paths: &[&[&str]] = &[
        &["devices", "requests", "*", "exactly", "capacity"],
        &["devices", "requests", "*", "firstAvailable", "*", "capacity"],
        &["devices", "constraints", "*", "distinctAttribute"],
    ];
    disabled::warnings(object, pointer, field_paths)
}

/// The names of a claim's requests, each with the names of its subrequests.
pub struct RequestNames<'a>(BTreeMap<&'a str, BTreeSet<&'a str>>);

impl<'a> RequestNames<'a> {
    pub fn new(claim: &'a DeviceClaim) -> Self {
        let item = |request: &'a DeviceRequest| {
            let names =
                request.first_available.or_empty().iter().map(|item| item.name.as_str()).collect();
            (request.name.as_str(), names)
        };
        Self(claim.requests.or_empty().iter().map(item).collect())
    }

    fn has(&self, reference: &str) -> bool {
        match reference.split_once('/') {
            None => self.0.contains_key(reference),
            Some((request, subrequest)) => {
                self.0.get(request).is_some_and(|names| names.contains(subrequest))
            }
        }
    }

    /// Validates a reference of the form `request` or `request/subrequest`.
    pub fn validate(&self, errors: &mut Errors, path: Path<'_>, reference: &str) {
        if reference.split('/').count() > 2 {
            errors.invalid(path, reference, INVALID_REFERENCE);
            return;
        }
        for segment in reference.split('/') {
            errors.check(path, segment, names::dns1123_label);
        }
        if !self.has(reference) {
            errors.invalid(path, reference, INVALID_REFERENCE);
        }
    }

    pub fn validate_all(&self, errors: &mut Errors, path: &Path<'_>, references: &[String]) {
        if !check_len(errors, *path, references.len(), MAX_REQUESTS) {
            return;
        }
        for (i, reference) in references.iter().enumerate() {
            self.validate(errors, path.index(i), reference);
        }
        for (i, reference) in references.iter().enumerate() {
            if references[..i].contains(reference) {
                errors.duplicate(path.index(i), reference.as_str());
            }
        }
    }
}

pub fn validate(errors: &mut Errors, path: &Path<'_>, claim: &DeviceClaim) {
    let request_names = RequestNames::new(claim);
    let requests = claim.requests.or_empty();
    let list_path = path.child("requests");
    if check_len(errors, list_path, requests.len(), MAX_REQUESTS) {
        for (i, value) in requests.iter().enumerate() {
            validate_request(errors, &list_path.index(i), value);
        }
        validate_unique_names(errors, &list_path, requests.iter().map(|item| item.name.as_str()));
    }
    let list_path = path.child("constraints");
    let constraints = claim.constraints.or_empty();
    if check_len(errors, list_path, constraints.len(), MAX_CONSTRAINTS) {
        for (i, value) in constraints.iter().enumerate() {
            validate_constraint(errors, &list_path.index(i), value, &request_names);
        }
    }
    let list_path = path.child("config");
    let configs = claim.config.or_empty();
    if check_len(errors, list_path, configs.len(), MAX_CONFIGS) {
        for (path, value) in list_path.items(configs) {
            request_names.validate_all(errors, &path.child("requests"), value.requests.or_empty());
            config::validate(errors, &path, value.opaque.as_ref(), false);
        }
    }
}

fn validate_unique_names<'a>(
    errors: &mut Errors,
    path: &Path<'_>,
    names: impl Iterator<Item = &'a str>,
) {
    let mut seen = BTreeSet::new();
    for (i, name) in names.enumerate() {
        if !seen.insert(name) {
            errors.duplicate(path.index(i), name);
        }
    }
}

fn validate_request(errors: &mut Errors, path: &Path<'_>, request: &DeviceRequest) {
    const EXACTLY_ONE: &str = "exactly one of `exactly` or `firstAvailable` is required";
    let name = request.name.as_str();
    errors.check(path.child("name"), name, names::dns1123_label);
    let subrequests = request.first_available.or_empty();
    match (&request.exactly, subrequests) {
        (None, []) => errors.required(*path, EXACTLY_ONE),
        (Some(exactly), []) => {
            let requirements = DeviceRequirements {
                class: &exactly.device_class_name,
                validate_selectors: exactly.selectors.or_empty(),
                mode: exactly.allocation_mode.or_empty(),
                count: exactly.count.unwrap_or_default(),
                tolerations: exactly.tolerations.or_empty(),
            };
            requirements.validate(errors, &path.child("exactly"));
        }
        (Some(_), _) => {
            let detail = format!("{EXACTLY_ONE}, but multiple fields are set");
            errors.invalid(*path, Value::Null, detail);
        }
        (None, subrequests) => {
            let list_path = path.child("firstAvailable");
            if !check_len(errors, list_path, subrequests.len(), MAX_SUBREQUESTS) {
                return;
            }
            for (path, item) in list_path.items(subrequests) {
                errors.check(path.child("name"), &item.name, names::dns1123_label);
                let requirements = DeviceRequirements {
                    class: &item.device_class_name,
                    validate_selectors: item.selectors.or_empty(),
                    mode: item.allocation_mode.or_empty(),
                    count: item.count.unwrap_or_default(),
                    tolerations: item.tolerations.or_empty(),
                };
                requirements.validate(errors, &path);
            }
            validate_unique_names(
                errors,
                &list_path,
                subrequests.iter().map(|item| item.name.as_str()),
            );
        }
    }
}

/// The fields that an exact request and a subrequest have in common.
struct DeviceRequirements<'a> {
    class: &'a str,
    validate_selectors: &'a [DeviceSelector],
    mode: &'a str,
    count: i64,
    tolerations: &'a [DeviceToleration],
}

impl DeviceRequirements<'_> {
    fn validate(&self, errors: &mut Errors, path: &Path<'_>) {
        let class_path = path.child("deviceClassName");
        errors.check_required(class_path, self.class, names::dns1123_subdomain);
        validate_selectors(errors, &path.child("selectors"), self.validate_selectors);
        taints::validate_tolerations(errors, path, self.tolerations);
        let count_path = path.child("count");
        match self.mode {
            "All" if self.count != 0 => {
                let detail = "must not be specified when allocationMode is 'All'";
                errors.invalid(count_path, self.count, detail);
            }
            "ExactCount" if self.count <= 0 => {
                errors.invalid(count_path, self.count, "must be greater than zero");
            }
            "All" | "ExactCount" => {}
            other => {
                let path = path.child("allocationMode");
                errors.not_supported(path, other, &["All", "ExactCount"]);
            }
        }
    }
}

pub fn validate_selectors(errors: &mut Errors, path: &Path<'_>, selectors: &[DeviceSelector]) {
    if !check_len(errors, *path, selectors.len(), MAX_SELECTORS) {
        return;
    }
    for (path, selector) in path.items(selectors) {
        match &selector.cel {
            None => errors.required(path.child("cel"), ""),
            Some(cel) if cel.expression.len() > MAX_EXPRESSION_BYTES => {
                errors.too_long(path.child("cel.expression"), MAX_EXPRESSION_BYTES);
            }
            Some(cel) => {
                if let Err(error) = check_selector(&cel.expression) {
                    let path = path.child("cel.expression");
                    errors.invalid(path, cel.expression.as_str(), error.detail());
                }
            }
        }
    }
}

fn validate_constraint(
    errors: &mut Errors,
    path: &Path<'_>,
    constraint: &DeviceConstraint,
    request_names: &RequestNames<'_>,
) {
    request_names.validate_all(errors, &path.child("requests"), constraint.requests.or_empty());
    match constraint.match_attribute.as_deref() {
        Some(name) => validate_fully_qualified_name(errors, path.child("matchAttribute"), name),
        None => errors.required(path.child("matchAttribute"), ""),
    }
}
