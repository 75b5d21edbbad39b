//! Failover: the control plane survives the loss of its leader, and clients find a replica that
//! serves.

use bytes::Bytes;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_client::https::Client;
use kontiki_tests::{CONFIG_MAPS, Gateway, Kubectl, LocalCluster, eventually};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

const KILLS: usize = 5;

#[tokio::test(flavor = "multi_thread")]
async fn writes_resume_after_the_leader_is_killed() {
    let cluster = LocalCluster::up(3, 0);
    let client = cluster.client();
    for kill in 0..KILLS {
        let leader = cluster.leader().await;
        cluster.kill_server(leader).await;
        eventually("a write is acknowledged", || async {
            let body = json!({
                "apiVersion": "v1", "kind": "ConfigMap",
                "metadata": { "generateName": format!("after-kill-{kill}-") },
            });
            let mut connection = client.connect().await.ok()?;
            let response =
                connection.send("POST", CONFIG_MAPS, Bytes::from(body.to_string())).await.ok()?;
            (response.code == 201).then_some(())
        })
        .await;
        cluster.restart_stopped();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_leader_is_replaced_and_acknowledges_no_lost_write() {
    let cluster = LocalCluster::up(3, 0);
    let leader = cluster.leader().await;
    let other = if leader == 1 { 2 } else { 1 };
    let name = format!("server-{leader}");
    let mut connection = cluster.client_for(leader).connect().await.unwrap();
    cluster.signal(&name, Signal::SIGSTOP).await;
    // The old leader receives this write when it resumes, while it still believes that it leads.
    let late = spawn(TaskKind::Command, async move {
        let late = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "late"}});
        let body = Bytes::from(late.to_string());
        connection.send("POST", CONFIG_MAPS, body).await
    });
    eventually("another leader writes", || async {
        let body = json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": { "generateName": "while-paused-" },
        });
        let client = cluster.client_for(other);
        let mut connection = client.connect().await.ok()?;
        let response =
            connection.send("POST", CONFIG_MAPS, Bytes::from(body.to_string())).await.ok()?;
        (response.code == 201).then_some(())
    })
    .await;
    cluster.signal(&name, Signal::SIGCONT).await;
    if late.await.unwrap().is_ok_and(|response| response.code == 201) {
        let kept = cluster.client_for(other).get(&format!("{CONFIG_MAPS}/late")).await;
        assert_eq!(
            kept.unwrap().code,
            200,
            "the write was acknowledged, but another replica lacks it"
        );
    }
    // A linearizable read at the old leader includes the writes made while it was paused.
    let read = eventually("the old leader follows", || async {
        let response = cluster.client_for(leader).get(CONFIG_MAPS).await.ok()?;
        response.json().ok()
    })
    .await;
    let items = read["items"].as_array().unwrap();
    let matching = items.iter().filter(|item| {
        item["metadata"]["name"].as_str().is_some_and(|name| name.starts_with("while-paused-"))
    });
    assert!(matching.count() >= 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn kubeconfig_fails_over_to_other_replicas() {
    let cluster = LocalCluster::up(3, 0);
    let original = cluster.layout.data("server-1").join("kubeconfig");
    let copy = cluster.scratch().join("copy");
    eventually("the kubeconfig lists the other replicas", || async {
        let text = std::fs::read_to_string(&original).ok()?;
        text.contains("kontiki-server-3").then(|| std::fs::write(&copy, text).unwrap())
    })
    .await;
    let path = copy.to_str().unwrap();
    for signal in [Signal::SIGSTOP, Signal::SIGKILL] {
        cluster.signal("server-1", signal).await;
        eventually("a command reaches another replica", || async {
            let listed = cluster.kontiki(&["token", "list", "--kubeconfig", path]);
            listed.status.success().then_some(())
        })
        .await;
    }
    let with_context = ["--context", "kontiki-server-2", "get", "namespace", "default"];
    Kubectl::new(copy.clone()).json(&with_context).await.unwrap();
    let error = cluster.run_err(&["status", "--kubeconfig", path, "--context", "kontiki-server-1"]);
    assert!(error.contains("no API server answers"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_and_gateway_end_watches_without_a_leader() {
    let cluster = LocalCluster::up(3, 0);
    let gateway = Gateway::join(&cluster).await;
    let mut watches = Vec::new();
    for client in [cluster.client_for(3), gateway.client()] {
        let mut connection = client.connect().await.unwrap();
        let events = connection.stream(&format!("{CONFIG_MAPS}?watch=true")).await;
        watches.push((connection, events.unwrap()));
    }
    for name in ["server-1", "server-2"] {
        cluster.signal(name, Signal::SIGKILL).await;
    }
    for (_connection, mut events) in watches {
        while events.next_line().await.unwrap().is_some() {}
    }
    let code = async |path| cluster.client_for(3).get(path).await.unwrap().code;
    assert_eq!((code("/readyz").await, code("/livez").await), (500, 200));
    cluster.restart_stopped();
    eventually("the gateway serves again", || async {
        (gateway.client().get(CONFIG_MAPS).await.ok()?.code == 200).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn gateway_rejects_replicas_from_before_a_recovery() {
    let cluster = LocalCluster::up(3, 0);
    let gateway = Gateway::join(&cluster).await;
    let code = async |client: Client| Some(client.get(CONFIG_MAPS).await.ok()?.code);
    let serves = async |client: Client| (code(client).await? == 200).then_some(());
    for name in ["server-1", "server-2", "server-3"] {
        cluster.signal(name, Signal::SIGKILL).await;
    }
    let config = cluster.layout.config("server-3");
    cluster.run_ok(&["member", "recover", "--config", config.to_str().unwrap()]);
    cluster.start_server("server-3");
    eventually("the gateway follows the recovered replica", || async {
        serves(gateway.client()).await?;
        let known =
            std::fs::read_to_string(gateway.kubeconfig().with_file_name("replicas.json")).ok()?;
        let known: Value = serde_json::from_str(&known).unwrap();
        (known["generation"].as_u64()? > 0).then_some(())
    })
    .await;

    cluster.kill_server(3).await;
    cluster.start_server("server-1");
    cluster.start_server("server-2");
    for id in [1, 2] {
        eventually("the old majority serves", || serves(cluster.client_for(id))).await;
    }
    assert_eq!(code(gateway.client()).await, Some(503));
}
