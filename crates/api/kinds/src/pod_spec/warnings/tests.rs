//! The warnings that clients get.

use serde_json::json;

use super::*;

fn of_pod(new: &Value) -> Vec<String> {
    let annotations = typed(find(new, "/metadata/annotations"));
    pod(new, &annotations, &typed(new.get("spec")))
}

#[test]
fn what_does_nothing_is_told() {
    let template = json!({
        "metadata": {"annotations": {"container.seccomp.security.alpha.kubernetes.io/a": "x"}},
        "spec": {
            "nodeSelector": {"beta.kubernetes.io/os": "linux"},
            "topologySpreadConstraints": [{"topologyKey": "x"}],
            "volumes": [{"name": "v", "gitRepo": {}}],
            "imagePullSecrets": [{"name": "s"}, {"name": "s"}],
            "containers": [{
                "name": "a",
                "env": [{"name": "X", "value": "1"}, {"name": "X", "value": "2"}],
                "resources": {"limits": {"memory": "100m"}},
            }],
        },
    });
    let object = json!({"metadata": {"generation": 2}, "spec": {"template": template}});
    assert_eq!(
        super::template(&object, None, "spec.template"),
        [
            "spec.template.spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use \
             \"kubernetes.io/os\" instead",
            "spec.template.spec.topologySpreadConstraints[0].labelSelector: a null labelSelector \
             results in matching no pod",
            "spec.template.metadata.annotations[container.seccomp.security.alpha.kubernetes.io/a]: \
             non-functional in v1.27+; use the \"seccompProfile\" field instead",
            "spec.template.spec.volumes[0].gitRepo: deprecated in v1.11, and disabled by default in \
             v1.33+",
            "spec.template.spec.imagePullSecrets[1].name: duplicate name \"s\"",
            "spec.template.spec.containers[0].env[1]: hides previous definition of \"X\", which may \
             be dropped when using apply",
            "spec.template.spec.containers[0].resources.limits[memory]: fractional byte value \
             \"100m\" is invalid, must be an integer",
        ]
    );
    // The generation did not move: nothing of the template is new.
    assert_eq!(
        super::template(&object, Some(&object), "spec.template"),
        [""; 0]
    );
    let new = &object["spec"]["template"];
    let pod_warnings = of_pod(new);
    assert!(pod_warnings[0].starts_with("spec.nodeSelector[beta.kubernetes.io/os]: "));
}

#[test]
fn profiles_that_only_annotations_name_are_told_before_they_are_fields() {
    let annotation = format!("{APP_ARMOR}a");
    let new = json!({
        "metadata": {"annotations": {annotation.as_str(): "unconfined"}},
        "spec": {"containers": [{"name": "a"}]},
    });
    let said = format!("metadata.annotations[{annotation}]: {FORMER_APP_ARMOR}");
    assert_eq!(unprepared_pod(&new, None), [said.as_str()]);
    assert_eq!(unprepared_pod(&new, Some(&new)), [""; 0]);
    assert_eq!(of_pod(&new), [""; 0]);
    let object = json!({"metadata": {}, "spec": {"template": new}});
    let told = super::template(&object, None, "spec.template");
    assert_eq!(told, [format!("spec.template.{said}")]);
}
