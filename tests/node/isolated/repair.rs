//! Tests that a node repairs its built-in runtime without any action by the operator.

mod node;
mod random_faults;

use std::fs;
use std::process::Command;

use kontiki_containerd::Containerd;
use kontiki_tests::{KillOnDrop, eventually_within, run_checked};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use self::node::{NAME, Node, TIMEOUT, WRITER, count_runs, entries, wait_for_runs, written};

#[tokio::test]
async fn container_of_a_dead_shim_ends_before_its_successor_starts() {
    let node = Node::start();
    node.create("db", "Always", WRITER).await;
    wait_for_runs("db", 1).await;
    node.shims().into_iter().for_each(|shim| kill(shim, Signal::SIGKILL).unwrap());
    wait_for_runs("db", 2).await;
}

#[tokio::test]
async fn bad_drop_ins_are_reported_and_disturb_no_pod() {
    let node = Node::start();
    node.create("db", "Always", WRITER).await;
    wait_for_runs("db", 1).await;
    fs::create_dir(node.data.join("containerd.d")).unwrap();
    for (line, problem) in [
        ("enable_selinux = 'false'", "did not start"),
        ("containerd.runtimes.runc.options.BinaryName = 'absent'", "cannot start a sandbox"),
        ("enable_selinx = false", "enable_selinx"),
    ] {
        let text = format!("[plugins.'io.containerd.cri.v1.runtime']\n{line}");
        fs::write(node.data.join("containerd.d/mine.toml"), text).unwrap();
        node.cluster.reconfigure_node(NAME, |_| {}).await;
        node.wait_for_event("InvalidRuntimeConfig", problem).await;
    }
    node.create("new", "Never", "true").await;
    node.wait_for_phase("new", &["Succeeded"]).await;
    wait_for_runs("db", 1).await;
    assert_eq!(count_runs("db"), 1);
}

#[tokio::test]
async fn damaged_store_is_rebuilt_and_its_pods_do_not_run_twice() {
    let node = Node::start();
    node.create("db", "Always", WRITER).await;
    wait_for_runs("db", 1).await;
    let headers = 2 * 4096;
    for (run, database, n_kept, reason) in [
        (2, "io.containerd.metadata.v1.bolt/meta.db", headers, "panic"),
        (3, "io.containerd.snapshotter.v1.overlayfs/metadata.db", 0, "no valid header"),
    ] {
        // Restart the agent, because an agent process replaces containerd's store only once.
        node.cluster.reconfigure_node(NAME, |_| {}).await;
        node.create(&format!("job-{run}"), "Never", "true").await;
        node.wait_for_phase(&format!("job-{run}"), &["Succeeded"]).await;
        let path = node.data.join("containerd/root").join(database);
        let mut content = fs::read(&path).unwrap();
        content[n_kept..].fill(0);
        // The running containerd keeps writing to the old file.
        fs::remove_file(&path).unwrap();
        fs::write(&path, content).unwrap();
        kill(node.containerd().unwrap(), Signal::SIGKILL).unwrap();
        node.wait_for_event("RuntimeStoreRebuilt", reason).await;
        wait_for_runs("db", run).await;
    }
}

