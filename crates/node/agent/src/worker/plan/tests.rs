//! What follows from which containers, without an engine.

use super::*;

fn pod(policy: &str, spec: serde_json::Value) -> Pod {
    let mut pod = serde_json::json!({ "metadata": { "name": "p", "uid": "u" }, "spec": spec });
    pod["spec"]["restartPolicy"] = policy.into();
    serde_json::from_value(pod).unwrap()
}

fn instance(name: &str, attempt: u32, created_ms: u64, run: Run) -> Container {
    let labels = [
        (labels::CONTAINER, name),
        (labels::ATTEMPT, &attempt.to_string()),
    ]
    .map(|(key, value)| (key.to_owned(), value.to_owned()));
    Container {
        id: format!("{name}-{attempt}"),
        name: name.into(),
        labels: labels.into(),
        run,
        pid: 1,
        image: String::new(),
        image_id: String::new(),
        stop_signal: "SIGTERM".into(),
        created_ms,
        share: share::share(&Pod::default(), &Spec::default()).unwrap(),
        log_path: String::new(),
    }
}

fn exited(code: i32, finished_ms: u64) -> Run {
    Run::Exited {
        code,
        oom: false,
        started_ms: 1,
        finished_ms,
        error: String::new(),
    }
}

const RUNNING: Run = Run::Running { started_ms: 1 };

fn sandbox(attempt: u32) -> Container {
    instance(
        labels::PAUSE,
        attempt,
        10 + u64::from(attempt) * 100,
        RUNNING,
    )
}

fn steps(pod: &Pod, containers: Vec<Container>, memory: &Memory, now_ms: u64) -> Vec<Step> {
    plan(pod, &Instances(containers), memory, now_ms).steps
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
    let memory = Memory::default();
    let mut there = Vec::new();
    assert_eq!(
        steps(&pod, there.clone(), &memory, 20),
        [Step::NewSandbox { attempt: 0 }]
    );
    there.push(sandbox(0));
    assert_eq!(steps(&pod, there.clone(), &memory, 20), [start("i1", 0)]);
    there.push(instance("i1", 0, 20, RUNNING));
    assert_eq!(steps(&pod, there.clone(), &memory, 20), []);
    there[1].run = exited(0, 30);
    assert_eq!(steps(&pod, there.clone(), &memory, 30), [start("i2", 0)]);
    there.push(instance("i2", 0, 30, exited(0, 31)));
    assert_eq!(
        steps(&pod, there, &memory, 40),
        [start("a", 0), start("b", 0)]
    );
}

#[test]
fn the_first_restart_is_immediate_then_waits_double() {
    let pod = pod(
        "Always",
        serde_json::json!({ "containers": [{ "name": "a" }] }),
    );
    let mut memory = Memory::default();
    let at = |attempt, finished_ms| {
        vec![
            sandbox(0),
            instance("a", attempt, 20, exited(1, finished_ms)),
        ]
    };
    assert_eq!(steps(&pod, at(0, 1000), &memory, 1000), [start("a", 1)]);
    memory
        .restarts
        .insert("a".into(), Restarts::after_restart(None, 1000));
    let waiting = plan(&pod, &Instances(at(1, 2000)), &memory, 2000);
    assert_eq!((waiting.steps.len(), waiting.wake_ms), (0, Some(12_000)));
    assert!(
        waiting.waiting["a"]
            .message
            .starts_with("back-off 10s restarting failed")
    );
    assert_eq!(steps(&pod, at(1, 2000), &memory, 12_000), [start("a", 2)]);
    let mut waits = memory.restarts["a"];
    for expected_s in [20, 40, 80, 160, 300, 300] {
        waits = Restarts::after_restart(Some(waits), waits.updated_ms + 1000);
        assert_eq!(waits.delay_ms, expected_s * 1000);
    }
    // Ten minutes without a crash forgive everything.
    let later = waits.updated_ms + RESET_MS + 1;
    assert_eq!(waits.not_before(later, later), None);
    assert_eq!(
        Restarts::after_restart(Some(waits), later).delay_ms,
        FIRST_MS
    );
}

#[test]
fn restart_policies_decide_what_is_over() {
    let spec = serde_json::json!({ "containers": [{ "name": "a" }] });
    for (policy, code, over) in [
        ("Always", 0, false),
        ("OnFailure", 0, true),
        ("OnFailure", 1, false),
        ("Never", 0, true),
        ("Never", 1, true),
    ] {
        let pod = pod(policy, spec.clone());
        let there = Instances(vec![sandbox(0), instance("a", 0, 20, exited(code, 30))]);
        assert_eq!(
            is_over(&pod, &there, &Memory::default()),
            over,
            "{policy} {code}"
        );
        if over {
            let steps = plan(&pod, &there, &Memory::default(), 40).steps;
            assert!(
                matches!(steps[..], [Step::EndSandbox { .. }]),
                "{policy}: {steps:?}"
            );
        }
    }
}

