//! Tests of RBAC: grants, the prevention of privilege escalation, and access reviews.

use kontiki_apiserver::testing::{
    self, MemoryStore, admin, collection, create, creation, jane, object,
};
use kontiki_apiserver::{
    ApiServer, Body, Context, DeleteOptions, ListOptions, PatchType, WriteOptions,
};
use kontiki_base::status::{Reason, Status};
use kontiki_state::Proposal;
use serde_json::{Value, json};

use super::{assert_contains, create_as, get_as, list_as, remove};

const ROLES: &str = "roles.rbac.authorization.k8s.io";
const CLUSTER_ROLES: &str = "clusterroles.rbac.authorization.k8s.io";
const BINDINGS: &str = "rolebindings.rbac.authorization.k8s.io";
const CLUSTER_BINDINGS: &str = "clusterrolebindings.rbac.authorization.k8s.io";

fn role(name: &str, rules: Value) -> Value {
    json!({"metadata": {"name": name}, "rules": rules})
}

fn binding(name: &str, kind: &str, role: &str) -> Value {
    json!({"metadata": {"name": name}, "roleRef": {"kind": kind, "name": role},
        "subjects": [{"kind": "User", "name": "jane"}]})
}

/// Grants jane rules in the namespace `default`.
async fn grant(server: &ApiServer, name: &str, rules: Value) {
    create(server, ROLES, "default", role(name, rules)).await;
    create(server, BINDINGS, "default", binding(name, "Role", name)).await;
}

async fn list(
    server: &ApiServer,
    resource: &str,
    namespace: &str,
    fields: &str,
) -> Result<(), Reason> {
    let options = ListOptions { field_selector: Some(fields.to_owned()), ..ListOptions::default() };
    let listed = server.list(&jane(), &collection(resource, namespace), &options).await;
    listed.map(|_| ()).map_err(|status| status.reason)
}

#[tokio::test]
async fn lagging_replica_catches_up_before_denying() {
    let memory = MemoryStore::default();
    let server = testing::server_over(memory.clone()).await;
    let rules = json!([{"verbs": ["list"], "apiGroups": [""], "resources": ["pods"]}]);
    let mut bound = binding("pods", "Role", "pods");
    bound["metadata"]["uid"] = json!("u2");
    bound["roleRef"]["apiGroup"] = json!("rbac.authorization.k8s.io");
    bound["subjects"][0]["apiGroup"] = json!("rbac.authorization.k8s.io");
    let mut granted = role("pods", rules);
    granted["metadata"]["uid"] = json!("u1");
    let ops = vec![creation(ROLES, "default", granted), creation(BINDINGS, "default", bound)];
    memory.lag_behind(Proposal::batch(ops));
    let listed = list(&server, "pods", "default", "").await;
    assert_eq!(listed, Ok(()));
    assert_eq!(list(&server, "secrets", "default", "").await, Err(Reason::Forbidden));
}

#[tokio::test]
async fn bindings_apply_immediately_until_role_is_deleted() {
    let server = testing::server().await;
    assert_eq!(list(&server, "pods", "default", "").await, Err(Reason::Forbidden));
    let rules = json!([{"verbs": ["list"], "apiGroups": [""], "resources": ["pods"]},
        {"verbs": ["get", "list"], "apiGroups": [""], "resources": ["secrets"], "resourceNames": ["a"]}]);
    grant(&server, "reader", rules).await;
    assert_eq!(list(&server, "pods", "default", "").await, Ok(()));
    assert_eq!(list(&server, "pods", "", "").await, Err(Reason::Forbidden));
    assert_eq!(list(&server, "pods", "other", "").await, Err(Reason::Forbidden));
    assert_eq!(list(&server, "secrets", "default", "").await, Err(Reason::Forbidden));
    assert_eq!(list(&server, "secrets", "default", "metadata.name=a").await, Ok(()));
    assert_eq!(
        list(&server, "secrets", "default", "metadata.name=b").await,
        Err(Reason::Forbidden)
    );
    let secret = object("secrets", "default", "a");
    let found = get_as(&server, &jane(), &secret).await;
    assert_eq!(found.unwrap_err().reason, Reason::NotFound);

    remove(&server, ROLES, "default", "reader").await;
    let error = list_as(&server, &jane(), &collection("pods", "default")).await;
    assert_eq!(
        error.unwrap_err().message,
        "pods is forbidden: User \"jane\" cannot list resource \"pods\" in API group \"\" in the namespace \
         \"default\": RBAC: role.rbac.authorization.k8s.io \"reader\" not found"
    );
}

