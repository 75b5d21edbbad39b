//! Tests pod workers while the wall clock is set back or forward.

use kontiki_agent_core::node_pressure::{self, NodePressure};
use kontiki_agent_core::resources::{Threshold, Thresholds};
use kontiki_agent_stats::disks::Disks;
use kontiki_agent_stats::{ContainerUsage, Usage};

use super::*;
use crate::testing::{TempDir, node_info};

const HOUR_MS: i64 = 3_600_000;

fn set_clock(rig: &Rig, offset_ms: i64) {
    rig.wall_clock.offset_ms.store(offset_ms, Ordering::Relaxed);
}

#[tokio::test(start_paused = true)]
async fn restarts_and_back_off_ignore_the_wall_clock() {
    for step_ms in [-HOUR_MS, HOUR_MS] {
        let mut rig = Rig::new(pod_of("Always", &["init"], &["main"])).await;
        rig.advance(SECOND).await;
        set_clock(&rig, step_ms);
        rig.fake.finish("kontiki_main", 1);
        rig.advance(5 * SECOND).await;
        assert_eq!(rig.count("start kontiki_main"), 2);
        assert_eq!(rig.count("SIGTERM"), 0);
        rig.fake.finish("kontiki_main", 1);
        rig.advance(SECOND).await;
        set_clock(&rig, 2 * step_ms);
        rig.advance(7 * SECOND).await;
        assert_eq!(rig.waiting_reason(0).unwrap(), "CrashLoopBackOff");
        rig.advance(3 * SECOND).await;
        assert_eq!(rig.count("start kontiki_main"), 3);
        assert_eq!(rig.count("start kontiki_init"), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn init_containers_run_again_in_a_sandbox_that_seems_older() {
    let mut rig = Rig::new(pod_of("Always", &["init"], &["main"])).await;
    rig.advance(SECOND).await;
    set_clock(&rig, -HOUR_MS);
    rig.fake.finish("kontiki_POD", 137);
    rig.advance(3 * SECOND).await;
    assert_eq!(rig.count("start kontiki_init"), 2);
    assert_eq!(rig.condition("Ready"), "True");
}

#[tokio::test(start_paused = true)]
async fn deadline_and_grace_period_ignore_the_wall_clock() {
    for step_ms in [-HOUR_MS, HOUR_MS] {
        let mut spec = pod_of("Never", &[], &["main"]);
        spec["spec"]["activeDeadlineSeconds"] = 10.into();
        spec["spec"]["terminationGracePeriodSeconds"] = 5.into();
        let mut rig = Rig::new(spec).await;
        rig.fake.set_ignores_sigterm(true);
        rig.advance(SECOND).await;
        set_clock(&rig, step_ms);
        rig.advance(8 * SECOND).await;
        assert_eq!(rig.count("SIGTERM"), 0);
        rig.advance(2 * SECOND).await;
        assert_eq!(rig.count("SIGTERM"), 1);
        set_clock(&rig, 2 * step_ms);
        rig.advance(3 * SECOND).await;
        assert_eq!(rig.phase(), "Running");
        rig.advance(2 * SECOND).await;
        assert_eq!(rig.phase(), "Failed");
    }
}

#[tokio::test(start_paused = true)]
async fn initial_delay_of_a_probe_ignores_the_wall_clock() {
    for step_ms in [-HOUR_MS, HOUR_MS] {
        let probe = |delay_s| json!({"exec": {"command": ["x"]}, "periodSeconds": 1, "initialDelaySeconds": delay_s});
        let probes = json!({"startupProbe": probe(5), "readinessProbe": probe(10)});
        let mut rig = Rig::new(one_container(probes)).await;
        rig.advance(SECOND).await;
        set_clock(&rig, step_ms);
        rig.advance(8 * SECOND).await;
        assert_eq!(rig.condition("Ready"), "False");
        rig.advance(2 * SECOND).await;
        assert_eq!(rig.condition("Ready"), "True");
    }
}

#[tokio::test(start_paused = true)]
async fn pull_back_off_ignores_the_wall_clock() {
    for step_ms in [-HOUR_MS, HOUR_MS] {
        let mut rig = Rig::plain().await;
        rig.fake.set_absent("img:1", true);
        rig.advance(SECOND / 2).await;
        set_clock(&rig, step_ms);
        rig.advance(8 * SECOND).await;
        assert_eq!(rig.count("pull"), 1);
        rig.advance(4 * SECOND).await;
        assert_eq!(rig.count("pull"), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn memory_pressure_ends_on_time_after_the_clock_is_set_back() {
    let rig = Rig::new(pod_of("Always", &[], &["main"])).await;
    let dir = TempDir::new();
    let mut node = node_info(rig.wall_clock.clone(), Some(dir.to_path_buf()));
    node.thresholds = Thresholds { memory: Threshold::Bytes(1), ..Thresholds::default() };
    let pressure = NodePressure::default();
    let has_pressure = || node_pressure::check(&node, &pressure).0;
    pressure.set_free_pod_memory(Some(0));
    assert!(has_pressure());
    pressure.set_free_pod_memory(None);
    set_clock(&rig, -HOUR_MS);
    tokio::time::advance(299 * SECOND).await;
    assert!(has_pressure());
    tokio::time::advance(2 * SECOND).await;
    assert!(!has_pressure());
}

#[tokio::test(start_paused = true)]
async fn disks_are_measured_on_time_after_the_clock_is_set_back() {
    let rig = Rig::new(pod_of("Always", &[], &["main"])).await;
    let disks = Disks::default();
    let is_measured = async |id: &str| {
        let mut usage = Usage::default();
        usage.containers.push(ContainerUsage { id: id.to_owned(), ..ContainerUsage::default() });
        disks.fill_containers(&rig.agent.node, &rig.fake, &mut usage).await.unwrap();
        usage.containers[0].disk.is_some()
    };
    assert!(is_measured("first").await);
    set_clock(&rig, -HOUR_MS);
    assert!(!is_measured("second").await);
    tokio::time::advance(60 * SECOND).await;
    assert!(is_measured("second").await);
}
