//! The control plane goes on when its leader does not, and its clients find a replica that serves.

use bytes::Bytes;
use kontiki::https::Client;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_tests::{Gateway, Kubectl, LocalCluster, eventually};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

const KILLS: usize = 5;
const PATH: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::test(flavor = "multi_thread")]
async fn writes_go_on_after_a_leader_kill() {
    let cluster = LocalCluster::up(3, 0);
    let client = cluster.client();
    for kill in 0..KILLS {
        let leader = cluster.leader().await;
        cluster
            .signal(&format!("server-{leader}"), Signal::SIGKILL)
            .await;
        eventually("a write is acknowledged", || async {
            let body = json!({
                "apiVersion": "v1", "kind": "ConfigMap",
                "metadata": { "generateName": format!("after-kill-{kill}-") },
            });
            let mut connection = client.connect().await.ok()?;
            let answer = connection
                .send("POST", PATH, Bytes::from(body.to_string()))
                .await
                .ok()?;
            (answer.code == 201).then_some(())
        })
        .await;
        cluster.up_again();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_leader_is_replaced_and_its_writes_are_not_acknowledged() {
    let cluster = LocalCluster::up(3, 0);
    let leader = cluster.leader().await;
    let other = if leader == 1 { 2 } else { 1 };
    let name = format!("server-{leader}");
    let mut connection = cluster.client_of(leader).connect().await.unwrap();
    cluster.signal(&name, Signal::SIGSTOP).await;
    // It finds this when it wakes, and takes itself for the leader still.
    let late = spawn(TaskKind::Command, async move {
        let late = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "late"}});
        let body = Bytes::from(late.to_string());
        connection.send("POST", PATH, body).await
    });
    eventually("another leader writes", || async {
        let body = json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": { "generateName": "while-paused-" },
        });
        let client = cluster.client_of(other);
        let mut connection = client.connect().await.ok()?;
        let answer = connection
            .send("POST", PATH, Bytes::from(body.to_string()))
            .await
            .ok()?;
        (answer.code == 201).then_some(())
    })
    .await;
    cluster.signal(&name, Signal::SIGCONT).await;
    if late.await.unwrap().is_ok_and(|answer| answer.code == 201) {
        let kept = cluster.client_of(other).get(&format!("{PATH}/late")).await;
        assert_eq!(
            kept.unwrap().code,
            200,
            "acknowledged, and nobody else has it"
        );
    }
    // Linearizable reads of the old leader show what was written without it.
    let read = eventually("the old leader follows", || async {
        let answer = cluster.client_of(leader).get(PATH).await.ok()?;
        answer.json().ok()
    })
    .await;
    let items = read["items"].as_array().unwrap();
    let n_found = items.iter().filter(|item| {
        item["metadata"]["name"]
            .as_str()
            .is_some_and(|name| name.starts_with("while-paused-"))
    });
    assert!(n_found.count() >= 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kubeconfig_outlives_the_replica_that_it_names() {
    let cluster = LocalCluster::up(3, 0);
    let (original, copy) = (
        cluster.layout.data("server-1").join("kubeconfig"),
        cluster.scratch().join("copy"),
    );
    eventually("the kubeconfig lists the other replicas", || async {
        let text = std::fs::read_to_string(&original).ok()?;
        text.contains("kontiki-server-3")
            .then(|| std::fs::write(&copy, text).unwrap())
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
    let by_hand = [
        "--context",
        "kontiki-server-2",
        "get",
        "namespace",
        "default",
    ];
    Kubectl::new(copy.clone()).json(&by_hand).await.unwrap();
    let refusal = cluster.refused(&[
        "status",
        "--kubeconfig",
        path,
        "--context",
        "kontiki-server-1",
    ]);
    assert!(refusal.contains("no API server answers"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_without_a_leader_ends_its_watches_and_so_does_its_gateway() {
    let cluster = LocalCluster::up(3, 0);
    let gateway = Gateway::join(&cluster).await;
    let mut watches = Vec::new();
    for client in [cluster.client_of(3), gateway.client()] {
        let mut connection = client.connect().await.unwrap();
        let events = connection.stream(&format!("{PATH}?watch=true")).await;
        watches.push((connection, events.unwrap()));
    }
    for name in ["server-1", "server-2"] {
        cluster.signal(name, Signal::SIGKILL).await;
    }
    for (_connection, mut events) in watches {
        while events.next_line().await.unwrap().is_some() {}
    }
    let code = async |path| cluster.client_of(3).get(path).await.unwrap().code;
    assert_eq!((code("/readyz").await, code("/livez").await), (500, 200));
    cluster.up_again();
    eventually("the gateway serves again", || async {
        (gateway.client().get(PATH).await.ok()?.code == 200).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_never_goes_back_to_the_replicas_from_before_a_recovery() {
    let cluster = LocalCluster::up(3, 0);
    let gateway = Gateway::join(&cluster).await;
    let code = async |client: Client| Some(client.get(PATH).await.ok()?.code);
    let serves = async |client: Client| (code(client).await? == 200).then_some(());
    for name in ["server-1", "server-2", "server-3"] {
        cluster.signal(name, Signal::SIGKILL).await;
    }
    let config = cluster.layout.config("server-3");
    cluster.must(&["member", "recover", "--config", config.to_str().unwrap()]);
    cluster.start_server("server-3");
    eventually("the gateway follows the recovered replica", || async {
        serves(gateway.client()).await?;
        let known =
            std::fs::read_to_string(gateway.kubeconfig().with_file_name("replicas.json")).ok()?;
        let known: Value = serde_json::from_str(&known).unwrap();
        (known["generation"].as_u64()? > 0).then_some(())
    })
    .await;

    cluster.signal("server-3", Signal::SIGKILL).await;
    cluster.start_server("server-1");
    cluster.start_server("server-2");
    for id in [1, 2] {
        eventually("the old majority serves", || serves(cluster.client_of(id))).await;
    }
    assert_eq!(code(gateway.client()).await, Some(503));
}
