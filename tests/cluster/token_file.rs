//! `token-auth-file` is followed while a replica runs, and SIGHUP ends no process.

use kontiki_tests::{Gateway, LocalCluster, eventually};
use nix::sys::signal::Signal;

use crate::reconfigure::{log, logged, metric, user_of};

#[tokio::test(flavor = "multi_thread")]
async fn the_token_file_is_reloaded_and_a_broken_one_is_reported() {
    let cluster = LocalCluster::up(1, 0);
    let (client, file) = (cluster.client(), cluster.layout.pki().join("tokens.csv"));
    std::fs::write(&file, "\u{feff}token-a,anna,1,\"dev,ops\"\r\n").unwrap();
    let anna = eventually("the new token works", || user_of("token-a", &client)).await;
    assert_eq!(anna["groups"][1], "ops");

    std::fs::write(&file, "token-b,ben,2\ntoken-c,cy,3,\"de").unwrap();
    logged(&cluster, "token list, line 2").await;
    assert!(!log(&cluster).contains("token-c"));
    assert!(user_of("token-a", &client).await.is_some());
    assert_eq!(metric(&client, "authentication_file_errors").await, 1);

    std::fs::write(&file, "token-b,ben,2\n").unwrap();
    eventually("the next token works", || user_of("token-b", &client)).await;
    assert_eq!(user_of("token-a", &client).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn sighup_ends_neither_a_replica_nor_a_gateway() {
    let cluster = LocalCluster::up(1, 0);
    let gateway = Gateway::join(&cluster).await;
    cluster.signal("server-1", Signal::SIGHUP).await;
    gateway.signal(Signal::SIGHUP);
    let create = ["create", "configmap", "after-sighup"];
    gateway.kubectl().run(&create).await.unwrap();
}
