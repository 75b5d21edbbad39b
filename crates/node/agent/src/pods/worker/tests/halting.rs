//! Tests pods on a node that is stopped on purpose and started again.

use super::restarts::{assign, with_files};
use super::*;
use crate::Grace;
use crate::pods::{PodManager, remove_everything};

fn position(rig: &Rig, call: &str) -> usize {
    let calls = rig.fake.calls();
    let found = calls.iter().position(|it| it.starts_with(call));
    found.unwrap_or_else(|| panic!("no {call} in {calls:?}"))
}

#[tokio::test(start_paused = true)]
async fn halted_pod_gets_its_hook_and_grace_period_and_runs_again() {
    let mut spec = one_container(json!({"lifecycle": {"preStop": {"sleep": {"seconds": 10}}}}));
    spec["spec"]["terminationGracePeriodSeconds"] = 100.into();
    spec["spec"]["initContainers"] =
        json!([{"name": "beside", "image": "img:1", "restartPolicy": "Always"}]);
    let (mut rig, _dir) = with_files(spec).await;
    rig.fake.set_ignores_sigterm(true);
    rig.mailbox.halt();
    rig.advance(9 * SECOND).await;
    assert_eq!(rig.count("SIGTERM"), 0, "the hook still runs");
    rig.advance(90 * SECOND).await;
    assert_eq!(rig.count("SIGTERM kontiki_main"), 1);
    assert_eq!(rig.count("SIGKILL") + rig.count("SIGTERM kontiki_beside"), 0);
    rig.advance(5 * SECOND).await;
    assert!(rig.worker.is_finished());
    assert_eq!(rig.count("start kontiki_main"), 1);

    rig.stop_agent(true);
    let workers = Arc::clone(&rig.agent.workers);
    remove_everything(&workers, Grace::Honour).await.unwrap();
    rig.start_agent().await;
    assert_eq!(rig.phase(), "Running");
    assert_eq!(rig.count("start kontiki_main"), 2);
}

#[tokio::test(start_paused = true)]
async fn interrupted_job_does_not_count_as_completed() {
    for (policy, phase) in [("Never", "Failed"), ("OnFailure", "Running")] {
        let (mut rig, _dir) = with_files(pod_of(policy, &[], &["main"])).await;
        rig.fake.set_ignores_sigterm(true);
        rig.mailbox.halt();
        rig.advance(SECOND).await;
        rig.fake.finish("kontiki_main", 0);
        rig.advance(SECOND).await;
        rig.stop_agent(true);
        let workers = Arc::clone(&rig.agent.workers);
        remove_everything(&workers, Grace::Honour).await.unwrap();
        rig.start_agent().await;
        assert_eq!(rig.phase(), phase);
    }
}

#[tokio::test(start_paused = true)]
async fn critical_pods_halt_last_and_no_new_pod_starts() {
    let mut rig = Rig::plain().await;
    rig.worker.abort();
    let named = |name: &str, priority: i32| {
        let mut pod = pod_of("Always", &[], &[name]);
        pod["metadata"] = json!({"name": name, "namespace": "default", "uid": name});
        pod["spec"]["priority"] = priority.into();
        pod
    };
    let driver = named("driver", 2_000_000_000);
    let user = named("user", 0);
    let pods = PodManager::new(Arc::clone(&rig.agent.workers));
    let _events =
        AbortOnDropHandle::new(spawn(TaskKind::Agent, Arc::clone(&pods).forward_engine_events()));
    assign(&rig, &pods, &[&driver, &user]);
    rig.advance(SECOND).await;
    rig.fake.set_ignores_sigterm(true);
    pods.halt().await;
    assert!(position(&rig, "SIGKILL kontiki_user") < position(&rig, "SIGTERM kontiki_driver"));
    assign(&rig, &pods, &[&driver, &user, &named("late", 0)]);
    rig.advance(SECOND).await;
    assert_eq!(pods.running_uids(), Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn cleanup_without_an_agent_waits_for_the_grace_period_unless_it_is_hurried() {
    for (grace, n_signals, waited_s) in [(Grace::Honour, 1, 30), (Grace::Skip, 0, 0)] {
        let mut rig = Rig::running().await;
        rig.fake.set_ignores_sigterm(true);
        rig.stop_agent(true);
        let begun = tokio::time::Instant::now();
        remove_everything(&rig.agent.workers, grace).await.unwrap();
        assert_eq!(rig.count("SIGTERM"), n_signals);
        assert_eq!(begun.elapsed().as_secs(), waited_s);
        assert!(rig.fake.names().is_empty());
    }
}
