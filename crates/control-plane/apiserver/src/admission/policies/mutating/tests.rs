//! Tests of MutatingAdmissionPolicies: both patch types, parameters, failures and reinvocation.

use kontiki_base::status::Status;
use serde_json::{Value, json};

use crate::request::WriteOptions;
use crate::request::body::Body;
use crate::server::ApiServer;
use crate::testing::{admin, collection, create, server};

const POLICIES: &str = "mutatingadmissionpolicies.admissionregistration.k8s.io";
const BINDINGS: &str = "mutatingadmissionpolicybindings.admissionregistration.k8s.io";

fn configuration(expression: &str) -> Value {
    json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}})
}

fn patch(expression: &str) -> Value {
    json!({"patchType": "JSONPatch", "jsonPatch": {"expression": expression}})
}

/// Creates a policy on PodTemplates, and its binding of the same name.
async fn bind(server: &ApiServer, name: &str, mut policy: Value, mut binding: Value) {
    policy["matchConstraints"] = json!({"resourceRules": [
        {"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["podtemplates"]},
    ]});
    if policy["reinvocationPolicy"].is_null() {
        policy["reinvocationPolicy"] = json!("Never");
    }
    binding["policyName"] = json!(name);
    for (resource, spec) in [(POLICIES, policy), (BINDINGS, binding)] {
        create(server, resource, "", json!({"metadata": {"name": name}, "spec": spec})).await;
    }
}

fn template() -> Value {
    json!({"metadata": {"name": "t", "labels": {"app": "a"}},
        "template": {"spec": {"containers": [{"name": "app", "image": "app:1"}]}}})
}

/// Creates a PodTemplate, and returns it as it is stored.
async fn write(server: &ApiServer) -> Result<Value, Status> {
    let target = collection("podtemplates", "default");
    let options = WriteOptions::default();
    server.create(&admin(), &target, Body::from(template()), &options).await?;
    let snapshot = server.store().snapshot();
    let stored = snapshot.find(target.kind.resource(), "default", "t");
    Ok(stored.expect("is stored").value())
}

#[tokio::test]
async fn mutation_sees_the_managed_fields_of_a_new_object() {
    let server = server().await;
    let label = "[JSONPatch{op: 'add', path: '/metadata/labels/operation',
        value: object.metadata.managedFields[0].operation}]";
    bind(&server, "label", json!({"mutations": [patch(label)]}), json!({})).await;
    let stored = write(&server).await.expect("allowed");
    assert_eq!(stored["metadata"]["labels"]["operation"], "Update");
}

#[tokio::test]
async fn mutations_merge_by_key_and_see_earlier_changes_with_defaults() {
    let server = server().await;
    let sidecar = "Object{template: Object.template{spec: Object.template.spec{containers: [
        Object.template.spec.containers{name: 'proxy', image: variables.image}]}}}";
    let label =
        "[JSONPatch{op: 'add', path: '/metadata/labels/' + jsonpatch.escapeKey('example.com/pull'),
        value: object.template.spec.containers.filter(c, c.name == 'proxy')[0].imagePullPolicy}]";
    let policy = json!({
        "variables": [{"name": "image", "expression": "'proxy:' + object.metadata.name"}],
        "mutations": [configuration(sidecar), patch(label)],
    });
    bind(&server, "p", policy, json!({})).await;
    let stored = write(&server).await.expect("is admitted");
    let containers = &stored["template"]["spec"]["containers"];
    assert_eq!([&containers[0]["image"], &containers[1]["image"]], ["app:1", "proxy:t"]);
    assert_eq!(
        stored["metadata"]["labels"],
        json!({"app": "a", "example.com/pull": "IfNotPresent"})
    );
}

#[tokio::test]
async fn policy_runs_for_each_parameter_whose_conditions_hold() {
    let server = server().await;
    for name in ["one", "two", "skipped"] {
        let params = json!({"metadata": {"name": name, "labels": {"for": "p"}}});
        create(&server, "configmaps", "default", params).await;
    }
    let policy = json!({
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "matchConditions": [{"name": "c", "expression": "params.metadata.name != 'skipped'"}],
        "mutations": [configuration("Object{metadata: Object.metadata{labels: {params.metadata.name: 'x'}}}")],
    });
    let selector = json!({"matchLabels": {"for": "p"}});
    let binding = json!({"paramRef": {"selector": selector, "parameterNotFoundAction": "Deny"}});
    bind(&server, "p", policy, binding).await;
    let stored = write(&server).await.expect("is admitted");
    assert_eq!(stored["metadata"]["labels"], json!({"app": "a", "one": "x", "two": "x"}));
}

#[tokio::test]
async fn failure_denies_unless_it_is_ignored() {
    let later = configuration("Object{metadata: Object.metadata{labels: {'later': 'x'}}}");
    for (mutation, expected) in [
        (
            configuration("Object{x: object.nothing}"),
            "expression 'Object{x: object.nothing}' resulted in error: no such key: nothing",
        ),
        (
            configuration("Object{nothing: 1}"),
            "error applying patch: failed to convert patch object to typed object: .nothing: field not declared in schema",
        ),
        (
            configuration("Object{template: {'spec': {'tolerations': [{'key': 'a'}]}}}"),
            "error applying patch: invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: \
             .template.spec.tolerations",
        ),
        (
            patch(
                "[JSONPatch{op: 'remove', path: '/metadata/labels/app'}, JSONPatch{op: 'remove', path: '/a/b'}]",
            ),
            "JSON Patch: ",
        ),
    ] {
        let mut policy = json!({"mutations": [mutation, later]});
        let failing = server().await;
        bind(&failing, "p", policy.clone(), json!({})).await;
        let error = write(&failing).await.expect_err("is denied");
        let expected = format!("policy 'p' with binding 'p' denied request: {expected}");
        assert!(error.message.starts_with(&expected), "{error}");
        assert_eq!(error.http_code(), 403);

        policy["failurePolicy"] = json!("Ignore");
        let ignoring = server().await;
        bind(&ignoring, "p", policy, json!({})).await;
        let stored = write(&ignoring).await.expect("is admitted");
        assert_eq!(stored["metadata"]["labels"], json!({"app": "a", "later": "x"}));
    }
}

#[tokio::test]
async fn json_patch_whose_test_fails_changes_nothing() {
    let server = server().await;
    let conditional = |label: &str, app: &str| {
        patch(&format!(
            "[JSONPatch{{op: 'add', path: '/metadata/labels/{label}', value: 'x'}},
              JSONPatch{{op: 'test', path: '/metadata/labels/app', value: '{app}'}}]"
        ))
    };
    let policy = json!({"mutations": [conditional("skipped", "b"), conditional("added", "a")]});
    bind(&server, "p", policy, json!({})).await;
    let stored = write(&server).await.expect("is admitted");
    assert_eq!(stored["metadata"]["labels"], json!({"app": "a", "added": "x"}));
}

#[tokio::test]
async fn only_policies_that_ask_for_it_run_again() {
    let append = |letter: &str| {
        patch(&format!(
            "[JSONPatch{{op: 'replace', path: '/metadata/labels/app', value: object.metadata.labels.app + '{letter}'}}]"
        ))
    };
    let server = server().await;
    for (name, reinvocation) in [("c", "Never"), ("b", "IfNeeded")] {
        let policy = json!({"reinvocationPolicy": reinvocation, "mutations": [append(name)]});
        bind(&server, name, policy, json!({})).await;
    }
    let stored = write(&server).await.expect("is admitted");
    assert_eq!(stored["metadata"]["labels"]["app"], "abcb");
}