#[tokio::test]
async fn delete_collection_ignores_resource_name_grants() {
    let server = testing::server().await;
    let secrets = collection("secrets", "default");
    let options = DeleteOptions::default();
    let select = ListOptions {
        field_selector: Some("metadata.name=a".to_owned()),
        ..ListOptions::default()
    };
    let delete = async || {
        let deleted = server.delete_collection(&jane(), &secrets, &options, &select).await;
        deleted.map(|_| ()).map_err(|status| status.reason)
    };
    let rule = json!({"verbs": ["deletecollection"], "apiGroups": [""], "resources": ["secrets"]});
    let mut of_one = rule.clone();
    of_one["resourceNames"] = json!(["a"]);
    grant(&server, "one", json!([of_one])).await;
    assert_eq!(delete().await, Err(Reason::Forbidden));
    grant(&server, "all", json!([rule])).await;
    assert_eq!(delete().await, Ok(()));
}

#[tokio::test]
async fn binds_groups_service_accounts_and_cluster_roles() {
    let server = testing::server().await;
    let rules = json!([{"verbs": ["list"], "apiGroups": ["*"], "resources": ["*"]}]);
    create(&server, CLUSTER_ROLES, "", role("lister", rules)).await;
    let mut local = binding("local", "ClusterRole", "lister");
    local["subjects"] = json!([{"kind": "ServiceAccount", "name": "web"}]);
    create(&server, BINDINGS, "default", local).await;
    let mut everywhere = binding("everywhere", "ClusterRole", "lister");
    everywhere["subjects"] = json!([{"kind": "Group", "name": "ops"}]);
    create(&server, CLUSTER_BINDINGS, "", everywhere).await;
    let may = async |name: &str, group: &str, namespace: &str| {
        let mut context = jane();
        context.user.name = name.to_owned();
        context.user.groups.push(group.to_owned());
        let pods = collection("pods", namespace);
        let options = ListOptions::default();
        server.list(&context, &pods, &options).await.is_ok()
    };
    assert!(may("jane", "ops", "").await && may("jane", "ops", "default").await);
    assert!(!may("jane", "dev", "default").await);
    assert!(may("system:serviceaccount:default:web", "", "default").await);
    assert!(!may("system:serviceaccount:default:web", "", "").await);
    assert!(!may("system:serviceaccount:other:web", "", "default").await);
}

#[tokio::test]
async fn role_can_grant_reading_its_own_namespace() {
    let server = testing::server().await;
    let rules = json!([{"verbs": ["get"], "apiGroups": [""], "resources": ["namespaces"]}]);
    grant(&server, "reader", rules).await;
    let read = async |name: &str| {
        let target = object("namespaces", "", name);
        get_as(&server, &jane(), &target).await
    };
    assert!(read("default").await.is_ok());
    assert_eq!(
        read("other").await.unwrap_err().message,
        "namespaces \"other\" is forbidden: User \"jane\" cannot get resource \"namespaces\" in API group \"\" in \
         the namespace \"other\""
    );
}

