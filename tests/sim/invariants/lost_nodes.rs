//! A node is only marked as lost after a long outage, and never because a clock has jumped.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_base::resources::NODES;
use kontiki_state::EventKind;
use serde_json::Value;

use crate::history::History;

/// No node may be marked as lost sooner: the grace period minus one heartbeat period and a margin.
const MIN_OUTAGE: Duration = Duration::from_secs(25);
/// A decision that was made before a node returned may be applied this much later.
const APPLY_DELAY: Duration = Duration::from_secs(5);

pub fn check(history: &History) {
    let mut ready: BTreeMap<&str, String> = BTreeMap::new();
    for (revision, node) in &history.order {
        if node.key.resource != NODES || node.kind == EventKind::Deleted {
            continue;
        }
        let name = &*node.key.name;
        let status = readiness(&node.content);
        let previous = ready.insert(name, status.clone());
        if status != "Unknown" || previous == Some(status) {
            continue;
        }
        let lost_at = history.applied_at[revision];
        let mut outages = history.outages.iter().filter(|outage| outage.node == name);
        assert!(
            outages.any(|it| it.from + MIN_OUTAGE < lost_at && lost_at < it.to + APPLY_DELAY),
            "{name} was marked as lost at {lost_at:?} without a long outage"
        );
    }
}

fn readiness(node: &str) -> String {
    let node: Value = serde_json::from_str(node).unwrap();
    let conditions = node["status"]["conditions"].as_array();
    let ready = conditions.and_then(|all| all.iter().find(|it| it["type"] == "Ready"));
    let status = ready.and_then(|ready| ready["status"].as_str());
    status.unwrap_or_default().to_owned()
}
