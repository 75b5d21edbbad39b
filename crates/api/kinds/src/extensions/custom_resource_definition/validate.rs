//! Validates a definition on create and on update (upstream's `apis/apiextensions/validation`).

use std::collections::BTreeSet;

use kontiki_apimachinery::field_error::{FieldError, MAX_ERRORS};
use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_apimachinery::meta::Meta;
use kontiki_scheme::custom::naming::{APPROVAL_ANNOTATION, Approval, approval, is_protected};
use serde_json::Value;

use super::{conversion, is_established, names, versions, versions_of};

const IMMUTABLE: &str = "field is immutable";
const APPROVAL_PAGE: &str = "https://github.com/kubernetes/enhancements/pull/1111";

pub(super) fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if old.is_none() {
        errors.extend(names::validate_object_name(new));
    }
    // An unchanged spec is not validated, so that finalizers can be removed even if the rules have
    // become stricter.
    if old.is_none_or(|old| old["spec"] != new["spec"]) {
        errors.extend(validate_spec(new, old));
    }
    if let Some(old) = old {
        errors.extend(validate_immutable_fields(new, old));
        errors.extend(conversion::validate_ca_bundle(new, old));
    }
    errors.extend(validate_approval(new, old));
    errors.extend(validate_status(new));
    errors
}

fn validate_spec(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let spec = &new["spec"];
    let mut errors: Vec<FieldError> = names::validate_group(spec).into_iter().collect();
    match text(&spec["scope"]) {
        "" => errors.push(FieldError::required("spec.scope", "")),
        "Cluster" | "Namespaced" => {}
        scope => {
            let supported = ["Cluster", "Namespaced"];
            errors.push(FieldError::not_supported("spec.scope", scope, &supported));
        }
    }
    let did_preserve = old.is_some_and(|old| old["spec"]["preserveUnknownFields"] == true);
    if spec["preserveUnknownFields"] == true && !did_preserve {
        let detail = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        let path = "spec.preserveUnknownFields";
        errors.push(FieldError::invalid(path, true, detail));
    }
    errors.extend(versions::validate(new, old));
    errors.extend(names::validate_spec_names(&spec["names"]));
    errors.extend(conversion::validate(spec));
    errors
}

fn validate_immutable_fields(new: &Value, old: &Value) -> Vec<FieldError> {
    let is_established = is_established(old);
    // The group and plural form the storage key and never change. Scope and kind are fixed once
    // objects can exist.
    let fields = [
        ("/spec/scope", is_established),
        ("/spec/names/kind", is_established),
        ("/spec/group", true),
        ("/spec/names/plural", true),
    ];
    let changed = fields.iter().filter(|(pointer, is_immutable)| {
        *is_immutable && new.pointer(pointer) != old.pointer(pointer)
    });
    let error = |(pointer, _): &(&str, bool)| {
        let path = pointer.trim_start_matches('/').replace('/', ".");
        FieldError::invalid(path, new.pointer(pointer), IMMUTABLE)
    };
    changed.map(error).collect()
}

pub(super) fn validate_status(new: &Value) -> Vec<FieldError> {
    let status = &new["status"];
    let mut errors = names::validate_format("status.acceptedNames", &status["acceptedNames"]);
    let supported: BTreeSet<&str> =
        versions_of(new).iter().map(|version| text(&version["name"])).collect();
    let stored_versions = &status["storedVersions"];
    let stored: Vec<&str> = items(stored_versions).iter().filter_map(Value::as_str).collect();
    if stored.is_empty() {
        let detail = "must have at least one stored version";
        errors.push(FieldError::invalid("status.storedVersions", stored_versions, detail));
        return errors;
    }
    let storage_versions = versions_of(new).iter().filter(|version| version["storage"] == true);
    for version in storage_versions.take(MAX_ERRORS) {
        let name = text(&version["name"]);
        if !stored.contains(&name) {
            let detail = format!("must have the storage version {name}");
            errors.push(FieldError::invalid("status.storedVersions", stored_versions, detail));
        }
    }
    for (idx, name) in stored.into_iter().enumerate() {
        if !supported.contains(name) && errors.len() < MAX_ERRORS {
            let path = format!("status.storedVersions[{idx}]");
            let detail = format!(
                "missing from spec.versions; {name} was previously a storage version, and must remain in \
                 spec.versions until a storage migration ensures no data remains persisted in {name} and removes \
                 {name} from status.storedVersions"
            );
            errors.push(FieldError::invalid(path, name, detail));
        }
    }
    errors
}

/// A definition in a protected Kubernetes group needs the API approval annotation.
fn validate_approval(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let group = text(&new["spec"]["group"]);
    let annotation =
        |object: &Value| Meta::new(object).annotation(APPROVAL_ANNOTATION).map(str::to_owned);
    if !is_protected(group) || old.is_some_and(|old| annotation(old) == annotation(new)) {
        return Vec::new();
    }
    let path = format!("metadata.annotations[{APPROVAL_ANNOTATION}]");
    match approval(new) {
        Approval::Approved(_) | Approval::Bypassed(_) => Vec::new(),
        Approval::Missing => {
            let detail = format!(
                "protected groups must have approval annotation {APPROVAL_ANNOTATION:?}, see {APPROVAL_PAGE}"
            );
            vec![FieldError::required(path, detail)]
        }
        Approval::Invalid(value) => {
            let detail = format!(
                "protected groups must have approval annotation {APPROVAL_ANNOTATION:?} with either a URL or a reason starting with \"unapproved\", see {APPROVAL_PAGE}"
            );
            vec![FieldError::invalid(path, value, detail)]
        }
    }
}
