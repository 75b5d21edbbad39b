//! Backups, restores and moves of local volumes. None of them deletes or overwrites a file.

use std::fs;
use std::process::Command;

use kontiki_tests::{Kubectl, LocalCluster, eventually, run_checked};
use serde_json::{Value, json};

use crate::busybox::{IMAGE, load_busybox};
use crate::workload::pods;

/// Two nodes, and a daily schedule, so that only the test starts backups.
pub async fn cluster_with_backups() -> LocalCluster {
    load_busybox();
    let cluster = LocalCluster::up(1, 2);
    turn_on_backups(&cluster);
    cluster
}

/// Creates a key. Returns the directory for the backups, and the key's recipient.
pub fn prepare_destination(cluster: &LocalCluster) -> (String, String) {
    let key = cluster.scratch().join("key");
    let to = cluster.scratch().join("backups");
    run_checked(Command::new("age-keygen").arg("-o").arg(&key));
    let recipient = run_checked(Command::new("age-keygen").arg("-y").arg(&key));
    (to.display().to_string(), recipient.trim().to_owned())
}

pub fn turn_on_backups(cluster: &LocalCluster) {
    let (to, recipient) = prepare_destination(cluster);
    let to = format!("backup.to={to}");
    let recipients = format!("backup.recipients={recipient}");
    let volumes = ["backup.volumes=true", "backup.volumes.interval=1d"];
    cluster.run_ok(&[&["config", "set", &to, &recipients], &volumes[..]].concat());
}

