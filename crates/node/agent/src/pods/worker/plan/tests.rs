//! Tests of the planner, which need no engine.

use super::*;

fn pod(policy: &str, spec: serde_json::Value) -> Pod {
    let mut pod = serde_json::json!({ "metadata": { "name": "p", "uid": "u" }, "spec": spec });
    pod["spec"]["restartPolicy"] = policy.into();
    serde_json::from_value(pod).unwrap()
}

fn instance(name: &str, attempt: u32, created_ms: u64, state: ContainerState) -> Container {
    let labels = [
        (labels::CONTAINER, name),
        (labels::ATTEMPT, &attempt.to_string()),
    ]
    .map(|(key, value)| (key.to_owned(), value.to_owned()));
    Container {
        id: format!("{name}-{attempt}"),
        name: name.into(),
        labels: labels.into(),
        state,
        pid: 1,
        image: String::new(),
        image_id: String::new(),
        stop_signal: "SIGTERM".into(),
        created_ms,
        resources: container_resources::compute(&Pod::default(), &Spec::default()).unwrap(),
        log_path: String::new(),
    }
}

fn exited(code: i32, finished_ms: u64) -> ContainerState {
    ContainerState::Exited {
        code,
        oom: false,
        started_ms: 1,
        finished_ms,
        error: String::new(),
    }
}

const RUNNING: ContainerState = ContainerState::Running { started_ms: 1 };

fn sandbox(attempt: u32) -> Container {
    instance(
        labels::PAUSE,
        attempt,
        10 + u64::from(attempt) * 100,
        RUNNING,
    )
}

fn steps(pod: &Pod, containers: Vec<Container>, state: &WorkerState, now_ms: u64) -> Vec<Step> {
    plan(pod, &PodContainers(containers), state, now_ms).steps
}

fn start(name: &str, attempt: u32) -> Step {
    Step::Start {
        name: name.into(),
        attempt,
    }
}

#[test]
fn sandbox_then_inits_in_order_then_all_containers() {
    let pod = pod(
        "Always",
        serde_json::json!({
            "initContainers": [{ "name": "i1" }, { "name": "i2" }],
            "containers": [{ "name": "a" }, { "name": "b" }],
        }),
    );
    let state = WorkerState::default();
    let mut existing = Vec::new();
    assert_eq!(
        steps(&pod, existing.clone(), &state, 20),
        [Step::CreateSandbox { attempt: 0 }]
    );
    existing.push(sandbox(0));
    assert_eq!(steps(&pod, existing.clone(), &state, 20), [start("i1", 0)]);
    existing.push(instance("i1", 0, 20, RUNNING));
    assert_eq!(steps(&pod, existing.clone(), &state, 20), []);
    existing[1].state = exited(0, 30);
    assert_eq!(steps(&pod, existing.clone(), &state, 30), [start("i2", 0)]);
    existing.push(instance("i2", 0, 30, exited(0, 31)));
    assert_eq!(
        steps(&pod, existing, &state, 40),
        [start("a", 0), start("b", 0)]
    );
}

#[test]
fn first_restart_is_immediate_then_back_off_doubles() {
    let pod = pod(
        "Always",
        serde_json::json!({ "containers": [{ "name": "a" }] }),
    );
    let mut state = WorkerState::default();
    let at = |attempt, finished_ms| {
        vec![
            sandbox(0),
            instance("a", attempt, 20, exited(1, finished_ms)),
        ]
    };
    assert_eq!(steps(&pod, at(0, 1000), &state, 1000), [start("a", 1)]);
    state
        .restarts
        .insert("a".into(), RestartBackoff::after_restart(None, 1000));
    let waiting = plan(&pod, &PodContainers(at(1, 2000)), &state, 2000);
    assert_eq!((waiting.steps.len(), waiting.wake_ms), (0, Some(12_000)));
    assert!(
        waiting.waiting["a"]
            .message
            .starts_with("back-off 10s restarting failed")
    );
    assert_eq!(steps(&pod, at(1, 2000), &state, 12_000), [start("a", 2)]);
    let mut waits = state.restarts["a"];
    for expected_s in [20, 40, 80, 160, 300, 300] {
        waits = RestartBackoff::after_restart(Some(waits), waits.updated_ms + 1000);
        assert_eq!(waits.delay_ms, expected_s * 1000);
    }
    // Ten minutes without a crash reset the back-off.
    let later = waits.updated_ms + RESET_MS + 1;
    assert_eq!(waits.not_before(later, later), None);
    assert_eq!(
        RestartBackoff::after_restart(Some(waits), later).delay_ms,
        INITIAL_BACKOFF_MS
    );
}

#[test]
fn restart_policy_decides_whether_the_pod_is_finished() {
    let spec = serde_json::json!({ "containers": [{ "name": "a" }] });
    for (policy, code, over) in [
        ("Always", 0, false),
        ("OnFailure", 0, true),
        ("OnFailure", 1, false),
        ("Never", 0, true),
        ("Never", 1, true),
    ] {
        let pod = pod(policy, spec.clone());
        let existing = PodContainers(vec![sandbox(0), instance("a", 0, 20, exited(code, 30))]);
        assert_eq!(
            is_finished(&pod, &existing, &WorkerState::default()),
            over,
            "{policy} {code}"
        );
        if over {
            let steps = plan(&pod, &existing, &WorkerState::default(), 40).steps;
            assert!(
                matches!(steps[..], [Step::StopSandbox { .. }]),
                "{policy}: {steps:?}"
            );
        }
    }
}

