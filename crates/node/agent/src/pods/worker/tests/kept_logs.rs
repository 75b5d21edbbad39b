//! Tests which logs are kept when a pod ends, and whether the pod counts as failed.

use kontiki_agent_core::resources::Threshold;
use kontiki_kept_logs::{Filter, KeptPod};

use super::*;
use crate::kept_logs::KeptLogs;

/// A running pod of a Job, in a namespace with the uid `ns1`.
async fn running(policy: &str) -> (Rig, TempDir) {
    let dir = TempDir::new();
    let mut pod = pod_of(policy, &[], &["main"]);
    pod["metadata"]["ownerReferences"] = json!([
        {"apiVersion": "batch/v1", "kind": "Job", "name": "dump", "uid": "j", "controller": true},
    ]);
    let mut rig = Rig::over(pod, Some(dir.clone())).await;
    assign_namespace(&rig, "ns1");
    rig.advance(SECOND).await;
    (rig, dir)
}

fn assign_namespace(rig: &Rig, uid: &str) {
    let namespace = json!({"metadata": {"name": "default", "uid": uid}});
    let change = testing::change("namespaces", "", "default", uid, &namespace);
    rig.agent.cache.apply(false, vec![change]);
}

/// Reads the pod's kept logs from disk, as a restarted agent would.
async fn kept(rig: &Rig, namespace_uid: &str) -> Option<KeptPod> {
    let filter =
        Filter { namespace_uid: namespace_uid.into(), uid: Some("u1".into()), ..Filter::default() };
    KeptLogs::new(Arc::clone(&rig.agent.node)).list(filter).await.unwrap().items.pop()
}

#[tokio::test(start_paused = true)]
async fn deleted_pod_keeps_its_crash_before_the_run_that_was_stopped() {
    let (mut rig, _dir) = running("OnFailure").await;
    let crashed = rig.fake.running("kontiki_main").unwrap();
    rig.fake.finish("kontiki_main", 3);
    rig.advance(2 * SECOND).await;
    assert_eq!(kept(&rig, "ns1").await, None);
    rig.fake.set_ignores_sigterm(true);
    rig.delete(1);
    rig.advance(5 * SECOND).await;
    assert!(rig.fake.names().is_empty());

    let pod = kept(&rig, "ns1").await.unwrap();
    let runs = Vec::from_iter(pod.runs.iter().map(|it| (it.attempt, it.exit_code, it.has_failed)));
    assert_eq!(runs, [(0, 3, true), (1, 137, false)]);
    assert_eq!(pod.runs[0].log, Some(format!("log of {crashed}\n")));
    assert_eq!((pod.has_failed, pod.workloads), (true, vec!["Job/dump".to_owned()]));
}

#[tokio::test(start_paused = true)]
async fn pod_that_is_killed_long_after_a_crash_has_not_failed() {
    let (mut rig, _dir) = running("Always").await;
    rig.fake.finish("kontiki_main", 3);
    rig.advance(2 * SECOND).await;
    rig.wall_clock.offset_ms.store(3_600_000, Ordering::Relaxed);
    rig.fake.set_ignores_sigterm(true);
    rig.delete(1);
    rig.advance(5 * SECOND).await;
    assert!(!kept(&rig, "ns1").await.unwrap().has_failed);
}

#[tokio::test(start_paused = true)]
async fn failed_and_evicted_pods_are_kept_before_their_deletion() {
    let (mut rig, _dir) = running("Never").await;
    rig.fake.finish("kontiki_main", 1);
    rig.advance(2 * SECOND).await;
    assert!(kept(&rig, "ns1").await.unwrap().has_failed);

    let (mut rig, _dir) = running("Always").await;
    rig.evict("memory");
    rig.advance(5 * SECOND).await;
    let pod = kept(&rig, "ns1").await.unwrap();
    assert!(rig.fake.names().is_empty() && pod.has_failed && pod.runs[0].log.is_some());
    assert_eq!(pod.reason, "Evicted");
}

#[tokio::test(start_paused = true)]
async fn logs_stay_with_the_namespace_in_which_the_pod_ran() {
    let (mut rig, _dir) = running("Always").await;
    assign_namespace(&rig, "ns2");
    rig.mailbox.removed();
    rig.advance(5 * SECOND).await;
    assert_eq!(kept(&rig, "ns2").await, None);
    assert!(kept(&rig, "ns1").await.is_some());
}

#[tokio::test(start_paused = true)]
async fn pod_is_removed_although_its_logs_cannot_be_written() {
    let (mut rig, dir) = running("Always").await;
    std::fs::write(dir.join("kept-logs"), "not a directory").unwrap();
    rig.delete(1);
    rig.advance(5 * SECOND).await;
    assert!(rig.fake.names().is_empty() && rig.last.unwrap().terminated);
}

#[tokio::test]
async fn nothing_is_written_to_a_disk_that_is_short() {
    let dir = TempDir::new();
    let clock = kontiki_base::clock::ManualClock::new(EPOCH_MS);
    let mut node = testing::node_info(clock, Some(dir.clone()));
    node.thresholds.disk = Threshold::Bytes(u64::MAX);
    // The paused clock keeps a slow machine from reaching the timeout.
    tokio::time::pause();
    let error = KeptLogs::new(Arc::new(node)).add(KeptPod::default()).await.unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
    assert!(!dir.join("kept-logs").exists());
}
