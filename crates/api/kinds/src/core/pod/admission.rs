//! The admission plugins DefaultTolerationSeconds and Priority, which upstream enables by default.
//!
//! Default tolerations are added when a create is prepared and when an update is admitted, unless
//! admission has already added those of the cluster's settings. Priority is a separate step because
//! it looks up the PriorityClass; it also applies to pods that controllers create. The
//! ServiceAccount plugin may have to wait for the account, so it lives in the API server.

use kontiki_apimachinery::json::{
    Fields, default_if_null, ensure_object, find, int, is_unset, object_mut, text,
};
use kontiki_apimachinery::messages::MISSING_PRIORITY_CLASS;
use kontiki_base::resources::CONFIG_MAPS;
use kontiki_scheme::admission::{AdmissionContext, Denied};
use kontiki_settings::ClusterSettings;
use serde_json::{Value, json};

use crate::cluster::priority_class;

const NOT_READY: &str = "node.kubernetes.io/not-ready";
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// The end of the keys of the cluster's settings that configure the default tolerations.
const SETTINGS_SUFFIX: &str = "-toleration-seconds";
/// The preemption policy of pods without a class.
const DEFAULT_PREEMPTION_POLICY: &str = "PreemptLowerPriority";

pub fn add_default_tolerations(spec: &mut Fields) {
    add_tolerations(spec, &ClusterSettings::default());
}

/// Adds the default tolerations if the cluster's settings configure them.
pub fn admit_tolerations(pod: &mut Value, admission: &AdmissionContext<'_>) {
    if admission.subresource.is_some() {
        return;
    }
    let namespace = kontiki_settings::NAMESPACE;
    let name = kontiki_settings::NAME;
    let Some(config_map) = admission.objects.get(CONFIG_MAPS, namespace, name) else {
        return;
    };
    // Other keys may be long, and this runs for every pod.
    let data: std::collections::BTreeMap<_, _> = (config_map["data"].as_object().into_iter())
        .flatten()
        .filter(|(key, _)| key.ends_with(SETTINGS_SUFFIX))
        .filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())))
        .collect();
    if !data.is_empty() {
        add_tolerations(ensure_object(object_mut(pod), "spec"), &ClusterSettings::parse(&data).0);
    }
}

fn add_tolerations(spec: &mut Fields, settings: &ClusterSettings) {
    add_default_toleration(spec, NOT_READY, settings.default_not_ready_toleration_s);
    add_default_toleration(spec, UNREACHABLE, settings.default_unreachable_toleration_s);
}

/// Sets a new pod's priority from its class. An update that omits the priority or the default
/// tolerations keeps them.
pub fn admit_priority(
    pod: &mut Value,
    old: Option<&Value>,
    admission: &AdmissionContext<'_>,
) -> Result<(), Denied> {
    if admission.subresource.is_some() {
        return Ok(());
    }
    let spec = ensure_object(object_mut(pod), "spec");
    if let Some(old) = old {
        add_default_tolerations(spec);
        for field in ["priority", "preemptionPolicy"] {
            let old_value = old["spec"].get(field).filter(|value| !value.is_null());
            if let Some(old_value) = old_value {
                default_if_null(spec, field, old_value.clone());
            }
        }
        return Ok(());
    }
    let class = match spec.get("priorityClassName").and_then(Value::as_str) {
        None | Some("") => priority_class::default_class(admission.objects),
        Some(name) => {
            let item = priority_class::get_class(admission.objects, name);
            Some(item.ok_or_else(|| Denied(format!("{MISSING_PRIORITY_CLASS} {name} was found")))?)
        }
    };
    let Some(class) = class else {
        set_priority(spec, 0)?;
        return set_preemption(spec, DEFAULT_PREEMPTION_POLICY);
    };
    if let Some(name) = find(&class, "/metadata/name") {
        spec.insert("priorityClassName".to_owned(), name.clone());
    }
    set_priority(spec, int(&class, "/value"))?;
    match text(&class, "/preemptionPolicy") {
        "" => Ok(()),
        policy => set_preemption(spec, policy),
    }
}

fn set_priority(spec: &mut Fields, value: i64) -> Result<(), Denied> {
    match spec.get("priority").and_then(Value::as_i64) {
        Some(specified) if specified != value => Err(Denied(format!(
            "the integer value of priority ({specified}) must not be provided in pod spec; priority admission controller \
             computed {value} from the given PriorityClass name"
        ))),
        _ => {
            spec.insert("priority".to_owned(), value.into());
            Ok(())
        }
    }
}

fn set_preemption(spec: &mut Fields, policy: &str) -> Result<(), Denied> {
    match spec.get("preemptionPolicy").and_then(Value::as_str) {
        Some(specified) if specified != policy => Err(Denied(format!(
            "the string value of PreemptionPolicy ({specified}) must not be provided in pod spec; priority admission \
             controller computed {policy} from the given PriorityClass name"
        ))),
        _ => {
            spec.insert("preemptionPolicy".to_owned(), policy.into());
            Ok(())
        }
    }
}

