//! Membership changes and leadership transfers while the cluster serves.

pub mod machine;

use kontiki_tests::{LocalCluster, eventually, free_address};
use machine::Machine;
use nix::sys::signal::Signal;
use serde_json::Value;

fn members(cluster: &LocalCluster) -> Option<Vec<Value>> {
    cluster.status()?["members"].as_array().cloned()
}

#[tokio::test(flavor = "multi_thread")]
async fn member_transfer_moves_leadership() {
    let cluster = LocalCluster::up(3, 0);
    let leader = cluster.leader().await;
    let next = leader % 3 + 1;
    cluster.run_ok(&["member", "transfer", &next.to_string()]);
    eventually("the chosen replica leads", || async {
        (cluster.status()?["leaderId"].as_u64()? == u64::from(next)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_remove_shrinks_the_cluster() {
    let cluster = LocalCluster::up(3, 0);
    let leader = cluster.leader().await;
    let removed = leader % 3 + 1;
    cluster.run_ok(&["member", "remove", &removed.to_string()]);
    eventually("two members are left", || async { (members(&cluster)?.len() == 2).then_some(()) })
        .await;
    let stderr = cluster.run_err(&["member", "remove", "99"]);
    assert!(stderr.contains("99"), "{stderr}");
}

#[tokio::test(flavor = "multi_thread")]
async fn status_reports_unreachable_replicas_and_lost_quorum() {
    let cluster = LocalCluster::up(3, 0);
    let leader = cluster.leader().await;
    for (unreachable, victim, expected) in
        [(1, leader % 3 + 1, "none may fail"), (2, leader, "no quorum")]
    {
        let name = format!("server-{victim}");
        cluster.signal(&name, Signal::SIGKILL).await;
        eventually("the status reports the failure", || async {
            let output = cluster.run_ok(&["status"]);
            (output.matches("away").count() == unreachable && output.contains(expected))
                .then_some(())
        })
        .await;
    }
    let survivor = cluster.client_for((leader + 1) % 3 + 1);
    for (path, code) in [("/readyz", 500), ("/livez", 200)] {
        assert_eq!(survivor.get(path).await.unwrap().code, code, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_joiner_is_not_added_and_logs_its_port() {
    let first = Machine::first().await;
    // Like a firewall that drops packets, it never answers.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let closed = silent.local_addr().unwrap();
    let mut joiner = first.joiner();
    joiner.config.advertise_peer = closed.to_string();
    joiner.start();
    joiner.wait_for_log(&format!("port {}/tcp", closed.port())).await;
    let peer = closed.to_string();
    let api = joiner.config.listen.to_string();
    let add = ["member", "add", "2", "--name", "second"];
    let endpoints = ["--peer-endpoint", &peer, "--api-endpoint", &api];
    let output = first.kontiki(&[&add[..], &endpoints].concat());
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains(&peer), "{error}");
    assert_eq!(first.members().unwrap().len(), 1);
    first.write("still-available").await;

    joiner.config.advertise_peer.clear();
    joiner.start();
    first.wait_for_voters(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_rejoins_after_restarting_at_a_new_address() {
    let mut first = Machine::first().await;
    let move_and_write = async |machine: &mut Machine, name: &str| {
        machine.config.listen = free_address().parse().unwrap();
        machine.config.peer_listen = free_address().parse().unwrap();
        machine.start();
        machine.wait_for_log("has recorded this replica's new address").await;
        machine.write(name).await;
    };
    move_and_write(&mut first, "alone").await;
    let [second, _third] = first.grow().await;
    move_and_write(&mut first, "one-of-three").await;
    second.wait_for_voters(3).await;
    eventually("the others list the new address", || async {
        let moved = &second.members()?[0];
        let is_new = moved["apiEndpoint"] == first.config.listen.to_string()
            && moved["peerEndpoint"] == first.config.peer_listen.to_string();
        is_new.then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reinstalled_first_replica_does_not_bootstrap_a_second_cluster() {
    let mut first = Machine::first().await;
    let [second, _third] = first.grow().await;
    first.kill();
    std::fs::remove_dir_all(&first.config.data_dir).unwrap();
    second.write("without-the-first").await;
    let error = first.refuses_to_start().await;
    assert!(error.contains("kontiki member remove 1"), "{error}");
    assert!(!first.config.data_dir.join("kubeconfig").exists());

    assert!(second.kontiki(&["member", "remove", "1"]).status.success());
    let error = first.refuses_to_start().await;
    assert!(
        error.contains("refusing to found"),
        "it must refuse even when no peer contacts it: {error}"
    );
    first.config.join = second.joiner().config.join.clone();
    first.start();
    second.wait_for_voters(3).await;
}
