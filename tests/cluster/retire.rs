//! Tests `kontiki retire` for a machine with a replica. `tests/node/retire.rs` covers nodes and
//! claims.

use kontiki_tests::{LocalCluster, eventually};
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread")]
async fn only_a_dead_replica_is_retired_and_only_with_a_quorum() {
    let cluster = LocalCluster::up(3, 0);
    let refusal = async |name: &str, expected: &str| {
        eventually(expected, || async {
            cluster.run_err(&["retire", name, "--dry-run"]).contains(expected).then_some(())
        })
        .await;
    };
    let n_members = || Some(cluster.status()?["members"].as_array()?.len());
    refusal("server-1", "the replica server-1 is alive").await;
    refusal("typo", "no node or replica called typo").await;

    let leader = cluster.leader().await;
    let dead = format!("server-{leader}");
    cluster.kill_server(leader).await;
    let plan: Value = eventually("the others have a leader", || async {
        serde_json::from_slice(&cluster.kontiki(&["retire", &dead, "--dry-run", "--json"]).stdout)
            .ok()
    })
    .await;
    assert_eq!(plan["replicas"], json!([{"id": leader, "name": dead}]));
    assert!(cluster.run_err(&["retire", &dead]).contains("nothing was changed"));
    assert_eq!(n_members(), Some(3));

    assert!(cluster.run_ok(&["retire", &dead, "--yes"]).contains("remove the replica"));
    eventually("the replica is removed", || async { (n_members()? == 2).then_some(()) }).await;
    assert!(cluster.run_ok(&["retire", &dead, "--yes"]).contains("is retired"));

    let second = leader % 3 + 1;
    cluster.kill_server(second).await;
    refusal(&format!("server-{second}"), "no quorum").await;
}
