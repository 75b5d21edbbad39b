//! Tests of the planner, which need no engine.

use serde_json::{Value, json};

use super::*;

fn pod(policy: &str, spec: Value) -> Pod {
    let mut pod = json!({ "metadata": { "name": "p", "uid": "u" }, "spec": spec });
    pod["spec"]["restartPolicy"] = policy.into();
    serde_json::from_value(pod).unwrap()
}

fn one_container(policy: &str) -> Pod {
    pod(policy, json!({ "containers": [{ "name": "a" }] }))
}

fn instance(name: &str, attempt: u32, created_ms: u64, state: ContainerState) -> Container {
    let labels = [
        (labels::CONTAINER, name),
        (labels::ATTEMPT, &attempt.to_string()),
        (labels::SANDBOX, "POD-0"),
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
        user: None,
    }
}

fn exited(code: i32, finished_ms: u64) -> ContainerState {
    ContainerState::Exited { code, oom: false, started_ms: 1, finished_ms, error: String::new() }
}

const RUNNING: ContainerState = ContainerState::Running { started_ms: 1 };

fn sandbox(attempt: u32) -> Container {
    let created_ms = 10 + u64::from(attempt) * 100;
    instance(labels::PAUSE, attempt, created_ms, RUNNING)
}

fn steps(pod: &Pod, containers: Vec<Container>, state: &WorkerState, now_ms: u64) -> Vec<Step> {
    plan(pod, &PodContainers(containers), state, now_ms).steps
}

fn start(name: &str, attempt: u32) -> Step {
    let name = name.to_owned();
    Step::Start { name, attempt }
}

#[test]
fn sandbox_then_inits_in_order_then_all_containers() {
    let spec = json!({
        "initContainers": [{ "name": "i1" }, { "name": "i2" }],
        "containers": [{ "name": "a" }, { "name": "b" }],
    });
    let pod = pod("Always", spec);
    let state = WorkerState::default();
    let next = |existing: &[Container], now_ms| steps(&pod, existing.to_vec(), &state, now_ms);
    assert_eq!(next(&[], 20), [Step::CreateSandbox { attempt: 0 }]);
    let mut existing = vec![sandbox(0)];
    assert_eq!(next(&existing, 20), [start("i1", 0)]);
    existing.push(instance("i1", 0, 20, RUNNING));
    assert_eq!(next(&existing, 20), []);
    existing[1].state = exited(0, 30);
    assert_eq!(next(&existing, 30), [start("i2", 0)]);
    existing.push(instance("i2", 0, 30, exited(0, 31)));
    assert_eq!(next(&existing, 40), [start("a", 0), start("b", 0)]);
}

#[test]
fn first_restart_is_immediate_then_back_off_doubles() {
    let pod = one_container("Always");
    let mut state = WorkerState::default();
    let at = |attempt, ms| vec![sandbox(0), instance("a", attempt, 20, exited(1, ms))];
    assert_eq!(steps(&pod, at(0, 1000), &state, 1000), [start("a", 1)]);
    let backoff = RestartBackoff::after_restart(None, 1000);
    state.restarts.insert("a".into(), backoff);
    state.exited_ms.insert("a".into(), 2000);
    let waiting = plan(&pod, &PodContainers(at(1, 2000)), &state, 2000);
    assert_eq!((waiting.steps.len(), waiting.wake_ms), (0, Some(12_000)));
    let message = &waiting.waiting["a"].message;
    assert!(message.starts_with("back-off 10s restarting failed"));
    assert_eq!(steps(&pod, at(1, 2000), &state, 12_000), [start("a", 2)]);
    let mut backoff = state.restarts["a"];
    for expected_s in [20, 40, 80, 160, 300, 300] {
        backoff = RestartBackoff::after_restart(Some(backoff), backoff.updated_ms + 1000);
        assert_eq!(backoff.delay_ms, expected_s * 1000);
    }
    // Ten minutes without a crash reset the back-off.
    let later = backoff.updated_ms + RESET_MS + 1;
    assert_eq!(backoff.not_before(later, later), None);
    let reset = RestartBackoff::after_restart(Some(backoff), later);
    assert_eq!(reset.delay_ms, INITIAL_BACKOFF_MS);
}