/// A Deployment whose pod writes `stopped` to the claim `db` when it is asked to stop.
pub async fn deploy(kubectl: &Kubectl, annotations: Value) {
    let script =
        "trap 'echo yes >stopped; exit' TERM; while :; do /bin/busybox usleep 100000; done";
    let container = json!({"name": "main", "image": IMAGE, "workingDir": "/data",
        "command": ["/bin/busybox", "sh", "-c", script],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let objects = json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": "db", "labels": {"app": "db"}, "annotations": {"backup.kontiki.io/skip": "true"}},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "300Mi"}}}},
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "db"},
            "spec": {"selector": {"matchLabels": {"app": "db"}}, "template": {
                "metadata": {"labels": {"app": "db"}, "annotations": annotations},
                "spec": {"containers": [container],
                    "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "db"}}]}}}}]});
    kubectl.apply(&objects.to_string()).await.unwrap();
}

/// Runs a script in the Deployment's only pod, and returns the pod's node and the output.
pub async fn in_pod(kubectl: &Kubectl, script: &str) -> (String, String) {
    eventually("the script runs in the pod", || async {
        let [pod] = <[Value; 1]>::try_from(pods(kubectl, "db").await).ok()?;
        pod["metadata"]["deletionTimestamp"].as_null()?;
        let name = pod["metadata"]["name"].as_str()?;
        let exec = ["exec", name, "--", "/bin/busybox", "sh", "-c", script];
        let output = kubectl.run(&exec).await.ok()?;
        Some((pod["spec"]["nodeName"].as_str()?.to_owned(), output.trim().to_owned()))
    })
    .await
}

pub fn volume(cluster: &LocalCluster, line: &str) -> String {
    cluster.run_ok(&line_of(line))
}

fn line_of(line: &str) -> Vec<&str> {
    ["volume"].into_iter().chain(line.split(' ')).collect()
}

/// The contents of a file in all directories that have this status and last claim.
fn files(cluster: &LocalCluster, status: &str, claim: &str, name: &str) -> Vec<String> {
    let listed: Value = serde_json::from_str(&volume(cluster, "list --json")).unwrap();
    let mut contents: Vec<String> = (listed["directories"].as_array().unwrap().iter())
        .filter(|it| it["status"] == status && it["claim"] == claim)
        .map(|it| {
            let volumes = cluster.layout.data(it["node"].as_str().unwrap()).join("local-volumes");
            fs::read_to_string(volumes.join(it["name"].as_str().unwrap()).join(name)).unwrap()
        })
        .collect();
    contents.sort();
    contents
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_and_moves_keep_every_directory() {
    let cluster = cluster_with_backups().await;
    let kubectl = cluster.kubectl();
    deploy(&kubectl, json!({})).await;
    let (first, _) = in_pod(&kubectl, "echo one >file").await;
    let second = if first == "node-1" { "node-2" } else { "node-1" };
    let refusal = |line: &str| cluster.run_err(&line_of(line));
    assert!(refusal("restore default/db").contains("has no backups"));
    volume(&cluster, "backup default/db");
    let listing: Value =
        serde_json::from_str(&volume(&cluster, "backups default/db --json")).unwrap();
    let id = &listing["backups"][0]["id"].as_str().unwrap()[..8];
    in_pod(&kubectl, "echo two >file").await;
    assert!(refusal("restore default/db").contains("--replace"));

    // A move that fails leaves the volume usable where it was.
    let obstacle = cluster.layout.data(second).join("local-volumes/.restoring");
    fs::create_dir_all(obstacle.parent().unwrap()).unwrap();
    fs::write(&obstacle, "").unwrap();
    let move_it = format!("move default/db --node {second}");
    assert!(refusal(&move_it).contains(".restoring"));
    let read = "/bin/busybox cat file stopped && /bin/busybox rm stopped";
    assert_eq!(in_pod(&kubectl, read).await, (first.clone(), "two\nyes".into()));
    fs::remove_file(obstacle).unwrap();
    volume(&cluster, &move_it);
    assert_eq!(in_pod(&kubectl, read).await, (second.into(), "two\nyes".into()));

    in_pod(&kubectl, "echo three >file").await;
    volume(&cluster, &format!("restore default/db --backup {id} --replace"));
    assert_eq!(in_pod(&kubectl, "/bin/busybox cat file").await.1, "one");
    volume(&cluster, &format!("restore default/db --to default/copy --node {first}"));
    assert_eq!(files(&cluster, "Present", "default/copy", "file"), ["two\n"]);

    // The reclaim policy still deletes the claim's current directory, and no backup.
    kubectl.run(&["delete", "deployment/db", "pvc/db"]).await.unwrap();
    eventually("the volume is deleted", || async {
        let volumes = kubectl.run(&["get", "pv"]).await.ok()?;
        (!volumes.contains("default/db")).then_some(())
    })
    .await;
    assert_eq!(files(&cluster, "Orphaned", "default/db", "file"), ["three\n", "two\n"]);
    volume(&cluster, "restore default/db");
    assert_eq!(files(&cluster, "Present", "default/db", "file"), ["two\n"]);
    let claim = kubectl.json(&["get", "pvc", "db"]).await.unwrap();
    assert_eq!(claim["metadata"]["labels"]["app"], "db");
    assert_eq!(claim["spec"]["resources"]["requests"]["storage"], "300Mi");

    // restic needs only the destination and the private key.
    let script = r#"cd backups; repository=$(echo volumes/*/default/db)
        key=$(age -d -i ../key volumes/*/key.age | sed 's/.*"key":"\([^"]*\)".*/\1/')
        export RESTIC_PASSWORD=$(printf %s "$repository" | openssl dgst -sha256 -hmac "$key" -r | cut -d' ' -f1)
        restic --no-cache -r "$repository" check --read-data >&2
        restic --no-cache -r "$repository" restore latest --target ../by-restic >&2
        echo "$RESTIC_PASSWORD"; cat ../by-restic/volume/file"#;
    let mut shell = Command::new("sh");
    let printed = run_checked(shell.args(["-ec", script]).current_dir(cluster.scratch()));
    assert_eq!(printed, volume(&cluster, "password default/db") + "two\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_hook_is_reported_and_the_after_command_still_runs() {
    let cluster = cluster_with_backups().await;
    let kubectl = cluster.kubectl();
    let command = |script| json!(["/bin/busybox", "sh", "-c", script]).to_string();
    let annotations = json!({
        "backup.kontiki.io/before": command("echo before >>log; [ -e ready ] || { echo not ready; exit 3; }"),
        "backup.kontiki.io/after": command("echo after >>log"),
    });
    deploy(&kubectl, annotations).await;
    in_pod(&kubectl, "true").await;
    let scheduled = ["annotate", "pvc", "db", "backup.kontiki.io/skip-"];
    kubectl.run(&scheduled).await.unwrap();

    let cause = "exit code 3: not ready";
    assert!(cluster.run_err(&line_of("backup default/db")).contains(cause));
    let events = kubectl.run(&["describe", "pvc", "db"]).await.unwrap();
    assert!(events.contains("BackupFailed") && events.contains(cause), "{events}");
    let doctor = || String::from_utf8(cluster.kontiki(&["doctor"]).stdout).unwrap();
    assert!(doctor().contains(cause), "{}", doctor());
    let verified = cluster.kontiki(&["backup", "verify"]);
    let report = String::from_utf8([verified.stdout, verified.stderr].concat()).unwrap();
    assert!(!verified.status.success() && report.contains("default/db"), "{report}");
    let (_, log) = in_pod(&kubectl, "echo >ready; /bin/busybox cat log").await;
    assert!(log.starts_with("before\nafter"), "{log}");

    volume(&cluster, "backup default/db");
    assert!(doctor().contains("1 claim, none failed or overdue"), "{}", doctor());
    volume(&cluster, "restore default/db --to default/copy");
    assert!(files(&cluster, "Present", "default/copy", "log")[0].ends_with("after\nbefore\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_is_reported_and_reaches_a_claim_only_on_request() {
    let cluster = cluster_with_backups().await;
    let kubectl = cluster.kubectl();
    deploy(&kubectl, json!({})).await;
    let at_destination = |script: &str| {
        run_checked(
            Command::new("sh").args(["-ec", script]).current_dir(cluster.scratch().join("backups")),
        )
    };
    let failed = |args: &[&str]| {
        let output = cluster.kontiki(args);
        assert!(!output.status.success(), "{output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    in_pod(&kubectl, "/bin/busybox head -c 300000 /dev/urandom >photo").await;
    volume(&cluster, "backup default/db");
    in_pod(&kubectl, "echo one >file").await;
    volume(&cluster, "backup default/db");
    at_destination("truncate --size 100 volumes/*/key.age");
    assert!(cluster.run_ok(&["backup", "verify"]).contains("default/db: 2 intact, 0 damaged"));
    at_destination("age -d -i ../key volumes/*/key.age");
    at_destination("find volumes -type f -size +200k -delete");

    assert!(failed(&line_of("restore default/db --replace")).contains("is unchanged"));
    assert_eq!(in_pod(&kubectl, "echo *").await.1, "file photo");
    assert!(failed(&line_of("restore default/db --to default/copy")).contains("\"photo\""));
    assert_eq!(files(&cluster, "Present", "default/copy", "file"), ["one\n"]);
    kubectl.run(&["annotate", "pvc", "copy", "backup.kontiki.io/skip=true"]).await.unwrap();

    // Delete the photo, so that a new backup cannot repair the earlier backups by uploading it
    // again.
    in_pod(&kubectl, "/bin/busybox rm photo").await;
    volume(&cluster, "backup default/db");
    kubectl.run(&["annotate", "pvc", "db", "backup.kontiki.io/skip-"]).await.unwrap();
    assert!(failed(&["doctor"]).contains("2 backups of default/db cannot be restored"));
    assert!(cluster.run_ok(&["status"]).contains("2 backups of default/db cannot be restored"));
    let report = cluster.kontiki(&["backup", "verify", "--json"]).stdout;
    let report: Value = serde_json::from_slice(&report).unwrap();
    for id in report["claims"]["default/db"]["damaged"]["items"].as_array().unwrap() {
        cluster.run_ok(&["backup", "delete", "default/db", &id.as_str().unwrap()[..8]]);
    }
    assert_eq!(cluster.status().unwrap()["volumeBackups"]["problems"], json!([]));
    cluster.run_ok(&["backup", "verify"]);

    at_destination("rm -r volumes");
    assert!(failed(&line_of("backup default/db")).contains("kontiki backup reset"));
    assert!(cluster.run_ok(&["status"]).contains("are gone"));
    cluster.run_ok(&["backup", "reset"]);
    volume(&cluster, "backup default/db");
    cluster.run_ok(&["backup", "verify"]);
}
