//! Tests that the files and tasks of a Compose project survive pod replacements, other projects and
//! node drains.

use std::fs;
use std::process::Command;

use kontiki_tests::{LocalCluster, eventually, run_checked};
use serde_json::Value;

use crate::busybox::{IMAGE, load_busybox};

/// A Docker Engine volume, which is removed on drop.
struct DockerVolume(String);

impl Drop for DockerVolume {
    fn drop(&mut self) {
        let _ = Command::new("docker").args(["volume", "rm", "--force", &self.0]).output();
    }
}

impl DockerVolume {
    fn run(&self, script: &str) {
        let mount = format!("{}:/v", self.0);
        let words = ["run", "--rm", "--network=none", "-v", &mount, IMAGE, "/bin/busybox", "sh"];
        run_checked(Command::new("docker").args(words).args(["-c", script]));
    }
}

/// Writes a Compose file into a directory, and runs a `kontiki compose` command on that file.
fn compose(cluster: &LocalCluster, folder: &str, text: &str, words: &[&str]) -> String {
    let folder = cluster.scratch().join(folder);
    fs::create_dir_all(&folder).unwrap();
    let file = folder.join("compose.yaml");
    fs::write(&file, text).unwrap();
    cluster.run_ok(&[&["compose", "-f", file.to_str().unwrap()], words].concat())
}

