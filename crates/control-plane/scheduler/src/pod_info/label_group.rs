//! A pod's namespace and labels. A selector matches either all pods of such a group or none.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::selector::Lookup;

#[derive(Debug, PartialEq, Eq, Hash)]
pub struct LabelGroup {
    pub namespace: Arc<str>,
    /// Sorted by key.
    pub labels: Box<[(Arc<str>, Arc<str>)]>,
}

impl LabelGroup {
    pub fn of(pod: &Pod) -> Self {
        let labels = pod.metadata.labels.iter().flatten();
        Self {
            namespace: pod.metadata.namespace.as_deref().unwrap_or_default().into(),
            labels: labels
                .map(|(key, value)| (key.as_str().into(), value.as_str().into()))
                .collect(),
        }
    }
}

impl Lookup for LabelGroup {
    fn lookup(&self, key: &str) -> Option<&str> {
        self.labels.lookup(key)
    }
}
