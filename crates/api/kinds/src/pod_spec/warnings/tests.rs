//! Warnings about pods and pod templates.

use serde_json::json;

use super::*;

fn pod_warnings_for(new: &Value) -> Vec<String> {
    let annotations = decode(find(new, "/metadata/annotations")).unwrap();
    pod(new, &annotations, &decode(new.get("spec")).unwrap())
}

#[test]
fn ineffective_settings_produce_warnings() {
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
    // An unchanged generation means an unchanged template.
    assert_eq!(super::template(&object, Some(&object), "spec.template"), [""; 0]);
    let new = &object["spec"]["template"];
    let pod_warnings = pod_warnings_for(new);
    assert!(pod_warnings[0].starts_with("spec.nodeSelector[beta.kubernetes.io/os]: "));
}

#[test]
fn app_armor_annotations_warn_before_they_are_copied_to_fields() {
    let annotation = format!("{APP_ARMOR_PREFIX}a");
    let new = json!({
        "metadata": {"annotations": {annotation.as_str(): "unconfined"}},
        "spec": {"containers": [{"name": "a"}]},
    });
    let expected = format!("metadata.annotations[{annotation}]: {APP_ARMOR_WARNING}");
    assert_eq!(pod_app_armor(&new, None), [expected.as_str()]);
    assert_eq!(pod_app_armor(&new, Some(&new)), [""; 0]);
    assert_eq!(pod_warnings_for(&new), [""; 0]);
    let object = json!({"metadata": {}, "spec": {"template": new}});
    let actual = super::template(&object, None, "spec.template");
    assert_eq!(actual, [format!("spec.template.{expected}")]);
}
