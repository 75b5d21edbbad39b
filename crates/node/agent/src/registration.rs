//! Parses the taints and roles with which a node registers. They only take effect when the Node
//! object is created, so that later edits by an administrator are kept.

use k8s_openapi::api::core::v1::Node;
use kontiki_agent_core::cache::ObjectCache;
use kontiki_apimachinery::names;
use kontiki_apimachinery::scheduling::OWN_NODE_RESOURCE;
use kontiki_internal_proto::node::{Registration, Taint};
use kontiki_internal_proto::role_label;

use crate::error::Error;

const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

/// Parses the config keys `taints` (`key[=value]:Effect`) and `roles`.
pub fn parse(taints: &[String], roles: &[String]) -> Result<Registration, Error> {
    let mut parsed: Vec<Taint> = Vec::new();
    for text in taints {
        let invalid = |reason: String| Error::InvalidTaint { text: text.clone(), reason };
        let (pair, effect) = text.rsplit_once(':').unwrap_or((text.as_str(), ""));
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        if !EFFECTS.contains(&effect) {
            let effects = EFFECTS.join(", ");
            return Err(invalid(format!("expected KEY[=VALUE]:EFFECT with one of {effects}")));
        }
        let problems = [names::qualified_name(key), names::label_value(value)].concat();
        if !problems.is_empty() {
            return Err(invalid(problems.join("; ")));
        }
        if parsed.iter().any(|it| it.key == key && it.effect == effect) {
            return Err(invalid("another taint has the same key and effect".to_owned()));
        }
        parsed.push(Taint { key: key.into(), value: value.into(), effect: effect.into() });
    }
    for role in roles {
        let problems = names::qualified_name(&role_label(role));
        if !problems.is_empty() {
            return Err(Error::InvalidRole { text: role.clone(), reason: problems.join("; ") });
        }
    }
    Ok(Registration { taints: parsed, roles: roles.to_vec() })
}

/// Logs the configured taints and roles that the Node does not have.
pub fn warn_if_not_applied(registration: &Registration, node_name: &str, cache: &ObjectCache) {
    if *registration == Registration::default() {
        return;
    }
    let Some(node) = cache.get::<Node>(OWN_NODE_RESOURCE, "", node_name) else {
        return;
    };
    let missing = missing(registration, node);
    if !missing.is_empty() {
        tracing::warn!(
            "the Node lacks {}. The keys `taints` and `roles` only apply when the Node is \
             created, and only if the replica that creates it runs this release or a later one. \
             Use `kubectl taint` or `kubectl label`, or remove the missing entries from the \
             config.",
            missing.join(", ")
        );
    }
}

fn missing(registration: &Registration, node: Node) -> Vec<String> {
    let labels = node.metadata.labels.unwrap_or_default();
    let stored = node.spec.and_then(|spec| spec.taints).unwrap_or_default();
    let taints = registration
        .taints
        .iter()
        .filter(|taint| !stored.iter().any(|it| it.key == taint.key && it.effect == taint.effect))
        .map(|taint| format!("the taint {}:{}", taint.key, taint.effect));
    let roles = registration
        .roles
        .iter()
        .filter(|role| !labels.contains_key(&role_label(role)))
        .map(|role| format!("the role {role}"));
    taints.chain(roles).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn invalid_taints_and_roles_are_named() {
        for taint in ["a", "a=b", "a:Never", ":NoSchedule", "a=b c:NoSchedule", "a=b=c:NoExecute"] {
            let error = parse(&texts(&[taint]), &[]).unwrap_err().to_string();
            assert!(error.contains(&format!("{taint:?}")), "{error}");
        }
        assert!(parse(&texts(&["a=1:NoSchedule", "a=2:NoSchedule"]), &[]).is_err());
        for role in ["", "a/b", "a=b", "-a"] {
            assert!(parse(&[], &texts(&[role])).is_err(), "{role}");
        }
    }

    #[test]
    fn taints_and_roles_that_the_node_lacks_are_found() {
        let taints = texts(&["example.com/gpu=yes:NoSchedule", "edge:NoExecute"]);
        let registration = parse(&taints, &texts(&["worker", "edge"])).unwrap();
        assert_eq!(registration.taints[0].value, "yes");
        let node = json!({
            "metadata": {"labels": {"node-role.kubernetes.io/worker": ""}},
            "spec": {"taints": [{"key": "example.com/gpu", "effect": "NoSchedule"}]},
        });
        let node = kontiki_base::json::from_value(&node).unwrap();
        assert_eq!(missing(&registration, node), ["the taint edge:NoExecute", "the role edge"]);
    }
}
