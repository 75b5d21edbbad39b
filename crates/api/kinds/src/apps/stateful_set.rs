//! StatefulSet: defaults, validation and table columns (upstream `pkg/apis/apps`).

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{PersistentVolumeClaimVolumeSource, PodTemplateSpec, Volume};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::json::{
    child_mut, decode, default_if_empty, default_if_null, ensure_object, int, items_mut, object_mut,
};
use kontiki_apimachinery::{label_selector, names};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use serde_json::Value;

use crate::core::persistent_volume_claim as claim;
use crate::pod_spec::workload::{
    is_zero, validate_always_running, validate_at_most_100_percent, validate_int_or_percent,
};
use crate::pod_spec::{defaults, print, validate as pod_validation, warnings, workload};
use crate::validation::{SPEC, decode_new, decode_old, deep_equal};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "statefulset",
    short_names: &["sts"],
    categories: &["all"],
    subresources: &[Subresource::Scale, Subresource::Status],
    columns: COLUMNS,
    row_fields: workload::ROW_FIELDS,
    name_rule: names::name_is_dns_label,
    has_generation: true,
    hooks: Hooks { default, validate, validate_status, warnings, row, ..Hooks::NONE },
    ..BuiltIn::new::<StatefulSet>()
});

const COLUMNS: &[Column] = &[
    Column::NAME,
    Column::text("Ready", "Number of the pod with ready state"),
    Column::AGE,
    print::CONTAINERS,
    print::IMAGES,
];

/// The spec fields that an update may change.
const MUTABLE: &[&str] = &[
    "replicas",
    "ordinals",
    "template",
    "updateStrategy",
    "revisionHistoryLimit",
    "persistentVolumeClaimRetentionPolicy",
    "minReadySeconds",
];

fn default(object: &mut Value) {
    let spec = ensure_object(object_mut(object), "spec");
    default_if_empty(spec, "podManagementPolicy", "OrderedReady");
    let strategy = ensure_object(spec, "updateStrategy");
    if strategy.get("type").is_none_or(|kind| kind == "") {
        strategy.insert("type".to_owned(), "RollingUpdate".into());
        ensure_object(strategy, "rollingUpdate");
    }
    if strategy["type"] == "RollingUpdate"
        && let Some(rolling) = child_mut(strategy, "rollingUpdate")
    {
        default_if_null(rolling, "partition", 0);
        default_if_null(rolling, "maxUnavailable", 1);
    }
    let retention = ensure_object(spec, "persistentVolumeClaimRetentionPolicy");
    default_if_empty(retention, "whenDeleted", "Retain");
    default_if_empty(retention, "whenScaled", "Retain");
    default_if_null(spec, "replicas", 1);
    default_if_null(spec, "revisionHistoryLimit", 10);
    for template in items_mut(spec, "volumeClaimTemplates") {
        template.insert("apiVersion".to_owned(), "v1".into());
        template.insert("kind".to_owned(), "PersistentVolumeClaim".into());
        claim::set_defaults(template);
    }
    defaults::workload_template(object);
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<StatefulSetSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    let old_spec: Option<StatefulSetSpec> = old.and_then(|old| decode_old(old, "/spec"));
    if old.is_none() && !spec.service_name.or_empty().is_empty() {
        let name = spec.service_name.or_empty();
        errors.check(SPEC.child("serviceName"), name, names::dns1123_label);
    }
    validate_spec_without_template(&mut errors, &spec);
    validate_selector(&mut errors, new, &spec);
    // An update may keep a template that was already invalid.
    let was_invalid = old_spec.as_ref().is_some_and(|old_spec| {
        let mut errors = Errors::default();
        validate_spec_without_template(&mut errors, old_spec);
        validate_template(&mut errors, old_spec);
        !errors.0.is_empty()
    });
    if !was_invalid {
        validate_template(&mut errors, &spec);
    }
    match old {
        Some(old) => validate_immutable_fields(&mut errors, new, old),
        None => validate_claim_templates(&mut errors, &spec),
    }
    errors.0
}

/// Rejects invalid claim templates up front, because the client would not see the controller fail
/// to create the claims.
fn validate_claim_templates(errors: &mut Errors, spec: &StatefulSetSpec) {
    let list_path = SPEC.child("volumeClaimTemplates");
    for (path, template) in list_path.items(spec.volume_claim_templates.or_empty()) {
        let spec = template.spec.clone().unwrap_or_default();
        claim::validate_spec(errors, &path.child("spec"), &spec);
    }
}

