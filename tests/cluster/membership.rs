//! Replicas come and go while the cluster serves.

pub mod machine;

use kontiki_tests::{LocalCluster, eventually, free_address};
use machine::Machine;
use nix::sys::signal::Signal;
use serde_json::Value;

fn members(cluster: &LocalCluster) -> Option<Vec<Value>> {
    cluster.status()?["members"].as_array().cloned()
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_moves_on_request() {
    let cluster = LocalCluster::up(3, 0);
    let leader = cluster.leader().await;
    let next = leader % 3 + 1;
    let output = cluster.kontiki(&["member", "transfer", &next.to_string()]);
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    eventually("the chosen replica leads", || async {
        (cluster.status()?["leaderId"].as_u64()? == u64::from(next)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_replica_no_longer_counts() {
    let cluster = LocalCluster::up(3, 0);
    let leader = cluster.leader().await;
    let removed = leader % 3 + 1;
    let output = cluster.kontiki(&["member", "remove", &removed.to_string()]);
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    eventually("two members are left", || async {
        (members(&cluster)?.len() == 2).then_some(())
    })
    .await;
    let output = cluster.kontiki(&["member", "remove", "99"]);
    assert!(!output.status.success());
    let complaint = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        complaint.contains("99") && complaint.trim().lines().count() == 1,
        "{complaint}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn status_tells_who_is_away_and_that_the_quorum_is_lost() {
    let cluster = LocalCluster::up(3, 0);
    let leader = cluster.leader().await;
    for (n_away, gone, said) in [
        (1, leader % 3 + 1, "none may fail"),
        (2, leader, "no quorum"),
    ] {
        let name = format!("server-{gone}");
        cluster.signal(&name, Signal::SIGKILL).await;
        eventually("the status tells it", || async {
            let told = cluster.must(&["status"]);
            (told.matches("away").count() == n_away && told.contains(said)).then_some(())
        })
        .await;
    }
    let survivor = cluster.client_of((leader + 1) % 3 + 1);
    for (path, code) in [("/readyz", 500), ("/livez", 200)] {
        assert_eq!(survivor.get(path).await.unwrap().code, code, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_joiner_that_cannot_be_reached_gets_no_vote_and_names_its_port() {
    let first = Machine::first().await;
    // Like a firewall that drops packets, it never answers.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let closed = silent.local_addr().unwrap();
    let mut joiner = first.joiner();
    joiner.config.advertise_peer = closed.to_string();
    joiner.start();
    joiner.logs(&format!("port {}/tcp", closed.port())).await;
    let (peer, api) = (closed.to_string(), joiner.config.listen.to_string());
    let add = ["member", "add", "2", "--name", "second"];
    let endpoints = ["--peer-endpoint", &peer, "--api-endpoint", &api];
    let output = first.kontiki(&[&add[..], &endpoints].concat());
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains(&peer), "{error}");
    assert_eq!(first.members().unwrap().len(), 1);
    first.write("still-available").await;

    joiner.config.advertise_peer.clear();
    joiner.start();
    first.sees_voters(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_restarts_at_another_address_returns_by_itself() {
    let mut first = Machine::first().await;
    let move_and_write = async |machine: &mut Machine, name: &str| {
        machine.config.listen = free_address().parse().unwrap();
        machine.config.peer_listen = free_address().parse().unwrap();
        machine.start();
        machine
            .logs("has recorded this replica's new address")
            .await;
        machine.write(name).await;
    };
    move_and_write(&mut first, "alone").await;
    let [second, _third] = first.grow().await;
    move_and_write(&mut first, "one-of-three").await;
    second.sees_voters(3).await;
    eventually("the others list the new address", || async {
        let moved = &second.members()?[0];
        let is_new = moved["apiEndpoint"] == first.config.listen.to_string()
            && moved["peerEndpoint"] == first.config.peer_listen.to_string();
        is_new.then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reinstalled_first_machine_does_not_found_a_second_cluster() {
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
        "also once nobody calls: {error}"
    );
    first.config.join = second.joiner().config.join.clone();
    first.start();
    second.sees_voters(3).await;
}
