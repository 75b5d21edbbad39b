//! Named local clusters, `list` and `logs`, and `up` after the commands that change a cluster's
//! members.

use std::path::PathBuf;
use std::process::{Command, Output};

use kontiki_tests::{Kubectl, LocalCluster, kontiki_binary};
use serde_json::Value;
use tempfile::TempDir;

const NAMES: [&str; 2] = ["one", "two"];

/// A home directory, whose clusters are deleted on drop.
struct Home(TempDir);

impl Home {
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(kontiki_binary());
        command.args(line.split(' ')).env("HOME", self.0.path());
        command.env_remove("KUBECONFIG").env_remove("SUDO_UID");
        command
    }

    fn output(&self, line: &str) -> Output {
        self.command(line).output().unwrap()
    }

    fn run(&self, line: &str) -> String {
        let output = self.output(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn states(&self) -> Vec<String> {
        let list: Vec<Value> = serde_json::from_str(&self.run("list --json")).unwrap();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let state = |it: &Value| format!("{} {}", text(&it["name"]), text(&it["state"]));
        list.iter().map(state).collect()
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        for name in NAMES.into_iter().chain(["default"]) {
            self.output(&format!("delete --name {name}"));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn named_clusters_run_side_by_side_and_leave_nothing() {
    let home = Home(tempfile::tempdir().unwrap());
    for name in NAMES {
        home.run(&format!("start --name {name} --servers 1 --nodes 0"));
    }
    let kubectl = Kubectl::new(home.0.path().join(".kube/config"));
    kubectl.run(&["create", "namespace", "in-two"]).await.unwrap();
    for (context, is_there) in [("kontiki-one", false), ("kontiki-two", true)] {
        let listed = kubectl.run(&["get", "namespaces", "--context", context]).await;
        assert_eq!(listed.unwrap().contains("in-two"), is_there);
    }
    home.run("stop --name one");
    assert_eq!(home.states(), ["one Stopped", "two Running"]);
    assert_eq!(home.run("logs --name one --tail 2 server-1").lines().count(), 2);
    let refused = home.output("logs");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("journalctl"));
    for name in NAMES {
        home.run(&format!("delete --name {name}"));
    }
    let left = ["kontiki-clusters", "kube/config"].map(|it| home.0.path().join(format!(".{it}")));
    assert!(!left.iter().any(|path| path.exists()));
}

#[tokio::test(flavor = "multi_thread")]
async fn kubectl_reaches_the_new_cluster_through_the_files_of_kubeconfig() {
    let home = Home(tempfile::tempdir().unwrap());
    let files = ["missing", "first", "work"].map(|name| home.0.path().join(name));
    let work = "apiVersion: v1\nkind: Config\ncurrent-context: work\n\
                clusters: [{name: work, cluster: {server: 'https://127.0.0.1:1'}}]\n\
                contexts: [{name: work, context: {cluster: work}}]\n";
    std::fs::write(&files[1], "").unwrap();
    std::fs::write(&files[2], work).unwrap();
    let list = std::env::join_paths(&files).unwrap();
    let mut start = home.command("start --name one --servers 1 --nodes 0");
    let started = start.env("KUBECONFIG", &list).output().unwrap();
    assert!(started.status.success() && started.stderr.is_empty(), "{started:?}");
    let kubectl = |args: &[&str]| {
        let program = std::env::var_os("KUBECTL").unwrap_or_else(|| "kubectl".into());
        let mut command = Command::new(program);
        command.args(args).env("HOME", home.0.path()).env("KUBECONFIG", &list);
        String::from_utf8(command.output().unwrap().stdout).unwrap()
    };
    assert!(kubectl(&["get", "namespaces"]).contains("kube-system"));

    // The variable is not set for the deletion, as in another shell.
    home.run("delete --name one");
    assert_eq!(kubectl(&["config", "get-contexts", "-o", "name"]).trim(), "work");
    assert_eq!(std::fs::read_to_string(&files[2]).unwrap(), work);
}

#[tokio::test(flavor = "multi_thread")]
async fn config_file_is_checked_first_and_survives_restarts() {
    let home = Home(tempfile::tempdir().unwrap());
    let given = home.0.path().join("my.toml");
    let dir = home.0.path().join(".kontiki");
    let start = format!("start --port 0 --servers 1 --nodes 0 --config {}", given.display());
    std::fs::write(&given, "[server]\nevent-ttl = 'soon'").unwrap();
    let refused = home.output(&start);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("event-ttl"), "{refused:?}");
    assert!(!refused.status.success() && !dir.exists());

    std::fs::write(&given, "[server]\nevent-ttl = '5m'").unwrap();
    home.run(&start);
    assert!(!home.run("start").contains("has changed"));
    let generated = std::fs::read_to_string(dir.join("config/server-1.toml")).unwrap();
    assert!(generated.starts_with("# Generated") && generated.contains("\"5m\""), "{generated}");

    std::fs::write(dir.join("config.toml"), "[server]\nevent-ttl = '9m'").unwrap();
    for _ in 0..2 {
        assert!(home.run("start").contains("The config of server-1 has changed"));
    }
    home.run("stop");
    assert!(!home.run("start").contains("has changed"));
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_names_its_cluster_and_never_guesses() {
    let home = Home(tempfile::tempdir().unwrap());
    home.run("start --port 0 --servers 1 --nodes 0");
    home.run("start --name one --servers 1 --nodes 0");
    for line in ["delete", "down --purge"] {
        let refused = home.output(line);
        let error = String::from_utf8_lossy(&refused.stderr);
        assert!(
            !refused.status.success() && error.contains("`kontiki delete --name one`"),
            "{error}"
        );
    }
    assert_eq!(home.states(), ["default Running", "one Running"]);
    let stopped = home.output("stop");
    assert!(String::from_utf8_lossy(&stopped.stderr).contains("`kontiki stop --name one`"));

    let kubectl = Kubectl::new(home.0.path().join(".kube/config"));
    kubectl.run(&["config", "use-context", "kontiki"]).await.unwrap();
    assert!(home.run("delete").contains("Deleting the cluster \"default\""));
    assert_eq!(home.states(), ["one Running"]);
}

#[test]
fn start_never_leaves_another_cluster_current_under_its_own_name() {
    let home = Home(tempfile::tempdir().unwrap());
    home.run("start --name one --servers 1 --nodes 0");
    // Like the kubeconfig of any other cluster, this one has a context `kontiki`.
    let file = home.0.path().join(".kube/config");
    std::fs::write(&file, home.run("kubeconfig --name one")).unwrap();
    let cluster_id = |flags: &str| {
        let status: Value =
            serde_json::from_str(&home.run(&format!("status --json{flags}"))).unwrap();
        status["clusterId"].as_str().unwrap().to_owned()
    };
    let other = cluster_id("");

    let started = home.run("start --port 0 --servers 1 --nodes 0");
    assert!(started.contains("Added the context kontiki.local"), "{started}");
    assert_ne!(cluster_id(""), other);
    assert_eq!(cluster_id(" --context kontiki"), other);

    let generated = home.0.path().join(".kontiki-clusters/one/kubeconfig");
    let refused = home.command("start").env("KUBECONFIG", generated).output().unwrap();
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && error.contains("leads to another cluster"), "{error}");

    home.run("stop");
    home.run("delete");
    assert_eq!(cluster_id(" --context kontiki"), other);
    assert!(!std::fs::read_to_string(&file).unwrap().contains("kontiki.local"));
}

#[test]
fn context_selects_a_local_cluster_as_it_does_any_other() {
    let home = Home(tempfile::tempdir().unwrap());
    home.run("start --port 0 --servers 1 --nodes 0");
    home.run("start --name one --servers 1 --nodes 0");
    home.run("stop --context kontiki");
    assert_eq!(home.states(), ["default Stopped", "one Running"]);
    home.run("--context kontiki start");
    assert_eq!(home.run("kubeconfig --context kontiki-one"), home.run("kubeconfig --name one"));

    let remote = home.0.path().join("remote");
    let kubeconfig = home.run("kubeconfig --name one").replace("127.0.0.1", "192.0.2.1");
    std::fs::write(&remote, kubeconfig).unwrap();
    let other_machine = format!("--kubeconfig {}", remote.display());
    for flags in ["--context=", "--context none", "--context kontiki --name one", &other_machine] {
        assert!(!home.output(&format!("delete {flags}")).status.success(), "{flags}");
    }
    assert_eq!(home.states(), ["default Running", "one Running"]);
    home.run("delete --context kontiki");
    assert_eq!(home.states(), ["one Running"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn up_follows_removals_recoveries_and_restores() {
    let cluster = LocalCluster::up(3, 0);
    let kubectl = cluster.kubectl();
    let text = |path: PathBuf| path.to_str().unwrap().to_owned();
    let snapshot = text(cluster.scratch().join("saved.snapshot"));
    kubectl.run(&["create", "configmap", "kept"]).await.unwrap();
    cluster.run_ok(&["snapshot", "save", &snapshot]);
    kubectl.run(&["create", "configmap", "later"]).await.unwrap();
    let restart = async |running: [bool; 3], has_later: bool| {
        cluster.restart_stopped();
        let is_running = |idx| cluster.process(&format!("server-{idx}")).pid().is_some();
        assert_eq!([1, 2, 3].map(is_running), running);
        let listed = kubectl.run(&["get", "configmaps"]).await.unwrap();
        assert!(listed.contains("kept"), "{listed}");
        assert_eq!(listed.contains("later"), has_later, "{listed}");
        cluster.run_ok(&["down"]);
    };

    cluster.run_ok(&["member", "remove", "3"]);
    assert_eq!(cluster.process("server-3").pid(), None);
    cluster.run_ok(&["down"]);
    restart([true, true, false], true).await;

    let config = text(cluster.layout.config("server-2"));
    cluster.run_ok(&["member", "recover", "--config", &config]);
    restart([false, true, false], true).await;

    let data = cluster.layout.data("server-1");
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::remove_dir_all(cluster.layout.data("server-2")).unwrap();
    cluster.run_ok(&["snapshot", "restore", &snapshot, "--to", &text(data)]);
    restart([true, false, false], false).await;
}