#[test]
fn a_lost_sandbox_takes_everything_down_and_up_again() {
    let pod = pod(
        "Always",
        serde_json::json!({ "containers": [{ "name": "a" }] }),
    );
    let memory = Memory::default();
    let mut dead = sandbox(0);
    dead.run = exited(137, 50);
    let there = vec![dead.clone(), instance("a", 0, 20, RUNNING)];
    assert!(matches!(
        steps(&pod, there, &memory, 60)[..],
        [Step::End { .. }]
    ));
    let there = vec![dead.clone(), instance("a", 0, 20, exited(137, 60))];
    assert_eq!(
        steps(&pod, there, &memory, 60),
        [Step::NewSandbox { attempt: 1 }]
    );
    let there = vec![dead, sandbox(1), instance("a", 0, 20, exited(137, 60))];
    assert_eq!(steps(&pod, there, &memory, 60), [start("a", 1)]);
}

#[test]
fn sidecars_start_before_and_stay_beside_the_containers() {
    let pod = pod(
        "Never",
        serde_json::json!({
            "initContainers": [{ "name": "s", "restartPolicy": "Always" }, { "name": "i" }],
            "containers": [{ "name": "a" }],
        }),
    );
    let memory = Memory::default();
    let mut there = vec![sandbox(0)];
    assert_eq!(steps(&pod, there.clone(), &memory, 20), [start("s", 0)]);
    there.push(instance("s", 0, 20, RUNNING));
    assert_eq!(steps(&pod, there.clone(), &memory, 20), [start("i", 0)]);
    there.push(instance("i", 0, 20, exited(0, 21)));
    there.push(instance("a", 0, 20, RUNNING));
    there[1].run = exited(1, 30);
    assert_eq!(steps(&pod, there.clone(), &memory, 30), [start("s", 1)]);
    there[1].run = RUNNING;
    there[3].run = exited(0, 40);
    assert!(matches!(
        steps(&pod, there, &memory, 40)[..],
        [Step::End { .. }]
    ));
}

#[test]
fn half_made_containers_are_finished_and_condemned_ones_ended() {
    let pod = pod(
        "Always",
        serde_json::json!({ "containers": [{ "name": "a" }] }),
    );
    let mut memory = Memory::default();
    let there = vec![sandbox(0), instance("a", 3, 20, Run::Created)];
    assert_eq!(steps(&pod, there, &memory, 20), [start("a", 3)]);
    let why = Condemned {
        message: "unhealthy".into(),
        grace_s: Some(3),
    };
    memory.condemned.insert("a-0".into(), why.clone());
    let there = vec![sandbox(0), instance("a", 0, 20, RUNNING)];
    let end = Step::End {
        id: "a-0".into(),
        why,
    };
    assert_eq!(steps(&pod, there, &memory, 20), [end]);
}

#[test]
fn a_container_may_have_rules_of_its_own() {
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
        is_over(&pod, &Instances(vec![sandbox(0), a, b]), &Memory::default())
    };
    assert!(over(1, 0) && !over(42, 0) && !over(1, 1));
}

#[test]
fn another_share_is_given_in_place_or_by_a_restart() {
    let resources = serde_json::json!({ "limits": { "cpu": "1", "memory": "64Mi" } });
    let policy =
        serde_json::json!([{ "resourceName": "memory", "restartPolicy": "RestartContainer" }]);
    let container =
        serde_json::json!({ "name": "a", "resources": resources, "resizePolicy": policy });
    let pod = pod("Always", serde_json::json!({ "containers": [container] }));
    let wanted = share::share(&pod, &pod.spec().containers[0]).unwrap();
    let mut running = instance("a", 0, 20, RUNNING);
    let step = |running: &Container| {
        let there = vec![sandbox(0), running.clone()];
        steps(&pod, there, &Memory::default(), 40).pop()
    };
    assert!(matches!(step(&running), Some(Step::End { .. })));
    running.share.memory_bytes = wanted.memory_bytes;
    let id = running.id.clone();
    assert_eq!(step(&running), Some(Step::Resize { id, share: wanted }));
    running.share = wanted;
    assert_eq!(step(&running), None);
}
