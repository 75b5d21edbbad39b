//! The records of releases, their lock, and what the cluster does if a command disappears. The
//! cluster has no nodes, so no pod starts. `tests/releases/` has histories with real containers.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use kontiki_tests::{LocalCluster, eventually_within, kontiki_binary};
use serde_json::{Value, json};

/// Longer than the lease of a lock, with room for a busy machine.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(120);

fn config(name: &str, value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"a": value}})
}

fn workload(api_version: &str, kind: &str, name: &str) -> Value {
    let mut object = json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name},
        "spec": {"template": {"metadata": {"labels": {"app": name}},
            "spec": {"containers": [{"name": "app", "image": "app:1"}]}}}});
    if kind == "Job" {
        object["spec"]["template"]["spec"]["restartPolicy"] = "Never".into();
    } else {
        object["spec"]["selector"] = json!({"matchLabels": {"app": name}});
    }
    object
}

/// Saves the manifests of a project, and returns the file's path.
fn save(cluster: &LocalCluster, project: &str, objects: &[Value]) -> String {
    let path = cluster.scratch().join(format!("{project}.json"));
    let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
    std::fs::write(&path, list.to_string()).unwrap();
    path.to_str().unwrap().to_owned()
}

fn releases(cluster: &LocalCluster, project: &str) -> Vec<Value> {
    serde_json::from_str(&cluster.run_ok(&["releases", "--project", project, "--json"])).unwrap()
}

async fn value_of(cluster: &LocalCluster, name: &str) -> String {
    let get = ["get", "configmap", name, "--ignore-not-found", "-o", "jsonpath={.data.a}"];
    cluster.kubectl().run(&get).await.unwrap()
}

/// Returns the kubeconfig of a new ServiceAccount that has `role` in the namespace `default`.
async fn user(cluster: &LocalCluster, name: &str, role: &str) -> PathBuf {
    let kubectl = cluster.kubectl();
    let account = format!("--serviceaccount=default:{name}");
    kubectl.run(&["create", "serviceaccount", name]).await.unwrap();
    kubectl.run(&["create", "rolebinding", name, "--clusterrole", role, &account]).await.unwrap();
    let token = kubectl.run(&["create", "token", name]).await.unwrap();
    let mut config = kubectl.json(&["config", "view", "--raw", "--minify"]).await.unwrap();
    config["users"][0]["user"] = json!({"token": token.trim()});
    let path = cluster.scratch().join(name);
    std::fs::write(&path, config.to_string()).unwrap();
    // The rules of `edit` and `view` are aggregated by a controller.
    let can_list = ["auth", "can-i", "list", "deployments", "--as"];
    let who = format!("system:serviceaccount:default:{name}");
    let has_rights = || async { kubectl.run(&[&can_list[..], &[&who]].concat()).await.ok() };
    eventually_within(TAKEOVER_TIMEOUT, "the user has rights", has_rights).await;
    path
}

fn command(kubeconfig: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(kontiki_binary());
    command.args(args).env("KUBECONFIG", kubeconfig).stdout(Stdio::null()).stderr(Stdio::piped());
    command
}

/// Starts a release, and returns once it has written all its objects and waits for them.
fn start_release(kubeconfig: &Path, file: &str) -> Child {
    let args = ["apply", "--rollback-on-failure", "--timeout", "3600", "-f", file];
    let mut child = command(kubeconfig, &args).spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().starts_with("Waiting for the rollout")));
    child
}

