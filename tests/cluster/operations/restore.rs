//! Saving a snapshot under write load, and restoring a cluster from it.

use bytes::Bytes;
use kontiki_client::config::ClientConfig;
use kontiki_client::https::Client;
use kontiki_client::kubeconfig;
use kontiki_tests::{KillOnDrop, LocalCluster, eventually, free_address, wait_for_readyz};
use serde_json::{Value, json};

use super::load::{Load, names, written_by_load};
use super::revision;

const SERVICE_ACCOUNT: &str = "system:serviceaccount:default:default";
const ACCOUNT_TOKEN: &str = "/api/v1/namespaces/default/serviceaccounts/default/token";
const SELF_SUBJECT_REVIEWS: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";

async fn post(client: &Client, path: &str, body: &Value) -> Option<Value> {
    let mut connection = client.connect().await.ok()?;
    let response = connection.send("POST", path, Bytes::from(body.to_string()));
    let response = response.await.ok().filter(|response| response.code == 201)?;
    response.json().ok()
}

/// A token of the default ServiceAccount.
async fn account_token(cluster: &LocalCluster) -> String {
    let client = cluster.client();
    let request =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    let created =
        eventually("a ServiceAccount token is issued", || post(&client, ACCOUNT_TOKEN, &request));
    created.await["status"]["token"].as_str().unwrap().to_owned()
}

/// Starts a separate replica with the same CIDRs as `cluster`.
fn serve(
    cluster: &LocalCluster,
    name: &str,
    [api, peer]: [&str; 2],
    extra_args: &[&str],
) -> KillOnDrop {
    let dir = cluster.scratch().join(name);
    let settings = cluster.settings();
    let args = [
        ["--name", name],
        ["--data-dir", dir.to_str().unwrap()],
        ["--listen", api],
        ["--peer-listen", peer],
        ["--advertise", api],
        ["--advertise-peer", peer],
        ["--cluster-cidr", settings.cluster_cidr.as_str()],
        ["--service-cidr", settings.service_cidr.as_str()],
    ];
    let log = cluster.scratch().join(format!("{name}.log"));
    KillOnDrop::server(&[args.as_flattened(), extra_args].concat(), &log)
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_saved_under_load_restores_with_the_same_keys_and_tokens() {
    let cluster = LocalCluster::up(3, 0);
    let account_token = account_token(&cluster).await;
    let join_token = cluster.join_token("server");
    let load = Load::start(&cluster).await;
    let acknowledged = load.acknowledged();
    let saved = cluster.scratch().join("backup.snapshot");
    let saved = saved.to_str().unwrap();
    cluster.run_ok(&["snapshot", "save", saved]);
    load.wait_for_progress().await;
    let stored = load.end(&cluster).await;

    // Restore at another address, while the old cluster still runs.
    let seen = revision(&cluster.client()).await;
    let api = free_address();
    let peer = free_address();
    let dir = cluster.scratch().join("restored");
    let to = ["--to", dir.to_str().unwrap()];
    let advertise = ["--advertise", &api, "--advertise-peer", &peer];
    let restore = [&["snapshot", "restore", saved], &to[..], &advertise[..]].concat();
    cluster.run_ok(&restore);
    assert!(cluster.run_err(&restore).contains("is not empty"));
    let _restored = serve(&cluster, "restored", [&api, &peer], &[]);
    // The CA is unchanged, so existing client certificates still work.
    let old = kubeconfig::read(&cluster.kubeconfig()).unwrap();
    let access = ClientConfig { server: format!("https://{api}"), ..old };
    let client = Client::new(access.clone()).unwrap();
    wait_for_readyz(&client).await;
    let restored = names(&client).await;
    let lost: Vec<_> = acknowledged.difference(&restored).collect();
    assert!(lost.is_empty(), "acknowledged before the save: {lost:?}");
    let restored = written_by_load(&restored);
    let stored = written_by_load(&stored);
    assert!(stored.starts_with(&restored), "the snapshot is not a consistent prefix");
    assert!(revision(&client).await > seen, "the revision went backwards");

    let by_token = ClientConfig { identity: None, token: Some(account_token), ..access };
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let review = post(&Client::new(by_token).unwrap(), SELF_SUBJECT_REVIEWS, &review).await;
    assert_eq!(review.unwrap()["status"]["userInfo"]["username"], SERVICE_ACCOUNT);

    let join = ["--join", &api, "--token", &join_token];
    let _joined = serve(&cluster, "joined", [&free_address(), &free_address()], &join);
    let kubeconfig = dir.join("kubeconfig");
    let list = ["member", "list", "--json", "--kubeconfig", kubeconfig.to_str().unwrap()];
    eventually("a replica joins with a token of the old cluster", || async {
        let members: Value = serde_json::from_slice(&cluster.kontiki(&list).stdout).ok()?;
        let voters = members.as_array()?.iter().filter(|it| it["voter"] == true);
        (voters.count() == 2).then_some(())
    })
    .await;
}
