//! Disaster recovery: losing one replica of three for good, then two, and a single replica with a
//! damaged log.

use kontiki_config::{JoinConfig, ServerConfig};
use kontiki_local::settings::loopback;
use kontiki_tests::{CONFIG_MAPS, LocalCluster, eventually};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::load::{Load, create, names};
use super::revision;
use crate::membership::machine::Machine;

const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/node-1";

/// The time of the node's last heartbeat.
async fn last_heartbeat(cluster: &LocalCluster) -> Option<String> {
    let lease = cluster.client_for(1).get(LEASE).await.ok()?.json().ok()?;
    Some(lease["spec"]["renewTime"].as_str()?.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_member_is_replaced_and_lost_quorum_is_recovered() {
    let cluster = LocalCluster::up(3, 1);
    let load = Load::start(&cluster).await;
    cluster.kill_server(3).await;
    std::fs::remove_dir_all(cluster.layout.data("server-3")).unwrap();
    replace_third_replica(&cluster).await;
    load.wait_for_progress().await;
    let stored = load.end(&cluster).await;

    let seen = revision(&cluster.client_for(1)).await;
    let heartbeat = last_heartbeat(&cluster).await;
    let path = cluster.layout.config("server-1");
    let recover = ["member", "recover", "--config", path.to_str().unwrap()];
    assert!(cluster.run_err(&recover).contains("the replica has stopped"));
    cluster.kill_server(1).await;
    assert!(cluster.run_err(&recover).contains("answers at"));
    for name in ["server-2", "server-3"] {
        cluster.signal(name, Signal::SIGKILL).await;
        std::fs::remove_dir_all(cluster.layout.data(name)).unwrap();
    }
    let summary = cluster.run_ok(&[&recover[..], &["--dry-run", "--json"]].concat());
    let summary: Value = serde_json::from_str(&summary).unwrap();
    assert_eq!(summary["voters"], json!([1, 2, 4]));
    assert!(!summary["doubts"].as_array().unwrap().is_empty());
    let output = cluster.run_ok(&recover);
    assert!(output.contains("Writes that may be lost"), "{output}");
    cluster.start_server("server-1");
    eventually("the recovered replica accepts writes", || async {
        (create(&cluster.kubeconfig(), "after-recovery").await? == 201).then_some(())
    })
    .await;
    let client = cluster.client_for(1);
    let now = names(&client).await;
    assert!(stored.is_subset(&now), "{:?}", stored.difference(&now));
    assert!(revision(&client).await > seen, "the revision went backwards");
    eventually("the node reconnects", || async {
        (last_heartbeat(&cluster).await > heartbeat).then_some(())
    })
    .await;
    replace_third_replica(&cluster).await;
}

/// Removes the member `server-3`, if there is one, and joins a new replica in its place.
async fn replace_third_replica(cluster: &LocalCluster) {
    let name = "server-3";
    let members = || async { cluster.status()?["members"].as_array().cloned() };
    let current = eventually("the members are listed", members).await;
    let ids = current.iter().map(|member| member["id"].as_u64().unwrap());
    let lost = current.iter().find(|member| member["name"] == name);
    if let Some(lost) = lost {
        cluster.run_ok(&["member", "remove", &lost["id"].to_string()]);
    }
    let path = cluster.layout.config(name);
    let config = ServerConfig {
        replica_id: 0,
        cluster_id: String::new(),
        initial_members: Vec::new(),
        join: Some(JoinConfig {
            endpoint: loopback(cluster.settings().server_ports[0].0).to_string(),
            token: cluster.join_token("server"),
            token_file: None,
        }),
        ..kontiki_config::load(&path).unwrap()
    };
    kontiki_config::save(&path, &config).unwrap();
    cluster.start_server(name);
    let highest = ids.max().unwrap();
    eventually("the new replica is a voter with a new id", || async {
        let members = members().await?;
        let new = |it: &&Value| it["id"].as_u64() > Some(highest) && it["voter"] == true;
        members.iter().find(new).map(|_| ())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn single_replica_with_a_damaged_log_is_salvaged() {
    let mut machine = Machine::first().await;
    machine.write("before-the-damage").await;
    let log = machine.config.data_dir.join("store/log");
    let files = std::fs::read_dir(log).unwrap().map(|it| it.unwrap().path());
    let tail = files.filter(|it| it.extension().is_some_and(|ext| ext == "log"));
    let tail = tail.max().unwrap();
    let intact_bytes = std::fs::metadata(&tail).unwrap().len();
    // The watermark that reveals the damage lags behind the log, and is rewritten in two slots.
    let watermark = machine.config.data_dir.join("store/watermark");
    let mut written = 0;
    for _ in 0..2 {
        let seen = std::fs::read(&watermark).unwrap();
        while std::fs::read(&watermark).unwrap() == seen {
            written += 1;
            machine.write(&format!("lost-{written}")).await;
        }
    }
    let seen = revision(&machine.client().unwrap()).await;
    machine.kill();
    let tail = std::fs::File::options().write(true).open(tail).unwrap();
    tail.set_len(intact_bytes).unwrap();

    let path = machine.config_file();
    let path = path.to_str().unwrap();
    let error = machine.refuses_to_start().await;
    let advice = format!("kontiki member recover --salvage --config {path}");
    assert!(error.contains(&advice), "{error}");
    let output = machine.kontiki(&["member", "recover", "--config", path]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("add --salvage"));
    let output = machine.kontiki(&["member", "recover", "--salvage", "--config", path]);
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains("the log is damaged"), "{output:?}");

    machine.start();
    machine.write("after-the-damage").await;
    let client = machine.client().unwrap();
    for (name, code) in [("before-the-damage", 200), ("lost-1", 404)] {
        let response = client.get(&format!("{CONFIG_MAPS}/{name}")).await.unwrap();
        assert_eq!(response.code, code, "{name}");
    }
    assert!(revision(&client).await > seen);
}
