//! Creates the stored bytes of a bound pod. A binding only changes a few members of the object, so all others are copied as
//! they are: thousands of pods may be bound in a second.

use std::collections::BTreeMap;

use kontiki_apimachinery::selector::Lookup as _;
use kontiki_kinds::core::node::TOPOLOGY_LABELS;
use kontiki_state::{Header, Members, Object, Op, Precondition, Snapshot};
use serde_json::json;

use super::set_condition;

/// The operation that binds a pod; an error if it is not one.
pub(super) fn bound(
    snapshot: &Snapshot,
    object: &Object,
    node: &str,
    now_ms: u64,
) -> serde_json::Result<Op> {
    let bytes = object.bytes();
    let mut pod = Members::of(&bytes)?;
    let mut header = object.header.clone();

    pod.within("spec", |spec| spec.set("nodeName", node))?;
    header.set_field("spec.nodeName", node);

    let mut changed = json!({"status": pod.value("status")?});
    // Where it was to run one day matters no more.
    if let Some(status) = changed["status"].as_object_mut() {
        status.remove("nominatedNodeName");
    }
    header.set_field("status.nominatedNodeName", "");
    // Of which generation it is, the pod's node adds, as upstream's kubelet does: a Binding leaves that out.
    let condition = json!({"type": "PodScheduled", "status": "True"});
    set_condition(&mut changed, condition, now_ms);
    pod.set("status", &changed["status"])?;

    show_topology(snapshot, node, &mut header);
    if !header.labels.is_empty() {
        let labels = header.labels.iter().map(|(key, value)| (&**key, &**value));
        let labels: BTreeMap<&str, &str> = labels.collect();
        pod.within("metadata", |metadata| metadata.set("labels", &labels))?;
    }
    Ok(Op::Update {
        key: object.key.clone(),
        pre: Precondition::revision(object.revision),
        header,
        bytes: pod.bytes()?,
    })
}

/// What upstream's plugin `PodTopologyLabels` does to a Binding.
fn show_topology(snapshot: &Snapshot, node: &str, pod: &mut Header) {
    let Some(node) = snapshot.find("nodes", "", node) else {
        return;
    };
    for key in TOPOLOGY_LABELS {
        if let Some(value) = node.header.labels.lookup(key) {
            let place = pod.labels.binary_search_by(|(label, _)| (**label).cmp(key));
            match place {
                Ok(at) => pod.labels[at].1 = value.into(),
                Err(at) => pod.labels.insert(at, (key.into(), value.into())),
            }
        }
    }
}
