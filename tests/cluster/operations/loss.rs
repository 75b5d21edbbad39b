//! Replicas that are gone for good: one of three, then two. And a sole replica whose log is damaged.

use kontiki::config::{self, JoinConfig, ServerConfig};
use kontiki::local::settings::loopback;
use kontiki_tests::{LocalCluster, eventually};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::load::{Load, MAPS, create, names};
use super::revision;
use crate::membership::machine::Machine;

const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/node-1";

/// When the node was last heard of.
async fn last_heard(cluster: &LocalCluster) -> Option<String> {
    let lease = cluster.client_of(1).get(LEASE).await.ok()?.json().ok()?;
    Some(lease["spec"]["renewTime"].as_str()?.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_member_is_replaced_and_a_lost_quorum_recovered() {
    let cluster = LocalCluster::up(3, 1);
    let load = Load::start(&cluster).await;
    cluster.signal("server-3", Signal::SIGKILL).await;
    std::fs::remove_dir_all(cluster.layout.data("server-3")).unwrap();
    replace_the_third(&cluster).await;
    load.goes_on().await;
    let stored = load.end(&cluster).await;

    let seen = revision(&cluster.client_of(1)).await;
    let heard = last_heard(&cluster).await;
    let path = cluster.layout.config("server-1");
    let recover = ["member", "recover", "--config", path.to_str().unwrap()];
    assert!(cluster.refused(&recover).contains("has its process ended"));
    cluster.signal("server-1", Signal::SIGKILL).await;
    assert!(cluster.refused(&recover).contains("answers at"));
    for name in ["server-2", "server-3"] {
        cluster.signal(name, Signal::SIGKILL).await;
        std::fs::remove_dir_all(cluster.layout.data(name)).unwrap();
    }
    let account = cluster.must(&[&recover[..], &["--dry-run", "--json"]].concat());
    let account: Value = serde_json::from_str(&account).unwrap();
    assert_eq!(account["voters"], json!([1, 2, 4]));
    assert!(!account["doubts"].as_array().unwrap().is_empty());
    let told = cluster.must(&recover);
    assert!(told.contains("what may be missing"), "{told}");
    cluster.start_server("server-1");
    eventually("the recovered replica takes writes", || async {
        (create(&cluster.kubeconfig(), "after-recovery").await? == 201).then_some(())
    })
    .await;
    let client = cluster.client_of(1);
    let now = names(&client).await;
    assert!(stored.is_subset(&now), "{:?}", stored.difference(&now));
    assert!(revision(&client).await > seen, "no client sees it go back");
    eventually("the node comes back by itself", || async {
        (last_heard(&cluster).await > heard).then_some(())
    })
    .await;
    replace_the_third(&cluster).await;
}

/// Removes the member at the third place, if it is one, and lets a new one join there.
async fn replace_the_third(cluster: &LocalCluster) {
    let name = "server-3";
    let members = || async { cluster.status()?["members"].as_array().cloned() };
    let known = eventually("members", members).await;
    let ids = known.iter().map(|member| member["id"].as_u64().unwrap());
    let lost = known.iter().find(|member| member["name"] == name);
    if let Some(lost) = lost {
        cluster.must(&["member", "remove", &lost["id"].to_string()]);
    }
    let token = cluster.must(&["token", "create", "--role", "server", "--json"]);
    let token: Value = serde_json::from_str(&token).unwrap();
    let path = cluster.layout.config(name);
    let config = ServerConfig {
        replica_id: 0,
        cluster_id: String::new(),
        initial_members: Vec::new(),
        join: Some(JoinConfig {
            endpoint: loopback(cluster.settings().server_ports[0].0).to_string(),
            token: token["token"].as_str().unwrap().to_owned(),
            token_file: None,
        }),
        ..config::load(&path).unwrap()
    };
    config::save(&path, &config).unwrap();
    cluster.start_server(name);
    let highest = ids.max().unwrap();
    eventually("a new replica votes under an id of its own", || async {
        let members = members().await?;
        let new = |it: &&Value| it["id"].as_u64() > Some(highest) && it["voter"] == true;
        members.iter().find(new).map(|_| ())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sole_replica_with_a_damaged_log_is_salvaged() {
    let mut machine = Machine::first().await;
    machine.write("before-the-damage").await;
    let log = machine.config.data_dir.join("store/log");
    let files = std::fs::read_dir(log).unwrap().map(|it| it.unwrap().path());
    let tail = files.filter(|it| it.extension().is_some_and(|ext| ext == "log"));
    let tail = tail.max().unwrap();
    let intact_bytes = std::fs::metadata(&tail).unwrap().len();
    // The watermark that reveals the damage lags behind the log, and is rewritten in two slots.
    let watermark = machine.config.data_dir.join("store/watermark");
    let mut n_written = 0;
    for _ in 0..2 {
        let seen = std::fs::read(&watermark).unwrap();
        while std::fs::read(&watermark).unwrap() == seen {
            n_written += 1;
            machine.write(&format!("lost-{n_written}")).await;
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
    assert!(
        output.status.success() && report.contains("the log is damaged"),
        "{output:?}"
    );

    machine.start();
    machine.write("after-the-damage").await;
    let client = machine.client().unwrap();
    for (name, code) in [("before-the-damage", 200), ("lost-1", 404)] {
        let answer = client.get(&format!("{MAPS}/{name}")).await.unwrap();
        assert_eq!(answer.code, code, "{name}");
    }
    assert!(revision(&client).await > seen);
}
