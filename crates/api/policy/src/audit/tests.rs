//! Rule matching and validation of audit policies.

use kontiki_apimachinery::request_info::Subject;
use serde_json::json;

use super::*;

fn policy(rules: Value) -> Policy {
    Policy::from_json(json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": rules}))
        .unwrap()
}

/// `(user, verb, group, resource/subresource, namespace, name)`
type TestRequest<'a> = (&'a str, &'a str, &'a str, &'a str, &'a str, &'a str);

fn matches(rule: Value, request: TestRequest<'_>) -> bool {
    let (user, verb, group, resource, namespace, name) = request;
    let groups = ["dev".to_owned(), "system:authenticated".to_owned()];
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    let is_path = resource.is_empty();
    let path = if is_path { format!("/{subresource}") } else { String::new() };
    let request = RequestInfo {
        subject: (!user.is_empty()).then_some(Subject { name: user, groups: &groups }),
        verb,
        path: &path,
        resource: (!is_path).then_some(Resource {
            group,
            version: "v1",
            resource,
            subresource,
            namespace,
            name,
        }),
    };
    policy(json!([rule])).decide(&request).level == Level::Metadata
}

#[test]
fn rules_match_like_upstream() {
    const GET_POD: TestRequest<'_> = ("ann", "get", "", "pods", "a", "x");
    const LOG: TestRequest<'_> = ("ann", "get", "", "pods/log", "a", "x");
    const NODE: TestRequest<'_> = ("ann", "list", "", "nodes", "", "");
    const METRICS: TestRequest<'_> = ("ann", "get", "", "/metrics", "", "");
    const ANONYMOUS: TestRequest<'_> = ("", "get", "", "pods", "a", "x");
    let with_resources =
        |resources: Value| json!({"resources": [{"group": "", "resources": resources}]});
    for (rule, request, expected) in [
        (json!({}), GET_POD, true),
        (json!({}), METRICS, true),
        (json!({}), ANONYMOUS, true),
        (json!({"users": ["ann"]}), GET_POD, true),
        (json!({"users": ["bob"]}), GET_POD, false),
        (json!({"users": ["ann"]}), ANONYMOUS, false),
        (json!({"userGroups": ["ops", "dev"]}), GET_POD, true),
        (json!({"userGroups": ["dev"]}), ANONYMOUS, false),
        (json!({"verbs": ["list", "get"]}), GET_POD, true),
        (json!({"verbs": ["*"]}), GET_POD, false),
        (json!({"namespaces": ["a"]}), GET_POD, true),
        (json!({"namespaces": ["a"]}), METRICS, false),
        (json!({"namespaces": [""]}), NODE, true),
        (json!({"namespaces": [""]}), GET_POD, false),
        (json!({"resources": [{"group": ""}]}), LOG, true),
        (json!({"resources": [{"group": "apps"}]}), LOG, false),
        (with_resources(json!(["pods"])), GET_POD, true),
        (with_resources(json!(["pods"])), LOG, false),
        (with_resources(json!(["pods/log"])), LOG, true),
        (with_resources(json!(["pods/*"])), LOG, true),
        (with_resources(json!(["pods/*"])), GET_POD, true),
        (with_resources(json!(["*/log"])), LOG, true),
        (with_resources(json!(["*/log"])), GET_POD, false),
        (with_resources(json!(["*"])), LOG, true),
        (json!({"resources": [{"resources": ["pods"], "resourceNames": ["x"]}]}), GET_POD, true),
        (json!({"resources": [{"resources": ["pods"], "resourceNames": ["y"]}]}), GET_POD, false),
        (json!({"nonResourceURLs": ["/met*"]}), METRICS, true),
        (json!({"nonResourceURLs": ["/metrics/*"]}), METRICS, false),
        (json!({"nonResourceURLs": ["*"]}), METRICS, true),
        (json!({"nonResourceURLs": ["*"]}), GET_POD, false),
    ] {
        let mut rule = rule;
        rule["level"] = json!("Metadata");
        assert_eq!(matches(rule.clone(), request), expected, "{rule} {request:?}");
    }
}

#[test]
fn first_matching_rule_applies_and_omitted_stages_combine() {
    let policy = Policy::from_json(json!({
        "apiVersion": "audit.k8s.io/v1", "kind": "Policy", "metadata": {"name": "x"},
        "omitStages": ["RequestReceived"], "omitManagedFields": true,
        "rules": [
            {"level": "None", "users": ["ann"]},
            {"level": "RequestResponse", "verbs": ["get"], "omitStages": ["Panic"], "omitManagedFields": false},
            {"level": "Metadata"},
        ],
    }))
    .unwrap();
    let decide = |name, verb| {
        policy.decide(&RequestInfo {
            subject: Some(Subject { name, groups: &[] }),
            verb,
            ..RequestInfo::default()
        })
    };
    assert!(!decide("ann", "get").records(Stage::ResponseComplete));
    let decision = decide("bob", "get");
    assert_eq!((decision.level, decision.omit_managed_fields), (Level::RequestResponse, false));
    let stages =
        [Stage::RequestReceived, Stage::ResponseStarted, Stage::ResponseComplete, Stage::Panic];
    assert_eq!(stages.map(|stage| decision.records(stage)), [false, true, true, false]);
    let other = decide("bob", "list");
    assert_eq!((other.level, other.omit_managed_fields), (Level::Metadata, true));
    assert!(other.records(Stage::Panic));
}

#[test]
#[rustfmt::skip]
fn invalid_policies_are_rejected() {
    for (rule, expected) in [
        (json!({"level": "All"}), "unknown variant `All`"),
        (json!({"level": "None", "user": []}), "unknown field `user`"),
        (json!({"verbs": []}), "missing field `level`"),
        (json!({"level": "None", "omitStages": ["Later"]}), "unknown variant `Later`"),
        (json!({"level": "None", "nonResourceURLs": ["metrics"]}),
         "rules[0].nonResourceURLs[0]: Invalid value: \"metrics\": non-resource URL rules must begin with a '/' \
          character"),
        (json!({"level": "None", "nonResourceURLs": ["/a*b"]}),
         "rules[0].nonResourceURLs[0]: Invalid value: \"/a*b\": non-resource URL wildcards '*' must be the final \
          character of the rule"),
        (json!({"level": "None", "nonResourceURLs": ["/a"], "namespaces": ["b"]}),
         "rules cannot apply to both regular resources and non-resource URLs"),
        (json!({"level": "None", "resources": [{"resourceNames": ["a"]}]}),
         "rules[0].resources[0].resourceNames: Invalid value: [\"a\"]: using resourceNames requires at least one \
          resource"),
        (json!({"level": "None", "resources": [{"group": "Apps"}]}), "rules[0].resources[0].group: Invalid value: \"Apps\""),
    ] {
        let tree = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [rule]});
        let error = Policy::from_json(tree).unwrap_err();
        assert!(error.contains(expected) && !error.contains('\n'), "{error}");
    }
    let error =
        Policy::from_json(json!({"apiVersion": "audit.k8s.io/v1beta1", "kind": "Policie"})).unwrap_err();
    assert!(
        error.contains("apiVersion: Unsupported value: \"audit.k8s.io/v1beta1\""),
        "{error}"
    );
    assert!(
        error.contains("kind: ") && error.contains("rules: Required value"),
        "{error}"
    );
}
