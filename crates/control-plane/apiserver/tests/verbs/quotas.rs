//! Tests of ResourceQuotas, which are charged in the write's own transaction and so hold under
//! concurrency.

use kontiki_apiserver::testing::{self, MemoryStore, admin, collection, create, object, pod};
use kontiki_apiserver::{ApiServer, Body, Operation, Outcome, WriteOptions};
use kontiki_base::resources::{PODS, ResourceId};
use kontiki_base::status::{Reason, Status};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_registry::testing::component;
use kontiki_registry::{Actor, Component, Ownership};
use kontiki_scheme::kind::Subresource;
use serde_json::{Value, json};

use super::{create_error, fetch, merge, post, put};

const QUOTAS: &str = "resourcequotas";

/// Creates a quota with the status that its controller would give it.
pub(crate) async fn quota(server: &ApiServer, hard: Value) {
    let spec = json!({"metadata": {"name": "q"}, "spec": {"hard": hard}});
    let mut quota = create(server, QUOTAS, "default", spec).await;
    let names = hard.as_object().unwrap().keys();
    let used: serde_json::Map<String, Value> =
        names.map(|name| (name.clone(), json!("0"))).collect();
    quota["status"] = json!({"hard": hard, "used": used});
    let status = object(QUOTAS, "default", "q").with(Subresource::Status);
    put(server, &status, quota).await.unwrap();
}

async fn used(server: &ApiServer) -> Value {
    let quota = fetch(server, QUOTAS, "default", "q").await;
    quota["status"]["used"].clone()
}

