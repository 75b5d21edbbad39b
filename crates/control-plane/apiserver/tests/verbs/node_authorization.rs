//! Tests of the node authorizer and `NodeRestriction`: what a kubelet's certificate may and may not
//! do.

use kontiki_apiserver::testing::{self, admin, collection, create, jane, object, pod};
use kontiki_apiserver::{ApiServer, Body, Context, ListOptions, PatchType, Target, WriteOptions};
use kontiki_base::status::{Reason, Status};
use kontiki_scheme::kind::Subresource;
use serde_json::{Value, json};

use super::{create_as, create_empty, delete_as, fetch, get_as};

fn node(name: &str) -> Context {
    let mut context = jane();
    context.user.name = format!("system:node:{name}");
    context.user.groups.push("system:nodes".into());
    context
}

/// A server with two nodes. Each has a pod that refers to its own secret and ServiceAccount.
async fn setup() -> ApiServer {
    let server = testing::server().await;
    for namespace in ["kube-node-lease", "kube-system"] {
        create_empty(&server, "namespaces", "", namespace).await;
    }
    for n in ["1", "2"] {
        create_empty(&server, "nodes", "", &format!("n{n}")).await;
        let secret = json!({"metadata": {"name": format!("s{n}")}});
        create(&server, "secrets", "default", secret).await;
        let mut pod = pod(&format!("p{n}"));
        pod["spec"]["nodeName"] = format!("n{n}").into();
        pod["spec"]["serviceAccountName"] = format!("a{n}").into();
        pod["spec"]["containers"][0]["envFrom"] = json!([{"secretRef": {"name": format!("s{n}")}}]);
        let account = json!({"metadata": {"name": format!("a{n}")}});
        create(&server, "serviceaccounts", "default", account).await;
        create(&server, "pods", "default", pod).await;
    }
    server
}

fn reason<T>(outcome: Result<T, Status>) -> Option<Reason> {
    outcome.err().map(|status| status.reason)
}

async fn patch(server: &ApiServer, target: &Target, value: Value) -> Result<(), Status> {
    let options = WriteOptions::default();
    let n1 = node("n1");
    let body = Body::from(value);
    let patched = server.patch(&n1, target, PatchType::Merge, body, &options).await;
    patched.map(|_| ())
}

#[tokio::test]
async fn node_reads_only_objects_referenced_by_its_pods() {
    let server = setup().await;
    let n1 = node("n1");
    let forbidden = Some(Reason::Forbidden);
    for (resource, namespace, name, expected) in [
        ("secrets", "default", "s1", None),
        ("secrets", "default", "s2", forbidden),
        ("secrets", "default", "nope", forbidden),
        ("configmaps", "default", "c", forbidden),
        ("pods", "default", "p1", None),
        ("pods", "default", "p2", forbidden),
        ("nodes", "", "n1", None),
        ("nodes", "", "n2", forbidden),
        ("serviceaccounts", "default", "a1", None),
        ("serviceaccounts", "default", "a2", forbidden),
        ("services", "default", "x", Some(Reason::NotFound)),
        ("deployments.apps", "default", "x", forbidden),
    ] {
        let target = object(resource, namespace, name);
        let read = get_as(&server, &n1, &target).await;
        assert_eq!(reason(read), expected, "{resource} {name}");
    }
    for (resource, fields, expected) in [
        ("secrets", "", forbidden),
        ("secrets", "metadata.name=s1", None),
        ("secrets", "metadata.name=s2", forbidden),
        ("pods", "", forbidden),
        ("pods", "spec.nodeName=n1", None),
        ("pods", "spec.nodeName=n2", forbidden),
    ] {
        let options = ListOptions { field_selector: Some(fields.into()), ..ListOptions::default() };
        let listed = server.list(&n1, &collection(resource, "default"), &options).await;
        assert_eq!(reason(listed), expected, "{resource} {fields}");
    }
    let error = get_as(&server, &n1, &object("secrets", "default", "s2")).await;
    assert_eq!(
        error.unwrap_err().message,
        "secrets \"s2\" is forbidden: User \"system:node:n1\" cannot get resource \"secrets\" in API group \"\" in \
         the namespace \"default\": no relationship found between node 'n1' and this object"
    );
}

