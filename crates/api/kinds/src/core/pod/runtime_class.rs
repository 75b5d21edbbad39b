//! Applies a RuntimeClass to a pod: overhead, a node selector, tolerations (upstream plugin
//! `RuntimeClass`).

use k8s_openapi::api::core::v1::Toleration;
use k8s_openapi::api::node::v1::RuntimeClass;
use kontiki_apimachinery::field_path::OrEmpty;
use kontiki_apimachinery::json::{Fields, decode, ensure_object, object_mut};
use kontiki_apimachinery::messages::MISSING_RUNTIME_CLASS;
use kontiki_apimachinery::pod::totals::parse_list;
use kontiki_base::resources::RUNTIME_CLASSES;
use kontiki_scheme::admission::{Denied, ObjectReader};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// The most tolerations to deduplicate, which takes quadratic time. A longer list keeps its
/// redundant items.
const MAX_DEDUPLICATED_TOLERATIONS: usize = 256;

/// Applies the RuntimeClass of a new pod.
pub fn admit(pod: &mut Value, objects: &dyn ObjectReader) -> Result<(), Denied> {
    let spec = ensure_object(object_mut(pod), "spec");
    let name = spec.get("runtimeClassName").and_then(Value::as_str);
    let class: Option<RuntimeClass> = match name {
        None => None,
        Some(name) => {
            let item = objects
                .get(RUNTIME_CLASSES, "", name)
                .ok_or_else(|| Denied(format!("{MISSING_RUNTIME_CLASS} \"{name}\" not found")))?;
            Some(decode_or_deny(Some(&item), "the RuntimeClass")?)
        }
    };
    apply_overhead(spec, class.as_ref())?;
    let Some(scheduling) = class.and_then(|class| class.scheduling) else {
        return Ok(());
    };
    for (key, value) in scheduling.node_selector.into_iter().flatten() {
        merge_node_selector(spec, &key, value)?;
    }
    if let Some(tolerations) = scheduling.tolerations.filter(|list| !list.is_empty()) {
        let existing: Vec<Toleration> =
            decode_or_deny(spec.get("tolerations"), "spec.tolerations")?;
        spec.insert("tolerations".into(), json!(merged(existing, tolerations)));
    }
    Ok(())
}

fn decode_or_deny<T: DeserializeOwned + Default>(
    value: Option<&Value>,
    name: &str,
) -> Result<T, Denied> {
    decode(value).map_err(|error| Denied(format!("pod rejected: failed to decode {name}: {error}")))
}

fn apply_overhead(spec: &mut Fields, class: Option<&RuntimeClass>) -> Result<(), Denied> {
    let specified = spec.get("overhead").filter(|specified| !specified.is_null());
    let fixed = class.and_then(|class| class.overhead.as_ref());
    // As upstream, an empty overhead is replaced with the RuntimeClass's overhead, and is rejected
    // if the class defines none.
    let is_empty = |specified: &Value| specified.as_object().is_some_and(Fields::is_empty);
    let specified = specified.filter(|specified| fixed.is_none() || !is_empty(specified));
    match (specified, fixed) {
        (None, None) => {}
        (None, Some(fixed)) => {
            if let Some(fixed) = &fixed.pod_fixed {
                spec.insert("overhead".into(), json!(fixed));
            }
        }
        (Some(_), None) => {
            let message = "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead";
            return Err(Denied(message.to_owned()));
        }
        (Some(specified), Some(fixed)) => {
            let specified = decode_or_deny(Some(specified), "spec.overhead")?;
            if parse_list(Some(&specified)) != parse_list(fixed.pod_fixed.as_ref()) {
                let message =
                    "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead";
                return Err(Denied(message.to_owned()));
            }
        }
    }
    Ok(())
}

fn merge_node_selector(spec: &mut Fields, key: &str, value: String) -> Result<(), Denied> {
    let selector = ensure_object(spec, "nodeSelector");
    match selector.get(key).and_then(Value::as_str) {
        Some(existing) if existing != value => Err(Denied(format!(
            "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {value}; pod.spec.nodeSelector[{key}] = {existing}"
        ))),
        _ => {
            selector.insert(key.to_owned(), value.into());
            Ok(())
        }
    }
}