fn is_exceeded(status: &Status) -> bool {
    status.reason == Reason::Forbidden && status.message.contains("is forbidden: exceeded quota: q")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_creates_on_two_replicas_never_exceed_quota() {
    let memory = MemoryStore::default();
    let server = testing::server_over(memory.clone()).await;
    quota(&server, json!({"pods": "10", "count/pods": "50"})).await;
    let other = ApiServer::new(memory, server.options().clone());
    let creates = (0..100).map(|number| {
        let server = if number % 2 == 0 { server.clone() } else { other.clone() };
        spawn(TaskKind::Request, async move {
            let pods = collection("pods", "default");
            post(&server, &pods, pod(&format!("p{number}"))).await.map(drop)
        })
    });
    let mut n_created = 0;
    for create in creates.collect::<Vec<_>>() {
        match create.await.unwrap() {
            Ok(()) => n_created += 1,
            Err(status) => assert!(is_exceeded(&status), "{status}"),
        }
    }
    assert_eq!(n_created, 10);
    assert_eq!(server.store().snapshot().count(PODS), 10);
    assert_eq!(used(&server).await, json!({"pods": "10", "count/pods": "10"}));
}

#[tokio::test]
async fn quota_errors_match_upstream() {
    let server = testing::server().await;
    quota(&server, json!({"configmaps": "0", "requests.cpu": "1"})).await;
    let maps = collection("configmaps", "default");
    let map = json!({"metadata": {"generateName": "m-"}});
    let status = post(&server, &maps, map).await.unwrap_err();
    let (head, tail) = status.message.split_once(" is forbidden: ").unwrap();
    assert!(head.starts_with("configmaps \"m-"), "{head}");
    assert_eq!(
        tail,
        "exceeded quota: q, requested: configmaps=1, used: configmaps=0, limited: configmaps=0"
    );
    let status = create_error(&server, "pods", "default", pod("p")).await;
    assert_eq!(
        status.message,
        "pods \"p\" is forbidden: failed quota: q: must specify requests.cpu for: app"
    );
}

#[tokio::test]
async fn create_rechecks_quota_after_conflict() {
    let memory = MemoryStore::default();
    let server = testing::server_over(memory.clone()).await;
    quota(&server, json!({"pods": "1"})).await;
    let snapshot = server.store().snapshot();
    let stored = snapshot.find(&ResourceId::new(QUOTAS), "default", "q").unwrap();
    let mut taken = stored.value();
    taken["metadata"].as_object_mut().unwrap().remove("resourceVersion");
    taken["status"]["used"]["pods"] = json!("1");
    let update = kontiki_registry::testing::update_op(
        &kontiki_kinds::core::resource_quota::KIND,
        stored.revision,
        taken,
    );
    memory.overtake_next(kontiki_state::Proposal::batch(vec![update]));
    let status = create_error(&server, "pods", "default", pod("p")).await;
    assert!(is_exceeded(&status), "{status}");
    assert_eq!(server.store().snapshot().count(PODS), 0);
}

#[tokio::test]
async fn updates_are_charged_and_dry_runs_only_checked() {
    let server = testing::server().await;
    quota(&server, json!({"services": "2", "services.nodeports": "1"})).await;
    let services = collection("services", "default");
    let service_of_type = |name: &str, kind: &str| json!({"metadata": {"name": name}, "spec": {"type": kind, "ports": [{"port": 80}]}});
    let created = post(&server, &services, service_of_type("a", "ClusterIP")).await.unwrap();
    let mut service = created.object.value();
    service["spec"]["type"] = json!("NodePort");
    put(&server, &object("services", "default", "a"), service).await.unwrap();
    let expected = json!({"services": "1", "services.nodeports": "1"});
    assert_eq!(used(&server).await, expected);
    let dry = WriteOptions { dry_run: true, ..WriteOptions::default() };
    let attempt = |kind: &str| Body::from(service_of_type("b", kind));
    server.create(&admin(), &services, attempt("ClusterIP"), &dry).await.unwrap();
    assert_eq!(used(&server).await, expected);
    let error = server.create(&admin(), &services, attempt("NodePort"), &dry).await;
    assert!(is_exceeded(&error.unwrap_err()));
}

#[tokio::test]
async fn batch_is_charged_atomically() {
    let server = testing::server().await;
    quota(&server, json!({"pods": "2"})).await;
    let batch = |names: &[&str]| -> Vec<Operation> {
        let create = |name: &&str| Operation::Create {
            target: collection("pods", "default"),
            body: Body::from(pod(name)),
            options: WriteOptions::default(),
        };
        names.iter().map(create).collect()
    };
    let outcomes = server.transact(&admin(), batch(&["a", "b", "c"])).await.unwrap();
    assert!(matches!(&outcomes[2], Outcome::Failed(status) if is_exceeded(status)), "{outcomes:?}");
    assert_eq!(used(&server).await, json!({"pods": "0"}));
    let outcomes = server.transact(&admin(), batch(&["a", "b"])).await.unwrap();
    assert!(matches!(outcomes[..], [Outcome::Done(_), Outcome::Done(_)]), "{outcomes:?}");
    assert_eq!(used(&server).await, json!({"pods": "2"}));
}

#[tokio::test]
async fn writes_of_one_plan_are_charged_together() {
    let server = testing::server().await;
    quota(&server, json!({"pods": "2"})).await;
    let actor = Actor::Controller { name: "replicaset-controller", field_manager: "test" };
    let registry = component(&server.store().snapshot(), 0, 0, actor.clone()).registry;
    let mut controller = Component::new(registry, actor, std::sync::Arc::new(server));
    let mut admitted = Vec::new();
    // An invalid pod must not be charged.
    for name in ["a", "Invalid", "b", "c"] {
        let mut object = pod(name);
        object["metadata"]["namespace"] = "default".into();
        let created =
            controller.create(&kontiki_kinds::core::pod::KIND, object, Ownership::AllFields).await;
        admitted.push(created.is_ok());
    }
    let ops = controller.charges;
    assert_eq!((admitted, ops.len()), (vec![true, false, true, false], 1));
    let kontiki_state::Op::Update { bytes, .. } = &ops[0] else { panic!("{ops:?}") };
    let quota: Value = serde_json::from_slice(bytes).unwrap();
    assert_eq!(quota["status"]["used"], json!({"pods": "2"}));
}

#[tokio::test]
async fn pod_that_enters_a_scope_is_charged() {
    let server = testing::server().await;
    let spec = json!({"hard": {"pods": "1"}, "scopes": ["Terminating"]});
    let quota = json!({"metadata": {"name": "q"}, "spec": spec});
    let mut quota = create(&server, QUOTAS, "default", quota).await;
    quota["status"] = json!({"hard": {"pods": "1"}, "used": {"pods": "0"}});
    put(&server, &object(QUOTAS, "default", "q").with(Subresource::Status), quota).await.unwrap();
    create(&server, "pods", "default", pod("a")).await;
    let mut second = create(&server, "pods", "default", pod("b")).await;
    for seconds in [60, 30] {
        let deadline = json!({"spec": {"activeDeadlineSeconds": seconds}});
        merge(&server, &object("pods", "default", "a"), deadline).await;
        assert_eq!(used(&server).await, json!({"pods": "1"}));
    }
    second["spec"]["activeDeadlineSeconds"] = json!(60);
    let status = put(&server, &object("pods", "default", "b"), second).await.unwrap_err();
    assert!(is_exceeded(&status), "{status}");
}
