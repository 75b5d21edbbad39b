//! `kontiki upgrade` of replicas and gateways: who may run it, and the ways back. `tests/node` has
//! the one with pods.

use std::process::Stdio;

use kontiki_client::{grpc, kubeconfig};
use kontiki_proto::cluster::upgrade_service_client::UpgradeServiceClient;
use kontiki_proto::cluster::{CallProcessRequest, ListProcessesRequest};
use kontiki_tests::{
    Gateway, KillOnDrop, LocalCluster, NewBinary, eventually, kontiki_binary, wait_for_readyz,
};
use tonic::Code;

use crate::reconfigure::{log, restart_with, user_of, wait_for_log};

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_upgrade_takes_the_whole_cluster_back() {
    let new = NewBinary::create();
    let cluster = new.cluster(1, 0);
    let gateway = Gateway::join(&cluster).await;
    let pid = cluster.process("server-1").pid();
    assert_contains(&new.upgrade(&cluster, &["--dry-run"]), "2 processes would be upgraded");
    assert!(!cluster.layout.data("server-1").join("upgrade").exists());

    new.sabotage("gateway rehearsal crash");
    let output = new.fail_to_upgrade(&cluster, &["--only", "gateway"]);
    assert_contains(&output, "nothing was restarted");
    assert_contains(&output, "sabotage: cannot start");

    new.sabotage("gateway trial hang");
    let output = new.fail_to_upgrade(&cluster, &["--only", "gateway", "--timeout", "1"]);
    assert_contains(
        &output,
        "is back on its previous binary, because the new binary was not confirmed",
    );

    new.sabotage("gateway trial crash");
    let output = new.fail_to_upgrade(&cluster, &["--snapshot", "before"]);
    assert_contains(&output, "ended (exit status: 3)");
    assert_contains(&output, "The other processes were rolled back");
    assert!(!new.runs_as(&cluster, "server-1"));
    assert_eq!(cluster.process("server-1").pid(), pid);
    wait_for_readyz(&gateway.client()).await;
    cluster.run_ok(&["snapshot", "status", cluster.scratch().join("before").to_str().unwrap()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn upgrade_survives_a_killed_command_and_a_reboot() {
    let new = NewBinary::create();
    let cluster = new.cluster(1, 0);
    let reboot = async || {
        cluster.kill_server(1).await;
        cluster.start_server("server-1");
        wait_for_readyz(&cluster.client()).await;
    };
    let start = |flags: &[&str]| {
        KillOnDrop(new.command(&cluster, flags).stdout(Stdio::null()).spawn().unwrap())
    };
    new.sabotage("server trial hang");
    let command = start(&[]);
    wait_for_log(&cluster, "sabotage: hanging").await;
    drop(command);
    reboot().await;
    assert!(!new.runs_as(&cluster, "server-1"));

    // This command stays in the trial until it is killed.
    new.sabotage("");
    let command = start(&["--settle", "600"]);
    eventually("the new binary serves", || async {
        let log = log(&cluster);
        let second_trial = log.split("restarting to try another binary").nth(2)?;
        second_trial.contains("kontiki_server: serving").then_some(())
    })
    .await;
    assert_contains(&new.fail_to_upgrade(&cluster, &[]), "another upgrade is running");
    drop(command);
    assert_contains(&new.upgrade(&cluster, &[]), "upgraded, 1 of 1");
    reboot().await;
    assert!(new.runs_as(&cluster, "server-1"));
    assert_contains(&new.upgrade(&cluster, &[]), "already");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_administrators_upgrade_and_only_where_it_is_turned_on() {
    let cluster = LocalCluster::up(1, 0);
    let policy = cluster.scratch().join("policy.yaml");
    let audit_log = cluster.scratch().join("audit.log");
    std::fs::write(
        &policy,
        "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}]\n",
    )
    .unwrap();
    restart_with(&cluster, 1, |config| {
        config.remote_upgrade = Some(false);
        (config.audit_policy_file, config.audit_log_file) =
            (Some(policy.clone()), Some(audit_log.clone()));
    })
    .await;
    let client = cluster.client();
    std::fs::write(cluster.layout.pki().join("tokens.csv"), "token-a,anna,1\n").unwrap();
    eventually("the token works", || user_of("token-a", &client)).await;
    let bind =
        ["create", "clusterrolebinding", "anna", "--clusterrole=cluster-admin", "--user=anna"];
    cluster.kubectl().run(&bind).await.unwrap();

    let mut anna = kubeconfig::read(&cluster.kubeconfig()).unwrap();
    (anna.identity, anna.token) = (None, Some("token-a".into()));
    let mut upgrades = grpc::connect(&anna, UpgradeServiceClient::with_origin).await.unwrap();
    let refused = upgrades.call_process(CallProcessRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    let mut as_master = tonic::Request::new(ListProcessesRequest::default());
    as_master.metadata_mut().insert("impersonate-user", "root".parse().unwrap());
    as_master.metadata_mut().insert("impersonate-group", "system:masters".parse().unwrap());
    assert_contains(
        upgrades.list_processes(as_master).await.unwrap_err().message(),
        "impersonating",
    );
    let stream = upgrades.serve_requests(futures::stream::pending()).await;
    assert_eq!(stream.unwrap_err().code(), Code::PermissionDenied);

    let other = cluster.scratch().join("kontiki");
    let format = kontiki_state::format::NEWEST;
    let mut bytes = std::fs::read(kontiki_binary()).unwrap();
    let marker = format!("kontiki-build:{{\"storeFormat\":{format},");
    assert!(
        memchr::memmem::find(&bytes, marker.as_bytes()).is_some(),
        "the binary names another format"
    );
    bytes.push(0);
    std::fs::write(&other, bytes).unwrap();
    let output = cluster.kontiki(&["upgrade", other.to_str().unwrap()]);
    assert!(!output.status.success());
    assert_contains(&String::from_utf8_lossy(&output.stdout), "remote-upgrade = false");
    eventually("the calls are audited", || async {
        let log = std::fs::read_to_string(&audit_log).ok()?;
        let calls: Vec<&str> =
            log.lines().filter(|it| it.contains("UpgradeService/CallProcess")).collect();
        let has = |part: &str| calls.iter().any(|call| call.contains(part));
        (has("\"anna\"") && has("replica/server-1")).then_some(())
    })
    .await;
}
