//! IPAddress (upstream `ValidateIPAddress`).

use k8s_openapi::api::networking::v1::{IPAddress, ParentReference};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::decode;
use kontiki_apimachinery::names::validate_required_segment;
use kontiki_apimachinery::{ip, names};
use kontiki_base::status::qualified;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::Value;

use crate::validation::{SPEC, decode_new, invalid_row, validate_immutable_in_spec};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "ipaddress",
    short_names: &["ip"],
    namespaced: false,
    columns: &[
        Column::NAME,
        Column::text(
            "ParentRef",
            "ParentRef references the resource that an IPAddress is attached to. An IPAddress must reference a parent \
             object.",
        ),
    ],
    name_rule: |name, _| ip::validate_strict(name),
    hooks: Hooks { validate, row, ..Hooks::NONE },
    ..BuiltIn::new::<IPAddress>()
});

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let path = SPEC.child("parentRef");
    match decode_new(&mut errors, new, old, "/spec/parentRef") {
        Some(Some(parent)) => validate_reference(&mut errors, &path, &parent),
        Some(None) => errors.required(path, ""),
        None => {}
    }
    if let Some(old) = old {
        validate_immutable_in_spec(&mut errors, new, old, "parentRef");
    }
    errors.0
}

fn validate_reference(errors: &mut Errors, path: &Path<'_>, parent: &ParentReference) {
    let group = parent.group.or_empty();
    errors.check_if_set(path.child("group"), group, names::dns1123_subdomain);
    validate_required_segment(errors, path.child("resource"), &parent.resource);
    validate_required_segment(errors, path.child("name"), &parent.name);
    let namespace = parent.namespace.or_empty();
    let path = path.child("namespace");
    errors.invalid_each(path, namespace, names::path_segment(namespace, false));
}

fn row(address: &Value, _: u64) -> Vec<Value> {
    let Ok(parent) = decode::<Option<ParentReference>>(address.pointer("/spec/parentRef")) else {
        return invalid_row(&KIND);
    };
    let Some(parent) = parent else {
        return vec!["<none>".into()];
    };
    let mut shown = qualified(parent.group.or_empty(), &parent.resource).to_lowercase();
    for part in [parent.namespace.or_empty(), &parent.name] {
        if !part.is_empty() {
            shown = format!("{shown}/{part}");
        }
    }
    vec![shown.into()]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, check_updates, created};

    fn address() -> Value {
        json!({"metadata": {"name": "10.96.0.10"}, "spec": {"parentRef": {
            "resource": "services", "namespace": "kube-system", "name": "kube-dns",
        }}})
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        check_creates(&KIND, &address(), &[
            ("/metadata/name", json!("10.96.0.010"),
             "metadata.name: Invalid value: \"10.96.0.010\": must not have leading 0s"),
            ("/metadata/name", json!("2001:DB8::1"),
             "metadata.name: Invalid value: \"2001:DB8::1\": must be in canonical form (\"2001:db8::1\")"),
            ("/spec/parentRef", Value::Null, "spec.parentRef: Required value"),
            ("/spec/parentRef/resource", json!(""), "spec.parentRef.resource: Required value"),
            ("/spec/parentRef/name", json!("a%b"), "spec.parentRef.name: Invalid value: \"a%b\": may not contain '%'"),
        ]);
        check_updates(&KIND, &address(), &[
            ("/spec/parentRef/name", json!("other"),
             "spec.parentRef: Invalid value: {\"name\":\"other\",\"namespace\":\"kube-system\",\
              \"resource\":\"services\"}: field is immutable"),
        ]);
    }

    #[test]
    fn row_shows_the_parent() {
        let address = created(&KIND, &address());
        assert_eq!(KIND.row(&address, 0)[1], "services/kube-system/kube-dns");
    }
}
