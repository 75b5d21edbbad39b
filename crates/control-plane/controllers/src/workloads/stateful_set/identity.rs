//! The identity of a StatefulSet's pod: its name, its ordinal, and the labels that contain them.

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use super::Reconciler;
use crate::framework::pods::{controller_ref, from_template};
use crate::framework::prelude::*;

/// Label with the pod's own name.
pub const NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
/// Label with its ordinal.
pub const INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";
/// Label with the name of the revision of its template.
pub const REVISION_LABEL: &str = "controller-revision-hash";

/// Splits a name such as `web-7` into the StatefulSet's name and the ordinal.
pub fn parse(name: &str) -> Option<(&str, i32)> {
    let (parent, digits) = name.rsplit_once('-')?;
    let plain = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    if !plain {
        return None;
    }
    Some((parent, digits.parse().ok()?))
}

/// The name of the revision that a pod was created from.
pub fn revision_of(pod: &Object) -> &str {
    pod.header.label(REVISION_LABEL).unwrap_or_default()
}

/// Whether a pod has the labels with its name and ordinal.
pub fn is_labelled(pod: &Object, ordinal: i32) -> bool {
    pod.header.label(NAME_LABEL) == Some(&pod.key.name)
        && pod.header.label(INDEX_LABEL) == Some(&ordinal.to_string())
}

/// Adds the identity labels to an adopted pod. Returns whether they were missing.
pub fn label(pod: &Object, ordinal: i32, plan: &mut Plan) -> bool {
    if is_labelled(pod, ordinal) {
        return false;
    }
    plan.edit(pod, |value: &mut Value| {
        let labels = &mut value["metadata"]["labels"];
        labels[NAME_LABEL] = json!(&*pod.key.name);
        labels[INDEX_LABEL] = json!(ordinal.to_string());
    });
    true
}

impl Reconciler<'_> {
    /// A new pod for an ordinal: from the current revision below the partition, and from the update
    /// revision otherwise.
    pub fn new_pod(&self, ordinal: i32, current_replicas: i32) -> Pod {
        let strategy = self.spec.update_strategy.as_ref();
        let rolling = strategy.and_then(|strategy| strategy.rolling_update.as_ref());
        let kept = match rolling {
            Some(rolling) => rolling.partition.unwrap_or(0),
            None => current_replicas,
        };
        let kept = self.is_rolling_update()
            && i64::from(ordinal) < i64::from(self.start()) + i64::from(kept);
        let revision = if kept { &self.current } else { &self.update };
        let set = &self.set;
        let name = format!("{}-{ordinal}", self.set.name());
        let owner = controller_ref(set);
        let mut pod = from_template(&revision.template, set.namespace(), "", owner);
        pod.metadata.generate_name = Some(format!("{}-", set.name()));
        pod.metadata.name = Some(name.clone());
        let labels = pod.metadata.labels.get_or_insert_default();
        labels.insert(NAME_LABEL.into(), name.clone());
        labels.insert(INDEX_LABEL.into(), ordinal.to_string());
        labels.insert(REVISION_LABEL.into(), revision.name.clone());
        if let Some(spec) = &mut pod.spec {
            spec.hostname = Some(name);
            spec.subdomain = (self.spec.service_name.clone()).filter(|it| !it.is_empty());
            self.pods.rules.claims.mount(spec, ordinal);
        }
        pod
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ordinals_from_names() {
        assert_eq!(parse("web-0"), Some(("web", 0)));
        assert_eq!(parse("my-web-12"), Some(("my-web", 12)));
        for name in ["web", "web-", "web-a", "web-+1", "web-99999999999"] {
            assert_eq!(parse(name), None, "{name}");
        }
    }
}
