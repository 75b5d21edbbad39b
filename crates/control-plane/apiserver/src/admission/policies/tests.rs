//! Tests of ValidatingAdmissionPolicies: messages, actions, scope, parameters and the cost budget.

use kontiki_base::status::Reason;
use serde_json::{Value, json};

use crate::admission::{Effects, Operation, Request};
use crate::request::body::Body;
use crate::request::{DeleteOptions, WriteOptions};
use crate::server::ApiServer;
use crate::testing::{admin, collection, create, object, server};

const GROUP: &str = "admissionregistration.k8s.io";

/// Creates a policy on ConfigMaps and a binding that denies. `spec` and `binding` override their
/// fields.
async fn bind(server: &ApiServer, spec: Value, binding: Value) {
    let merged = |mut base: Value, over: Value| {
        json_patch::merge(&mut base, &over);
        base
    };
    let policy = merged(
        json!({"matchConstraints": {"resourceRules": [
            {"operations": ["CREATE", "UPDATE", "DELETE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]},
        ]}}),
        spec,
    );
    let policy = json!({"metadata": {"name": "rules"}, "spec": policy});
    let policies = format!("validatingadmissionpolicies.{GROUP}");
    create(server, &policies, "", policy).await;
    let binding = merged(json!({"policyName": "rules", "validationActions": ["Deny"]}), binding);
    let binding = json!({"metadata": {"name": "here"}, "spec": binding});
    let bindings = format!("validatingadmissionpolicybindings.{GROUP}");
    create(server, &bindings, "", binding).await;
}

/// Creates a ConfigMap. Returns the warnings, or the reason and message of the error.
async fn write(server: &ApiServer, data: Value) -> Result<Vec<String>, (Reason, String)> {
    let body = json!({"metadata": {"name": "m", "labels": {"app": "a"}}, "data": data});
    let target = collection("configmaps", "default");
    let options = WriteOptions::default();
    let written = server.create(&admin(), &target, Body::from(body), &options).await;
    written.map(|written| written.warnings).map_err(|status| (status.reason, status.message))
}

fn denied(reason: Reason, detail: &str) -> Result<Vec<String>, (Reason, String)> {
    let message = format!(
        "configmaps \"m\" is forbidden: ValidatingAdmissionPolicy 'rules' with binding 'here' denied request: {detail}"
    );
    Err((reason, message))
}

#[tokio::test]
async fn validations_deny_with_configured_message() {
    let rule = |fields: Value| json!({"validations": [fields]});
    for (spec, expected) in [
        (rule(json!({"expression": "object.data.a == '1'"})), Ok(vec![])),
        (rule(json!({"expression": "has(object.metadata.managedFields)"})), Ok(vec![])),
        (
            rule(json!({"expression": "object.data.a == '2'"})),
            denied(Reason::Invalid, "failed expression: object.data.a == '2'"),
        ),
        (
            rule(json!({"expression": "false", "message": "no", "reason": "Forbidden"})),
            denied(Reason::Forbidden, "no"),
        ),
        (
            rule(
                json!({"expression": "false", "message": "no", "messageExpression": "'a is ' + object.data.a"}),
            ),
            denied(Reason::Invalid, "a is 1"),
        ),
        (
            rule(
                json!({"expression": "false", "message": "no", "messageExpression": "string(object.data.b)"}),
            ),
            denied(Reason::Invalid, "no"),
        ),
        (
            rule(json!({"expression": "object.data.b == '1'"})),
            denied(
                Reason::Invalid,
                "expression 'object.data.b == '1'' resulted in error: no such key: b",
            ),
        ),
        (
            json!({"failurePolicy": "Ignore", "validations": [{"expression": "object.data.b == '1'"}]}),
            Ok(vec![]),
        ),
        (
            json!({
                "variables": [
                    {"name": "n", "expression": "int(object.data.a)"},
                    {"name": "m", "expression": "variables.n + 1"},
                    {"name": "never", "expression": "1 / (variables.n - 1)"},
                ],
                "validations": [{"expression": "variables.m == 2"}, {"expression": "variables.m == 3", "message": "m"}],
            }),
            denied(Reason::Invalid, "m"),
        ),
        (
            json!({
                "matchConditions": [{"name": "c", "expression": "object.data.a == '9'"}],
                "validations": [{"expression": "false"}],
            }),
            Ok(vec![]),
        ),
        (
            rule(
                json!({"expression": "namespaceObject.metadata.name == 'default' && oldObject == null"}),
            ),
            Ok(vec![]),
        ),
        (
            rule(
                json!({"expression": "request.userInfo.username == 'kubernetes-admin' && request.operation == 'CREATE'"}),
            ),
            Ok(vec![]),
        ),
        (
            rule(
                json!({"expression": "!authorizer.serviceAccount('a', 'b').group('').resource('pods').check('get').allowed()"}),
            ),
            Ok(vec![]),
        ),
    ] {
        let server = server().await;
        bind(&server, spec.clone(), json!({})).await;
        assert_eq!(write(&server, json!({"a": "1"})).await, expected, "{spec}");
    }
}

#[tokio::test]
async fn warn_and_audit_actions_admit_request() {
    let server = server().await;
    let spec = json!({"validations": [{"expression": "false", "message": "no"}]});
    bind(&server, spec, json!({"validationActions": ["Warn", "Audit"]})).await;
    let warning = "Validation failed for ValidatingAdmissionPolicy 'rules' with binding 'here': no"
        .to_owned();
    assert_eq!(write(&server, json!({})).await, Ok(vec![warning]));
}

#[tokio::test]
async fn binding_match_resources_limit_scope() {
    for (resources, is_bound) in [
        (json!({"objectSelector": {"matchLabels": {"app": "a"}}}), true),
        (json!({"objectSelector": {"matchLabels": {"app": "b"}}}), false),
        (
            json!({"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "default"}}}),
            true,
        ),
        (json!({"namespaceSelector": {"matchLabels": {"x": "y"}}}), false),
        (
            json!({"excludeResourceRules": [
                {"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["configmaps"], "resourceNames": ["m"]},
            ]}),
            false,
        ),
    ] {
        let server = server().await;
        let spec = json!({"validations": [{"expression": "false"}]});
        bind(&server, spec, json!({"matchResources": resources})).await;
        assert_eq!(write(&server, json!({})).await.is_err(), is_bound, "{resources}");
    }
}

#[tokio::test]
async fn parameters_are_found_by_name_or_selector() {
    for (reference, expected) in [
        (
            json!({"name": "limit", "parameterNotFoundAction": "Deny"}),
            denied(Reason::Invalid, "above 1"),
        ),
        (
            json!({"selector": {"matchLabels": {"kind": "limit"}}, "parameterNotFoundAction": "Deny"}),
            denied(Reason::Invalid, "above 1"),
        ),
        (
            json!({"name": "nobody", "parameterNotFoundAction": "Deny"}),
            denied(
                Reason::Invalid,
                "failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction",
            ),
        ),
        (json!({"name": "nobody", "parameterNotFoundAction": "Allow"}), Ok(vec![])),
    ] {
        let server = server().await;
        let limit = json!({"metadata": {"name": "limit", "labels": {"kind": "limit"}}, "data": {"max": "1"}});
        create(&server, "configmaps", "default", limit).await;
        let spec = json!({
            "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
            "validations": [{
                "expression": "int(object.data.n) <= int(params.data.max)",
                "messageExpression": "'above ' + params.data.max",
            }],
        });
        bind(&server, spec, json!({"paramRef": reference})).await;
        assert_eq!(write(&server, json!({"n": "2"})).await, expected, "{reference}");
    }
}

#[tokio::test]
async fn policies_apply_to_deletions() {
    let server = server().await;
    let expression = "request.operation != 'DELETE' || oldObject.data.a != '1'";
    bind(&server, json!({"validations": [{"expression": expression}]}), json!({})).await;
    write(&server, json!({"a": "1"})).await.expect("created");
    let target = object("configmaps", "default", "m");
    let rejected = server.delete(&admin(), &target, &DeleteOptions::default()).await;
    assert!(rejected.is_err_and(|error| error.reason == Reason::Invalid));
}

#[tokio::test]
async fn expensive_rule_exceeds_cost_budget() {
    let server = server().await;
    let nested = "object.data.all(a, object.data.all(b, object.data.all(c, object.data.all(d, a + b + c + d != ''))))";
    bind(&server, json!({"validations": [{"expression": nested}]}), json!({})).await;
    let data: serde_json::Map<String, Value> =
        (0..200).map(|i| (format!("k{i}"), "v".into())).collect();
    let (_, message) =
        write(&server, Value::Object(data)).await.expect_err("the rule exceeds the budget");
    assert!(message.ends_with("operation cancelled: actual cost limit exceeded"), "{message}");
}

#[tokio::test]
async fn all_audited_failures_share_one_annotation() {
    let server = server().await;
    let spec = json!({"validations": [{"expression": "false"}, {"expression": "1 == 2"}]});
    bind(&server, spec, json!({"validationActions": ["Audit"]})).await;
    let context = admin();
    let target = collection("configmaps", "default");
    let request = Request {
        server: &server,
        context: &context,
        target: &target,
        operation: Operation::Create,
        old: None,
        dry_run: false,
        options: None,
    };
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}});
    let mut effects = Effects::default();
    super::validate(&request, Some(&map), &mut effects).await.unwrap();
    assert_eq!(effects.annotations.len(), 1);
    let failures: Vec<Value> = serde_json::from_str(&effects.annotations[0].1).unwrap();
    assert_eq!(failures.len(), 2);
    assert_eq!(failures[1]["expressionIndex"], 1);
}