#[test]
fn lost_sandbox_restarts_all_containers() {
    let pod = pod(
        "Always",
        serde_json::json!({ "containers": [{ "name": "a" }] }),
    );
    let state = WorkerState::default();
    let mut dead = sandbox(0);
    dead.state = exited(137, 50);
    let existing = vec![dead.clone(), instance("a", 0, 20, RUNNING)];
    assert!(matches!(
        steps(&pod, existing, &state, 60)[..],
        [Step::Stop { .. }]
    ));
    let existing = vec![dead.clone(), instance("a", 0, 20, exited(137, 60))];
    assert_eq!(
        steps(&pod, existing, &state, 60),
        [Step::CreateSandbox { attempt: 1 }]
    );
    let existing = vec![dead, sandbox(1), instance("a", 0, 20, exited(137, 60))];
    assert_eq!(steps(&pod, existing, &state, 60), [start("a", 1)]);
}

#[test]
fn sidecars_start_first_and_keep_running() {
    let pod = pod(
        "Never",
        serde_json::json!({
            "initContainers": [{ "name": "s", "restartPolicy": "Always" }, { "name": "i" }],
            "containers": [{ "name": "a" }],
        }),
    );
    let state = WorkerState::default();
    let mut existing = vec![sandbox(0)];
    assert_eq!(steps(&pod, existing.clone(), &state, 20), [start("s", 0)]);
    existing.push(instance("s", 0, 20, RUNNING));
    assert_eq!(steps(&pod, existing.clone(), &state, 20), [start("i", 0)]);
    existing.push(instance("i", 0, 20, exited(0, 21)));
    existing.push(instance("a", 0, 20, RUNNING));
    existing[1].state = exited(1, 30);
    assert_eq!(steps(&pod, existing.clone(), &state, 30), [start("s", 1)]);
    existing[1].state = RUNNING;
    existing[3].state = exited(0, 40);
    assert!(matches!(
        steps(&pod, existing, &state, 40)[..],
        [Step::Stop { .. }]
    ));
}

#[test]
fn created_containers_are_started_and_kill_requests_are_executed() {
    let pod = pod(
        "Always",
        serde_json::json!({ "containers": [{ "name": "a" }] }),
    );
    let mut state = WorkerState::default();
    let existing = vec![sandbox(0), instance("a", 3, 20, ContainerState::Created)];
    assert_eq!(steps(&pod, existing, &state, 20), [start("a", 3)]);
    let reason = KillRequest {
        message: "unhealthy".into(),
        grace_s: Some(3),
    };
    state.kill_requests.insert("a-0".into(), reason.clone());
    let existing = vec![sandbox(0), instance("a", 0, 20, RUNNING)];
    let end = Step::Stop {
        id: "a-0".into(),
        reason,
    };
    assert_eq!(steps(&pod, existing, &state, 20), [end]);
}

#[test]
fn container_restart_rules_override_the_pod_policy() {
    let rule =
        serde_json::json!({"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}});
    let pod = pod(
        "Never",
        serde_json::json!({ "containers": [
            { "name": "a", "restartPolicy": "Never", "restartPolicyRules": [rule] },
            { "name": "b", "restartPolicy": "OnFailure" },
        ]}),
    );
    let over = |a: i32, b: i32| {
        let a = instance("a", 0, 20, exited(a, 30));
        let b = instance("b", 0, 20, exited(b, 30));
        is_finished(
            &pod,
            &PodContainers(vec![sandbox(0), a, b]),
            &WorkerState::default(),
        )
    };
    assert!(over(1, 0) && !over(42, 0) && !over(1, 1));
}

#[test]
fn resize_is_in_place_or_by_restart() {
    let resources = serde_json::json!({ "limits": { "cpu": "1", "memory": "64Mi" } });
    let policy =
        serde_json::json!([{ "resourceName": "memory", "restartPolicy": "RestartContainer" }]);
    let container =
        serde_json::json!({ "name": "a", "resources": resources, "resizePolicy": policy });
    let pod = pod("Always", serde_json::json!({ "containers": [container] }));
    let desired = container_resources::compute(&pod, &pod.spec().containers[0]).unwrap();
    let mut running = instance("a", 0, 20, RUNNING);
    let step = |running: &Container| {
        let existing = vec![sandbox(0), running.clone()];
        steps(&pod, existing, &WorkerState::default(), 40).pop()
    };
    assert!(matches!(step(&running), Some(Step::Stop { .. })));
    running.resources.memory_bytes = desired.memory_bytes;
    let id = running.id.clone();
    assert_eq!(
        step(&running),
        Some(Step::Resize {
            id,
            resources: desired
        })
    );
    running.resources = desired;
    assert_eq!(step(&running), None);
}
