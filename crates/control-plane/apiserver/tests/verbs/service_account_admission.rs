//! Tests of ServiceAccount admission: the pod's account, token mounts and mountable secrets.

use std::time::Duration;

use kontiki_apiserver::testing::{self, collection, create, object, pod};
use kontiki_base::status::Reason;
use kontiki_scheme::kind::Subresource;
use serde_json::{Value, json};

use super::{assert_status, create_empty, fetch, post};

const PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

fn token_mounts(pod: &Value, list: &str) -> Vec<usize> {
    let containers = pod["spec"][list].as_array().unwrap().iter();
    let count = |container: &Value| {
        let mounts = container["volumeMounts"].as_array();
        let mounts = mounts.into_iter().flatten();
        mounts
            .filter(|mount| mount["name"].as_str().unwrap().starts_with("kube-api-access-"))
            .count()
    };
    containers.map(count).collect()
}

#[tokio::test]
async fn token_is_mounted_in_every_container() {
    let server = testing::server().await;
    let account = json!({"metadata": {"name": "robot"}, "imagePullSecrets": [{"name": "pull"}]});
    create(&server, "serviceaccounts", "default", account).await;
    let mut web = pod("web");
    web["spec"]["serviceAccountName"] = json!("robot");
    web["spec"]["initContainers"] = json!([{"name": "first", "image": "i"}]);
    let own =
        json!({"name": "own", "image": "i", "volumeMounts": [{"name": "v", "mountPath": PATH}]});
    web["spec"]["containers"].as_array_mut().unwrap().push(own);
    web["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
    let web = create(&server, "pods", "default", web).await;

    assert_eq!(web["spec"]["serviceAccount"], "robot");
    assert_eq!(web["spec"]["imagePullSecrets"], json!([{"name": "pull"}]));
    assert_eq!(token_mounts(&web, "initContainers"), [1]);
    assert_eq!(token_mounts(&web, "containers"), [1, 0]);
    let volume = &web["spec"]["volumes"][1];
    let mount = &web["spec"]["containers"][0]["volumeMounts"][0];
    assert_eq!(mount, &json!({"name": volume["name"], "readOnly": true, "mountPath": PATH}));
    let sources = json!([
        {"serviceAccountToken": {"expirationSeconds": 3607, "path": "token"}},
        {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [
            {"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}}]}},
    ]);
    assert_eq!(volume["projected"], json!({"defaultMode": 420, "sources": sources}));

    let plain = create(&server, "pods", "default", pod("plain")).await;
    assert_eq!(plain["spec"]["serviceAccountName"], "default");
    assert!(plain["spec"].get("imagePullSecrets").is_none());
    assert!(plain["spec"].get("initContainers").is_none());
}

#[tokio::test]
async fn automount_setting_of_pod_overrides_account() {
    let server = testing::server().await;
    let account = json!({"metadata": {"name": "robot"}, "automountServiceAccountToken": false});
    create(&server, "serviceaccounts", "default", account).await;
    for (name, account, own, mounts) in [
        ("a", "robot", Value::Null, 0),
        ("b", "robot", json!(true), 1),
        ("c", "default", json!(false), 0),
        ("d", "default", Value::Null, 1),
    ] {
        let mut created = pod(name);
        created["spec"]["serviceAccountName"] = json!(account);
        created["spec"]["automountServiceAccountToken"] = own;
        let created = create(&server, "pods", "default", created).await;
        assert_eq!(token_mounts(&created, "containers"), [mounts], "{name}");
    }
}

#[tokio::test]
async fn missing_service_account_rejects_pod() {
    let server = testing::server().await;
    let mut unresolvable = pod("lost");
    unresolvable["spec"]["serviceAccountName"] = json!("ghost");
    let pods = collection("pods", "default");
    let status = post(&server, &pods, unresolvable.clone()).await.unwrap_err();
    let message = "pods \"lost\" is forbidden: error looking up service account default/ghost: serviceaccount \"ghost\" not \
             found";
    assert_status(&status, Reason::Forbidden, message);
    unresolvable["metadata"] = json!({"generateName": "lost-"});
    let status = post(&server, &pods, unresolvable).await.unwrap_err();
    assert!(status.message.starts_with("pods \"lost-\" is forbidden: "));
}

#[tokio::test(start_paused = true)]
async fn pod_waits_for_default_service_account() {
    let server = testing::server().await;
    create_empty(&server, "namespaces", "", "team").await;
    let making = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let account = json!({"metadata": {"name": "default"}});
        create(&server, "serviceaccounts", "team", account).await;
    };
    let pods = collection("pods", "team");
    let (created, ()) = tokio::join!(post(&server, &pods, pod("web")), making);
    created.unwrap();
    let created = fetch(&server, "pods", "team", "web").await;
    assert_eq!(created["spec"]["serviceAccountName"], "default");
}

#[tokio::test]
async fn mirror_pods_cannot_reference_api_objects() {
    let server = testing::server().await;
    let pods = collection("pods", "default");
    let annotations = json!({"kubernetes.io/config.mirror": "x"});
    let mirror = |spec: Value| {
        let mut mirror = pod("m");
        mirror["metadata"]["annotations"] = annotations.clone();
        let fields = spec.as_object().unwrap().clone();
        mirror["spec"].as_object_mut().unwrap().extend(fields);
        mirror
    };
    let token = json!({"serviceAccountToken": {"path": "token"}});
    for (spec, message) in [
        (
            json!({"serviceAccountName": "default"}),
            "a mirror pod may not reference service accounts",
        ),
        (
            json!({"volumes": [{"name": "v", "secret": {"secretName": "s"}}]}),
            "a mirror pod may not reference secrets",
        ),
        (
            json!({"volumes": [{"name": "v", "projected": {"sources": [token]}}]}),
            "a mirror pod may not use ServiceAccountToken volume projections",
        ),
    ] {
        let status = post(&server, &pods, mirror(spec)).await.unwrap_err();
        assert_eq!(status.message, format!("pods \"m\" is forbidden: {message}"));
    }
    post(&server, &pods, mirror(json!({"nodeName": "n1"}))).await.unwrap();
    let created = fetch(&server, "pods", "default", "m").await;
    assert!(created["spec"].get("serviceAccountName").is_none());
    assert_eq!(token_mounts(&created, "containers"), [0]);
}

#[tokio::test]
async fn mountable_secrets_are_enforced() {
    let server = testing::server().await;
    let account = json!({
        "metadata": {
            "name": "robot",
            "annotations": {"kubernetes.io/enforce-mountable-secrets": "true"},
        },
        "secrets": [{"name": "mine"}],
    });
    create(&server, "serviceaccounts", "default", account).await;
    for (secret, allowed) in [("mine", true), ("other", false)] {
        let mut created = pod(secret);
        created["spec"]["serviceAccountName"] = json!("robot");
        created["spec"]["volumes"] = json!([{"name": "v", "secret": {"secretName": secret}}]);
        let created = post(&server, &collection("pods", "default"), created).await;
        assert_eq!(created.is_ok(), allowed, "{secret}");
    }
    let target = object("serviceaccounts", "default", "robot").with(Subresource::Token);
    post(&server, &target, json!({})).await.unwrap();
}
