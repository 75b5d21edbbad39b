//! Tests against a fake DRA driver on a Unix socket.

use kontiki_agent_core::kubelet_plugin::PluginInfo;
use serde_json::{Value, json};

use super::fake_driver::{Driver, claim, pod};
use super::*;
use crate::testing::TempDir;

#[tokio::test]
async fn shared_claim_is_prepared_per_pod_and_unprepared_with_the_last() {
    let dir = TempDir::new();
    let agent = crate::testing::agent_in(Some(dir.clone()));
    agent.cache.apply(true, vec![claim()]);
    let first = pod("u1");
    let second = pod("u2");
    let prepare = async |pod: &Pod| prepare(&agent.node, &agent.cache, &agent.devices, pod).await;
    let error = prepare(&first).await.unwrap_err().to_string();
    assert_eq!(error, "DRA driver gpu.acme.com is not registered");
    // Nothing was prepared, so the pod can end without the driver.
    unprepare(&agent.node, &agent.devices, "u1").await.unwrap();

    let socket = dir.join("gpu.sock");
    let (driver, _served) = Driver::serve(&socket);
    let mut info = PluginInfo {
        name: "gpu.acme.com".to_owned(),
        supported_versions: vec!["v9.DRAPlugin".to_owned()],
        ..PluginInfo::default()
    };
    assert!(agent.devices.register(&socket, &info).is_err());
    info.supported_versions.push("v1.DRAPlugin".to_owned());
    agent.devices.register(&socket, &info).unwrap();
    prepare(&first).await.unwrap();
    prepare(&second).await.unwrap();
    let recorded = read(&agent.node, "u1").remove(0).devices.remove(0);
    assert_eq!((recorded.pool.as_str(), recorded.name.as_str()), ("n1", "big"));

    let device_ids = |claims: Value| {
        let container = json!({"name": "main", "resources": {"claims": claims}});
        let container: Container = serde_json::from_value(container).unwrap();
        ids(&agent.node, &first, &container)
    };
    assert!(device_ids(json!([])).is_empty(), "a container without claims gets no devices");
    let big = "acme.com/gpu=big";
    let small = "acme.com/gpu=small/first";
    assert_eq!(device_ids(json!([{"name": "gpu"}])), [big, small]);
    assert_eq!(device_ids(json!([{"name": "gpu", "request": "small"}])), [small]);

    unprepare(&agent.node, &agent.devices, "u1").await.unwrap();
    assert_eq!(driver.calls(), ["prepare", "prepare"], "the other pod still uses the claim");
    unprepare(&agent.node, &agent.devices, "u2").await.unwrap();
    unprepare(&agent.node, &agent.devices, "u2").await.unwrap();
    assert_eq!(driver.calls(), ["prepare", "prepare", "unprepare"]);
}

fn register(devices: &DraDrivers, socket: &std::path::Path) {
    let info = PluginInfo {
        name: "gpu.acme.com".to_owned(),
        supported_versions: vec!["v1.DRAPlugin".to_owned()],
        ..PluginInfo::default()
    };
    devices.register(socket, &info).unwrap();
}

#[tokio::test]
async fn old_driver_serves_when_its_replacement_has_died() {
    let dir = TempDir::new();
    let agent = crate::testing::agent_in(Some(dir.clone()));
    agent.cache.apply(true, vec![claim()]);
    let (old, served) = Driver::serve(&dir.join("old.sock"));
    register(&agent.devices, &dir.join("old.sock"));
    drop(tokio::net::UnixListener::bind(dir.join("new.sock")).unwrap());
    register(&agent.devices, &dir.join("new.sock"));

    prepare(&agent.node, &agent.cache, &agent.devices, &pod("u1")).await.unwrap();
    assert_eq!(old.calls(), ["prepare"]);
    for _ in 0..2 {
        assert_eq!(Vec::from_iter(agent.devices.take_alive().await), ["gpu.acme.com"]);
    }
    served.abort();
    served.await.unwrap_err();
    assert!(agent.devices.take_alive().await.is_empty());

    // A driver that has just registered is reported as alive once, even though its socket is dead,
    // because the driver may have published ResourceSlices.
    register(&agent.devices, &dir.join("new.sock"));
    assert_eq!(Vec::from_iter(agent.devices.take_alive().await), ["gpu.acme.com"]);
}

#[tokio::test]
async fn recreated_claim_waits_until_the_old_one_is_unprepared() {
    let dir = TempDir::new();
    let agent = crate::testing::agent_in(Some(dir.clone()));
    agent.cache.apply(true, vec![claim()]);
    let (driver, _served) = Driver::serve(&dir.join("gpu.sock"));
    register(&agent.devices, &dir.join("gpu.sock"));
    let prepare = async |uid| prepare(&agent.node, &agent.cache, &agent.devices, &pod(uid)).await;
    prepare("u1").await.unwrap();

    let mut recreated: Value = kontiki_base::json::from_slice(&claim().object_json).unwrap();
    recreated["metadata"]["uid"] = "c2".into();
    let recreated = crate::testing::change(CLAIMS, "default", "shared", "c2", &recreated);
    agent.cache.apply(true, vec![recreated]);
    let error = prepare("u2").await.unwrap_err();
    assert!(matches!(&error, Error::OldClaim { uid, .. } if uid == "c1"), "{error}");
    unprepare(&agent.node, &agent.devices, "u1").await.unwrap();
    prepare("u2").await.unwrap();
    assert_eq!(driver.calls(), ["prepare", "unprepare", "prepare"]);
}
