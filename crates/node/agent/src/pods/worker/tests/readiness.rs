//! Tests that the node is only ready while it can start sandboxes.

use super::*;
use crate::pods::PodManager;
use crate::sandbox_check;

async fn problem_after(rig: &mut Rig, time: Duration) -> Option<String> {
    rig.advance(time).await.agent.status.initial_health().await.not_ready
}

#[tokio::test(start_paused = true)]
async fn new_node_is_not_ready_until_it_has_started_a_sandbox() {
    let mut rig = Rig::plain().await;
    rig.worker.abort();
    rig.fake.set_starts_fail(true);
    let _check = sandbox_check::start(rig.agent.sandbox_check_deps());
    let problem = rig.agent.status.initial_health().await.not_ready.unwrap();
    assert!(problem.ends_with("cannot start a sandbox: no container can be started"), "{problem}");
    rig.fake.set_starts_fail(false);
    assert_eq!(problem_after(&mut rig, 15 * SECOND).await, None);
    assert_eq!(rig.fake.names(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn sandbox_of_a_slow_check_is_not_removed_as_an_orphan() {
    let mut rig = Rig::plain().await;
    rig.worker.abort();
    rig.fake.set_start_delay(90 * SECOND);
    let pods = PodManager::new(Arc::clone(&rig.agent.workers));
    let _check = sandbox_check::start(rig.agent.sandbox_check_deps());
    rig.advance(30 * SECOND).await;
    pods.sweep().await.unwrap();
    assert_eq!(problem_after(&mut rig, 70 * SECOND).await, None);
    assert_eq!(rig.fake.names(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn only_a_lasting_failure_of_all_sandboxes_makes_a_node_not_ready() {
    let mut rig = Rig::running().await;
    let _check = sandbox_check::start(rig.agent.sandbox_check_deps());
    assert_eq!(problem_after(&mut rig, SECOND).await, None);
    assert_eq!(rig.count("start kontiki_POD_sandbox-check"), 0);
    // The sandbox of one invalid pod keeps failing.
    for _ in 0..20 {
        rig.agent.workers.sandbox_check.request();
        assert_eq!(problem_after(&mut rig, 2 * SECOND).await, None);
    }
    rig.advance(60 * SECOND).await;
    assert_eq!(rig.count("start kontiki_POD_sandbox-check"), 3);

    rig.fake.set_starts_fail(true);
    rig.fake.finish("kontiki_POD", 137);
    assert_eq!(problem_after(&mut rig, 20 * SECOND).await, None);
    assert!(problem_after(&mut rig, 30 * SECOND).await.is_some());
    rig.fake.set_starts_fail(false);
    assert_eq!(problem_after(&mut rig, 15 * SECOND).await, None);
}
