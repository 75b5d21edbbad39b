//! Tests that pods survive an outage of the runtime during which their containers keep running.

use super::*;

fn with_probes() -> Value {
    let probe = json!({"exec": {"command": ["x"]}, "periodSeconds": 1, "failureThreshold": 2});
    one_container(json!({"readinessProbe": probe, "livenessProbe": probe}))
}

#[tokio::test(start_paused = true)]
async fn runtime_that_refuses_or_delays_calls_changes_nothing() {
    let outages: [fn(&Fake, bool); 2] = [Fake::set_unreachable, Fake::set_stalled];
    for set_away in outages {
        let mut rig = Rig::new(with_probes()).await;
        rig.advance(2 * SECOND).await;
        assert_eq!(rig.condition("Ready"), "True");
        let calls = rig.fake.calls();
        rig.last = None;
        set_away(&rig.fake, true);
        rig.advance(30 * SECOND).await;
        set_away(&rig.fake, false);
        rig.advance(10 * SECOND).await;
        assert_eq!(rig.fake.calls(), calls);
        assert!(rig.last.is_none(), "no other status is reported");
    }
}

#[tokio::test(start_paused = true)]
async fn exit_during_an_outage_is_reported_with_its_code() {
    let mut rig = Rig::new(pod_of("Never", &[], &["main"])).await;
    rig.advance(SECOND).await;
    rig.fake.set_unreachable(true);
    rig.fake.finish("kontiki_main", 3);
    rig.advance(10 * SECOND).await;
    rig.fake.set_unreachable(false);
    rig.advance(5 * SECOND).await;
    assert_eq!(rig.ended(0)["exitCode"], 3);
}

#[tokio::test(start_paused = true)]
async fn stop_signal_is_sent_when_the_runtime_returns() {
    let hook = json!({"lifecycle": {"preStop": {"sleep": {"seconds": 3}}}});
    let mut rig = Rig::new(one_container(hook)).await;
    rig.advance(SECOND).await;
    rig.delete(30);
    rig.advance(SECOND).await;
    rig.fake.set_unreachable(true);
    rig.advance(10 * SECOND).await;
    rig.fake.set_unreachable(false);
    rig.advance(5 * SECOND).await;
    assert_eq!((rig.count("SIGTERM kontiki_main"), rig.count("SIGKILL kontiki_main")), (1, 0));
    assert!(rig.worker.is_finished());
}

#[tokio::test(start_paused = true)]
async fn hook_waits_for_the_runtime() {
    let rig = Rig::running().await;
    let hook = serde_json::from_value(json!({"exec": {"command": ["x"]}})).unwrap();
    let spec = k8s_openapi::api::core::v1::Container::default();
    rig.fake.set_unreachable(true);
    let returning = async {
        tokio::time::sleep(5 * SECOND).await;
        rig.fake.set_unreachable(false);
    };
    let running = hooks::run_hook(&rig.agent.workers, &spec, "id", "", &hook);
    let (result, ()) = tokio::join!(running, returning);
    result.unwrap();
}
