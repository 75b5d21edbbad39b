//! Tests `kontiki config`, and the cluster settings that replicas apply without a restart.

use std::path::Path;
use std::process::Command;

use kontiki_client::https::Client;
use kontiki_client::kubeconfig;
use kontiki_config::BackupConfig;
use kontiki_tests::{Gateway, KillOnDrop, LocalCluster, eventually, free_address};
use serde_json::{Value, json};

use crate::reconfigure::{metric, restart_with};

/// The rows that `kontiki config ARGS --json` prints.
fn rows(cluster: &LocalCluster, args: &[&str]) -> Value {
    let output = cluster.run_ok(&[&["config"], args, &["--json"]].concat());
    serde_json::from_str::<Value>(&output).unwrap()["settings"].take()
}

/// The value and source of the only row that a command prints.
fn only_row(cluster: &LocalCluster, args: &[&str]) -> Value {
    let rows = rows(cluster, args);
    assert_eq!(rows.as_array().unwrap().len(), 1, "{rows}");
    json!([rows[0]["value"], rows[0]["source"]])
}

/// The findings of `kontiki doctor` about settings.
fn findings(cluster: &LocalCluster) -> Vec<Value> {
    let report = cluster.kontiki(&["doctor", "--json"]).stdout;
    let report: Value = serde_json::from_slice(&report).unwrap();
    let all = report["findings"].as_array().unwrap().iter();
    all.filter(|it| it["check"] == "settings").cloned().collect()
}

/// The names of the complete snapshots in a directory. The snapshots of each cluster are sorted
/// from oldest to newest.
fn snapshots(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter(|name| name.ends_with(".snapshot")).collect();
    names.sort();
    names
}

