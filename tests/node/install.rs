//! `kontiki install server` makes a machine a replica and a node, and `kontiki uninstall` leaves it
//! as it was.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};

use kontiki_tests::{FakeHost, eventually};

use crate::purge::{assert_host_unchanged, host_state};
use crate::workload::get;

/// The user who calls sudo.
const USER: u32 = 65534;

#[tokio::test]
async fn install_runs_a_pod_and_uninstall_leaves_no_trace() {
    let host = FakeHost::default();
    let state = || (host.files(), host.run("docker ps -aq"));
    let before = state();
    let host_before = host_state();
    let flags = FakeHost::replica_flags("both");
    chown(host.path("home"), Some(USER), Some(USER)).unwrap();
    let sudo = format!("SUDO_UID={USER} SUDO_GID={USER} sudo");
    let printed = host.run(&format!("{sudo} kontiki install server --sample {flags}"));
    for path in ["home/.kube", "home/.kube/config"] {
        assert_eq!(host.path(path).metadata().unwrap().uid(), USER, "{path}");
    }
    let url = printed.lines().find_map(|it| it.trim().strip_prefix("curl http://"));
    eventually("the sample responds", || get(url.unwrap())).await;
    assert!(printed.lines().any(|it| it.ends_with("/sample")), "no URL of the Ingress: {printed}");
    let tokens = host.run("kontiki token list --json");
    assert_eq!(tokens.trim(), "[]", "the node's token must not outlast its use");

    let printed = host.run("sudo kontiki uninstall agent --yes");
    assert!(
        printed.contains("evicted (") && printed.contains("removed from the cluster"),
        "{printed}"
    );
    assert_eq!(host.run("docker ps -aq"), before.1);
    host.run("sudo kontiki install agent --node-name again");

    host.run(&format!("{sudo} kontiki uninstall --yes --keep-program"));
    assert_host_unchanged(&host_before);
    assert_eq!(state(), before);
    let calls = fs::read_to_string(host.path("run/fake/calls")).unwrap();
    let stops: Vec<&str> = calls.lines().filter(|it| it.starts_with("stop")).collect();
    let agent = "stop kontiki@agent.service";
    let server = "stop kontiki@server.service";
    assert_eq!(stops, [agent, agent, server]);
}
