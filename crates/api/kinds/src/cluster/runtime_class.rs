//! RuntimeClass (upstream `ValidateRuntimeClass`).

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::ResourceRequirements;
use k8s_openapi::api::node::v1::RuntimeClass;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::json::lenient::fields;
use kontiki_apimachinery::json::text;
use kontiki_apimachinery::names;
use kontiki_apimachinery::names::validate_label_map;
use kontiki_apimachinery::pod::resources;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::Value;

use crate::deprecated_labels;
use crate::pod_spec::placement;
use crate::validation::decode_new;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "runtimeclass",
    namespaced: false,
    columns: &[
        Column::NAME,
        Column::text(
            "Handler",
            "The runtime and configuration that the container runtime uses for pods of this class.",
        ),
        Column::AGE,
    ],
    create_on_update: true,
    unconditional_update: false,
    hooks: Hooks { validate, warnings, row, ..Hooks::NONE },
    ..BuiltIn::new::<RuntimeClass>()
});

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(class) = decode_new::<RuntimeClass>(&mut errors, new, old, "") else {
        return errors.0;
    };
    let path = Path::root("handler");
    errors.check(path, &class.handler, names::dns1123_label);
    if let Some(overhead) = class.overhead {
        let requirements =
            ResourceRequirements { limits: overhead.pod_fixed, ..ResourceRequirements::default() };
        resources::validate(&mut errors, &Path::root("overhead"), &requirements, &BTreeSet::new());
    }
    if let Some(scheduling) = class.scheduling {
        let scheduling_path = Path::root("scheduling");
        validate_label_map(
            &mut errors,
            &scheduling_path.child("nodeSelector"),
            scheduling.node_selector.as_ref(),
        );
        let path = scheduling_path.child("tolerations");
        let tolerations = scheduling.tolerations.or_empty();
        placement::validate_tolerations(&mut errors, &path, tolerations);
        let mut seen = BTreeSet::new();
        for (path, item) in path.items(tolerations) {
            if !seen.insert([&item.key, &item.operator, &item.value, &item.effect]) {
                errors.duplicate(path, to_value(item));
            }
        }
    }
    if let Some(old) = old {
        errors.immutable(path, &text(new, "/handler"), &text(old, "/handler"));
    }
    errors.0
}

fn warnings(new: &Value, _: Option<&Value>) -> Vec<String> {
    fields(&new["scheduling"]["nodeSelector"])
        .filter_map(|(key, _)| deprecated_labels::warning("scheduling.nodeSelector", key))
        .collect()
}

fn row(class: &Value, _: u64) -> Vec<Value> {
    vec![text(class, "/handler").into()]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, check_updates, created};

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        let class = json!({"handler": "runsc", "overhead": {"podFixed": {"cpu": "10m"}}});
        check_creates(&KIND, &class, &[
            ("/handler", json!("a.b"), "handler: Invalid value: \"a.b\": must not contain dots"),
            ("/overhead/podFixed/cpu", json!("-1"),
             "overhead.limits[cpu]: Invalid value: \"-1\": must be greater than or equal to 0"),
            ("/scheduling", json!({"nodeSelector": {"a b": "c"}}),
             "scheduling.nodeSelector: Invalid value: \"a b\": name part must consist of alphanumeric \
              characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. \
              'MyName',  or 'my.name',  or '123-abc', regex used for validation is \
              '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')"),
            ("/scheduling", json!({"tolerations": [{"key": "a", "operator": "Exists", "value": "b"}]}),
             "scheduling.tolerations[0].operator: Invalid value: \"b\": value must be empty when `operator` is \
              'Exists'"),
        ]);
        check_updates(&KIND, &class, &[
            ("/handler", json!("kata"), "handler: Invalid value: \"kata\": field is immutable"),
            ("/overhead/podFixed/cpu", json!("20m"), ""),
        ]);
        assert_eq!(KIND.row(&created(&KIND, &class), 0)[1], "runsc");
    }
}