/// Validates the spec except for the selector and the pod template.
fn validate_spec_without_template(errors: &mut Errors, spec: &StatefulSetSpec) {
    let path = SPEC.child("podManagementPolicy");
    match spec.pod_management_policy.or_empty() {
        "" => errors.required(path, ""),
        "OrderedReady" | "Parallel" => {}
        policy => errors.invalid(path, policy, "must be 'OrderedReady' or 'Parallel'"),
    }
    validate_update_strategy(errors, spec);
    if let Some(policy) = &spec.persistent_volume_claim_retention_policy {
        let path = SPEC.child("persistentVolumeClaimRetentionPolicy");
        for (field, value) in [
            ("whenDeleted", policy.when_deleted.or_empty()),
            ("whenScaled", policy.when_scaled.or_empty()),
        ] {
            errors.one_of_if_set(path.child(field), Some(value), &["Delete", "Retain"]);
        }
    }
    errors.nonnegative_if_set(SPEC.child("replicas"), spec.replicas);
    errors.nonnegative_if_set(SPEC.child("minReadySeconds"), spec.min_ready_seconds);
    if let Some(ordinals) = &spec.ordinals {
        errors.nonnegative_if_set(SPEC.child("ordinals.start"), ordinals.start);
    }
}

fn validate_selector(errors: &mut Errors, object: &Value, spec: &StatefulSetSpec) {
    let path = SPEC.child("selector");
    let selector = if object["spec"]["selector"].is_null() { None } else { Some(&spec.selector) };
    label_selector::validate(errors, &path, selector);
    match selector {
        None => errors.required(path, ""),
        Some(selector) if label_selector::is_empty(selector) => {
            errors.invalid(path, to_value(selector), "empty selector is invalid for statefulset");
        }
        Some(selector) if workload::is_malformed(selector) => {
            errors.invalid(path, to_value(selector), "");
        }
        Some(_) => {}
    }
    workload::validate_template_matches(errors, &SPEC.child("template"), &spec.template, selector);
}

fn validate_update_strategy(errors: &mut Errors, spec: &StatefulSetSpec) {
    let path = SPEC.child("updateStrategy");
    let rolling_path = path.child("rollingUpdate");
    let empty = Default::default();
    let strategy = spec.update_strategy.as_ref().unwrap_or(&empty);
    match (strategy.type_.or_empty(), &strategy.rolling_update) {
        ("", _) => errors.required(path, ""),
        ("OnDelete", None) | ("RollingUpdate", None) => {}
        ("OnDelete", Some(rolling)) => {
            let detail = "only allowed for updateStrategy 'RollingUpdate'";
            errors.invalid(rolling_path, to_value(rolling), detail);
        }
        ("RollingUpdate", Some(rolling)) => {
            errors.nonnegative_if_set(rolling_path.child("partition"), rolling.partition);
            if let Some(unavailable) = &rolling.max_unavailable {
                let path = rolling_path.child("maxUnavailable");
                validate_int_or_percent(errors, path, unavailable);
                if is_zero(unavailable) && *unavailable != IntOrString::String(String::new()) {
                    errors.invalid(path, to_value(unavailable), "cannot be 0");
                }
                validate_at_most_100_percent(errors, path, unavailable);
            }
        }
        _ => {
            let detail = "must be 'RollingUpdate' or 'OnDelete'";
            errors.invalid(path, to_value(strategy), detail);
        }
    }
}

/// Validates the pod template with a volume added for each claim template, since containers mount
/// claims as volumes.
fn validate_template(errors: &mut Errors, spec: &StatefulSetSpec) {
    let path = SPEC.child("template");
    let mut with_claims: PodTemplateSpec = spec.template.clone();
    if let Some(pod) = &mut with_claims.spec {
        // The controller overwrites these two fields in each pod.
        (pod.hostname, pod.subdomain) = (None, None);
        let claims: BTreeSet<&str> = spec
            .volume_claim_templates
            .or_empty()
            .iter()
            .map(|claim| claim.metadata.name.or_empty())
            .collect();
        let volumes = pod.volumes.get_or_insert_default();
        // A claim replaces a volume of the same name.
        volumes.retain(|volume| !claims.contains(volume.name.as_str()));
        let of_claim = |name: &str| Volume {
            name: name.to_owned(),
            persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
                claim_name: name.to_owned(),
                read_only: None,
            }),
            ..Volume::default()
        };
        volumes.splice(..0, claims.into_iter().map(of_claim));
    }
    pod_validation::template(errors, &path, &with_claims);
    validate_always_running(errors, &path, &spec.template, "StatefulSet");
}

