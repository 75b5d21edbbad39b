//! `kontiki up` on a cluster that has run before.

use kontiki_tests::LocalCluster;

/// The shared port leads to a random replica, which need not know the node's heartbeats. Only several restarts are likely to
/// meet such a replica. `up` fails if it does not see a new heartbeat.
#[tokio::test(flavor = "multi_thread")]
async fn up_sees_a_restarted_node_whichever_replica_answers() {
    let cluster = LocalCluster::up(3, 1);
    for _ in 0..4 {
        cluster.run_ok(&["down"]);
        cluster.restart_stopped();
    }
}