#[tokio::test(flavor = "multi_thread")]
async fn applies_are_listed_compared_and_undone_as_a_whole() {
    let cluster = LocalCluster::up(1, 0);
    let secret = |value: &str| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db"}, "stringData": {"password": value}});
    let first = [config("web", "1"), secret("old-canary")];
    let second = [config("web", "2"), secret("new-canary"), config("extra", "2")];
    for objects in [&first[..], &second, &second] {
        cluster.run_ok(&["apply", "-f", &save(&cluster, "shop", objects)]);
    }
    let listed = releases(&cluster, "shop");
    let summary = Vec::from_iter(listed.iter().map(|it| json!([it["number"], it["outcome"]])));
    assert_eq!(summary, [json!([2, "Succeeded"]), json!([1, "Succeeded"])]);

    let differences = cluster.run_ok(&["releases", "1", "2"]);
    for part in ["+ ConfigMap extra", "~ ConfigMap web", "data.password: (before) → (after)"] {
        assert!(differences.contains(part), "no {part:?} in {differences}");
    }
    assert!(
        !cluster.run_ok(&["history"]).contains("kontiki-release-"),
        "the history keeps old contents"
    );
    let viewer = user(&cluster, "vic", "view").await;
    assert!(command(&viewer, &["releases"]).output().unwrap().status.success());
    let refused = command(&viewer, &["releases", "1", "2"]).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("cannot get resource \"secrets\""));

    cluster.kubectl().run(&["label", "configmap", "web", "owner=ann"]).await.unwrap();
    cluster.run_ok(&["undo", "--project", "shop"]);
    assert_eq!([value_of(&cluster, "web").await, value_of(&cluster, "extra").await], ["1", ""]);
    let web = cluster.kubectl().json(&["get", "configmap", "web"]).await.unwrap();
    assert_eq!(web["metadata"]["labels"]["owner"], "ann");
    assert_eq!(releases(&cluster, "shop")[0]["restores"], 1);
    assert!(cluster.run_err(&["undo", "--project", "shop"]).contains("nothing to go back to"));

    cluster.run_ok(&["undo", "--project", "shop", "--to", "2"]);
    assert_eq!([value_of(&cluster, "web").await, value_of(&cluster, "extra").await], ["2", "2"]);
    cluster.run_ok(&["releases", "--forget", "--project", "shop"]);
    assert!(releases(&cluster, "shop").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn comparison_leaves_out_the_annotations_of_controllers() {
    let cluster = LocalCluster::up(1, 0);
    let mut web = workload("apps/v1", "Deployment", "web");
    web["spec"]["replicas"] = 0.into();
    // With this flag, a release only ends once the controller has numbered its revision.
    for image in ["app:1", "app:2"] {
        web["spec"]["template"]["spec"]["containers"][0]["image"] = image.into();
        let file = save(&cluster, "shop", std::slice::from_ref(&web));
        cluster.run_ok(&["apply", "--rollback-on-failure", "-f", &file]);
    }
    let differences = cluster.run_ok(&["releases", "1", "2"]);
    assert!(differences.contains("image: app:1 → app:2"), "{differences}");
    assert!(!differences.contains("revision"), "{differences}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_ends_the_release_of_a_killed_command_with_the_rights_of_its_author() {
    let cluster = LocalCluster::up(1, 0);
    let kubectl = cluster.kubectl();
    let ann = user(&cluster, "ann", "edit").await;
    let bob = user(&cluster, "bob", "edit").await;
    let mut commands = Vec::new();
    for (project, author, waits_for) in [
        ("healthy", &ann, workload("apps/v1", "Deployment", "healthy")),
        ("failing", &ann, workload("batch/v1", "Job", "failing")),
        ("forbidden", &bob, workload("batch/v1", "Job", "forbidden")),
    ] {
        cluster.run_ok(&["apply", "-f", &save(&cluster, project, &[config(project, "old")])]);
        let file = save(&cluster, project, &[config(project, "new"), waits_for]);
        commands.push(start_release(author, &file));
        let refusal = cluster.run_err(&["apply", "--lock-timeout", "0", "-f", &file]);
        let holder = format!("default:{} has held the lock", author.file_name().unwrap().display());
        assert!(refusal.contains(&holder), "{refusal}");
    }
    for mut command in commands {
        command.kill().unwrap();
        command.wait().unwrap();
    }

    let view =
        ["create", "rolebinding", "view", "--clusterrole=view", "--serviceaccount=default:bob"];
    kubectl.run(&view).await.unwrap();
    kubectl.run(&["delete", "rolebinding", "bob"]).await.unwrap();
    // A Deployment without pods is healthy, and a Job fails at its deadline.
    kubectl.run(&["scale", "deployment/healthy", "--replicas", "0"]).await.unwrap();
    let deadline = r#"{"spec": {"activeDeadlineSeconds": 1}}"#;
    kubectl.run(&["patch", "job/failing", "job/forbidden", "-p", deadline]).await.unwrap();

    for (project, outcome, value) in [
        ("healthy", "Succeeded", "new"),
        ("failing", "RolledBack", "old"),
        ("forbidden", "Failed", "new"),
    ] {
        let ended = || async {
            Some(releases(&cluster, project).remove(0)).filter(|it| it["outcome"] != "Running")
        };
        let release = eventually_within(TAKEOVER_TIMEOUT, "the release ends", ended).await;
        assert_eq!(release["outcome"], outcome, "{release:#}");
        assert_eq!(value_of(&cluster, project).await, value, "{release:#}");
    }
    let log = cluster.run_ok(&["releases", "--project", "forbidden", "2"]);
    assert!(log.contains("default:bob\" cannot update resource \"configmaps\""), "{log}");
}
