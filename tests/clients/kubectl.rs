//! kubectl's commands, one table per topic. Each line is run as a user types it, in order, on one
//! cluster.

use kontiki_tests::{Gateway, Kubectl, LocalCluster, eventually};

use crate::cp::check_cp;

mod tables;

use tables::{
    APPLY, CHANGE, CREATE, CUSTOM, CUSTOM_CLEANUP, CUSTOM_REJECTED, DEBUG, DELETE, GET,
    MIN_VERSIONS,
};

/// A command line without `kubectl`, its stdin, and fragments that its output must contain.
struct Line {
    command: &'static str,
    input: &'static str,
    expected: &'static [&'static str],
}

const fn line(command: &'static str, expected: &'static [&'static str]) -> Line {
    Line { command, input: "", expected }
}

const fn piped(
    command: &'static str,
    input: &'static str,
    expected: &'static [&'static str],
) -> Line {
    Line { command, input, expected }
}

async fn run(kubectl: &Kubectl, minor: u64, lines: &[Line]) {
    for Line { command, input, expected } in lines {
        let since = MIN_VERSIONS.iter().find(|(start, _)| command.starts_with(start));
        if since.is_some_and(|(_, since)| minor < *since) {
            println!("skipped, kubectl is too old: {command}");
            continue;
        }
        let args: Vec<&str> = command.split(' ').collect();
        let output = kubectl.run_with(&args, input).await;
        let output = output.unwrap_or_else(|error| panic!("kubectl {command}: {error:#}"));
        for fragment in *expected {
            assert!(
                output.contains(fragment),
                "kubectl {command}: expected {fragment:?} in {output}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kubectl_commands_work() {
    let cluster = LocalCluster::up(1, 1);
    run_all_tables(&cluster.kubectl()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn kubectl_commands_work_through_a_gateway() {
    let cluster = LocalCluster::up(1, 1);
    let gateway = Gateway::join(&cluster).await;
    run_all_tables(&gateway.kubectl()).await;
}

/// Runs all tables in order.
async fn run_all_tables(kubectl: &Kubectl) {
    let minor = kubectl.minor().await;
    for lines in [CREATE, APPLY, GET, DEBUG] {
        run(kubectl, minor, lines).await;
    }
    check_cp(kubectl).await;
    for resource in ["nodes", "pods"] {
        let table = eventually("kubectl top has metrics", || async {
            kubectl.run(&["top", resource]).await.ok()
        })
        .await;
        assert!(table.contains("CPU(cores)"), "{table}");
    }
    for lines in [CHANGE, DELETE, CUSTOM] {
        run(kubectl, minor, lines).await;
    }
    for rejected in CUSTOM_REJECTED {
        let args: Vec<&str> = rejected.command.split(' ').collect();
        let error = kubectl.run_with(&args, rejected.input).await.unwrap_err();
        let command = rejected.command;
        let error = format!("{error:#}");
        for fragment in rejected.expected {
            assert!(error.contains(fragment), "kubectl {command}: {error}");
        }
    }
    run(kubectl, minor, CUSTOM_CLEANUP).await;
    let error = kubectl.run(&["get", "crontabs"]).await.unwrap_err();
    let error = format!("{error:#}");
    // The message depends on whether kubectl still has the kind in its discovery cache.
    let fragment = ["doesn't have a resource type", "could not find the requested resource"];
    assert!(fragment.iter().any(|fragment| error.contains(fragment)), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn kubectl_explains_every_kind() {
    let cluster = LocalCluster::up(1, 0);
    let kubectl = cluster.kubectl();
    let listed = kubectl.run(&["api-resources", "--no-headers"]).await;
    let listed = listed.unwrap();
    let minor = kubectl.minor().await;
    let mut explained = 0;
    for resource in listed.lines() {
        // NAME [SHORTNAMES] APIVERSION NAMESPACED KIND
        let columns: Vec<&str> = resource.split_whitespace().collect();
        let [name, .., version, _, kind] = columns.as_slice() else {
            panic!("{resource}");
        };
        // An older kubectl resolves these `nodes` and `pods` to the core kinds of the same name.
        if minor < 27 && version.starts_with("metrics.k8s.io/") {
            continue;
        }
        let version = format!("--api-version={version}");
        let output = kubectl.run(&["explain", name, &version]).await;
        let output = output.unwrap_or_else(|error| panic!("explain {name}: {error:#}"));
        let fragment: Vec<&str> = output.split_whitespace().collect();
        assert!(fragment.contains(kind), "{output}");
        explained += 1;
    }
    assert!(explained > 50, "{explained}");
}