async fn last_backup(cluster: &LocalCluster, test: impl Fn(&Value) -> bool) -> Value {
    eventually("a backup has been taken", || async {
        let last = cluster.status()?["backup"]["last"].take();
        (last.is_object() && test(&last)).then_some(last)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_name_sources_and_refuse_bad_values() {
    let cluster = LocalCluster::up(1, 0);
    let get = |key| only_row(&cluster, &["get", key]);
    assert_eq!(get("event-ttl"), json!(["1h", "default"]));
    restart_with(&cluster, 1, |it| it.event_ttl = Some("2h".into())).await;
    assert_eq!(get("event-ttl"), json!(["2h", "file"]));
    assert_eq!(only_row(&cluster, &["set", "event-ttl=3h"]), json!(["3h", "store"]));
    assert_eq!(only_row(&cluster, &["set", "access-log=true"]), json!(["true", "store"]));
    let printed = cluster.kontiki(&["config", "get", "event-ttl"]);
    assert_eq!(printed.stdout, b"3h\n");
    assert_eq!(printed.stderr, b"source: store, overrides the file\n");
    let list = cluster.run_ok(&["config", "list"]);
    let words = list.split_whitespace().collect::<Vec<_>>().join(" ");
    for row in ["access-log true store", "backup.keep 48 default", "backup.to - default"] {
        assert!(words.contains(row), "{list}");
    }
    let data_dir = only_row(&cluster, &["get", "data-dir", "--replica", "server-1"]);
    assert_eq!(data_dir[1], "file");
    let gateway = Gateway::join(&cluster).await;
    let relayed = gateway.client().get("/settings").await.unwrap().json().unwrap();
    assert_eq!(relayed["replicas"][0]["state"], "reported");

    let inside = format!("backup.to={}/backups", data_dir[0].as_str().unwrap());
    let refusals: &[(&[&str], &str)] = &[
        (&["set", "event-ttl=soon"], "event-ttl: invalid duration"),
        (&["set", "event-ttl=4h", "access-log=often"], "access-log: invalid value"),
        (&["set", "store-quota=1"], "store-quota"),
        (&["set", "backup.keep=3"], "backup.to: is required"),
        (&["set", "backup.to=s3://bucket"], "backup.s3.credentials: is required"),
        (&["set", &inside], "data directory"),
        (&["set", "evnt-ttl=1h"], "unknown setting"),
        (&["unset", "evnt-ttl"], "unknown setting"),
        (&["get", "evnt-ttl"], "unknown setting"),
        (&["set", "listen=127.0.0.1:1"], "config file"),
        (&["get", "listen"], "--replica"),
        (&["list", "--replica", "server-9"], "no replica"),
    ];
    for (args, expected) in refusals {
        let error = cluster.run_err(&[&["config"], *args].concat());
        assert!(error.contains(expected), "{args:?}: {error}");
    }
    for (data, expected) in [
        (json!({"scheduler-profiles": "[{name: a, disable: [Nothing]}]"}), "Nothing"),
        (json!({"backup.s3.credentials": "key"}), "belong in the Secret"),
    ] {
        let patch = json!({ "data": data }).to_string();
        let args = ["-n", "kube-system", "patch", "configmap", "kontiki-settings", "-p", &patch];
        let error = cluster.kubectl().run(&args).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(get("event-ttl"), json!(["3h", "store"]));
    assert_eq!(only_row(&cluster, &["unset", "event-ttl"]), json!(["2h", "file"]));
    assert_eq!(only_row(&cluster, &["unset", "access-log"]), json!(["false", "default"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_administrators_change_the_keys_of_replicas() {
    let cluster = LocalCluster::up(1, 0);
    let kubectl = cluster.kubectl();
    let run = async |line: &str| kubectl.run(&line.split(' ').collect::<Vec<_>>()).await;
    run("create clusterrole editor --verb=* --resource=configmaps,secrets").await.unwrap();
    run("create clusterrolebinding editor --clusterrole=editor --user=ed").await.unwrap();
    run("-n kube-system create rolebinding ed --clusterrole=cluster-admin --user=ed")
        .await
        .unwrap();
    run("create clusterrolebinding root --clusterrole=cluster-admin --user=anna").await.unwrap();
    let refused = async |line: &str| {
        let error = run(&format!("--as=ed -n kube-system {line}")).await.unwrap_err().to_string();
        assert!(error.contains("only a user with all rights"), "{line}: {error}");
    };
    let patch =
        |data: Value| format!("patch configmap kontiki-settings -p {}", json!({"data": data}));

    refused("create configmap kontiki-settings --from-literal=event-ttl=5m").await;
    refused("create secret generic kontiki-backup-credentials --from-literal=credentials=a").await;
    refused("create secret generic kontiki-notify-to --from-literal=urls=http://127.0.0.1:1").await;
    run("--as=ed -n kube-system create configmap kontiki-settings").await.unwrap();
    let by_admin = patch(json!({"event-ttl": "5m"}));
    run(&format!("--as=anna -n kube-system {by_admin}")).await.unwrap();
    refused(&patch(json!({"authentication-config": "{}"}))).await;
    refused(&patch(json!({"backup.to": cluster.scratch().join("backups")}))).await;
    refused(&patch(json!({"event-ttl": null}))).await;
    refused("delete configmap kontiki-settings").await;
    refused("delete --raw /api/v1/namespaces/kube-system/configmaps").await;
    // Changing the other keys needs no additional permissions.
    run(&format!("--as=ed -n kube-system {}", patch(json!({"access-log": "true"})))).await.unwrap();
    assert_eq!(only_row(&cluster, &["get", "event-ttl"]), json!(["5m", "store"]));
    run("-n kube-system delete configmap kontiki-settings").await.unwrap();
    assert_eq!(only_row(&cluster, &["get", "event-ttl"]), json!(["1h", "default"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn quota_profiles_and_event_ttl_apply_without_a_restart() {
    let cluster = LocalCluster::up(1, 0);
    let client = cluster.client();
    let kubectl = cluster.kubectl();
    let spec = json!({"schedulerName": "packed", "containers": [{"name": "c", "image": "i"}]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec});
    let pod = pod.to_string();
    eventually("the pod is admitted", || async { kubectl.apply(&pod).await.ok() }).await;
    cluster.run_ok(&["config", "set", "store-quota=77", "scheduler-profiles=[{name: packed}]"]);
    eventually("the quota applies", || async {
        (metric(&client, "store_quota_bytes").await == 77 << 20).then_some(())
    })
    .await;
    // Without the profile, no scheduler would report that the pod fits no node.
    let events = "/api/v1/namespaces/default/events?fieldSelector=involvedObject.name=p";
    let event = eventually("the scheduler reports the pod", || async {
        kubectl.api_get(events).await.ok()?["items"].get(0).cloned()
    })
    .await;
    assert_eq!(event["reason"], "FailedScheduling");
    kubectl.run(&["delete", "pod", "p"]).await.unwrap();
    cluster.run_ok(&["config", "set", "event-ttl=1s"]);
    eventually("the Event has expired", || async {
        (kubectl.api_get(events).await.ok()?["items"] == json!([])).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_that_are_set_once_go_on_without_the_leader() {
    let cluster = LocalCluster::up(3, 0);
    let [in_file, shared] = ["in-file", "shared"].map(|name| cluster.scratch().join(name));
    let table = BackupConfig { to: in_file.to_str().unwrap().into(), ..BackupConfig::default() };
    restart_with(&cluster, 1, |it| it.backup = Some(table.clone())).await;
    last_backup(&cluster, |_| true).await;
    let disagreement = eventually("doctor hears from all replicas", || async {
        findings(&cluster)
            .pop()
            .filter(|it| it["message"].to_string().contains("server-2, server-3"))
    })
    .await;
    assert!(
        disagreement["message"].to_string().contains("disagree on backup.to"),
        "{disagreement}"
    );

    // A new destination gets a backup at once, although the interval has not passed.
    let to = format!("backup.to={}", shared.display());
    let output = cluster.kontiki(&["config", "set", &to]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("not encrypted"), "{output:?}");
    let is_shared =
        |last: &Value| Path::new(last["location"].as_str().unwrap()).starts_with(&shared);
    let first = last_backup(&cluster, is_shared).await;
    let statuses: Vec<_> = findings(&cluster).iter().map(|it| it["status"].clone()).collect();
    assert_eq!(statuses, ["ok"]);

    // No backup is running, so the next leader need not wait for the old leader's claim to expire.
    let leader = cluster.leader().await;
    cluster.kill_server(leader).await;
    eventually("the others accept a change", || async {
        let output = cluster.kontiki(&["config", "set", "backup.interval=1s", "backup.keep=2"]);
        output.status.success().then_some(())
    })
    .await;
    let later = last_backup(&cluster, |last| last["location"] != first["location"]).await;
    assert!(is_shared(&later) && later["replica"] != format!("server-{leader}"), "{later}");
    let first = Path::new(first["location"].as_str().unwrap());
    eventually("the first backup has been pruned", || async { (!first.exists()).then_some(()) })
        .await;
    assert_eq!(snapshots(&in_file).len(), 1);

    cluster.run_ok(&["config", "unset", "backup"]);
    let survivor = cluster.client_for(if leader == 2 { 3 } else { 2 });
    eventually("backups are off", || async {
        (metric(&survivor, "backup_interval_seconds").await == 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_cluster_leaves_the_destination_alone_until_it_is_told_to_continue() {
    let cluster = LocalCluster::up(1, 0);
    let [backups, dir] = ["backups", "restored"].map(|name| cluster.scratch().join(name));
    let [backups_text, dir_text] = [&backups, &dir].map(|path| path.to_str().unwrap());
    cluster.run_ok(&["config", "set", &format!("backup.to={backups_text}"), "backup.keep=1"]);
    last_backup(&cluster, |_| true).await;
    let original = snapshots(&backups);

    let api = free_address();
    let peer = free_address();
    let addresses = ["--advertise", &api, "--advertise-peer", &peer];
    let restore = ["snapshot", "restore", backups_text, "--to", dir_text];
    let output = cluster.run_ok(&[&restore[..], &addresses].concat());
    let resume = output.split('`').find(|it| it.starts_with("kontiki config set")).unwrap();
    let serve = ["--data-dir", dir_text, "--listen", &api, "--peer-listen", &peer];
    let _restored = KillOnDrop::server(&serve, &cluster.scratch().join("restored.log"));
    let file = dir.join("kubeconfig");
    let on_restored = |line: &str| {
        let mut command = Command::new(&cluster.binary);
        command.args(line.split(' ').skip(1)).arg("--kubeconfig").arg(&file).output().unwrap()
    };
    let row = eventually("the restored cluster reports its settings", || async {
        let output = on_restored("kontiki config get backup.to --json");
        let mut document: Value = serde_json::from_slice(&output.stdout).ok()?;
        Some(document["settings"][0].take())
    })
    .await;
    assert_eq!(row["value"], Value::Null);
    assert!(row["problem"].as_str().unwrap().contains(resume), "{row}");
    // The alert for overdue backups needs an interval.
    let client = Client::new(kubeconfig::read(&file).unwrap()).unwrap();
    assert_eq!(metric(&client, "backup_interval_seconds").await, 3600);
    assert!(!on_restored("kontiki config set backup.cluster-id=other").status.success());
    assert_eq!(snapshots(&backups), original);

    let output = on_restored(resume);
    assert!(output.status.success(), "{output:?}");
    eventually("the restored cluster has taken a backup", || async {
        (snapshots(&backups).len() == 2).then_some(())
    })
    .await;
    assert!(snapshots(&backups).contains(&original[0]));
}
