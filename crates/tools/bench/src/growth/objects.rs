//! Builds the objects that only the growth benchmark creates. Each object is returned with the path
//! of its collection.

use serde_json::{Value, json};

use crate::load::OWNER_LABEL;
use crate::sites;
use crate::workloads::Workloads;

pub const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// A TLS Secret of the size of a real certificate and key. The content is not a usable certificate,
/// but the control plane distributes the Secret anyway.
pub fn secret(workloads: &Workloads, idx: usize) -> (String, Value) {
    sites::secret(&workloads.namespace(0), idx, &"c".repeat(3000), &"k".repeat(1700))
}

pub fn ingress(workloads: &Workloads, idx: usize) -> (String, Value) {
    sites::ingress(&workloads.namespace(0), idx, 0)
}

pub fn definition(workloads: &Workloads, idx: usize) -> (String, Value) {
    let plural = format!("kind{idx}s");
    let group = format!("{}.test", workloads.prefix);
    let schema = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
    let definition = json!({
        "metadata": { "name": format!("{plural}.{group}"), "labels": { OWNER_LABEL: workloads.prefix } },
        "spec": {
            "group": group, "scope": "Namespaced", "names": { "plural": plural, "kind": format!("Kind{idx}") },
            "versions": [{ "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": schema } }],
        },
    });
    (DEFINITIONS.to_owned(), definition)
}
