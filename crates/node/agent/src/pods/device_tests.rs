//! Tests that the agent releases the devices of pods that were removed while no agent ran.

use std::sync::Arc;

use kontiki_agent_core::kubelet_plugin::PluginInfo;
use kontiki_agent_devices::fake_driver::{Driver, claim, pod};
use kontiki_agent_devices::prepare;

use super::PodManager;
use crate::testing::{TempDir, agent_in};

/// The pod was force-deleted while its driver was down, and then the agent restarted.
#[tokio::test]
async fn claim_of_an_orphaned_pod_is_unprepared() {
    let dir = TempDir::new();
    let agent = agent_in(Some(dir.clone()));
    agent.cache.apply(true, vec![claim()]);
    let socket = dir.join("gpu.sock");
    let (driver, _served) = Driver::serve(&socket);
    let info = PluginInfo {
        name: "gpu.acme.com".to_owned(),
        supported_versions: vec!["v1.DRAPlugin".to_owned()],
        ..PluginInfo::default()
    };
    agent.devices.register(&socket, &info).unwrap();
    prepare(&agent.node, &agent.cache, &agent.devices, &pod("u2")).await.unwrap();

    let pods = PodManager::new(Arc::clone(&agent.workers));
    pods.sweep().await.unwrap();
    while !pods.running_uids().is_empty() {
        tokio::task::yield_now().await;
    }
    assert_eq!(driver.calls(), ["prepare", "unprepare"]);
}
