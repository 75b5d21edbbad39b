//! Revoking users, nodes and gateways, and two machines that claim the same node name.

use std::time::Duration;

use kontiki_client::config::ClientConfig;
use kontiki_client::https::{Client, Lines};
use kontiki_client::{grpc, kubeconfig};
use kontiki_local::settings::loopback;
use kontiki_proto::cluster::join_service_client::JoinServiceClient;
use kontiki_proto::cluster::revocation_service_client::RevocationServiceClient;
use kontiki_proto::cluster::{RenewCertificateRequest, RevokeRequest};
use kontiki_proto::node::node_service_client::NodeServiceClient;
use kontiki_proto::node::session_request::Message;
use kontiki_proto::node::{Hello, SessionRequest, SessionResponse};
use kontiki_tests::{LocalCluster, eventually};
use serde_json::{Value, json};
use tonic::{Code, Streaming};

use super::machines::{GatewayMachine, admin, assert_unauthorized, is_accepted, join_node};

/// Shorter than the time after which a replica ends a silent session or a watch.
const TIMEOUT: Duration = Duration::from_secs(30);

async fn watch(access: &ClientConfig) -> Lines {
    let client = Client::new(access.clone()).unwrap();
    let mut connection = client.connect().await.unwrap();
    let mut lines = connection.stream("/api/v1/namespaces?watch=1").await.unwrap();
    assert!(lines.next_line().await.unwrap().is_some());
    lines
}

/// Opens the session of the node `n`, and reads the welcome.
async fn session(access: &ClientConfig) -> Result<Streaming<SessionResponse>, tonic::Status> {
    use futures::{StreamExt as _, stream};
    let hello = SessionRequest {
        message: Some(Message::Hello(Hello {
            node_name: "n".into(),
            node_json: "{}".into(),
            ..Hello::default()
        })),
    };
    let mut client = NodeServiceClient::new(grpc::channel(access).await.unwrap());
    let requests = stream::iter([hello]).chain(stream::pending());
    let mut responses = client.session(requests).await?.into_inner();
    responses.message().await?;
    Ok(responses)
}

async fn assert_ends(mut session: Streaming<SessionResponse>) {
    let end = async { while let Ok(Some(_)) = session.message().await {} };
    tokio::time::timeout(TIMEOUT, end).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_user_is_rejected_by_every_replica_and_gateway() {
    let cluster = LocalCluster::up(3, 0);
    let gateway = GatewayMachine::join(&cluster).await;
    let leaked = admin(&cluster);
    let mut copies = vec![gateway.access.clone()];
    copies.extend(cluster.settings().server_ports.iter().map(|(api, _)| ClientConfig {
        server: format!("https://{}", loopback(*api)),
        ..leaked.clone()
    }));
    let watches = futures::future::join_all(copies.iter().map(watch)).await;

    let mut revocations = RevocationServiceClient::new(grpc::channel(&leaked).await.unwrap());
    let revoke_self = RevokeRequest { name: "kubernetes-admin".into(), keep_own_key: false };
    let error = revocations.revoke(revoke_self).await.unwrap_err();
    assert!(error.message().contains("lock out"), "{error}");

    cluster.run_ok(&["certificates", "revoke", "user", "kubernetes-admin"]);
    for mut lines in watches {
        let end = async { while let Ok(Some(_)) = lines.next_line().await {} };
        tokio::time::timeout(TIMEOUT, end).await.unwrap();
    }
    for copy in &copies {
        assert_unauthorized(copy, "was revoked").await;
    }
    let renewal = RenewCertificateRequest {
        csr_pem: kontiki_pki::certificate_request().unwrap().1,
        ca_digest: String::new(),
    };
    let mut joins = JoinServiceClient::new(grpc::channel(&leaked).await.unwrap());
    let error = joins.renew_certificate(renewal).await.unwrap_err();
    assert_eq!(error.code(), Code::Unauthenticated);

    // Access remains through the caller's kubeconfig, its renewal, the replicas' kubeconfigs, and
    // the next `kontiki up`.
    let listed = cluster.run_ok(&["certificates", "revocations", "--json"]);
    let listed: Value = serde_json::from_str(&listed).unwrap();
    assert_eq!(listed[0]["kind"], json!("user"));
    assert_eq!(listed[0]["name"], json!("kubernetes-admin"));
    cluster.run_ok(&["certificates", "renew"]);
    assert!(is_accepted(&admin(&cluster)).await);
    eventually("the replica has replaced its kubeconfig", || async {
        let own = kubeconfig::read(&cluster.layout.data("server-1").join("kubeconfig")).ok()?;
        is_accepted(&own).await.then_some(())
    })
    .await;
    cluster.restart_stopped();
    assert!(is_accepted(&admin(&cluster)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_joins_after_the_administrator_was_revoked() {
    let cluster = LocalCluster::up(1, 0);
    cluster.run_ok(&["certificates", "revoke", "user", "kubernetes-admin"]);

    let joined = cluster.scratch().join("joined");
    let _server = cluster.join_server(&joined);
    eventually("the new replica is a voter", || async {
        joined.join("had-vote").exists().then_some(())
    })
    .await;
    eventually("the new replica's kubeconfig works", || async {
        is_accepted(&kubeconfig::read(&joined.join("kubeconfig")).ok()?).await.then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_name_belongs_to_the_last_joiner_until_revoked() {
    let cluster = LocalCluster::up(1, 0);
    let token = cluster.join_token("node");
    let first = join_node(&cluster, "n", &token).await.unwrap();
    let first_session = session(&first).await.unwrap();

    // The node has never reported that it is ready, so its name is free.
    let second = join_node(&cluster, "n", &token).await.unwrap();
    assert_ends(first_session).await;
    let error = session(&first).await.unwrap_err();
    assert!(error.message().contains("another machine"), "{error}");
    let second_session = session(&second).await.unwrap();

    cluster.run_ok(&["certificates", "revoke", "node", "n"]);
    assert_ends(second_session).await;
    assert_unauthorized(&second, "was revoked").await;
    let error = join_node(&cluster, "n", &token).await.unwrap_err();
    assert!(format!("{error:#}").contains("Create a new token"));

    let token = cluster.join_token("node");
    let third = join_node(&cluster, "n", &token).await.unwrap();
    session(&third).await.unwrap();
    assert!(!is_accepted(&first).await && !is_accepted(&second).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_gateway_needs_a_new_token() {
    let cluster = LocalCluster::up(1, 0);
    let mut gateway = GatewayMachine::join(&cluster).await;
    cluster.run_ok(&["certificates", "revoke", "gateway", "east"]);
    gateway.wait_for_log("was revoked").await;
    assert!(!is_accepted(&gateway.access).await);
    gateway.restart(&[]);
    gateway.wait_for_log("was revoked").await;
    assert!(!is_accepted(&gateway.access).await);
    gateway.write_new_token(&cluster);
    gateway.wait_until_serving().await;
}
