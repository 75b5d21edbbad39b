//! Scheduled backups to a directory and to S3. `scripts/test` installs `age`, and sets
//! `KONTIKI_MOTO_SERVER` to an S3 mock.

use std::path::Path;
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_client::https::Client;
use kontiki_client::kubeconfig;
use kontiki_config::{BackupConfig, S3Config};
use kontiki_tests::{CONFIG_MAPS, KillOnDrop, LocalCluster, eventually, free_address};
use serde_json::{Value, json};

use crate::reconfigure::{log, metric, restart_with};

const ACCESS_KEY: &str = "[default]\naws_access_key_id = id\naws_secret_access_key = canary\n";

/// Waits until the value at `pointer` in the cluster's backup status satisfies `test`, and returns
/// that status.
async fn status(cluster: &LocalCluster, pointer: &str, test: impl Fn(&Value) -> bool) -> Value {
    eventually(pointer, || async {
        let backup = cluster.status()?["backup"].take();
        backup.pointer(pointer).is_some_and(&test).then_some(backup)
    })
    .await
}

fn run(program: &str, args: &[&str]) -> Option<String> {
    let output = Command::new(program).args(args).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    output.status.success().then_some(text)
}

fn start_s3_mock(address: &str) -> KillOnDrop {
    let moto = std::env::var("KONTIKI_MOTO_SERVER").unwrap_or_else(|_| "moto_server".into());
    let (host, port) = address.split_once(':').unwrap();
    let mut moto = Command::new(moto);
    KillOnDrop(moto.args(["-H", host, "-p", port]).stderr(Stdio::null()).spawn().unwrap())
}