#[tokio::test]
async fn node_updates_are_restricted() {
    let server = setup().await;
    let own = object("nodes", "", "n1");
    for (change, message) in [
        (
            json!({"metadata": {"labels": {"node-role.kubernetes.io/control-plane": ""}}}),
            "is not allowed to modify labels: node-role.kubernetes.io/control-plane",
        ),
        (
            json!({"spec": {"taints": [{"key": "k", "effect": "NoSchedule"}]}}),
            "node \"n1\" is not allowed to modify taints",
        ),
        (
            json!({"metadata": {"ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u"}]}}),
            "node \"n1\" is not allowed to modify ownerReferences",
        ),
    ] {
        let error = patch(&server, &own, change).await.unwrap_err();
        assert_eq!(error.message, format!("nodes \"n1\" is forbidden: {message}"));
    }
    let label = json!({"metadata": {"labels": {"kubernetes.io/hostname": "n1", "mine": "x"}}});
    patch(&server, &own, label.clone()).await.unwrap();
    let status = own.with(Subresource::Status);
    let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    patch(&server, &status, ready.clone()).await.unwrap();
    let other = object("nodes", "", "n2");
    let error = patch(&server, &other, label).await.unwrap_err();
    assert!(error.message.ends_with("node \"n1\" is not allowed to modify node \"n2\""));
    let error = patch(&server, &other.with(Subresource::Status), ready).await;
    assert_eq!(reason(error), Some(Reason::Forbidden));
    let removed = delete_as(&server, &node("n1"), &object("nodes", "", "n1")).await;
    assert_eq!(reason(removed), Some(Reason::Forbidden));
}

#[tokio::test]
async fn node_writes_only_its_own_pods_and_lease() {
    let server = setup().await;
    let status = json!({"status": {"phase": "Running"}});
    let status_of = |name: &str| object("pods", "default", name).with(Subresource::Status);
    patch(&server, &status_of("p1"), status.clone()).await.unwrap();
    assert_eq!(reason(patch(&server, &status_of("p2"), status).await), Some(Reason::Forbidden));
    let evict = async |name: &str| {
        let target = object("pods", "default", name).with(Subresource::Eviction);
        let body = Body::from(json!({"metadata": {"name": name}}));
        reason(create_as(&server, &node("n1"), &target, body).await)
    };
    assert_eq!(evict("p2").await, Some(Reason::Forbidden));
    assert_eq!(evict("p1").await, None);
    let delete = async |name: &str| {
        let target = object("pods", "default", name);
        reason(delete_as(&server, &node("n1"), &target).await)
    };
    assert_eq!(delete("p2").await, Some(Reason::Forbidden));
    let post = async |resource: &str, namespace: &str, value: Value| {
        let target = collection(resource, namespace);
        let body = Body::from(value);
        let created = create_as(&server, &node("n1"), &target, body).await;
        reason(created)
    };
    assert_eq!(post("pods", "default", pod("x")).await, Some(Reason::Forbidden));
    let uid = fetch(&server, "nodes", "", "n1").await["metadata"]["uid"].clone();
    let mut mirror = pod("mirror");
    mirror["spec"]["nodeName"] = "n1".into();
    mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
    mirror["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": uid, "controller": true}]);
    assert_eq!(post("pods", "default", mirror.clone()).await, None);
    mirror["metadata"]["name"] = "thief".into();
    let mut with_claim = mirror.clone();
    with_claim["spec"]["resourceClaims"] = json!([{"name": "gpu", "resourceClaimName": "other"}]);
    assert_eq!(post("pods", "default", with_claim).await, Some(Reason::Forbidden));
    mirror["spec"]["containers"][0]["envFrom"] = json!([{"secretRef": {"name": "s2"}}]);
    assert_eq!(post("pods", "default", mirror).await, Some(Reason::Forbidden));
    let leases = "leases.coordination.k8s.io";
    let lease = |name: &str| json!({"metadata": {"name": name}});
    assert_eq!(post(leases, "kube-node-lease", lease("n1")).await, None);
    assert_eq!(post(leases, "kube-node-lease", lease("n2")).await, Some(Reason::Forbidden));
    assert_eq!(post(leases, "default", lease("n1")).await, Some(Reason::Forbidden));
}