#[test]
fn restart_policy_decides_whether_the_pod_is_finished() {
    let state = WorkerState::default();
    for (policy, code, is_over) in [
        ("Always", 0, false),
        ("OnFailure", 0, true),
        ("OnFailure", 1, false),
        ("Never", 0, true),
        ("Never", 1, true),
    ] {
        let pod = one_container(policy);
        let existing = PodContainers(vec![sandbox(0), instance("a", 0, 20, exited(code, 30))]);
        let finished = is_finished(&pod, &existing, &state);
        assert_eq!(finished, is_over, "{policy} {code}");
        if is_over {
            let steps = plan(&pod, &existing, &state, 40).steps;
            assert!(matches!(steps[..], [Step::StopSandbox { .. }]), "{steps:?}");
        }
    }
}

#[test]
fn lost_sandbox_restarts_all_containers() {
    let pod = one_container("Always");
    let state = WorkerState::default();
    let next = |existing| steps(&pod, existing, &state, 60);
    let mut dead = sandbox(0);
    dead.state = exited(137, 50);
    let existing = vec![dead.clone(), instance("a", 0, 20, RUNNING)];
    assert!(matches!(next(existing)[..], [Step::Stop { .. }]));
    let existing = vec![dead.clone(), instance("a", 0, 20, exited(137, 60))];
    assert_eq!(next(existing), [Step::CreateSandbox { attempt: 1 }]);
    let existing = vec![dead, sandbox(1), instance("a", 0, 20, exited(137, 60))];
    assert_eq!(next(existing), [start("a", 1)]);
}

#[test]
fn sidecars_start_first_and_keep_running() {
    let spec = json!({
        "initContainers": [{ "name": "s", "restartPolicy": "Always" }, { "name": "i" }],
        "containers": [{ "name": "a" }],
    });
    let pod = pod("Never", spec);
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
    let last_steps = steps(&pod, existing, &state, 40);
    assert!(matches!(last_steps[..], [Step::Stop { .. }]));
}

#[test]
fn created_containers_are_started_and_kill_requests_are_executed() {
    let pod = one_container("Always");
    let mut state = WorkerState::default();
    let existing = vec![sandbox(0), instance("a", 3, 20, ContainerState::Created)];
    assert_eq!(steps(&pod, existing, &state, 20), [start("a", 3)]);
    let reason = KillRequest { message: "unhealthy".into(), grace_s: Some(3) };
    state.kill_requests.insert("a-0".into(), reason.clone());
    let existing = vec![sandbox(0), instance("a", 0, 20, RUNNING)];
    let end = Step::Stop { id: "a-0".into(), reason };
    assert_eq!(steps(&pod, existing, &state, 20), [end]);
}

#[test]
fn container_restart_rules_override_the_pod_policy() {
    let rule = json!({"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}});
    let containers = json!([
        { "name": "a", "restartPolicy": "Never", "restartPolicyRules": [rule] },
        { "name": "b", "restartPolicy": "OnFailure" },
    ]);
    let pod = pod("Never", json!({ "containers": containers }));
    let is_over = |a: i32, b: i32| {
        let a = instance("a", 0, 20, exited(a, 30));
        let b = instance("b", 0, 20, exited(b, 30));
        let containers = PodContainers(vec![sandbox(0), a, b]);
        is_finished(&pod, &containers, &WorkerState::default())
    };
    assert!(is_over(1, 0) && !is_over(42, 0) && !is_over(1, 1));
}

#[test]
fn resize_is_in_place_or_by_restart() {
    let resources = json!({ "limits": { "cpu": "1", "memory": "64Mi" } });
    let policy = json!([{ "resourceName": "memory", "restartPolicy": "RestartContainer" }]);
    let container = json!({ "name": "a", "resources": resources, "resizePolicy": policy });
    let pod = pod("Always", json!({ "containers": [container] }));
    let desired = container_resources::compute(&pod, &pod.spec().containers[0]).unwrap();
    let mut running = instance("a", 0, 20, RUNNING);
    let step = |running: &Container| {
        let existing = vec![sandbox(0), running.clone()];
        steps(&pod, existing, &WorkerState::default(), 40).pop()
    };
    assert!(matches!(step(&running), Some(Step::Replace { .. })));
    running.resources.memory_bytes = desired.memory_bytes;
    let id = running.id.clone();
    let resources = desired;
    assert_eq!(step(&running), Some(Step::Resize { id, resources }));
    running.resources = desired;
    assert_eq!(step(&running), None);
}
