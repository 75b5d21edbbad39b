//! Authentication and RBAC: missing or invalid credentials, and privilege escalation.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::Case;
use super::bodies::CONFIG_MAPS;
use crate::server::TestServer;

pub const CASES: &[Case] = &[
    case!(22, "no credentials, or wrong ones", bad_credentials),
    case!(35, "escalation by roles, bindings and impersonation", escalation),
    case!(36, "namespaced paths to cluster-scoped resources", scopes),
    case!(48, "metrics and profiles without credentials", debug_endpoints),
];

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

async fn bad_credentials(server: &TestServer) -> Result<()> {
    let long = "x".repeat(60_000);
    let clients = [
        server.anonymous(),
        server.bearer("wrong"),
        server.bearer(&long),
        server.bearer("eyJhbGciOiJub25lIn0.eyJzdWIiOiJzeXN0ZW06YWRtaW4ifQ."),
        server.bearer("..."),
    ];
    for client in &clients {
        for path in ["/api", "/apis", "/version", "/openapi/v2", CONFIG_MAPS, "/nothing"] {
            let reply = client.get(path).await?;
            reply.expect_error(401, "Unauthorized", "").with_context(|| path.to_owned())?;
        }
        client.post(CONFIG_MAPS, &json!({"metadata": {"name": "a"}})).await?.expect_code(&[401])?;
    }
    for path in ["/livez", "/readyz", "/healthz"] {
        server.anonymous().get(path).await?.expect_code(&[200])?;
    }
    Ok(())
}

async fn debug_endpoints(server: &TestServer) -> Result<()> {
    for path in [
        "/metrics",
        "/debug/pprof",
        "/debug/pprof/",
        "/debug/pprof/profile",
        "/debug/flags/v",
        "/logs",
        "/configz",
        "/statusz",
        "/flagz",
    ] {
        server.anonymous().get(path).await?.expect_code(&[401, 403]).context(path)?;
        server.user("nobody").get(path).await?.expect_code(&[403]).context(path)?;
    }
    Ok(())
}

async fn escalation(server: &TestServer) -> Result<()> {
    let admin = server.admin();
    // This role may write roles and bindings, and nothing else.
    let role = json!({"metadata": {"name": "role-writer"}, "rules": [{
        "apiGroups": ["rbac.authorization.k8s.io"],
        "resources": ["roles", "rolebindings", "clusterroles", "clusterrolebindings"],
        "verbs": ["get", "list", "create", "update", "patch"]}]});
    admin.post(&format!("{RBAC}/clusterroles"), &role).await?.expect_code(&[201])?;
    let binding = |user: &str, role: &str| {
        json!({"metadata": {"name": format!("{user}-{role}")},
            "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": user}],
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role}})
    };
    let own = binding("climber", "role-writer");
    let path = format!("{RBAC}/clusterrolebindings");
    admin.post(&path, &own).await?.expect_code(&[201])?;
    let attacker = server.user("climber");
    kontiki_tests::eventually("the binding takes effect", || async {
        let listed = attacker.get(&format!("{RBAC}/clusterroles?limit=1")).await.ok()?;
        (listed.code == 200).then_some(())
    })
    .await;
    let all = json!({"metadata": {"name": "all"}, "rules": [
        {"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}]});
    let roles = [
        (format!("{RBAC}/clusterroles"), all.clone()),
        (format!("{RBAC}/namespaces/default/roles"), all),
        (format!("{RBAC}/clusterrolebindings"), binding("climber", "cluster-admin")),
        (format!("{RBAC}/namespaces/default/rolebindings"), binding("climber", "admin")),
    ];
    for (path, object) in roles {
        attacker.post(&path, &object).await?.expect_error(403, "Forbidden", "").context(path)?;
    }
    let extra_rules =
        json!({"rules": [{"apiGroups": [""], "resources": ["secrets"], "verbs": ["get"]}]});
    let path = format!("{RBAC}/clusterroles/role-writer");
    attacker.patch("merge", &path, &extra_rules).await?.expect_error(403, "Forbidden", "")?;
    for headers in [
        [("impersonate-user", "kubernetes-admin"), ("impersonate-group", "system:masters")],
        [("impersonate-user", "system:node:good-node"), ("impersonate-group", "system:nodes")],
    ] {
        let reply = attacker.send("GET", CONFIG_MAPS, &headers, "").await?;
        reply.expect_error(403, "Forbidden", "impersonate")?;
    }
    // Impersonating a group requires impersonating a user too.
    let headers = [("impersonate-group", "system:masters")];
    attacker.send("GET", CONFIG_MAPS, &headers, "").await?.expect_code(&[400, 403])
}

async fn scopes(server: &TestServer) -> Result<()> {
    let editor = server.editor("scoped").await?;
    for path in [
        "/api/v1/namespaces/default/nodes",
        "/api/v1/namespaces/default/nodes/good-node",
        "/api/v1/namespaces/default/persistentvolumes",
        "/apis/rbac.authorization.k8s.io/v1/namespaces/default/clusterroles",
        "/apis/rbac.authorization.k8s.io/v1/namespaces/default/clusterroles/cluster-admin",
        "/apis/apiextensions.k8s.io/v1/namespaces/default/customresourcedefinitions",
    ] {
        editor.get(path).await?.expect_code(&[403, 404]).context(path)?;
        editor.delete(path).await?.expect_code(&[403, 404, 405]).context(path)?;
        let reply = server.admin().get(path).await?;
        reply.expect_code(&[404]).context(path)?;
    }
    for path in ["/api/v1/namespaces/kube-system/secrets", "/api/v1/secrets", "/api/v1/nodes"] {
        editor.get(path).await?.expect_error(403, "Forbidden", "").context(path)?;
    }
    let definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.hostile.example"},
        "spec": {"group": "hostile.example", "scope": "Cluster",
            "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object",
                    "x-kubernetes-preserve-unknown-fields": true}}}]}});
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    server.admin().post(path, &definition).await?.expect_code(&[201])?;
    kontiki_tests::eventually("the kind is served", || async {
        let listed = server.admin().get("/apis/hostile.example/v1/widgets").await.ok()?;
        (listed.code == 200).then_some(())
    })
    .await;
    // The edit role in one namespace grants no access to cluster-scoped objects (CVE-2019-11247).
    let path = "/apis/hostile.example/v1/namespaces/default/widgets";
    editor.get(path).await?.expect_code(&[403, 404])?;
    let widget =
        json!({"apiVersion": "hostile.example/v1", "kind": "Widget", "metadata": {"name": "w"}});
    editor.post(path, &widget).await?.expect_code(&[403, 404])?;
    let listed: Value = server.admin().get("/apis/hostile.example/v1/widgets").await?.json()?;
    ensure!(listed["items"] == json!([]), "{listed}");
    Ok(())
}
