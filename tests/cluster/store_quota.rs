//! The store's quota: the smallest replica sets it for all, and a store that exceeds it still
//! opens.

use kontiki_client::https::{Client, Response};
use kontiki_tests::{CONFIG_MAPS, LocalCluster, eventually};
use serde_json::json;

use crate::reconfigure::{metric, restart_with};

const QUOTA_MIB: u64 = 16;

async fn create(client: &Client, idx: usize) -> Response {
    let body =
        json!({"metadata": {"name": format!("large-{idx}")}, "data": {"a": "x".repeat(1_000_000)}});
    let mut connection = client.connect().await.unwrap();
    connection.send("POST", CONFIG_MAPS, body.to_string().into()).await.unwrap()
}

async fn wait_for_quota(client: &Client) {
    eventually("the replica adopts the quota", || async {
        (metric(client, "store_quota_bytes").await == QUOTA_MIB << 20).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn smallest_replica_limits_the_store_and_deletions_make_room() {
    let cluster = LocalCluster::up(3, 0);
    let client = cluster.client_for(1);
    for idx in 0..17 {
        assert_eq!(create(&client, idx).await.code, 201);
    }
    restart_with(&cluster, 3, |config| config.store_quota = Some(QUOTA_MIB)).await;
    // `status` may reach any replica, and reports what the leader found.
    for server in 1..=3 {
        wait_for_quota(&cluster.client_for(server)).await;
    }
    let last = format!("{CONFIG_MAPS}/large-16");
    assert_eq!(cluster.client_for(3).get(&last).await.unwrap().code, 200);
    assert!(metric(&client, "store_size_bytes").await > QUOTA_MIB << 20);
    let status = cluster.run_ok(&["status"]);
    assert!(status.contains("server-3 sets the quota"), "{status}");
    assert_eq!(cluster.status().unwrap()["store"]["quotaBytes"], QUOTA_MIB << 20);
    // Replacing the small replica takes a token.
    cluster.join_token("server");

    // The quota stays while its replica is away, even for one that starts meanwhile.
    cluster.kill_server(3).await;
    restart_with(&cluster, 1, |_| {}).await;
    wait_for_quota(&client).await;
    let refusal = create(&client, 17).await;
    let message = String::from_utf8_lossy(&refusal.body);
    assert_eq!(refusal.code, 403, "{message}");
    assert!(message.contains("quota is 16 MiB, set by replica server-3"), "{message}");

    let mut connection = client.connect().await.unwrap();
    let path = CONFIG_MAPS.replace("default", "kube-public");
    let small = r#"{"metadata":{"name":"a"}}"#;
    let created = connection.send("POST", &path, small.into()).await;
    assert_eq!(created.unwrap().code, 201, "another namespace still has its share");
    for idx in 0..3 {
        let path = format!("{CONFIG_MAPS}/large-{idx}");
        let deleted = connection.send("DELETE", &path, bytes::Bytes::new()).await;
        assert_eq!(deleted.unwrap().code, 200);
    }
    assert_eq!(create(&client, 17).await.code, 201);
}
