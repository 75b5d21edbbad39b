//! Which writes the history records, and who may read it.

use kontiki_apiserver::Operation;
use kontiki_apiserver::history::HistoryOptions;
use kontiki_apiserver::testing::{MemoryStore, deployment, jane, server, server_over};
use kontiki_replication::{Lane, ReplicatedStore as _};
use kontiki_scheme::kind::Subresource;
use kontiki_state::format;

use super::*;

async fn server_with_history() -> (ApiServer, MemoryStore) {
    let memory = MemoryStore::default();
    let server = server_over(memory.clone()).await;
    let agreement = format::agreement(&server.store().snapshot(), format::HISTORY);
    memory.propose(agreement, Lane::System).await.unwrap();
    (server, memory)
}

/// The changes that a user sees, newest first.
async fn recent(server: &ApiServer, user: &Context) -> Vec<String> {
    let options = HistoryOptions::default();
    let list = server.recent_changes(user, None, &options).await.unwrap();
    let line =
        |it: &Value| ["user", "change", "name"].map(|field| it[field].as_str().unwrap()).join(" ");
    list["items"].as_array().unwrap().iter().map(line).collect()
}

async fn secrets(server: &ApiServer, user: &Context, token: Option<&str>) -> Result<Value, Status> {
    let options = HistoryOptions { revision: None, limit: 1 };
    let target = collection("secrets", "shop");
    let page = server.history(user, &target, None, token, &options).await?;
    Ok(serde_json::from_slice(&page).unwrap())
}

async fn create_and_delete(server: &ApiServer, resource: &str, namespace: &str, name: &str) {
    create_empty(server, resource, namespace, name).await;
    let target = object(resource, namespace, name);
    delete_as(server, &admin(), &target).await.unwrap();
}

/// Grants jane a rule in a namespace, or everywhere.
async fn grant(server: &ApiServer, namespace: &str, name: &str, rule: Value) {
    let kind = if namespace.is_empty() { "ClusterRole" } else { "Role" };
    let group = "rbac.authorization.k8s.io";
    let metadata = json!({"name": name});
    let resource = |suffix: &str| format!("{}{suffix}.{group}", kind.to_lowercase());
    let role = json!({"metadata": metadata, "rules": [rule]});
    create(server, &resource("s"), namespace, role).await;
    let binding = json!({"metadata": metadata, "roleRef": {"apiGroup": group, "kind": kind, "name": name},
        "subjects": [{"apiGroup": group, "kind": "User", "name": "jane"}]});
    create(server, &resource("bindings"), namespace, binding).await;
}

#[tokio::test]
async fn nothing_is_recorded_before_the_format_is_agreed() {
    let server = server().await;
    create_and_delete(&server, "secrets", "default", "db").await;
    let snapshot = server.store().snapshot();
    assert!(snapshot.stored().all(|object| object.creator.is_none()));
}

#[tokio::test]
async fn statuses_leases_and_components_are_not_recorded() {
    let (server, _) = server_with_history().await;
    let mut web = create(&server, "deployments.apps", "default", deployment("web", 1)).await;
    web["status"]["replicas"] = json!(1);
    let target = object("deployments.apps", "default", "web");
    let status = target.clone().with(Subresource::Status);
    let options = WriteOptions::default();
    server.update(&admin(), &status, web.into(), &options).await.unwrap();
    create_and_delete(&server, "leases.coordination.k8s.io", "default", "lock").await;
    let mut scheduler = admin();
    scheduler.user.name = "system:kube-scheduler".into();
    let settings = collection("configmaps", "default");
    let body = json!({"metadata": {"name": "own"}});
    create_as(&server, &scheduler, &settings, body).await.unwrap();

    let batch = vec![
        Operation::Create {
            target: settings,
            body: json!({"metadata": {"name": "batched"}}).into(),
            options,
        },
        Operation::Delete { target, options: DeleteOptions::default() },
    ];
    server.transact(&admin(), batch).await.unwrap();
    let expected = ["deleted web", "created batched", "created web"];
    let expected = expected.map(|it| format!("kubernetes-admin {it}"));
    assert_eq!(recent(&server, &admin()).await, expected);
}

#[tokio::test]
async fn history_needs_the_rights_to_list_and_watch() {
    let (server, memory) = server_with_history().await;
    let rule = |verb: &str| json!({"apiGroups": [""], "resources": ["secrets"], "verbs": [verb]});
    grant(&server, "", "discover", json!({"nonResourceURLs": ["/api"], "verbs": ["get"]})).await;
    create_empty(&server, "namespaces", "", "shop").await;
    create_and_delete(&server, "secrets", "shop", "former").await;
    let removal = kontiki_state::Op::Delete {
        key: kontiki_state::Key::new(kontiki_base::resources::NAMESPACES, "", "shop"),
        pre: kontiki_state::Precondition::NONE,
    };
    let removal = kontiki_state::Proposal::batch(vec![removal]);
    memory.propose(removal, Lane::System).await.unwrap();
    create_empty(&server, "namespaces", "", "shop").await;
    create_and_delete(&server, "secrets", "shop", "own").await;
    create_and_delete(&server, "secrets", "default", "foreign").await;

    for verb in ["list", "watch"] {
        let refused = secrets(&server, &jane(), None).await.unwrap_err();
        assert_contains(&refused, &format!("cannot {verb}"));
        assert!(recent(&server, &jane()).await.is_empty());
        grant(&server, "shop", verb, rule(verb)).await;
    }
    let expected = ["kubernetes-admin deleted own", "kubernetes-admin created own"];
    assert_eq!(recent(&server, &jane()).await, expected);
    let page = secrets(&server, &jane(), None).await.unwrap();
    assert_eq!(page["items"][0]["change"]["time"], "2026-01-01T00:00:00Z");
    assert_eq!(page["metadata"]["remaining"], 0);

    let page = secrets(&server, &admin(), None).await.unwrap();
    let token = page["metadata"]["continue"].as_str();
    let page = secrets(&server, &admin(), token).await.unwrap();
    assert_eq!(page["items"][0]["before"]["object"]["metadata"]["name"], "former");
}
