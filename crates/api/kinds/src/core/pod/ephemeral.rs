//! The `ephemeralcontainers` subresource of a pod: debug containers, which can be added but never
//! changed or removed.

use std::collections::BTreeMap;

use kontiki_apimachinery::field_error::{FieldError, go_quote};
use kontiki_apimachinery::field_path::Errors;
use kontiki_apimachinery::json::{diff, ensure_object, list, object_mut, semantic_eq, text};
use kontiki_apimachinery::meta::Meta;
use serde_json::Value;

use super::update::validate_metadata_and_spec;
use crate::pod_spec::annotations::MIRROR_ANNOTATION;
use crate::validation::{OBJECT, SPEC};

const FIELD: &str = "ephemeralContainers";

/// Moves the ephemeral containers from the request into the stored pod.
pub(super) fn apply(stored: &mut Value, requested: &mut Value) {
    let containers = requested["spec"][FIELD].take();
    let spec = ensure_object(object_mut(stored), "spec");
    match containers {
        Value::Null => spec.remove(FIELD),
        containers => spec.insert(FIELD.to_owned(), containers),
    };
}

pub(super) fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    if Meta::new(old).annotation(MIRROR_ANNOTATION).is_some() {
        errors.forbidden(OBJECT, "static pods do not support ephemeral containers");
        return errors.0;
    }
    validate_metadata_and_spec(&mut errors, new, Some(old));
    let path = SPEC.child(FIELD);
    let containers: BTreeMap<&str, &Value> = list(new, "/spec/ephemeralContainers")
        .iter()
        .map(|container| (text(container, "/name"), container))
        .collect();
    for old_container in list(old, "/spec/ephemeralContainers") {
        let name = text(old_container, "/name");
        let quoted = go_quote(name);
        match containers.get(name) {
            None => {
                let detail = format!("existing ephemeral containers {quoted} may not be removed\n");
                errors.forbidden(path, detail);
            }
            Some(new_container) if !semantic_eq(new_container, old_container) => {
                let diff = diff(old_container, new_container);
                let detail =
                    format!("existing ephemeral containers {quoted} may not be changed\n{diff}");
                errors.forbidden(path, detail);
            }
            Some(_) => {}
        }
    }
    errors.0
}

#[cfg(test)]
mod tests {
    use kontiki_scheme::kind::Subresource;
    use serde_json::json;

    use super::*;
    use crate::core::pod::KIND;
    use crate::testing::texts;

    const SUBRESOURCE: Subresource = Subresource::EphemeralContainers;

    fn pod(containers: Value) -> Value {
        let mut pod = json!({"metadata": {"name": "a", "namespace": "n", "uid": "u", "generation": 1,
                "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"containers": [{"name": "app", "image": "x"}], "ephemeralContainers": containers}});
        KIND.default(&mut pod);
        pod
    }

    fn messages(new: &Value, old: &Value) -> Vec<String> {
        texts(&KIND.validate_subresource(SUBRESOURCE, new, old))
    }

    #[test]
    fn update_only_takes_ephemeral_containers_and_bumps_generation() {
        let old = pod(json!([]));
        let mut new = pod(json!([{"name": "d", "image": "y"}]));
        new["spec"]["containers"][0]["image"] = json!("z");
        new["metadata"]["labels"] = json!({"a": "b"});
        KIND.prepare_subresource(SUBRESOURCE, &mut new, &old);
        assert_eq!(new["spec"]["containers"], old["spec"]["containers"]);
        assert_eq!(new["metadata"]["labels"], Value::Null);
        assert_eq!(new["metadata"]["generation"], 2);
        assert_eq!(new["spec"][FIELD][0]["terminationMessagePolicy"], "File");
        assert_eq!(messages(&new, &old), [""; 0]);
    }

    #[test]
    #[rustfmt::skip]
    fn existing_ephemeral_containers_are_immutable() {
        let one = json!({"name": "d", "image": "y"});
        let other = json!({"name": "d", "image": "other"});
        let old = pod(json!([one]));
        for (containers, expected) in [
            (json!([]), "spec.ephemeralContainers: Forbidden: existing ephemeral containers \"d\" may not be removed"),
            (json!([other]), "spec.ephemeralContainers: Forbidden: existing ephemeral containers \"d\" may not be changed"),
            (json!([one, {"name": "app", "image": "y"}]), "spec.ephemeralContainers[1].name: Duplicate value: \"app\""),
            (json!([one, {"name": "e", "image": "y", "targetContainerName": "nobody"}]),
             "spec.ephemeralContainers[1].targetContainerName: Not found: \"nobody\""),
        ] {
            let errors = messages(&pod(containers.clone()), &old);
            assert!(
                errors.len() == 1 && errors[0].starts_with(expected),
                "{containers}: {errors:?}"
            );
        }
        let mut mirror = pod(json!([]));
        mirror["metadata"]["annotations"] = json!({MIRROR_ANNOTATION: "x"});
        assert_eq!(
            messages(&mirror, &mirror),
            ["[]: Forbidden: static pods do not support ephemeral containers"]
        );
    }

    #[test]
    fn ephemeral_container_in_a_user_namespace_gets_no_devices() {
        let isolated = |containers: Value| {
            let mut pod = pod(containers);
            pod["spec"]["hostUsers"] = json!(false);
            pod["spec"]["volumes"] =
                json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
            pod
        };
        let devices = json!([{"name": "v", "devicePath": "/dev/v"}]);
        let new = isolated(json!([{"name": "d", "image": "y", "volumeDevices": devices}]));
        let errors = messages(&new, &isolated(json!([])));
        let expected = "spec.ephemeralContainers[0].volumeDevices: Forbidden";
        assert!(errors.iter().any(|error| error.starts_with(expected)), "{errors:?}");
    }
}
