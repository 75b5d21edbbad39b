//! ServiceAccount (upstream `pkg/registry/core/serviceaccount`).

use k8s_openapi::api::core::v1::ServiceAccount;
use kontiki_apimachinery::meta::Meta;
use kontiki_scheme::kind::{BuiltIn, Hooks, Kind, Subresource};
use serde_json::{Value, json};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "serviceaccount",
    short_names: &["sa"],
    subresources: &[Subresource::Token],
    returns_deleted: true,
    hooks: Hooks {
        prepare_create: keep_secret_names,
        prepare_update: |new, _| keep_secret_names(new),
        warnings,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<ServiceAccount>()
});

/// Reduces each secret reference to its name, since it always refers to the ServiceAccount's
/// namespace.
fn keep_secret_names(object: &mut Value) {
    let secrets = object.get_mut("secrets").and_then(Value::as_array_mut);
    for secret in secrets.into_iter().flatten() {
        *secret = match secret.get("name") {
            Some(name) => json!({"name": name}),
            None => json!({}),
        };
    }
}

/// Warns only when the deprecated annotation is added.
fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    const ENFORCE: &str = "kubernetes.io/enforce-mountable-secrets";
    let has = |object: &Value| Meta::new(object).annotation(ENFORCE).is_some();
    if !has(new) || old.is_some_and(has) {
        return Vec::new();
    }
    vec![format!(
        "metadata.annotations[{ENFORCE}]: deprecated in v1.32+; prefer separate namespaces to isolate access to mounted \
         secrets"
    )]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enforce_mountable_secrets_annotation_warns_once() {
        let annotations = json!({"kubernetes.io/enforce-mountable-secrets": "true"});
        let object = json!({"metadata": {"annotations": annotations}});
        assert_eq!(warnings(&object, None).len(), 1);
        assert!(warnings(&object, Some(&object)).is_empty());
        assert!(warnings(&json!({"metadata": {}}), None).is_empty());
    }

    #[test]
    fn secret_references_keep_only_their_name() {
        let mut object = json!({"secrets": [{"name": "a", "namespace": "b"}]});
        KIND.prepare_create(&mut object);
        assert_eq!(object["secrets"], json!([{"name": "a"}]));
    }
}
