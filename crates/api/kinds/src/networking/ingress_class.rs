//! IngressClass (upstream `ValidateIngressClass`).

use k8s_openapi::api::networking::v1::{IngressClass, IngressClassParametersReference};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::{child_mut, decode, default_if_null, object_mut, text};
use kontiki_apimachinery::names;
use kontiki_apimachinery::names::{validate_domain_prefixed_path, validate_required_segment};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::Value;

use crate::validation::{SPEC, decode_new, invalid_row};

const MAX_CONTROLLER_BYTES: usize = 250;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "ingressclass",
    namespaced: false,
    columns: &[
        Column::NAME,
        Column::text("Controller", "Controller that is responsible for handling this class"),
        Column::text("Parameters", "A reference to a resource with additional parameters"),
        Column::AGE,
    ],
    has_generation: true,
    hooks: Hooks { default, validate, row, ..Hooks::NONE },
    ..BuiltIn::new::<IngressClass>()
});

fn default(class: &mut Value) {
    let spec = child_mut(object_mut(class), "spec");
    if let Some(parameters) = spec.and_then(|spec| child_mut(spec, "parameters")) {
        default_if_null(parameters, "scope", "Cluster");
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let controller = text(new, "/spec/controller");
    let path = SPEC.child("controller");
    if let Some(old) = old {
        errors.immutable(path, &controller, &text(old, "/spec/controller"));
    }
    if controller.is_empty() {
        errors.required(path, "");
    } else {
        if controller.len() > MAX_CONTROLLER_BYTES {
            errors.too_long(path, MAX_CONTROLLER_BYTES);
        }
        validate_domain_prefixed_path(&mut errors, path, controller);
    }
    if let Some(Some(reference)) = decode_new(&mut errors, new, old, "/spec/parameters") {
        validate_parameters(&mut errors, &SPEC.child("parameters"), &reference);
    }
    errors.0
}

fn validate_parameters(
    errors: &mut Errors,
    path: &Path<'_>,
    parameters: &IngressClassParametersReference,
) {
    if let Some(group) = parameters.api_group.as_deref() {
        errors.check(path.child("apiGroup"), group, names::dns1123_subdomain);
    }
    for (field, value) in [("kind", &parameters.kind), ("name", &parameters.name)] {
        validate_required_segment(errors, path.child(field), value);
    }
    let namespace_path = path.child("namespace");
    match (parameters.scope.as_deref(), parameters.namespace.as_deref()) {
        (None, _) => errors.required(path.child("scope"), ""),
        (Some("Namespace"), None) => {
            errors.required(namespace_path, "`parameters.scope` is set to 'Namespace'");
        }
        (Some("Namespace"), Some(namespace)) => {
            errors.check(namespace_path, namespace, names::dns1123_label);
        }
        (Some("Cluster"), Some(_)) => {
            errors.forbidden(namespace_path, "`parameters.scope` is set to 'Cluster'");
        }
        (Some("Cluster"), None) => {}
        (Some(other), _) => {
            errors.not_supported(path.child("scope"), other, &["Cluster", "Namespace"]);
        }
    }
}

fn row(class: &Value, _: u64) -> Vec<Value> {
    let shown = match decode::<Option<IngressClassParametersReference>>(
        class.pointer("/spec/parameters"),
    ) {
        Err(_) => return invalid_row(&KIND),
        Ok(None) => "<none>".to_owned(),
        Ok(Some(parameters)) => match parameters.api_group.or_empty() {
            "" => format!("{}/{}", parameters.kind, parameters.name),
            group => format!("{}.{group}/{}", parameters.kind, parameters.name),
        },
    };
    vec![text(class, "/spec/controller").into(), shown.into()]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, check_updates, created};

    fn class() -> Value {
        json!({"spec": {"controller": "example.com/ingress", "parameters": {
            "apiGroup": "k8s.example.com", "kind": "Parameters", "name": "lb",
        }}})
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        check_creates(&KIND, &class(), &[
            ("/spec/controller", Value::Null, "spec.controller: Required value"),
            ("/spec/controller", json!("nginx"),
             "spec.controller: Invalid value: \"nginx\": must be a domain-prefixed path (such as \
              \"acme.io/foo\")"),
            ("/spec/controller", json!(format!("example.com/{}", "x".repeat(250))),
             "spec.controller: Too long: may not be more than 250 bytes"),
            ("/spec/controller", json!("example.com/a b"),
             "spec.controller: Invalid value: \"a b\": Invalid path (regex used for validation is \
              '[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+')"),
            ("/spec/parameters/kind", json!(""), "spec.parameters.kind: Required value"),
            ("/spec/parameters/scope", json!("Namespace"),
             "spec.parameters.namespace: Required value: `parameters.scope` is set to 'Namespace'"),
            ("/spec/parameters/namespace", json!("x"),
             "spec.parameters.namespace: Forbidden: `parameters.scope` is set to 'Cluster'"),
            ("/spec/parameters/scope", json!("Galaxy"),
             "spec.parameters.scope: Unsupported value: \"Galaxy\": supported values: \"Cluster\", \
              \"Namespace\""),
        ]);
        check_updates(&KIND, &class(), &[
            ("/spec/controller", json!("example.com/other"),
             "spec.controller: Invalid value: \"example.com/other\": field is immutable"),
        ]);
    }

    #[test]
    fn row_shows_parameters() {
        let class = created(&KIND, &class());
        assert_eq!(class["spec"]["parameters"]["scope"], "Cluster");
        assert_eq!(KIND.row(&class, 0)[2], "Parameters.k8s.example.com/lb");
    }
}