fn curl_s3(args: &[&str]) -> Option<String> {
    let signed =
        ["-fsS", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3", "-u", "id:canary"];
    run("curl", &[&signed, args].concat())
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn one_backup_is_taken_per_interval_across_leader_changes() {
    let cluster = LocalCluster::up(3, 0);
    assert_eq!(cluster.status().unwrap()["backup"], Value::Null);
    let dir = cluster.scratch().join("backups");
    let every = |interval: &str| BackupConfig {
        to: text(&dir).to_owned(),
        interval: interval.to_owned(),
        ..BackupConfig::default()
    };
    let list = || cluster.run_ok(&["snapshot", "list", text(&dir)]);
    let mut first = None;
    // Every replica is killed twice, so the leader changes too.
    for server in [1, 2, 3, 1, 2, 3] {
        restart_with(&cluster, server, |it| it.backup = Some(every("1h"))).await;
        let backup = status(&cluster, "/last", Value::is_object).await;
        first.get_or_insert(backup["last"]["location"].clone());
    }
    assert_eq!(list().trim(), first.unwrap());
    let summary = cluster.run_ok(&["status"]);
    assert!(summary.contains("last backup ") && summary.contains("is not encrypted"), "{summary}");
    assert!(log(&cluster).contains("backups are not encrypted"));
    assert!(metric(&cluster.client_for(1), "backup_last_success_seconds").await > 0);

    // The remaining replicas continue, and retention leaves another cluster's backups alone.
    let foreign = dir.join("kontiki-0-000001-20200101T000000Z.snapshot");
    std::fs::write(&foreign, "").unwrap();
    let often = BackupConfig { keep: 2, ..every("1s") };
    for server in [1, 2] {
        restart_with(&cluster, server, |it| it.backup = Some(often.clone())).await;
    }
    cluster.kill_server(3).await;
    eventually("the first backup has been pruned", || async {
        let list = list();
        (list.matches("-000001-").count() == 1 && list.lines().count() == 3).then_some(())
    })
    .await;
    assert!(foreign.exists());
    let error = cluster.run_err(&["snapshot", "status", text(&dir)]);
    assert!(error.contains("several clusters"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn alert_can_fire_once_the_only_replica_with_backups_is_removed() {
    let cluster = LocalCluster::up(3, 0);
    let to = text(&cluster.scratch().join("backups")).to_owned();
    let table = BackupConfig { to, interval: "2h".to_owned(), ..BackupConfig::default() };
    restart_with(&cluster, 1, |it| it.backup = Some(table.clone())).await;
    status(&cluster, "/last", Value::is_object).await;
    let survivor = cluster.client_for(2);
    assert_eq!(metric(&survivor, "backup_interval_seconds").await, 0);
    cluster.run_ok(&["member", "remove", "1"]);
    eventually("another replica exports the interval", || async {
        (metric(&survivor, "backup_interval_seconds").await == 7200).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_snapshot_is_replaced_and_an_emptied_destination_is_an_alarm() {
    let cluster = LocalCluster::up(1, 0);
    let dir = cluster.scratch().join("backups");
    let config = BackupConfig { to: text(&dir).to_owned(), ..BackupConfig::default() };
    restart_with(&cluster, 1, |it| it.backup = Some(config.clone())).await;
    let first = status(&cluster, "/last", Value::is_object).await["last"]["location"].take();
    let first = first.as_str().unwrap();
    let verify = ["backup", "verify"];
    assert!(cluster.run_ok(&verify).contains("snapshots: 1 intact, 0 damaged"));
    assert!(cluster.run_ok(&["backup", "reset"]).contains("nothing was reset"));

    let mut bytes = std::fs::read(first).unwrap();
    bytes[100] ^= 1;
    std::fs::write(first, bytes).unwrap();
    assert!(cluster.run_err(&verify).contains("damaged"));
    let second = status(&cluster, "/last/location", |it| it != first).await;
    let reported = format!("the new backup is intact, but {first} does not match its checksum");
    assert_eq!(second["lastError"]["message"], reported);
    cluster.run_ok(&["snapshot", "status", text(&dir)]);

    std::fs::rename(&dir, cluster.scratch().join("unmounted")).unwrap();
    cluster.run_err(&verify);
    let remedy = "kontiki backup reset";
    status(&cluster, "/lastError/message", |it| it.as_str().unwrap().contains(remedy)).await;
    assert!(String::from_utf8(cluster.kontiki(&["doctor"]).stdout).unwrap().contains("are gone"));
    assert!(!dir.exists());
    assert!(cluster.run_ok(&["backup", "reset"]).contains("start anew"));
    status(&cluster, "/lastError", Value::is_null).await;
    assert!(cluster.run_ok(&verify).contains("snapshots: 1 intact, 0 damaged"));
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_s3_backup_can_be_restored() {
    let cluster = LocalCluster::up(1, 0);
    let client = cluster.client();
    let scratch = cluster.scratch();
    // Incompressible data, large enough for a multipart upload.
    let mut connection = client.connect().await.unwrap();
    let mut last_map = Value::Null;
    for idx in 0..24 {
        let noise = (0..100_000).flat_map(|_| SystemRandom.bits().to_le_bytes());
        let data = json!({"noise": STANDARD.encode(noise.collect::<Vec<u8>>())});
        last_map = json!({"metadata": {"name": format!("m{idx}")}, "binaryData": data});
        let created = connection.send("POST", CONFIG_MAPS, last_map.to_string().into());
        created.await.unwrap().check().unwrap();
    }
    let identity = scratch.join("identity");
    let credentials = scratch.join("credentials");
    run("age-keygen", &["-o", text(&identity)]).unwrap();
    std::fs::write(&credentials, ACCESS_KEY).unwrap();
    let address = free_address();
    let endpoint = format!("http://{address}");
    let mut config = BackupConfig {
        to: "s3://bucket/a b+c".into(),
        interval: "1s".into(),
        keep: 2,
        recipients: vec![run("age-keygen", &["-y", text(&identity)]).unwrap()],
        s3: Some(S3Config {
            endpoint: Some(endpoint.clone()),
            credentials_file: Some(credentials.clone()),
            ..S3Config::default()
        }),
        volumes: None,
    };
    restart_with(&cluster, 1, |it| it.backup = Some(config.clone())).await;
    let contains = |fragment| move |it: &Value| it.as_str().unwrap().contains(fragment);
    status(&cluster, "/lastError/message", contains("cannot connect")).await;
    let _server = start_s3_mock(&address);
    status(&cluster, "/lastError/message", contains("NoSuchBucket")).await;
    assert!(cluster.run_ok(&["status"]).contains("backup failed "));
    assert!(metric(&client, "backup_failures_total").await >= 2);
    let curl = |args: &[&str]| curl_s3(args).unwrap();
    curl(&["-X", "PUT", &format!("{endpoint}/bucket")]);
    let first = status(&cluster, "/last", Value::is_object).await["last"].take();
    assert!(first["sizeBytes"].as_u64().unwrap() > 16 << 20, "{first}");

    let s3 = ["--s3-endpoint", &endpoint, "--s3-credentials-file", text(&credentials)];
    let to = config.to.clone();
    let list = || cluster.run_ok(&[&["snapshot", "list", &to], &s3[..]].concat());
    eventually("the first backup has been pruned", || async {
        (!list().contains(first["location"].as_str().unwrap())).then_some(())
    })
    .await;
    config.interval = "1d".into();
    restart_with(&cluster, 1, |it| it.backup = Some(config.clone())).await;
    assert_eq!(cluster.status().unwrap()["backup"]["lastError"], Value::Null);
    assert!(!log(&cluster).contains("X-Amz-"), "the log holds a signed URL");

    // The age program can decrypt it without Kontiki.
    let newest = list();
    let (_, name) = newest.trim().rsplit_once('/').unwrap();
    let encrypted = scratch.join("encrypted");
    let plain = scratch.join("plain");
    curl(&["-o", text(&encrypted), &format!("{endpoint}/bucket/a%20b%2Bc/{name}")]);
    run("age", &["-d", "-i", text(&identity), "-o", text(&plain), text(&encrypted)]).unwrap();
    cluster.run_ok(&["snapshot", "status", text(&plain)]);

    let dir = scratch.join("restored");
    let api = free_address();
    let peer = free_address();
    let addresses = ["--advertise", &api, "--advertise-peer", &peer];
    let restore = [&["snapshot", "restore", &to, "--to", text(&dir)], &s3[..], &addresses].concat();
    assert!(cluster.run_err(&restore).contains("--identity"));
    cluster.run_ok(&[&restore[..], &["--identity", text(&identity)]].concat());
    let serve = ["--data-dir", text(&dir), "--listen", &api, "--peer-listen", &peer];
    let _restored = KillOnDrop::server(&serve, &scratch.join("restored.log"));
    let map = eventually("the restored cluster has the data", || async {
        let client = Client::new(kubeconfig::read(&dir.join("kubeconfig")).ok()?).ok()?;
        client.get(&format!("{CONFIG_MAPS}/m23")).await.ok()?.json().ok()
    })
    .await;
    assert!(map["binaryData"] == last_map["binaryData"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn access_key_of_the_cluster_is_kept_in_a_secret_and_never_shown() {
    let cluster = LocalCluster::up(1, 0);
    let address = free_address();
    let _server = start_s3_mock(&address);
    let endpoint = format!("http://{address}");
    eventually("the bucket is created", || async {
        curl_s3(&["-X", "PUT", &format!("{endpoint}/bucket")])
    })
    .await;
    let credentials = cluster.scratch().join("credentials");
    let from_file = format!("backup.s3.credentials={}", text(&credentials));
    let endpoint = format!("backup.s3.endpoint={endpoint}");
    let set = ["config", "set", "backup.to=s3://bucket/prod", &endpoint, "--from-file", &from_file];
    std::fs::write(&credentials, "canary").unwrap();
    let mut shown = cluster.run_err(&set);
    assert!(shown.contains("aws_access_key_id"), "{shown}");
    std::fs::write(&credentials, ACCESS_KEY).unwrap();
    shown += &cluster.run_ok(&set);
    std::fs::remove_file(&credentials).unwrap();
    status(&cluster, "/last/location", |it| it.as_str().unwrap().starts_with("s3://bucket/prod/"))
        .await;

    let kubectl = cluster.kubectl();
    let objects = "/api/v1/namespaces/kube-system";
    shown += &kubectl.api_get(&format!("{objects}/configmaps")).await.unwrap().to_string();
    shown += &cluster.run_ok(&["config", "list", "--replica", "server-1", "--json"]);
    shown += &log(&cluster);
    assert!(!shown.contains("canary"), "{shown}");
    assert_eq!(cluster.run_ok(&["config", "get", "backup.s3.credentials"]), "(hidden)\n");
    let secret = format!("{objects}/secrets/kontiki-backup-credentials");
    let stored = kubectl.api_get(&secret).await.unwrap();
    assert_eq!(stored["data"]["credentials"], STANDARD.encode(ACCESS_KEY));
    cluster.run_ok(&["config", "unset", "backup"]);
    assert!(kubectl.api_get(&secret).await.is_err());
}