/// Merges both lists, without tolerations that are covered by others.
fn merged(first: Vec<Toleration>, second: Vec<Toleration>) -> Vec<Toleration> {
    let all: Vec<Toleration> = first.into_iter().chain(second).collect();
    if all.len() > MAX_DEDUPLICATED_TOLERATIONS {
        return all;
    }
    let mut merged: Vec<Toleration> = Vec::new();
    for (idx, toleration) in all.iter().enumerate() {
        let is_covered = merged.iter().any(|other| covers(other, toleration));
        // Of equal tolerations, the first is kept.
        let is_covered_later =
            all[idx + 1..].iter().any(|other| other != toleration && covers(other, toleration));
        if !is_covered && !is_covered_later {
            merged.push(toleration.clone());
        }
    }
    merged
}

/// Whether `wide` tolerates every taint that `narrow` does.
fn covers(wide: &Toleration, narrow: &Toleration) -> bool {
    if wide == narrow {
        return true;
    }
    let exists = wide.operator.or_empty() == "Exists";
    let key = wide.key.or_empty();
    let effect = wide.effect.or_empty();
    if (narrow.key.or_empty() != key && !(key.is_empty() && exists))
        || (narrow.effect.or_empty() != effect && !effect.is_empty())
    {
        return false;
    }
    if effect == "NoExecute"
        && let Some(seconds) = wide.toleration_seconds
        && narrow.toleration_seconds.is_none_or(|narrow| narrow > seconds)
    {
        return false;
    }
    exists
        || (narrow.operator.or_empty() == "Equal"
            && narrow.value.or_empty() == wide.value.or_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeObjects;

    fn admitted(mut class: Value, spec: Value) -> Result<Value, Denied> {
        class["metadata"] = json!({"name": "gvisor"});
        class["handler"] = json!("runsc");
        let objects = FakeObjects::new(vec![(RUNTIME_CLASSES, vec![class])]);
        let mut pod = json!({"spec": spec});
        admit(&mut pod, &objects)?;
        Ok(pod["spec"].clone())
    }

    #[test]
    fn pod_inherits_overhead_and_scheduling() {
        let class = json!({"overhead": {"podFixed": {"cpu": "100m"}}, "scheduling": {
            "nodeSelector": {"sandbox": "yes"},
            "tolerations": [{"key": "sandbox", "operator": "Exists"}, {"key": "a", "operator": "Exists"}]}});
        let spec = json!({"runtimeClassName": "gvisor", "nodeSelector": {"disk": "ssd"},
            "tolerations": [{"key": "a", "operator": "Equal", "value": "b", "effect": "NoSchedule"}]});
        assert_eq!(
            admitted(class, spec),
            Ok(json!({
                "runtimeClassName": "gvisor", "overhead": {"cpu": "100m"},
                "nodeSelector": {"disk": "ssd", "sandbox": "yes"},
                "tolerations": [{"key": "sandbox", "operator": "Exists"}, {"key": "a", "operator": "Exists"}],
            }))
        );
        let bare = json!({"containers": []});
        assert_eq!(admitted(json!({}), bare.clone()), Ok(bare));
    }

    #[test]
    #[rustfmt::skip]
    fn conflicts_with_the_class_are_denied() {
        let overhead = json!({"overhead": {"podFixed": {"cpu": "100m"}}});
        let selector = json!({"scheduling": {"nodeSelector": {"a": "b"}}});
        for (class, spec, message) in [
            (json!({}), json!({"runtimeClassName": "kata"}), "pod rejected: RuntimeClass \"kata\" not found"),
            (json!({}), json!({"runtimeClassName": "gvisor", "overhead": {"cpu": "1"}}),
             "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead"),
            (json!({}), json!({"overhead": {"cpu": "1"}}),
             "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead"),
            (json!({}), json!({"overhead": {}}),
             "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead"),
            (overhead.clone(), json!({"runtimeClassName": "gvisor", "overhead": {"cpu": "1"}}),
             "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead"),
            (selector, json!({"runtimeClassName": "gvisor", "nodeSelector": {"a": "c"}}),
             "conflict: runtimeClass.scheduling.nodeSelector[a] = b; pod.spec.nodeSelector[a] = c"),
        ] {
            assert_eq!(admitted(class, spec), Err(Denied(message.to_owned())));
        }
        let filled = admitted(overhead.clone(), json!({"runtimeClassName": "gvisor", "overhead": {}}));
        assert_eq!(filled.unwrap()["overhead"], json!({"cpu": "100m"}));
        let same = json!({"runtimeClassName": "gvisor", "overhead": {"cpu": "0.1"}});
        assert!(admitted(overhead, same).is_ok());
    }
}
