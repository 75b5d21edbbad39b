//! Matches label selectors against labels, both of typed objects and of object headers.

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kontiki_apimachinery::selector::{self, Lookup};
use kontiki_base::resources::ResourceId;
use kontiki_state::{Object, Snapshot};

use crate::selector_index::select;

/// The objects of a namespace that a selector selects, sorted by name.
pub fn selected(
    snapshot: &Snapshot,
    resource: &ResourceId,
    namespace: &str,
    selector: &LabelSelector,
) -> Vec<Arc<Object>> {
    match selector::LabelSelector::from_object(selector) {
        Ok(selector) => select(snapshot, resource, namespace, &selector),
        Err(_) => Vec::new(),
    }
}

/// Whether a selector selects these labels; an empty selector selects everything.
pub fn selects(selector: &LabelSelector, labels: impl Lookup) -> bool {
    let value = |key: &str| labels.lookup(key);
    let equal = selector.match_labels.iter().flatten().all(|(k, v)| value(k) == Some(v.as_str()));
    equal
        && selector.match_expressions.iter().flatten().all(|requirement| {
            let values = requirement.values.as_deref().unwrap_or_default();
            let found = value(&requirement.key);
            let listed = found.is_some_and(|found| values.iter().any(|it| it == found));
            match requirement.operator.as_str() {
                "In" => listed,
                "NotIn" => !listed,
                "Exists" => found.is_some(),
                "DoesNotExist" => found.is_none(),
                _ => false,
            }
        })
}