#[tokio::test]
async fn rbac_rejects_privilege_escalation() {
    let server = testing::server().await;
    let write = json!([{"verbs": ["create", "update", "patch"], "apiGroups": ["rbac.authorization.k8s.io"],
        "resources": ["roles", "rolebindings"]}, {"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]);
    grant(&server, "writer", write).await;
    let own = json!([{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]);
    let more =
        json!([{"verbs": ["get", "list"], "apiGroups": [""], "resources": ["pods", "secrets"]}]);
    let roles = collection(ROLES, "default");
    create_as(&server, &jane(), &roles, role("own", own)).await.unwrap();
    let error = create_as(&server, &jane(), &roles, role("more", more.clone())).await.unwrap_err();
    assert_eq!(error.reason, Reason::Forbidden);
    assert_eq!(
        error.message,
        "roles.rbac.authorization.k8s.io \"more\" is forbidden: user \"jane\" (groups=[\"system:authenticated\"]) \
         is attempting to grant RBAC permissions not currently held:\n\
         {APIGroups:[\"\"], Resources:[\"pods\"], Verbs:[\"list\"]}\n\
         {APIGroups:[\"\"], Resources:[\"secrets\"], Verbs:[\"get\" \"list\"]}"
    );
    let patch = Body::from(json!({"rules": more}));
    let target = object(ROLES, "default", "own");
    let patched =
        server.patch(&jane(), &target, PatchType::Merge, patch, &WriteOptions::default()).await;
    assert_eq!(patched.unwrap_err().reason, Reason::Forbidden);
    let labelled = Body::from(json!({"metadata": {"finalizers": ["example.com/x"]}}));
    let options = WriteOptions::default();
    server.patch(&jane(), &target, PatchType::Merge, labelled, &options).await.unwrap();

    create(&server, ROLES, "default", role("strong", more)).await;
    let bindings = collection(BINDINGS, "default");
    let bind = async |name: &str, role: &str| {
        let created = create_as(&server, &jane(), &bindings, binding(name, "Role", role)).await;
        created.map(|_| ()).map_err(|status| status.reason)
    };
    assert_eq!(bind("a", "own").await, Ok(()));
    assert_eq!(bind("b", "strong").await, Err(Reason::Forbidden));
    assert_eq!(bind("c", "nope").await, Err(Reason::NotFound));
    let may = json!([{"verbs": ["bind", "escalate"], "apiGroups": ["rbac.authorization.k8s.io"],
        "resources": ["roles"], "resourceNames": ["strong"]}]);
    grant(&server, "binder", may).await;
    assert_eq!(bind("b", "strong").await, Ok(()));
}

#[tokio::test]
async fn aggregation_rule_requires_cluster_admin() {
    let server = testing::server().await;
    let rules = json!([{"verbs": ["create"], "apiGroups": ["rbac.authorization.k8s.io"],
        "resources": ["clusterroles"]}]);
    create(&server, CLUSTER_ROLES, "", role("maker", rules)).await;
    create(&server, CLUSTER_BINDINGS, "", binding("maker", "ClusterRole", "maker")).await;
    let mut aggregating = role("all", json!([]));
    aggregating["aggregationRule"] = json!({"clusterRoleSelectors": [{"matchLabels": {"a": "b"}}]});
    let roles = collection(CLUSTER_ROLES, "");
    let error = create_as(&server, &jane(), &roles, aggregating.clone()).await.unwrap_err();
    assert!(
        error.message.ends_with("must have cluster-admin privileges to use the aggregationRule")
    );
    create_as(&server, &admin(), &roles, aggregating).await.unwrap();
}

async fn review(
    server: &ApiServer,
    context: &Context,
    resource: &str,
    namespace: &str,
    spec: Value,
) -> Result<Value, Status> {
    let value = json!({"spec": spec});
    let written = create_as(server, context, &collection(resource, namespace), value).await?;
    Ok(written.object.value()["status"].clone())
}

#[tokio::test]
async fn access_reviews_match_authorizer() {
    let server = testing::server().await;
    let rules = json!([{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]);
    grant(&server, "reader", rules).await;
    let access = "subjectaccessreviews.authorization.k8s.io";
    let spec_for = |verb: &str| json!({"user": "jane", "resourceAttributes": {"namespace": "default", "verb": verb, "resource": "pods"}});
    let yes = review(&server, &admin(), access, "", spec_for("get")).await.unwrap();
    let reason =
        "RBAC: allowed by RoleBinding \"reader/default\" of Role \"reader\" to User \"jane\"";
    assert_eq!(yes, json!({"allowed": true, "reason": reason}));
    let no = review(&server, &admin(), access, "", spec_for("list")).await.unwrap();
    assert_eq!(no, json!({"allowed": false}));
    let wrong = review(&server, &admin(), access, "", json!({"user": "x"})).await.unwrap_err();
    assert_eq!(wrong.reason, Reason::Invalid);
    assert_contains(&wrong, "exactly one of nonResourceAttributes or resourceAttributes");
    let local = "localsubjectaccessreviews.authorization.k8s.io";
    let elsewhere = review(&server, &admin(), local, "other", spec_for("get")).await.unwrap_err();
    assert_contains(&elsewhere, "must match metadata.namespace");
    // Creating a SelfSubjectAccessReview needs a permission too.
    let own = "selfsubjectaccessreviews.authorization.k8s.io";
    let path = json!({"nonResourceAttributes": {"verb": "get", "path": "/metrics"}});
    assert!(review(&server, &jane(), own, "", path.clone()).await.is_err());
    assert_eq!(review(&server, &admin(), own, "", path).await.unwrap(), json!({"allowed": true}));
}

#[tokio::test]
async fn rules_and_token_reviews_return_status() {
    let server = testing::server().await;
    let all = json!([{"verbs": ["create"], "apiGroups": ["authorization.k8s.io"], "resources": ["*"]},
        {"verbs": ["get"], "nonResourceURLs": ["/metrics"]}]);
    create(&server, CLUSTER_ROLES, "", role("asker", all)).await;
    create(&server, CLUSTER_BINDINGS, "", binding("asker", "ClusterRole", "asker")).await;
    let rules = "selfsubjectrulesreviews.authorization.k8s.io";
    let status =
        review(&server, &jane(), rules, "", json!({"namespace": "default"})).await.unwrap();
    assert_eq!(status["resourceRules"][0]["resources"], json!(["*"]));
    assert_eq!(status["nonResourceRules"][0]["nonResourceURLs"], json!(["/metrics"]));
    assert_eq!(status["incomplete"], false);
    assert!(review(&server, &jane(), rules, "", json!({})).await.is_err());
    let tokens = "tokenreviews.authentication.k8s.io";
    let existing = review(&server, &admin(), tokens, "", json!({"token": testing::PLAIN_TOKEN}))
        .await
        .unwrap();
    assert_eq!(
        (&existing["authenticated"], &existing["user"]["username"]),
        (&json!(true), &json!("jane"))
    );
    let unknown = review(&server, &admin(), tokens, "", json!({"token": "x"})).await.unwrap();
    assert_eq!(unknown["error"], "invalid bearer token");
}
