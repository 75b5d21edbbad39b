//! Schemathesis generates valid and invalid requests from our OpenAPI documents. None may cause a
//! 5xx response.
//!
//! `scripts/test` installs it and sets `KONTIKI_SCHEMATHESIS`. The seed is fixed and the examples
//! are few; run it by hand with more for a deeper search.

use std::process::Command;

use kontiki_client::kubeconfig;
use kontiki_tests::LocalCluster;
use serde_json::Value;

/// OpenAPI documents, one per group version, chosen for their variety of kinds and validation
/// rules.
const DOCUMENTS: [&str; 5] = [
    "api/v1",
    "apis/apps/v1",
    "apis/batch/v1",
    "apis/rbac.authorization.k8s.io/v1",
    "apis/apiextensions.k8s.io/v1",
];
/// Requests per operation.
const EXAMPLES: &str = "2";
const SEED: &str = "20261125";
/// Watch paths are excluded because their responses never end.
const EXCLUDED: &str = "watch";

#[tokio::test(flavor = "multi_thread")]
async fn generated_requests_cause_no_server_error() {
    let program = std::env::var("KONTIKI_SCHEMATHESIS").unwrap_or_else(|_| "schemathesis".into());
    let cluster = LocalCluster::up(1, 0);
    let access = kubeconfig::read(&cluster.kubeconfig()).unwrap();
    let authority = cluster.layout.pki().join("api-ca.crt");
    let token = std::fs::read_to_string(cluster.layout.admin_token()).unwrap();
    for document in DOCUMENTS {
        let url = format!("/openapi/v3/{document}");
        let mut schema: Value = cluster.client().get(&url).await.unwrap().json().unwrap();
        remove_watch_parameter(&mut schema);
        let path = cluster.scratch().join("openapi.json");
        std::fs::write(&path, schema.to_string()).unwrap();
        let output = Command::new(&program)
            .arg("run")
            .arg(&path)
            .args(["--url", &access.server])
            .args(["--checks", "not_a_server_error"])
            .args(["--phases", "fuzzing"])
            .args(["--max-examples", EXAMPLES, "--seed", SEED, "--no-shrink"])
            .args(["--generation-database", "none", "--no-color"])
            .args(["--suppress-health-check", "all", "--warnings", "off"])
            .args(["--exclude-path-regex", EXCLUDED, "--request-timeout", "60"])
            .arg("--tls-verify")
            .arg(&authority)
            .args(["--header", &format!("Authorization: Bearer {token}")])
            .current_dir(cluster.scratch())
            .output()
            .expect("failed to start schemathesis");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{document}:\n{text}");
    }
}

/// Removes the `watch` parameter, which would turn a list into a response that never ends.
fn remove_watch_parameter(schema: &mut Value) {
    let paths = schema["paths"].as_object_mut().unwrap();
    let operations = paths.values_mut().flat_map(|path| path.as_object_mut().unwrap().values_mut());
    let parameters = operations.filter_map(|it| it.get_mut("parameters")?.as_array_mut());
    parameters.for_each(|all| all.retain(|parameter| parameter["name"] != "watch"));
}
