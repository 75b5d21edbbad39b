//! Graceful deletion of pods.

use kontiki_apimachinery::time;
use kontiki_scheme::deletion::*;
use serde_json::json;

use crate::core::pod;

#[test]
fn running_pod_is_kept_for_its_grace_period() {
    let mut running = json!({"kind": "Pod", "metadata": {"name": "a"}, "spec": {"nodeName": "n"}});
    let mut pending = json!({"kind": "Pod", "metadata": {"name": "b"}, "spec": {}});
    mark_deleted(&pod::KIND, &mut pending, None, 0);
    assert!(is_finalized(&pending), "an unscheduled pod is deleted immediately");
    let running_grace = [(Some(60), 60), (None, 60), (Some(90), 60), (Some(5), 5), (Some(0), 0)];
    for (grace, remaining) in running_grace {
        mark_deleted(&pod::KIND, &mut running, grace, 0);
        let metadata = &running["metadata"];
        assert_eq!(metadata["deletionGracePeriodSeconds"], remaining);
        let end = metadata["deletionTimestamp"].as_str().unwrap();
        assert_eq!(time::parse(end), Some(remaining * 1000));
        assert_eq!(is_finalized(&running), remaining == 0);
    }
}

#[test]
fn shorter_grace_period_does_not_end_in_the_past() {
    for (requested, grace, end_ms) in [(50, 50, 50_000), (10, 1, 40_000), (0, 0, 40_000)] {
        let mut running = json!({"kind": "Pod", "metadata": {}, "spec": {"nodeName": "n"}});
        mark_deleted(&pod::KIND, &mut running, Some(60), 0);
        mark_deleted(&pod::KIND, &mut running, Some(requested), 40_000);
        let metadata = &running["metadata"];
        assert_eq!(metadata["deletionGracePeriodSeconds"], grace);
        assert_eq!(time::parse(metadata["deletionTimestamp"].as_str().unwrap()), Some(end_ms));
    }
}