fn add_default_toleration(spec: &mut Fields, taint: &str, seconds: i64) {
    let tolerations = spec.entry("tolerations").or_insert_with(|| json!([]));
    if tolerations.is_null() {
        *tolerations = json!([]);
    }
    let Some(tolerations) = tolerations.as_array_mut() else {
        return;
    };
    let covered = tolerations.iter().filter_map(Value::as_object).any(|toleration| {
        let key_covers = is_unset(toleration, "key") || toleration["key"] == taint;
        key_covers && (is_unset(toleration, "effect") || toleration["effect"] == "NoExecute")
    });
    if !covered {
        tolerations.push(json!({
            "key": taint,
            "operator": "Exists",
            "effect": "NoExecute",
            "tolerationSeconds": seconds,
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeObjects;

    #[test]
    fn existing_toleration_suppresses_the_default() {
        let mut spec = json!({"tolerations": [{"key": NOT_READY, "operator": "Exists"}]});
        add_default_tolerations(object_mut(&mut spec));
        let list = spec["tolerations"].as_array().unwrap();
        assert_eq!(list.len(), 2);
        assert_eq!(list[1]["key"], UNREACHABLE);
        assert_eq!(list[1]["tolerationSeconds"], 300);
        let mut spec = json!({"tolerations": [{"operator": "Exists"}]});
        add_default_tolerations(object_mut(&mut spec));
        assert_eq!(spec["tolerations"].as_array().unwrap().len(), 1);
    }

    fn classes() -> FakeObjects {
        let class = |name: &str, value: i64, policy: &str, default: bool| {
            json!({"metadata": {"name": name}, "value": value, "preemptionPolicy": policy,
                "globalDefault": default})
        };
        FakeObjects::new(vec![(
            kontiki_base::resources::PRIORITY_CLASSES,
            vec![
                class("high", 1000, "Never", false),
                class("usual", 5, DEFAULT_PREEMPTION_POLICY, true),
                class("also-usual", 9, DEFAULT_PREEMPTION_POLICY, true),
            ],
        )])
    }

    #[test]
    fn pods_get_the_priority_of_their_class() {
        for (spec, expected) in [
            (json!({}), json!(["usual", 5, DEFAULT_PREEMPTION_POLICY])),
            (json!({"priorityClassName": "high"}), json!(["high", 1000, "Never"])),
            (
                json!({"priorityClassName": "system-node-critical", "priority": 2_000_001_000}),
                json!(["system-node-critical", 2_000_001_000, DEFAULT_PREEMPTION_POLICY]),
            ),
        ] {
            let mut pod = json!({"spec": spec});
            admit_priority(&mut pod, None, &classes().admission()).unwrap();
            let spec = &pod["spec"];
            let actual =
                json!([spec["priorityClassName"], spec["priority"], spec["preemptionPolicy"]]);
            assert_eq!(actual, expected);
        }
        let mut pod = json!({"spec": {}});
        admit_priority(&mut pod, None, &FakeObjects::new(Vec::new()).admission()).unwrap();
        assert_eq!(
            pod["spec"],
            json!({"priority": 0, "preemptionPolicy": DEFAULT_PREEMPTION_POLICY})
        );
    }

    #[test]
    #[rustfmt::skip]
    fn unknown_class_and_conflicting_values_are_denied() {
        for (spec, message) in [
            (json!({"priorityClassName": "x"}), "no PriorityClass with name x was found"),
            (json!({"priority": 3}),
             "the integer value of priority (3) must not be provided in pod spec; priority admission controller \
              computed 5 from the given PriorityClass name"),
            (json!({"preemptionPolicy": "Never"}),
             "the string value of PreemptionPolicy (Never) must not be provided in pod spec; priority admission \
              controller computed PreemptLowerPriority from the given PriorityClass name"),
        ] {
            let mut pod = json!({"spec": spec});
            let denied = admit_priority(&mut pod, None, &classes().admission());
            assert_eq!(denied, Err(Denied(message.to_owned())));
        }
    }

    #[test]
    fn updates_keep_the_priority_and_the_default_tolerations() {
        let old = json!({"spec": {"priority": 7, "preemptionPolicy": "Never"}});
        let mut new = json!({"spec": {"tolerations": [{"key": "a", "operator": "Exists"}]}});
        admit_priority(&mut new, Some(&old), &classes().admission()).unwrap();
        for field in ["priority", "preemptionPolicy"] {
            assert_eq!(new["spec"][field], old["spec"][field]);
        }
        assert_eq!(new["spec"]["tolerations"].as_array().unwrap().len(), 3);
    }
}
