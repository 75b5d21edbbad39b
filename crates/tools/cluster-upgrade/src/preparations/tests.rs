//! Tests that the detectors find the right objects, and that their titles match the manual.

use serde_json::{Value, json};

use super::PREPARATIONS;

fn titles(resource: &str, object: &Value) -> Vec<&'static str> {
    let detects =
        |(path, detect): &super::Detector| path.ends_with(resource) && detect(object).unwrap();
    PREPARATIONS.iter().filter(|it| it.detectors.iter().any(detects)).map(|it| it.title).collect()
}

#[test]
fn manual_promises_exactly_the_detected_steps() {
    let page = include_str!("../../../../../docs/reference/upgrades.md");
    let section = page.split("\n#### ").find(|it| it.starts_with("Objects")).unwrap();
    let entries = section.lines().filter_map(|it| it.strip_prefix("- **")?.split("**").next());
    assert_eq!(
        Vec::from_iter(entries.map(|it| it.trim_end_matches('.'))),
        Vec::from_iter(PREPARATIONS.iter().map(|it| it.title))
    );
}

#[test]
fn only_the_steps_after_the_running_version_are_due() {
    let n_due = |running, new| PREPARATIONS.iter().filter(|it| it.is_due(running, new)).count();
    assert_eq!(n_due("0.2.0 (d601223a)", "0.3.0"), PREPARATIONS.len());
    assert_eq!(n_due("0.3.0-dev (21fc088e)", "0.3.0"), 5);
    assert_eq!(n_due("0.3.0", "0.3.1"), 0);
    assert_eq!(n_due("0.3.0-dev", "0.2.0"), 0);
}

#[test]
fn affected_objects_are_told_from_similar_ones() {
    let spec = |spec: Value| json!({"metadata": {"namespace": "shop", "name": "a"}, "spec": spec});
    let hosts = |n| spec(json!({"rules": vec![json!({"host": "a.test"}); n]}));
    let rules = |n| spec(json!({"ingress": vec![json!({}); n]}));
    let class = |name| spec(json!({"ingressClassName": name}));
    let peer = |pods| {
        spec(json!({"ingress": [{"from": [{"namespaceSelector": {}, "podSelector": pods}]}]}))
    };
    let router = |is_on_host| {
        let context = json!({"capabilities": {"add": ["NET_ADMIN"]}});
        spec(json!({"hostNetwork": is_on_host, "initContainers": [{"securityContext": context}]}))
    };
    let limited = json!({"resources": {"limits": {"ephemeral-storage": "1Gi"}}});
    let beside = |other: &Value| spec(json!({"containers": [limited, other]}));
    let modes = |modes| spec(json!({"csi": {}, "accessModes": modes}));
    let driver = |mode| spec(json!({"volumeLifecycleModes": [mode]}));
    let label = |key: &str| json!({"metadata": {"labels": {key: "shop"}}});
    let setting = |key: &str| json!({"metadata": {"name": "kontiki-settings"}, "data": {key: "a"}});
    let auth = |namespace| {
        let url = "http://login.auth.svc.cluster.local/";
        json!({"metadata": {"namespace": namespace, "annotations": {"nginx.ingress.kubernetes.io/auth-url": url}}})
    };
    let read = "ReadOnlyMany";
    let write = "ReadWriteOnce";
    for (resource, word, affected, other) in [
        ("ingresses", "limits", hosts(10_001), hosts(10_000)),
        ("ingresses", "nginx", class("nginx"), class("kontiki")),
        ("ingresses", "auth-url", auth("shop"), auth("auth")),
        ("policies", "limits", rules(5001), rules(5000)),
        ("policies", "broad", peer(json!({})), peer(json!({"matchLabels": {"app": "web"}}))),
        ("pods", "addresses", router(false), router(true)),
        ("pods", "ephemeral", beside(&json!({})), beside(&limited)),
        ("claims", "default class", spec(json!({})), spec(json!({"storageClassName": ""}))),
        ("volumes", "first", modes([read, write]), modes([write, read])),
        ("csidrivers", "CSIDriver", driver("Persistent"), driver("Ephemeral")),
        ("deployments", "Compose", label("kontiki.io/compose-project"), label("app")),
        ("configmaps", "reserved-hosts", setting("reserved-hosts"), setting("disable")),
    ] {
        let is_named = |object| titles(resource, object).iter().any(|it| it.contains(word));
        assert_eq!((is_named(&affected), is_named(&other)), (true, false), "{resource}: {word}");
    }
}
