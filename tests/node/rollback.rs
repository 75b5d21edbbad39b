//! Tests `--rollback-on-failure` and `undo` with a Compose project on a real node.

use kontiki_tests::{LocalCluster, eventually};

use crate::busybox::{IMAGE, load_busybox, run_in};

const SERVES: &str = "exec /bin/busybox sleep 3600";

#[tokio::test(flavor = "multi_thread")]
async fn failed_release_keeps_the_old_pod_and_undo_passes_over_it() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let file = cluster.scratch().join("compose.yaml");
    let kubectl = cluster.kubectl();
    // Each release has a config and a variable of its own.
    let up = |version: &str, script: &str, flag: &str| {
        let text = format!(
            "services:
  web:
    image: {IMAGE}
    command: [/bin/busybox, sh, -c, '{script}']
    environment: {{RELEASE_{version}: 'true'}}
    configs: [{{source: version, target: /version}}]
    stop_grace_period: 0s
    deploy: {{update_config: {{order: start-first}}}}
configs: {{version: {{content: {version}}}}}"
        );
        std::fs::write(&file, text).unwrap();
        let output =
            cluster.kontiki(&["compose", "-f", file.to_str().unwrap(), "-p", "shop", "up", flag]);
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let up_ok = |version: &str| {
        let (has_succeeded, errors) = up(version, SERVES, "--wait");
        assert!(has_succeeded, "{errors}");
    };
    // Waits until only one pod is left. That pod must have the config and the variable of release
    // `version`, and no variable of another release.
    let pod_of = async |version: &str| {
        let expected = format!("RELEASE_{version}=true\n{version}");
        eventually("one pod runs the release", || async {
            let pods = ["get", "pods", "-l", "app.kubernetes.io/name=web"];
            let pods = kubectl.json(&pods).await.ok()?;
            let [pod] = &pods["items"].as_array()?[..] else { return None };
            let name = pod["metadata"]["name"].as_str()?;
            let script =
                "/bin/busybox env | /bin/busybox grep ^RELEASE_; /bin/busybox cat /version";
            let found = run_in(&kubectl, name, &["sh", "-c", script]).await?;
            (found.trim() == expected).then(|| name.to_owned())
        })
        .await
    };

    up_ok("one");
    up_ok("two");
    let serving = pod_of("two").await;

    let (has_succeeded, errors) = up("bad", "echo no database; exit 3", "--rollback-on-failure");
    assert!(!has_succeeded, "{errors}");
    for part in ["| no database", "exited with code 3", "the previous release is healthy"] {
        assert!(errors.contains(part), "no {part:?} in {errors}");
    }
    up_ok("two");
    assert_eq!(pod_of("two").await, serving);

    cluster.run_ok(&["undo", "deployment/web"]);
    pod_of("one").await;

    up_ok("two");
    pod_of("two").await;

    cluster.run_ok(&["compose", "-p", "shop", "down"]);
    cluster.run_ok(&["undo", "deployment/web"]);
    pod_of("two").await;
}
