//! A replica reloads `token-auth-file` while it runs, and SIGHUP terminates no process.

use kontiki_tests::{Gateway, LocalCluster, eventually};
use nix::sys::signal::Signal;

use crate::reconfigure::{log, metric, user_of, wait_for_log};

#[tokio::test(flavor = "multi_thread")]
async fn token_file_is_reloaded_and_errors_are_reported() {
    let cluster = LocalCluster::up(1, 0);
    let client = cluster.client();
    let file = cluster.layout.pki().join("tokens.csv");
    std::fs::write(&file, "\u{feff}token-a,anna,1,\"dev,ops\"\r\n").unwrap();
    let anna = eventually("the new token works", || user_of("token-a", &client)).await;
    assert_eq!(anna["groups"][1], "ops");

    std::fs::write(&file, "token-b,ben,2\ntoken-c,cy,3,\"de").unwrap();
    wait_for_log(&cluster, "token list, line 2").await;
    assert!(!log(&cluster).contains("token-c"));
    assert!(user_of("token-a", &client).await.is_some());
    eventually("the metric counts the invalid file", || async {
        (metric(&client, "authentication_file_errors").await == 1).then_some(())
    })
    .await;

    std::fs::write(&file, "token-b,ben,2\n").unwrap();
    eventually("the next token works", || user_of("token-b", &client)).await;
    assert_eq!(user_of("token-a", &client).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn sighup_does_not_stop_replica_or_gateway() {
    let cluster = LocalCluster::up(1, 0);
    let gateway = Gateway::join(&cluster).await;
    cluster.signal("server-1", Signal::SIGHUP).await;
    gateway.signal(Signal::SIGHUP);
    let create = ["create", "configmap", "after-sighup"];
    gateway.kubectl().run(&create).await.unwrap();
}
