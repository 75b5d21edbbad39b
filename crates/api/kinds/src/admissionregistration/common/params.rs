//! The parameters of admission policies: a policy's `paramKind`, and a binding's `paramRef`.

use k8s_openapi::api::admissionregistration::v1::{ParamKind, ParamRef};
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::{decode, text};
use kontiki_apimachinery::{label_selector, names};
use serde_json::Value;

pub fn validate_param_kind(errors: &mut Errors, path: &Path<'_>, param: &ParamKind) {
    let version_path = path.child("apiVersion");
    let api_version = param.api_version.or_empty();
    let parts: Vec<&str> = api_version.split('/').collect();
    match parts.as_slice() {
        [""] => errors.required(version_path, ""),
        ["", ""] => errors.invalid(version_path, api_version, "version must be specified"),
        [version] => validate_group_version(errors, version_path, api_version, "", version),
        [group, version] => {
            validate_group_version(errors, version_path, api_version, group, version)
        }
        _ => {
            let detail = format!("unexpected GroupVersion string: {api_version}");
            errors.invalid(version_path, api_version, detail);
        }
    }
    let kind = param.kind.or_empty();
    let messages = names::dns1035_label(&kind.to_lowercase());
    if kind.is_empty() {
        errors.required(path.child("kind"), "");
    } else if !messages.is_empty() {
        let detail =
            format!("may have mixed case, but should otherwise match: {}", messages.join(","));
        errors.invalid(path.child("kind"), kind, detail);
    }
}

fn validate_group_version(
    errors: &mut Errors,
    path: Path<'_>,
    api_version: &str,
    group: &str,
    version: &str,
) {
    let messages = names::dns1123_subdomain(group);
    if !group.is_empty() && !messages.is_empty() {
        errors.invalid(path, group, messages.join(","));
    }
    let messages = names::dns1035_label(version);
    if version.is_empty() {
        errors.invalid(path, api_version, "version must be specified");
    } else if !messages.is_empty() {
        errors.invalid(path, version, messages.join(","));
    }
}

pub fn validate_param_ref(errors: &mut Errors, path: &Path<'_>, param: &ParamRef) {
    const EXCLUSIVE: &str = "name and selector are mutually exclusive";
    let name = param.name.or_empty();
    let has_name = !name.is_empty();
    let has_selector = param.selector.is_some();
    errors.invalid_each(path.child("name"), name, names::path_segment(name, false));
    if has_name && has_selector {
        errors.forbidden(path.child("name"), EXCLUSIVE);
    }
    label_selector::validate(errors, &path.child("selector"), param.selector.as_ref());
    if has_name && has_selector {
        errors.forbidden(path.child("selector"), EXCLUSIVE);
    }
    if !has_name && !has_selector {
        errors.required(*path, "one of name or selector must be specified");
    }
    let path = path.child("parameterNotFoundAction");
    let supported = &["Deny", "Allow"];
    errors.one_of(path, param.parameter_not_found_action.or_empty(), supported);
}

/// The table cell for a policy's `paramKind`.
pub fn kind_cell(policy: &Value) -> Value {
    match &policy["spec"]["paramKind"] {
        Value::Null => "<unset>".into(),
        param => format!("{}/{}", text(param, "/apiVersion"), text(param, "/kind")).into(),
    }
}

/// The cells of a binding: its policy and its `paramRef`. `None` if `paramRef` does not decode.
pub fn binding_row(binding: &Value) -> Option<Vec<Value>> {
    let param = decode::<Option<ParamRef>>(binding.pointer("/spec/paramRef")).ok()?;
    let shown = param.map_or_else(
        || "<unset>".to_owned(),
        |param| match (param.namespace.or_empty(), param.name.or_empty()) {
            (_, "") => match param.selector {
                Some(selector) => label_selector::format(Some(&selector)),
                None => "<unset>".to_owned(),
            },
            // It is unknown here whether the parameter is namespaced.
            ("", name) => format!("*/{name}"),
            (namespace, name) => format!("{namespace}/{name}"),
        },
    );
    Some(vec![text(binding, "/spec/policyName").into(), shown.into()])
}
