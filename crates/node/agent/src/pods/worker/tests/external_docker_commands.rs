//! Tests what happens if a user removes, restarts or copies a pod's containers with `docker`
//! commands, bypassing the agent.

use super::*;
use crate::pods::worker::pod_containers::ContainerExt as _;

/// Like `docker restart`, and so fast that the worker does not see the container exit.
async fn restart(rig: &Rig, name_prefix: &str) -> String {
    let id = rig.fake.running(name_prefix).unwrap();
    rig.fake.finish(name_prefix, 143);
    rig.fake.start(&id).await.unwrap();
    id
}

async fn remove(rig: &Rig, name_prefix: &str) {
    let id = rig.fake.running(name_prefix).unwrap();
    rig.fake.remove(&id).await.unwrap();
}

async fn is_running(rig: &Rig, id: &str) -> bool {
    rig.fake.inspect(id).await.unwrap().state.is_running()
}

#[tokio::test(start_paused = true)]
async fn pruning_changes_no_status_and_starts_nothing() {
    for policy in ["Never", "OnFailure", "Always"] {
        let mut rig = Rig::new(pod_of(policy, &["init"], &["a", "b"])).await;
        rig.advance(SECOND).await;
        rig.fake.finish("kontiki_a", 0);
        rig.advance(SECOND).await;
        let before = rig.status();
        let n_starts = rig.count("start");
        rig.fake.prune();
        rig.advance(30 * SECOND).await;
        assert_eq!((rig.status(), rig.count("start")), (before, n_starts));
    }
}

#[tokio::test(start_paused = true)]
async fn pruning_keeps_the_back_off_and_the_restart_count() {
    let mut rig = Rig::running().await;
    for code in [1, 2] {
        rig.fake.finish("kontiki_main", code);
        rig.advance(SECOND).await;
    }
    rig.fake.prune();
    rig.advance(SECOND).await;
    assert_eq!(rig.waiting_reason(0).unwrap(), "CrashLoopBackOff");
    rig.advance(10 * SECOND).await;
    let status = json!(rig.container_status(0));
    assert_eq!(status["restartCount"], 2);
    assert_eq!(status["lastState"]["terminated"]["exitCode"], 2);
}

#[tokio::test(start_paused = true)]
async fn vanished_container_has_an_unknown_status() {
    let mut rig = Rig::new(pod_of("Never", &[], &["main"])).await;
    rig.advance(SECOND).await;
    remove(&rig, "kontiki_main").await;
    rig.advance(SECOND).await;
    assert_eq!(rig.phase(), "Failed");
    assert_eq!(rig.ended(0)["reason"], "ContainerStatusUnknown");
    assert_eq!(rig.ended(0)["exitCode"], 137);
    assert_eq!(rig.count("start kontiki_main"), 1);

    let mut rig = Rig::running().await;
    remove(&rig, "kontiki_main").await;
    rig.advance(SECOND).await;
    let status = json!(rig.container_status(0));
    assert_eq!(status["restartCount"], 1);
    let last = &status["lastState"]["terminated"];
    assert_eq!(last["reason"], "ContainerStatusUnknown");
    assert_eq!(rig.condition("Ready"), "True");
}

#[tokio::test(start_paused = true)]
async fn restarted_or_removed_sandbox_is_replaced() {
    for is_removed in [false, true] {
        let mut rig = Rig::running().await;
        let old = rig.fake.running("kontiki_POD").unwrap();
        if is_removed {
            remove(&rig, "kontiki_POD").await;
        } else {
            restart(&rig, "kontiki_POD").await;
        }
        rig.advance(3 * SECOND).await;
        let new = rig.fake.running("kontiki_POD").unwrap();
        assert_ne!(new, old);
        let main = rig.fake.container("kontiki_main").unwrap();
        assert_eq!(main.sandbox_id(), Some(new.as_str()));
        assert_eq!(rig.condition("Ready"), "True");
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_container_is_replaced_by_its_next_attempt() {
    let mut rig = Rig::running().await;
    let id = restart(&rig, "kontiki_main").await;
    rig.advance(SECOND).await;
    assert!(!is_running(&rig, &id).await);
    assert_eq!(rig.container_status(0).restart_count, 1);
    assert_eq!(rig.condition("Ready"), "True");
}

#[tokio::test(start_paused = true)]
async fn finished_container_that_is_started_again_is_killed_and_keeps_its_result() {
    let mut rig = Rig::new(pod_of("Never", &[], &["a", "b"])).await;
    rig.advance(SECOND).await;
    let id = rig.fake.running("kontiki_a").unwrap();
    rig.fake.finish("kontiki_a", 3);
    rig.advance(SECOND).await;
    let before = rig.status();
    rig.fake.start(&id).await.unwrap();
    rig.advance(SECOND).await;
    assert!(!is_running(&rig, &id).await);
    assert_eq!(rig.status(), before);
    assert!(rig.messages("Killing")[0].contains("started outside Kontiki"));
}

#[tokio::test(start_paused = true)]
async fn copy_of_a_container_is_ignored() {
    let mut rig = Rig::running().await;
    let before = rig.status();
    let mut copy = rig.fake.spec("kontiki_main").unwrap();
    copy.name = "copy".into();
    let id = rig.fake.create(&copy).await.unwrap();
    rig.fake.start(&id).await.unwrap();
    rig.advance(SECOND).await;
    assert_eq!(rig.status(), before);
}

#[tokio::test(start_paused = true)]
async fn pod_that_never_restarts_gets_no_second_sandbox() {
    let mut spec = pod_of("Never", &["init"], &["main"]);
    spec["spec"]["containers"][0]["image"] = "far:1".into();
    let mut rig = Rig::new(spec).await;
    rig.fake.set_absent("far:1", true);
    rig.advance(SECOND).await;
    rig.fake.finish("kontiki_POD", 137);
    rig.advance(3 * SECOND).await;
    assert_eq!(rig.phase(), "Failed");
    assert_eq!(rig.count("start kontiki_init"), 1);
    assert_eq!(rig.count("start kontiki_POD"), 1);
}