#[tokio::test]
async fn rebuild_removes_the_network_namespace_of_an_exited_sandbox() {
    let node = Node::start();
    node.create("db", "Always", WRITER).await;
    wait_for_runs("db", 1).await;
    let namespace = entries("/run/netns").next().unwrap();
    run_checked(Command::new("ip").args(["netns", "add", "cni-foreign"]));
    run_checked(Command::new("ip").args(["-n", "cni-foreign", "link", "set", "lo", "up"]));
    node.cluster.process(NAME).stop().await.unwrap();
    let bundles = node.run.join("state/io.containerd.runtime.v2.task/k8s.io");
    eventually_within(TIMEOUT, "all containers have exited", || async {
        for bundle in entries(&bundles) {
            let pid = fs::read_to_string(bundle.join("init.pid")).ok()?.parse().ok()?;
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        entries(&bundles).next().is_none().then_some(())
    })
    .await;
    Containerd::find(&node.data).unwrap().unwrap().stop().await.unwrap();
    let snapshotter = node.data.join("containerd/root/io.containerd.snapshotter.v1.overlayfs");
    fs::remove_file(snapshotter.join("metadata.db")).unwrap();
    node.cluster.start_node(NAME);
    node.wait_for_event("RuntimeStoreRebuilt", "is missing").await;
    assert!(!namespace.exists(), "{namespace:?} is left");
    assert!(fs::exists("/run/netns/cni-foreign").unwrap());
}

#[tokio::test]
async fn node_without_a_working_runc_is_not_ready() {
    let node = Node::start();
    let wait_for_message = async |text: &str| {
        eventually_within(TIMEOUT, text, || async {
            let found = node.cluster.kubectl().api_get("/api/v1/nodes/node-1").await.ok()?;
            let mut conditions = found["status"]["conditions"].as_array()?.iter();
            conditions.find(|it| it["type"] == "Ready")?["message"].as_str()?.find(text)
        })
        .await
    };
    let runc = node.data.join("containerd/current/bin/runc");
    fs::rename(&runc, runc.with_extension("good")).unwrap();
    fs::copy("/bin/false", &runc).unwrap();
    node.cluster.reconfigure_node(NAME, |_| {}).await;
    wait_for_message("cannot start a sandbox").await;
    fs::rename(runc.with_extension("good"), &runc).unwrap();
    wait_for_message("posting ready status").await;
}

#[tokio::test]
async fn new_certificate_authority_restarts_containerd_and_nothing_else_does() {
    let node = Node::start();
    let containerd_after_restart = async |job: &str| {
        node.cluster.reconfigure_node(NAME, |_| {}).await;
        node.create(job, "Never", "true").await;
        node.wait_for_phase(job, &["Succeeded"]).await;
        node.containerd().unwrap()
    };
    let first = node.containerd().unwrap();
    assert_eq!(containerd_after_restart("same").await, first);
    let dirs = std::env::var("SSL_CERT_DIR").unwrap_or_else(|_| "/etc/ssl/certs".into());
    let dir = dirs.split(':').next().unwrap();
    node::mount_tmpfs(dir, "mode=755");
    fs::write(format!("{dir}/company.pem"), "new").unwrap();
    assert_ne!(containerd_after_restart("changed").await, first);
}

#[tokio::test]
async fn pods_inherit_nothing_from_the_parent_of_the_agent() {
    let node = Node::start();
    let describe_pod = async |name: &str| {
        // The fields of `stat` are the nice value and the scheduling policy.
        let script = "exec >/volume/$HOSTNAME; set -e; b=/bin/busybox; cd /proc/1
            $b grep -E '^(Umask|SigIgn|Cpus_allowed):' status; $b grep SigBlk /proc/self/status
            $b cat limits; $b cut -d ' ' -f 19,41 stat
            $b stat -L -c '%n %a' / /etc/hosts /etc/resolv.conf /var/run/secrets/*/*/*";
        node.create(name, "Never", script).await;
        node.wait_for_phase(name, &["Succeeded"]).await;
        written(name)
    };
    let plain = describe_pod("plain").await;
    node.cluster.process(NAME).stop().await.unwrap();
    Containerd::find(&node.data).unwrap().unwrap().stop().await.unwrap();
    let parent = r#"umask 077; ulimit -S -s 4096 -l 32 -t 9000 -i 500; exec 77</etc/passwd
        echo 900 >/proc/$$/oom_score_adj
        exec nice -n 1 chrt --batch 0 taskset 1 env --ignore-signal=HUP,INT,TSTP,CHLD \
            --block-signal=USR2 NOTIFY_SOCKET=/run/absent TMPDIR=/run/absent "$0" agent --config "$1""#;
    let paths = [node.cluster.binary.clone(), node.cluster.layout.config(NAME)];
    let _agent =
        KillOnDrop(Command::new("bash").args(["-ec", parent]).args(paths).spawn().unwrap());
    assert_eq!(describe_pod("odd").await, plain);
    let process = format!("/proc/{}", node.containerd().unwrap());
    assert_ne!(fs::read_link(format!("{process}/fd/77")).ok(), Some("/etc/passwd".into()));
    assert_ne!(fs::read_to_string(format!("{process}/oom_score_adj")).unwrap(), "900\n");
    assert!(!fs::read_to_string(format!("{process}/environ")).unwrap().contains("/run/absent"));
}
