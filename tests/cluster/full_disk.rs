//! A full disk: writes are rejected before space runs out, reads and deletions continue, no
//! acknowledged write is lost, and writes resume once space is freed.

use std::path::Path;

use bytes::Bytes;
use kontiki_client::https::{Client, Response};
use kontiki_tests::{CONFIG_MAPS, LocalCluster, SmallDisk, eventually};
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::statvfs;
use serde_json::json;

use crate::membership::machine::Machine;

/// Free space on a nearly full disk: less than a leader needs to accept all writes.
const LEFT_BYTES: u64 = 48 << 20;

/// Fills the file system of `dir` until only `LEFT_BYTES` are free.
pub fn fill(dir: &Path) {
    let stat = statvfs(dir).unwrap();
    let free = stat.blocks_available() as u64 * stat.fragment_size() as u64;
    let len = i64::try_from(free.saturating_sub(LEFT_BYTES)).unwrap();
    let filler = std::fs::File::create(dir.join("filler")).unwrap();
    fallocate(filler, FallocateFlags::empty(), 0, len).unwrap();
}

/// Undoes `fill`.
pub fn free(dir: &Path) {
    std::fs::remove_file(dir.join("filler")).unwrap();
}

async fn create(client: &Client, name: &str) -> Option<Response> {
    let body = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name } });
    let mut connection = client.connect().await.ok()?;
    let body = Bytes::from(body.to_string());
    connection.send("POST", CONFIG_MAPS, body).await.ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_rejects_writes_and_loses_nothing() {
    let disk = SmallDisk::mount();
    let cluster = LocalCluster::up_in(disk.path(), 1, 0);
    let client = cluster.client();
    assert_eq!(create(&client, "before").await.unwrap().code, 201);

    fill(disk.path());
    let mut written = 0;
    let rejected = eventually("a write is rejected", || {
        written += 1;
        let client = &client;
        let name = format!("filling-{written}");
        async move { create(client, &name).await.filter(|response| response.code != 201) }
    })
    .await;
    let status: serde_json::Value = serde_json::from_slice(&rejected.body).unwrap();
    assert_eq!((rejected.code, &status["reason"]), (503, &json!("ServiceUnavailable")));
    let message = status["message"].as_str().unwrap();
    assert!(message.contains("disk is nearly full"), "{message}");
    let read = client.get(&format!("{CONFIG_MAPS}/before")).await.unwrap();
    assert_eq!(read.code, 200, "reads must still succeed");

    free(disk.path());
    eventually("writes are accepted again", || async {
        let response = create(&client, "after").await?;
        (response.code == 201).then_some(())
    })
    .await;
    cluster.kill_server(1).await;
    cluster.restart_stopped();
    let expected =
        (1..written).map(|n| format!("filling-{n}")).chain(["before".into(), "after".into()]);
    for name in expected {
        let read = client.get(&format!("{CONFIG_MAPS}/{name}")).await.unwrap();
        assert_eq!(read.code, 200, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_a_full_disk_transfers_leadership() {
    let disk = SmallDisk::mount();
    let mut first = Machine::new_in(disk.path());
    first.start();
    first.write("before").await;
    let [second, _third] = first.grow().await;
    assert!(second.kontiki(&["member", "transfer", "1"]).status.success());

    fill(disk.path());
    eventually("another replica leads", || async {
        let members = second.members()?;
        let free = members[0]["freeBytes"].as_u64()?;
        let has_moved = members[1..].iter().any(|member| member["leader"] == true);
        (has_moved && free < 2 * LEFT_BYTES).then_some(())
    })
    .await;
    first.write("nearly-full").await;
    let output = second.kontiki(&["member", "transfer", "1"]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("disk of replica 1 is nearly full"), "{error}");
    // The metric is sampled once per second, so it may still show a value from while the disk was
    // being filled.
    let client = first.client().unwrap();
    eventually("the metric shows what is left", || async {
        let metrics = client.get("/metrics").await.ok()?.body;
        let metrics = String::from_utf8_lossy(&metrics);
        let free = metrics.lines().find_map(|it| it.strip_prefix("kontiki_disk_free_bytes "))?;
        (1..2 * LEFT_BYTES).contains(&free.parse().unwrap()).then_some(())
    })
    .await;

    // The log file is preallocated, so it takes several writes until one fails and the replica
    // exits.
    let mut written = 0;
    while first.is_running() {
        disk.exhaust("rest");
        written += 1;
        assert!(written < 200, "the full disk was never noticed");
        second.write_sized(&format!("full-{written}"), 500_000).await;
    }
    second.write("without-the-first").await;

    free(disk.path());
    first.start();
    second.wait_for_voters(3).await;
    first.write("back").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletions_work_on_a_completely_full_disk_and_after_a_restart() {
    let disk = SmallDisk::mount();
    let cluster = LocalCluster::up_in(disk.path(), 1, 0);
    let client = cluster.client();
    let kubectl = cluster.kubectl();
    for namespace in ["first", "second"] {
        kubectl.run(&["create", "namespace", namespace]).await.unwrap();
        kubectl
            .run(&["-n", namespace, "create", "deployment", "web", "--image=web"])
            .await
            .unwrap();
    }
    // Watch the reserve file instead of the free space. A slow filler would consume the space that
    // the replica frees.
    let reserve = cluster.layout.data("server-1").join("store/reserve-running");
    eventually("the replica reserves space", || async { reserve.exists().then_some(()) }).await;
    disk.exhaust("filler");
    eventually("the replica frees it", || async { (!reserve.exists()).then_some(()) }).await;
    disk.exhaust("filler");
    kubectl.run(&["delete", "namespace", "first", "--timeout=60s"]).await.unwrap();

    cluster.kill_server(1).await;
    disk.exhaust("filler");
    cluster.start_server("server-1");
    kontiki_tests::wait_for_readyz(&client).await;
    assert_eq!(create(&client, "new").await.unwrap().code, 503);
    kubectl.run(&["delete", "namespace", "second", "--timeout=60s"]).await.unwrap();
    free(disk.path());
}