#[tokio::test(flavor = "multi_thread")]
async fn volumes_are_copied_and_kept_and_other_folders_remove_nothing() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let original = DockerVolume(format!("kontiki-test-ledger-{}", std::process::id()));
    original.run("echo old >/v/file; /bin/busybox chown -R 70:71 /v; /bin/busybox chmod 750 /v");
    let dockerfile = format!(
        "FROM {IMAGE}\nRUN [\"/bin/busybox\", \"--install\", \"-s\", \"/bin\"]\nVOLUME /data"
    );
    let wiki = |level: &str, words: &[&str]| {
        let text = format!(
            "services:
  db:
    build: {{context: ., network: none, dockerfile_inline: {dockerfile:?}}}
    command: [sleep, '1000']
    environment: {{LEVEL: {level}}}
    volumes: ['ledger:/ledger']
    stop_grace_period: 0s
volumes: {{ledger: {{name: {}}}}}",
            original.0
        );
        compose(&cluster, "wiki/data-test", &text, words)
    };
    let in_db = |script: &str| wiki("any", &["exec", "-T", "db", "sh", "-c", script]);

    wiki("info", &["up", "--wait", "--copy-volumes"]);
    assert_eq!(in_db("stat -c %u:%g:%a /ledger; cat /ledger/file"), "70:71:750\nold\n");
    in_db("echo new >/ledger/file; echo kept >/data/file");
    original.run("/bin/busybox grep -q old /v/file");

    wiki("debug", &["up", "--wait", "--copy-volumes"]);
    let blog = format!(
        "services: {{blog: {{image: '{IMAGE}', command: [/bin/busybox, sleep, '1000'], stop_grace_period: 0s}}}}"
    );
    compose(&cluster, "blog/data-test", &blog, &["up"]);
    compose(&cluster, "blog/data-test", &blog, &["down", "--volumes"]);
    assert_eq!(in_db("echo $LEVEL; cat /ledger/file /data/file"), "debug\nnew\nkept\n");

    wiki("debug", &["up", "--wait", "-V"]);
    assert_eq!(in_db("cat /ledger/file; ls /data"), "new\n");

    // After `down`, no service shows which project owns the volume. The other project must still
    // not delete it.
    wiki("debug", &["down"]);
    compose(&cluster, "blog/data-test", &blog, &["down", "--volumes"]);
    wiki("debug", &["up", "--wait"]);
    assert_eq!(in_db("cat /ledger/file"), "new\n");

    // The replicas have no claim for this path, so scaling down is refused while they have files
    // there.
    wiki("debug", &["up", "--wait", "--scale", "db=2"]);
    in_db("touch /data/file");
    wiki("debug", &["up", "--scale", "db=2"]);
    let file = cluster.scratch().join("wiki/data-test/compose.yaml");
    let refusal = cluster.run_err(&["compose", "-f", file.to_str().unwrap(), "up"]);
    assert!(refusal.contains("has files in /data"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_of_the_warning_copy_a_volume_that_a_one_off_container_has_used() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let original = DockerVolume(format!("kontiki-test-notes-{}", std::process::id()));
    original.run("echo old >/v/file");
    let dockerfile =
        format!("FROM {IMAGE}\nRUN [\"/bin/busybox\", \"--install\", \"-s\", \"/bin\"]");
    let text = format!(
        "services:
  db:
    build: {{context: ., network: none, dockerfile_inline: {dockerfile:?}}}
    command: [sleep, '1000']
    volumes: ['notes:/notes']
    stop_grace_period: 0s
volumes: {{notes: {{name: {}}}}}",
        original.0
    );
    let notes = |words: &[&str]| compose(&cluster, "advice-test", &text, words);
    // This only writes the Compose file. The next command is run directly, because the test needs
    // its standard error.
    notes(&["config"]);
    let file = cluster.scratch().join("advice-test/compose.yaml");
    let started = cluster.kontiki(&["compose", "-f", file.to_str().unwrap(), "up", "--wait"]);
    let stderr = String::from_utf8(started.stderr).unwrap();
    let warning = stderr.lines().find(|it| it.contains("starts without the files")).expect(&stderr);
    assert_eq!(notes(&["run", "db", "ls", "/notes"]), "");

    for command in warning.split('`').skip(1).step_by(2) {
        match Vec::from_iter(command.split(' ')).as_slice() {
            ["kontiki", "compose", "rm", flags @ ..] => notes(&[&["rm", "-f"], flags].concat()),
            ["kontiki", "compose", "up", flags @ ..] => notes(&[&["up", "--wait"], flags].concat()),
            ["kubectl", words @ ..] => {
                cluster.kubectl().run(&[words, &["--timeout=2m"]].concat()).await.unwrap()
            }
            _ => panic!("{warning}"),
        };
    }
    assert_eq!(notes(&["exec", "-T", "db", "cat", "/notes/file"]), "old\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn image_volumes_reach_one_off_containers_and_outlast_other_folders() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let dockerfile = format!(
        "FROM {IMAGE}\nRUN [\"/bin/busybox\", \"--install\", \"-s\", \"/bin\"]\nVOLUME /data"
    );
    let text = format!(
        "services:
  db:
    build: {{context: ., network: none, dockerfile_inline: {dockerfile:?}}}
    command: [sleep, '1000']
    stop_grace_period: 0s
  tool: {{image: '{IMAGE}', entrypoint: [/bin/busybox], volumes_from: [db], profiles: [tools]}}"
    );
    let wiki = |words: &[&str]| compose(&cluster, "wiki/lend-test", &text, words);
    let in_db = || wiki(&["exec", "-T", "db", "cat", "/data/file"]);
    // The first run also starts the database.
    wiki(&["run", "--rm", "tool", "sh", "-c", "echo kept >/data/file"]);
    wiki(&["up", "--wait"]);
    assert_eq!(in_db(), "kept\n");
    assert_eq!(wiki(&["run", "--rm", "--no-deps", "tool", "cat", "/data/file"]), "kept\n");

    let other = format!(
        "services: {{blog: {{image: '{IMAGE}', command: [/bin/busybox, sleep, '1000'], stop_grace_period: 0s}}}}"
    );
    let blog = |words: &[&str]| compose(&cluster, "blog/lend-test", &other, words);
    blog(&["up", "--wait"]);
    blog(&["stop"]);
    assert_eq!(wiki(&["ps", "--services"]), "db\n");
    for command in ["start", "restart"] {
        wiki(&[command]);
        assert_eq!(wiki(&["ps", "--services"]), "db\n", "{command}");
    }
    // The second time, the file has no service left.
    for _ in 0..2 {
        blog(&["rm", "--force", "--stop", "--volumes"]);
        assert_eq!(wiki(&["ps", "--services"]), "db\n");
    }
    // After `rm`, no service shows which project owns the volume. The other project must still not
    // delete it.
    wiki(&["rm", "--force", "--stop"]);
    blog(&["down"]);
    wiki(&["up", "--wait"]);
    assert_eq!(in_db(), "kept\n");

    wiki(&["down"]);
    eventually("its own `down` has deleted the volume", || async {
        let claims = cluster.kubectl().json(&["get", "pvc"]).await.ok()?;
        claims["items"].as_array()?.is_empty().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_that_were_running_return_after_a_drain() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let script = "trap 'exit 0' TERM; while :; do /bin/busybox sleep 0.2; done";
    let text = format!(
        "x-base: &base {{image: '{IMAGE}', entrypoint: [/bin/busybox], stop_grace_period: 2s}}
services:
  clean: {{<<: *base, restart: 'no', command: [sh, -c, \"{script}\"]}}
  killed: {{<<: *base, restart: 'on-failure:2', command: [sleep, '1000']}}"
    );
    compose(&cluster, "tasks", &text, &["up", "--wait"]);
    let kubectl = cluster.kubectl();
    // This returns once the pods are gone.
    kubectl.run(&["drain", "node-1", "--ignore-daemonsets"]).await.unwrap();
    kubectl.run(&["uncordon", "node-1"]).await.unwrap();
    eventually("both tasks run again", || async {
        let pods = kubectl.json(&["get", "pods"]).await.ok()?;
        let is_running = |pod: &&Value| pod["status"]["phase"] == "Running";
        (pods["items"].as_array()?.iter().filter(is_running).count() == 2).then_some(())
    })
    .await;
}