#[tokio::test]
async fn node_gets_tokens_only_for_its_own_pods() {
    let server = setup().await;
    let uid = |value: Value| value["metadata"]["uid"].as_str().unwrap().to_owned();
    let p1 = uid(fetch(&server, "pods", "default", "p1").await);
    let p2 = uid(fetch(&server, "pods", "default", "p2").await);
    let request_token = async |context: &Context, account: &str, bound: Value| {
        let target = object("serviceaccounts", "default", account).with(Subresource::Token);
        let body = Body::from(json!({"spec": {"boundObjectRef": bound}}));
        reason(create_as(&server, context, &target, body).await)
    };
    let pod = |name: &str, uid: &str| json!({"apiVersion": "v1", "kind": "Pod", "name": name, "uid": uid});
    let n1 = node("n1");
    let forbidden = Some(Reason::Forbidden);
    assert_eq!(request_token(&n1, "a1", pod("p1", &p1)).await, None);
    assert_eq!(request_token(&n1, "a1", Value::Null).await, forbidden);
    assert_eq!(request_token(&n1, "a1", pod("p1", "")).await, forbidden);
    assert_eq!(request_token(&n1, "a1", pod("p1", &p2)).await, forbidden);
    assert_eq!(request_token(&n1, "a2", pod("p2", &p2)).await, forbidden);
    assert_eq!(request_token(&admin(), "a2", pod("p1", &p1)).await, Some(Reason::BadRequest));
}

#[tokio::test]
async fn kubelet_finds_no_lease_until_it_has_created_one() {
    const LEASES: &str = "leases.coordination.k8s.io";
    let server = setup().await;
    let n1 = node("n1");
    let target = object(LEASES, "kube-node-lease", "n1");
    assert_eq!(reason(get_as(&server, &admin(), &target).await), None);
    assert_eq!(reason(get_as(&server, &n1, &target).await), Some(Reason::NotFound));
    let lease = json!({"metadata": {"name": "n1"}});
    create_as(&server, &n1, &collection(LEASES, "kube-node-lease"), lease).await.unwrap();
    assert_eq!(reason(get_as(&server, &n1, &target).await), None);
}

#[tokio::test]
async fn node_reads_only_its_own_resource_claims_and_slices() {
    let server = setup().await;
    let n1 = node("n1");
    let mut pod = pod("gpu");
    pod["spec"]["nodeName"] = "n1".into();
    pod["spec"]["resourceClaims"] = json!([{"name": "gpu", "resourceClaimName": "own"}]);
    create(&server, "pods", "default", pod).await;
    for (name, expected) in [("own", Reason::NotFound), ("other", Reason::Forbidden)] {
        let target = object("resourceclaims.resource.k8s.io", "default", name);
        assert_eq!(reason(get_as(&server, &n1, &target).await), Some(expected), "{name}");
    }
    let slices = collection("resourceslices.resource.k8s.io", "");
    let forbidden = Some(Reason::Forbidden);
    for (fields, expected) in
        [("spec.nodeName=n1", None), ("spec.nodeName=n2", forbidden), ("", forbidden)]
    {
        let mut context = n1.clone();
        let allowed = server.preauthorize(&mut context, "deletecollection", &slices, Some(fields));
        assert_eq!(reason(allowed.await), expected, "{fields}");
    }
}
