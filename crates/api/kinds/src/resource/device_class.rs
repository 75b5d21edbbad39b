//! DeviceClass (upstream `ValidateDeviceClass`).

use k8s_openapi::api::resource::v1::{DeviceClass, DeviceClassSpec};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::semantic_eq;
use kontiki_apimachinery::names;
use kontiki_scheme::kind::{BuiltIn, Hooks, Kind};
use serde_json::Value;

use crate::resource::common::names::check_len;
use crate::resource::common::{claim, config};
use crate::validation::{SPEC, decode_new};

const MAX_CONFIGS: usize = 32;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "deviceclass",
    namespaced: false,
    has_generation: true,
    returns_deleted: true,
    hooks: Hooks { validate, ..Hooks::NONE },
    ..BuiltIn::new::<DeviceClass>()
});

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<DeviceClassSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    let is_unchanged =
        |field: &str| old.is_some_and(|old| semantic_eq(&new["spec"][field], &old["spec"][field]));
    // A stored class may have selectors that do not compile. It must still be possible to change
    // and delete it.
    if !is_unchanged("selectors") {
        claim::validate_selectors(&mut errors, &SPEC.child("selectors"), spec.selectors.or_empty());
    }
    if let Some(name) = &spec.extended_resource_name {
        validate_extended_resource_name(&mut errors, SPEC.child("extendedResourceName"), name);
    }
    let is_stored = is_unchanged("config");
    let list_path = SPEC.child("config");
    let configs = spec.config.or_empty();
    if check_len(&mut errors, list_path, configs.len(), MAX_CONFIGS) {
        for (i, item) in configs.iter().enumerate() {
            config::validate(&mut errors, &list_path.index(i), item.opaque.as_ref(), is_stored);
        }
    }
    errors.0
}

fn validate_extended_resource_name(errors: &mut Errors, path: Path<'_>, name: &str) {
    if !name.contains('/') || name.contains("kubernetes.io/") || name.starts_with("requests.") {
        errors.invalid(path, name, "must be a valid extended resource name");
    } else {
        names::validate_label_key(errors, path, name);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, created};

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        let class = json!({"spec": {
            "selectors": [{"cel": {"expression": "device.driver == 'gpu.example.com'"}}],
            "config": [{"opaque": {"driver": "gpu.example.com", "parameters": {"a": 1}}}],
            "extendedResourceName": "example.com/gpu",
        }});
        check_creates(&KIND, &class, &[
            ("/spec/selectors/0", json!({}), "spec.selectors[0].cel: Required value"),
            ("/spec/selectors/0/cel/expression", json!("x".repeat(10_241)),
             "spec.selectors[0].cel.expression: Too long: may not be more than 10240 bytes"),
            ("/spec/selectors/0/cel/expression", json!("'a'"),
             "spec.selectors[0].cel.expression: Invalid value: \"'a'\": must evaluate to bool but got string"),
            ("/spec/selectors", json!(vec![json!({}); 33]), "spec.selectors: Too many: 33: must have at most 32 items"),
            ("/spec/config/0", json!({}), "spec.config[0].opaque: Required value"),
            ("/spec/config/0/opaque/driver", json!(""), "spec.config[0].opaque.driver: Required value"),
            ("/spec/config/0/opaque/parameters", json!([1]),
             "spec.config[0].opaque.parameters: Invalid value: \"<value omitted>\": must be a valid JSON object"),
            ("/spec/extendedResourceName", json!("gpu"),
             "spec.extendedResourceName: Invalid value: \"gpu\": must be a valid extended resource name"),
        ]);
    }

    #[test]
    fn stored_invalid_selector_does_not_block_other_updates() {
        let class = json!({"spec": {"selectors": [{"cel": {"expression": "'a'"}}]}});
        let old = created(&KIND, &class);
        let mut new = old.clone();
        new["metadata"]["labels"] = json!({"a": "b"});
        assert_eq!(KIND.validate(&new, Some(&old)), []);
        new["spec"]["selectors"][0]["cel"]["expression"] = json!("'b'");
        assert_eq!(KIND.validate(&new, Some(&old)).len(), 1);
    }
}
