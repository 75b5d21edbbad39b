//! Tests `up --scale`, `cp`, `ls` and `rm` of `kontiki compose`, and Docker's DNS address in
//! Compose pods.

use std::fs;
use std::process::Command;

use kontiki_tests::{LocalCluster, eventually, kontiki_binary};

use crate::busybox::{IMAGE, load_busybox};

#[tokio::test(flavor = "multi_thread")]
async fn services_are_scaled_resolved_copied_to_and_removed() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let folder = cluster.scratch().join("habits");
    fs::create_dir_all(folder.join("site/sub")).unwrap();
    fs::write(folder.join("site/sub/page"), "text").unwrap();
    let file = format!(
        "x-base: &base {{image: '{IMAGE}', command: [/bin/busybox, sleep, '1000'], stop_grace_period: 0s}}
services: {{web: *base, db: *base}}"
    );
    fs::write(folder.join("compose.yaml"), file).unwrap();
    // Returns the standard output of a command that succeeds, or else its standard error.
    let compose = |line: &str| {
        let mut command = Command::new(kontiki_binary());
        command.arg("compose").args(line.split(' ')).current_dir(&folder);
        let output = command.env("KUBECONFIG", cluster.kubeconfig()).output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    };
    compose("up --wait --scale web=2").unwrap();
    eventually("three containers run", || async {
        compose("ls").ok().filter(|it| it.contains("running(3)"))
    })
    .await;
    // The trailing dot bypasses the search list. nginx and HAProxy do not use that list either.
    eventually("127.0.0.11 resolves a service's name", || async {
        let answer = compose("exec web /bin/busybox nslookup -type=a db. 127.0.0.11");
        answer.ok().filter(|it| it.contains("Name:"))
    })
    .await;

    let error = compose("cp site web:/site").unwrap_err();
    assert!(error.contains("needs sh and tar"), "{error}");
    for index in [1, 2] {
        compose(&format!("exec --index {index} web /bin/busybox --install -s /bin")).unwrap();
    }
    compose("cp site web:/site").unwrap();
    for index in [1, 2] {
        compose(&format!("cp --index {index} web:site/sub copy-{index}")).unwrap();
        let page = folder.join(format!("copy-{index}/page"));
        assert_eq!(fs::read_to_string(page).unwrap(), "text");
    }

    compose("rm -f").unwrap();
    compose("rm -fs web").unwrap();
    eventually("only db is left", || async {
        compose("ps -a --services").ok().filter(|it| it == "db\n")
    })
    .await;
    compose("stop").unwrap();
    assert_eq!(compose("ls -q").unwrap(), "");
    assert_eq!(compose("ls -aq").unwrap(), "habits\n");
    compose("down").unwrap();
}