fn validate_immutable_fields(errors: &mut Errors, new: &Value, old: &Value) {
    let immutable_fields = |object: &Value| {
        let mut spec = object.get("spec").cloned().unwrap_or_default();
        for field in MUTABLE {
            object_mut(&mut spec).remove(*field);
        }
        spec
    };
    if !deep_equal(&immutable_fields(new), &immutable_fields(old)) {
        let detail = "updates to statefulset spec for fields other than 'replicas', 'ordinals', \
                      'template', 'updateStrategy', 'revisionHistoryLimit', \
                      'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden";
        errors.forbidden(SPEC, detail);
    }
}

fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let path = Path::root("status");
    let count = |field: &str| int(new, &format!("/status/{field}"));
    for field in [
        "replicas",
        "readyReplicas",
        "currentReplicas",
        "updatedReplicas",
        "availableReplicas",
        "observedGeneration",
        "collisionCount",
    ] {
        errors.nonnegative(path.child(field), count(field));
    }
    for (field, upper_bound) in [
        ("readyReplicas", "replicas"),
        ("currentReplicas", "replicas"),
        ("updatedReplicas", "replicas"),
        ("availableReplicas", "replicas"),
        ("availableReplicas", "readyReplicas"),
    ] {
        if count(field) > count(upper_bound) {
            let detail = format!("cannot be greater than status.{upper_bound}");
            errors.invalid(path.child(field), count(field), detail);
        }
    }
    workload::validate_collision_count(&mut errors, new, old);
    errors.0
}

fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let mut message = warnings::template(new, old, "spec.template");
    let Ok(spec) = decode::<StatefulSetSpec>(new.get("spec")) else {
        return message;
    };
    for (i, template) in spec.volume_claim_templates.or_empty().iter().enumerate() {
        // Upstream's path contains `.Spec` on an update, but not on a create.
        let spec_field = if old.is_some() { ".Spec" } else { "" };
        let path = format!("spec.volumeClaimTemplates[{i}]{spec_field}");
        message.extend(warnings::fractional_storage(&path, template.spec.as_ref()));
    }
    if spec.revision_history_limit.is_some_and(|limit| limit < 0) {
        let warning = "spec.revisionHistoryLimit: a negative value retains all historical revisions; a \
                       value >= 0 is recommended";
        message.push(warning.to_owned());
    }
    message
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let [names, images] = print::container_cells(object, "/spec/template");
    let ready =
        format!("{}/{}", int(object, "/status/readyReplicas"), int(object, "/spec/replicas"));
    vec![ready.into(), names, images]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::texts;

    fn web() -> Value {
        let mut object = json!({
            "metadata": {"name": "web", "namespace": "default"},
            "spec": {
                "serviceName": "web",
                "selector": {"matchLabels": {"app": "web"}},
                "template": {
                    "metadata": {"labels": {"app": "web"}},
                    "spec": {"containers": [{"name": "web", "image": "nginx:1", "volumeMounts": [
                        {"name": "data", "mountPath": "/data"},
                    ]}]},
                },
                "volumeClaimTemplates": [{
                    "metadata": {"name": "data"},
                    "spec": {
                        "accessModes": ["ReadWriteOnce"],
                        "resources": {"requests": {"storage": "1Gi"}},
                    },
                }],
            },
        });
        default(&mut object);
        object
    }

    fn errors_for(new: &Value, old: Option<&Value>) -> Vec<String> {
        texts(&validate(new, old))
    }

    #[test]
    fn defaults_match_upstream() {
        let object = web();
        let spec = &object["spec"];
        for (field, value) in [
            ("replicas", json!(1)),
            ("revisionHistoryLimit", json!(10)),
            ("podManagementPolicy", json!("OrderedReady")),
            (
                "updateStrategy",
                json!({"type": "RollingUpdate", "rollingUpdate": {
                    "partition": 0, "maxUnavailable": 1,
                }}),
            ),
            (
                "persistentVolumeClaimRetentionPolicy",
                json!({"whenDeleted": "Retain", "whenScaled": "Retain"}),
            ),
        ] {
            assert_eq!(spec[field], value, "{field}");
        }
        let claim = &spec["volumeClaimTemplates"][0];
        assert_eq!(claim["kind"], "PersistentVolumeClaim");
        assert_eq!(claim["spec"]["volumeMode"], "Filesystem");
        assert_eq!(claim["status"]["phase"], "Pending");
        assert_eq!(errors_for(&object, None), [""; 0]);
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        for (pointer, value, expected) in [
            ("/podManagementPolicy", json!("Chaotic"),
             "spec.podManagementPolicy: Invalid value: \"Chaotic\": must be 'OrderedReady' or \
              'Parallel'"),
            ("/updateStrategy/type", json!("OnDelete"),
             "spec.updateStrategy.rollingUpdate: Invalid value: {\"maxUnavailable\":1,\
              \"partition\":0}: only allowed for updateStrategy 'RollingUpdate'"),
            ("/updateStrategy/type", json!("Odd"),
             "spec.updateStrategy: Invalid value: {\"rollingUpdate\":{\"maxUnavailable\":1,\
              \"partition\":0},\"type\":\"Odd\"}: must be 'RollingUpdate' or 'OnDelete'"),
            ("/updateStrategy/rollingUpdate/maxUnavailable", json!("0%"),
             "spec.updateStrategy.rollingUpdate.maxUnavailable: Invalid value: \"0%\": cannot be 0"),
            ("/updateStrategy/rollingUpdate/partition", json!(-1),
             "spec.updateStrategy.rollingUpdate.partition: Invalid value: -1: must be greater \
              than or equal to 0"),
            ("/persistentVolumeClaimRetentionPolicy/whenScaled", json!("Keep"),
             "spec.persistentVolumeClaimRetentionPolicy.whenScaled: Unsupported value: \"Keep\": \
              supported values: \"Delete\", \"Retain\""),
            ("/selector", json!({}), "spec.selector: Invalid value: {}: empty selector is invalid for statefulset"),
            ("/selector/matchLabels/app", json!("x"),
             "spec.template.metadata.labels: Invalid value: {\"app\":\"web\"}: `selector` does \
              not match template `labels`"),
            ("/volumeClaimTemplates", json!([]), "spec.template.spec.containers[0].volumeMounts[0].name: Not found: \"data\""),
            ("/volumeClaimTemplates/0/spec/accessModes", json!([]),
             "spec.volumeClaimTemplates[0].spec.accessModes: Required value: at least 1 access mode is \
              required"),
            ("/template/spec/restartPolicy", json!("Never"),
             "spec.template.spec.restartPolicy: Unsupported value: \"Never\": supported values: \
              \"Always\""),
        ] {
            let mut object = web();
            *object.pointer_mut(&format!("/spec{pointer}")).unwrap() = value;
            assert_eq!(errors_for(&object, None)[0], expected);
        }
    }

    #[test]
    fn update_may_only_change_mutable_fields() {
        let old = web();
        let mut new = web();
        new["spec"]["replicas"] = json!(3);
        new["spec"]["minReadySeconds"] = json!(3);
        new["spec"]["ordinals"] = json!({"start": 2});
        assert_eq!(errors_for(&new, Some(&old)), [""; 0]);
        new["spec"]["serviceName"] = json!("other");
        assert_eq!(
            errors_for(&new, Some(&old)),
            ["spec: Forbidden: updates to statefulset spec for fields other than 'replicas', \
              'ordinals', 'template', 'updateStrategy', 'revisionHistoryLimit', \
              'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden"]
        );
    }

    #[test]
    fn status_counts_must_be_consistent() {
        let old = json!({"status": {"collisionCount": 2}});
        let new = json!({"status": {"replicas": 1, "readyReplicas": 1, "availableReplicas": 2,
            "currentReplicas": -1, "collisionCount": 1}});
        assert_eq!(
            texts(&validate_status(&new, &old)),
            [
                "status.currentReplicas: Invalid value: -1: must be greater than or equal to 0",
                "status.availableReplicas: Invalid value: 2: cannot be greater than status.replicas",
                "status.availableReplicas: Invalid value: 2: cannot be greater than \
                 status.readyReplicas",
                "status.collisionCount: Invalid value: 1: cannot be decremented",
            ]
        );
    }

    #[test]
    fn row_shows_ready_replicas() {
        let mut object = web();
        object["status"] = json!({"readyReplicas": 1});
        let cells = KIND.row(&object, 0);
        assert_eq!(cells[1], "1/1");
        assert_eq!(cells[3..], ["web", "nginx:1"]);
    }
}
