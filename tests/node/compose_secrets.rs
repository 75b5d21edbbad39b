//! Tests the values of a Compose project on a cluster of servers: who can read them, how they are
//! rotated, and which ones `run` uses.

use std::fs;
use std::process::Command;

use kontiki_tests::{LocalCluster, eventually, kontiki_binary};

use crate::busybox::{IMAGE, load_busybox};

#[tokio::test(flavor = "multi_thread")]
async fn values_stay_in_secrets_and_run_leaves_the_release_alone() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    // Without this label, the cluster counts as one of servers.
    kubectl.run(&["label", "nodes", "--all", "kontiki.io/local-cluster-"]).await.unwrap();
    let folder = cluster.scratch().join("shop");
    fs::create_dir(&folder).unwrap();
    let file = format!(
        "x-base: &base
  image: '{IMAGE}'
  command: [/bin/busybox, sleep, '1000']
  restart: always
  stop_grace_period: 0s
services:
  web: {{<<: *base, environment: {{URL: 'db://${{PASSWORD:?}}@db'}}}}
  other: {{<<: *base, environment: {{KEY: $KEY}}}}
  tool: {{<<: *base, profiles: [tools], command: [/bin/busybox, echo, $PASSWORD]}}"
    );
    fs::write(folder.join("compose.yaml"), file).unwrap();
    fs::write(folder.join(".env"), "PASSWORD=canary-1\nKEY=canary-key").unwrap();
    let compose = |line: &str| {
        let mut command = Command::new(kontiki_binary());
        command.arg("compose").args(line.split(' ')).current_dir(&folder);
        let output = command.env("KUBECONFIG", cluster.kubeconfig()).output().unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let pod_of = async |service: &str| {
        eventually("one pod is left", || async {
            let pods = compose(&format!("ps -q {service}"));
            (pods.lines().count() == 1).then_some(pods)
        })
        .await
    };
    compose("up --wait");
    let first_web = pod_of("web").await;
    let other = pod_of("other").await;

    fs::remove_file(folder.join(".env")).unwrap();
    compose("up --wait");
    assert_eq!(pod_of("web").await, first_web);
    assert!(compose("exec web /bin/busybox env").contains("URL=db://canary-1@db\n"));

    fs::write(folder.join("value"), "canary-2\n").unwrap();
    compose("-p shop secret set PASSWORD --from-file value");
    let second_web = pod_of("web").await;
    assert!(compose("exec web /bin/busybox env").contains("URL=db://canary-2@db\n"));

    fs::write(folder.join(".env"), "PASSWORD=canary-1\nKEY=canary-key").unwrap();
    compose("up --wait");
    fs::write(folder.join(".env"), "PASSWORD=laptop\nKEY=laptop").unwrap();
    let env = compose("run -e EXTRA=canary-3 other /bin/busybox env");
    assert!(env.contains("KEY=canary-key\n") && env.contains("EXTRA=canary-3\n"), "{env}");
    assert_eq!(compose("run tool"), "canary-2\n");
    assert_eq!(pod_of("web").await, second_web);
    assert_eq!(pod_of("other").await, other);

    let kinds = "deployments,replicasets,pods,configmaps,services,events";
    let visible = kubectl.run(&["get", kinds, "-o", "yaml"]).await.unwrap();
    assert!(visible.contains("shop-tool-run") && !visible.contains("canary"), "{visible}");

    compose("down");
    assert!(compose("secret list").contains("PASSWORD"));
    compose("down -v");
    assert_eq!(kubectl.run(&["get", "secrets", "-o", "name"]).await.unwrap().trim(), "");
}
