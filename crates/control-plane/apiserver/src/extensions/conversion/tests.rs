//! Tests of conversion webhooks: the validation of responses, and calls to a real TLS server.

use base64::Engine as _;
use futures::StreamExt as _;
use kontiki_base::resources::ResourceId;
use serde_json::{Value, json};

use super::*;
use crate::extensions::outbound::tests::{Extension, Reply};
use crate::request::body::Body;
use crate::request::{
    GetOptions, ListOptions, PatchType, Target, WatchEvent, WatchOptions, WriteOptions,
};
use crate::testing::{admin, create, define};

const NAME: &str = "hook.default.svc";

/// A kind with two versions: v1 has `name`, which v2 splits into `first` and `last`.
fn definition(extension: &Extension) -> Value {
    let version = |name: &str, is_stored: bool, fields: Value| {
        json!({"name": name, "served": true, "storage": is_stored, "schema": {
            "openAPIV3Schema": {"type": "object", "properties": {
                "spec": {"type": "object", "properties": fields}}}}})
    };
    let text = json!({"type": "string"});
    json!({
        "metadata": {"name": "people.example.com"},
        "spec": {"group": "example.com", "scope": "Cluster",
            "names": {"plural": "people", "kind": "Person"},
            "conversion": {"strategy": "Webhook", "webhook": {
                "clientConfig": extension.client_config("/convert"),
                "conversionReviewVersions": ["v1"]}},
            "versions": [
                version("v1", true, json!({"name": text})),
                version("v2", false, json!({"first": text, "last": text})),
            ]},
    })
}

fn convert(review: &Value) -> Reply {
    let request = &review["request"];
    let requested = request["desiredAPIVersion"].as_str().unwrap_or_default();
    let objects = request["objects"].as_array().into_iter().flatten();
    let one = |object: &Value| {
        let spec = &object["spec"];
        let mut object = object.clone();
        let text = |field: &str| spec[field].as_str().unwrap_or_default().to_owned();
        object["spec"] = if requested.ends_with("v1") {
            json!({"name": format!("{} {}", text("first"), text("last"))})
        } else {
            let name = text("name");
            let (first, last) = name.split_once(' ').unwrap_or((&name, ""));
            object["metadata"]["labels"] = json!({"last": last});
            json!({"first": first, "last": last})
        };
        object["apiVersion"] = requested.into();
        object
    };
    let converted: Vec<Value> = objects.map(one).collect();
    Reply::Json(json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview",
        "response": {"uid": request["uid"], "result": {"status": "Success"},
            "convertedObjects": converted},
    }))
}

/// Creates a Person through the version that is not stored.
async fn create_ada(server: &ApiServer) -> Result<Value, Status> {
    let ada = json!({"apiVersion": "example.com/v2", "kind": "Person",
"metadata": {"name": "ada"}, "spec": {"first": "Ada", "last": "Lovelace"}});
    let people = target(server, "v2", "");
    let options = WriteOptions::default();
    let written = server.create(&admin(), &people, ada.into(), &options).await?;
    Ok(written.object.value())
}

fn target(server: &ApiServer, version: &str, name: &str) -> Target {
    let kinds = server.kinds();
    let kind = kinds.by_path("example.com", version, "people");
    Target::object(kind.expect("a served version"), "", name)
}

#[tokio::test]
async fn webhook_converts_between_versions() {
    let extension = Extension::start(&[NAME], |_, review| convert(&review)).await;
    let server = extension.server().await;
    define(&server, definition(&extension)).await;
    let options = WriteOptions::default();
    let created = create_ada(&server).await.expect("created");
    assert_eq!(created["spec"], json!({"first": "Ada", "last": "Lovelace"}));
    let stored = server.store().snapshot().find(&ResourceId::new("people.example.com"), "", "ada");
    assert_eq!(stored.expect("stored").value()["spec"], json!({"name": "Ada Lovelace"}));
    let ada = target(&server, "v1", "ada");
    let read = server.get(&admin(), &ada, &GetOptions::default()).await;
    let read = read.expect("read").value();
    assert_eq!(read["spec"], json!({"name": "Ada Lovelace"}));
    let change = json!({"spec": {"last": "King"}});
    let ada = target(&server, "v2", "ada");
    let patched = server.patch(&admin(), &ada, PatchType::Merge, change.into(), &options).await;
    let patched = patched.expect("patched").object.value();
    assert_eq!(patched["spec"], json!({"first": "Ada", "last": "King"}));
    let all = target(&server, "v2", "");
    let page = server.list(&admin(), &all, &ListOptions::default()).await;
    assert_eq!(page.expect("listed").items[0].value()["spec"]["last"], "King");
}

/// The rules of a webhook or policy that only knows the version with `spec.name`.
fn rules_for_v1() -> Value {
    json!([{
        "operations": ["CREATE", "UPDATE"], "apiGroups": ["example.com"], "apiVersions": ["v1"],
        "resources": ["people"],
    }])
}

/// Changes the last name through v2, and returns the resulting spec.
async fn rename_ada(server: &ApiServer, last: &str) -> Result<Value, Status> {
    let change = json!({"spec": {"last": last}});
    let ada = target(server, "v2", "ada");
    let options = WriteOptions::default();
    let patched = server.patch(&admin(), &ada, PatchType::Merge, change.into(), &options).await?;
    Ok(patched.object.value()["spec"].take())
}

#[tokio::test]
async fn admission_webhooks_see_and_patch_converted_objects() {
    let extension = Extension::start(&[NAME], |path, review| {
        let request = &review["request"];
        let name = text(&request["object"]["spec"]["name"]);
        let mut response = json!({"uid": request["uid"], "allowed": true});
        match path {
            "/convert" => return convert(&review),
            "/mutate" => {
                let patch =
                    json!([{"op": "add", "path": "/spec/name", "value": name.to_uppercase()}]);
                let patch = base64::engine::general_purpose::STANDARD.encode(patch.to_string());
                response["patch"] = patch.into();
                response["patchType"] = "JSONPatch".into();
            }
            _ => {
                let old = text(&request["oldObject"]["spec"]["name"]);
                response["allowed"] = false.into();
                response["status"] = json!({"message": format!("from {old} to {name}")});
            }
        }
        Reply::Json(json!({
            "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response,
        }))
    })
    .await;
    let server = extension.server().await;
    define(&server, definition(&extension)).await;
    for (phase, path, condition) in [
        ("mutating", "/mutate", "true"),
        ("validating", "/deny", "object.spec.name == 'ADA BYRON'"),
    ] {
        let configuration = json!({"metadata": {"name": phase}, "webhooks": [{
            "name": "hook.example.com", "clientConfig": extension.client_config(path),
            "rules": rules_for_v1(), "sideEffects": "None", "admissionReviewVersions": ["v1"],
            "matchConditions": [{"name": "condition", "expression": condition}],
        }]});
        let resource = format!("{phase}webhookconfigurations.admissionregistration.k8s.io");
        create(&server, &resource, "", configuration).await;
    }
    let created = create_ada(&server).await.expect("created");
    assert_eq!(created["spec"], json!({"first": "ADA", "last": "LOVELACE"}));
    assert_eq!(rename_ada(&server, "King").await, Ok(json!({"first": "ADA", "last": "KING"})));
    let denial = rename_ada(&server, "Byron").await.expect_err("denied");
    assert!(denial.message.ends_with("from ADA KING to ADA BYRON"), "{}", denial.message);
}

#[tokio::test]
async fn admission_policies_see_and_patch_converted_objects() {
    let extension = Extension::start(&[NAME], |_, review| convert(&review)).await;
    let server = extension.server().await;
    define(&server, definition(&extension)).await;
    let constraints = json!({"resourceRules": rules_for_v1()});
    let patch = "[JSONPatch{op: 'add', path: '/spec/name', value: object.spec.name.upperAscii()}]";
    let mutating = json!({
        "matchConstraints": constraints, "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": patch}}],
    });
    let validating = json!({
        "matchConstraints": constraints,
        "validations": [{"expression": "object.spec.name != 'ADA BYRON'", "message": "not Byron"}],
    });
    for (phase, policy, binding) in [
        ("mutating", mutating, json!({"policyName": "p"})),
        ("validating", validating, json!({"policyName": "p", "validationActions": ["Deny"]})),
    ] {
        for (resource, spec) in [("policies", policy), ("policybindings", binding)] {
            let resource = format!("{phase}admission{resource}.admissionregistration.k8s.io");
            create(&server, &resource, "", json!({"metadata": {"name": "p"}, "spec": spec})).await;
        }
    }
    let created = create_ada(&server).await.expect("created");
    assert_eq!(created["spec"], json!({"first": "ADA", "last": "LOVELACE"}));
    let denial = rename_ada(&server, "Byron").await.expect_err("denied");
    assert!(denial.message.ends_with("not Byron"), "{}", denial.message);
}

#[tokio::test]
async fn managed_fields_and_selectors_use_converted_objects() {
    let extension = Extension::start(&[NAME], |_, review| convert(&review)).await;
    let server = extension.server().await;
    define(&server, definition(&extension)).await;
    let write = async |version: &str, manager: &str, format, spec: Value| {
        let options =
            WriteOptions { field_manager: Some(manager.into()), ..WriteOptions::default() };
        let body = json!({"apiVersion": format!("example.com/{version}"), "kind": "Person",
            "metadata": {"name": "ada"}, "spec": spec});
        let target = target(&server, version, "ada");
        let written = server.patch(&admin(), &target, format, Body::from(body), &options).await;
        written.map(|written| written.object.value())
    };
    let apply = PatchType::Apply { force: false };
    let full = json!({"first": "Ada", "last": "Lovelace"});
    write("v2", "me", apply, full).await.expect("applied");
    let taken = json!({"name": "Ada King"});
    let error = write("v1", "other", apply, taken.clone()).await;
    assert_eq!(
        error.expect_err("another manager owns the field").message,
        "Apply failed with 1 conflict: conflict with \"me\": .spec.last"
    );
    let patched = write("v1", "other", PatchType::Merge, taken).await;
    let patched = patched.expect("patched");
    let entry = &patched["metadata"]["managedFields"][0];
    assert_eq!(entry["manager"], "me");
    assert_eq!(entry["fieldsV1"]["f:spec"], json!({"f:first": {}}));

    for (version, found) in [("v1", 0), ("v2", 1)] {
        let options =
            ListOptions { label_selector: Some("last=King".into()), ..ListOptions::default() };
        let people = target(&server, version, "");
        let page = server.list(&admin(), &people, &options).await;
        assert_eq!(page.expect("listed").items.len(), found, "{version}");
    }
    let options =
        WatchOptions { label_selector: Some("last=King".into()), ..WatchOptions::default() };
    let people = target(&server, "v2", "");
    let watch = server.watch(&admin(), &people, &options).await;
    let mut watch = watch.expect("a watch");
    let first = watch.next().await.expect("an event");
    assert!(matches!(first, Ok(WatchEvent::Added(_))), "{first:?}");
    let back = json!({"name": "Ada Lovelace"});
    let patched = write("v1", "other", PatchType::Merge, back).await;
    patched.expect("patched");
    let next = watch.next().await.expect("an event");
    assert!(matches!(next, Ok(WatchEvent::Deleted(_))), "{next:?}");
}

#[tokio::test]
async fn uses_first_supported_review_version() {
    // Like Tekton's webhooks, which use v1beta1 and omit the uid.
    let extension = Extension::start(&[NAME], |_, review| {
        assert_eq!(review["apiVersion"], "apiextensions.k8s.io/v1beta1");
        let Reply::Json(mut reply) = convert(&review) else {
            return Reply::Code(500, "");
        };
        reply["response"]["uid"] = Value::Null;
        Reply::Json(reply)
    })
    .await;
    let server = extension.server().await;
    let mut definition = definition(&extension);
    definition["spec"]["conversion"]["webhook"]["conversionReviewVersions"] =
        json!(["v1alpha1", "v1beta1", "v1"]);
    define(&server, definition).await;
    let created = create_ada(&server).await.expect("created");
    assert_eq!(created["spec"]["first"], "Ada");
}

#[tokio::test]
async fn webhook_error_fails_request() {
    let extension = Extension::start(&[NAME], |_, _| Reply::Code(500, "")).await;
    let server = extension.server().await;
    define(&server, definition(&extension)).await;
    let error = create_ada(&server).await.expect_err("the conversion fails");
    let expected = "conversion webhook for example.com/v2, Kind=Person failed: Post";
    assert!(error.message.contains(expected), "{}", error.message);
}

#[test]
fn response_must_match_request() {
    let before = json!({"apiVersion": "g/v1", "kind": "K", "metadata": {"name": "a"}});
    let after = json!({"apiVersion": "g/v2", "kind": "K", "metadata": {"name": "a"}});
    let response = |uid: &str, status: &str, objects: Value| {
        json!({"uid": uid, "result": {"status": status, "message": "no"},
            "convertedObjects": objects})
    };
    let read = |response: Value| check(&response, Some("u"), &[&before], "g/v2");
    assert_eq!(read(response("u", "Success", json!([after]))), Ok(vec![after.clone()]));
    for (wrong, message) in [
        (response("x", "Success", json!([after])), "expected response.uid=\"u\", got \"x\""),
        (response("u", "Failed", json!([after])), "no"),
        (response("u", "Success", json!([])), "webhook returned 0 objects, expected 1"),
        (
            response("u", "Success", json!([before])),
            "invalid converted object at index 0: invalid groupVersion (expected g/v2, received g/v1)",
        ),
        (
            response(
                "u",
                "Success",
                json!([{"apiVersion": "g/v2", "kind": "K", "metadata": {"name": "b"}}]),
            ),
            "invalid converted object at index 0: must have the same name",
        ),
    ] {
        assert_eq!(read(wrong), Err(message.to_owned()));
    }
}

#[test]
fn webhook_can_only_change_labels_and_annotations() {
    let original = json!({"metadata": {"name": "a", "uid": "u", "labels": {"x": "1"}}});
    let converted = json!({"spec": {}, "metadata": {"name": "b", "annotations": {"y": "2"}}});
    assert_eq!(
        with_metadata_of(original, converted),
        json!({"spec": {}, "metadata": {"name": "a", "uid": "u", "annotations": {"y": "2"}}})
    );
}

#[tokio::test]
async fn result_of_a_webhook_gets_no_defaults_when_it_is_read() {
    let extension = Extension::start(&[NAME], |_, review| convert(&review)).await;
    let server = extension.server().await;
    let mut definition = definition(&extension);
    let schema = &mut definition["spec"]["versions"][1]["schema"]["openAPIV3Schema"];
    schema["properties"]["spec"]["properties"]["title"] =
        json!({"type": "string", "default": "Dr"});
    define(&server, definition).await;
    let created = create_ada(&server).await.expect("created");
    assert_eq!(created["spec"], json!({"first": "Ada", "last": "Lovelace"}));
}

#[test]
fn converted_metadata_may_have_zero_values_but_must_be_valid() {
    let before = json!({"apiVersion": "g/v1", "kind": "K", "metadata": {"name": "a"}});
    let convert = |mut metadata: Value| {
        metadata["name"] = "a".into();
        let after = json!({"apiVersion": "g/v2", "kind": "K", "metadata": metadata});
        let response = json!({"result": {"status": "Success"}, "convertedObjects": [after]});
        let mut converted = check(&response, None, &[&before], "g/v2")?;
        Ok::<_, String>(with_metadata_of(before.clone(), converted.remove(0))["metadata"].take())
    };
    let zero_values = json!({"namespace": "", "uid": "", "labels": null, "annotations": null});
    assert_eq!(convert(zero_values), Ok(json!({"name": "a"})));
    for invalid in [
        json!({"labels": {"a": "not a label value"}}),
        json!({"labels": {"a": 1}}),
        json!({"labels": []}),
        json!({"annotations": {"not a key": ""}}),
    ] {
        let error = convert(invalid).unwrap_err();
        assert!(error.starts_with("invalid metadata in object at index 0: metadata."), "{error}");
    }
}

#[tokio::test]
async fn reply_in_v1_must_name_its_type() {
    let extension = Extension::start(&[NAME], |_, review| match convert(&review) {
        Reply::Json(reply) => Reply::Json(json!({"response": reply["response"]})),
        other => other,
    })
    .await;
    let server = extension.server().await;
    define(&server, definition(&extension)).await;
    let error = create_ada(&server).await.unwrap_err();
    assert!(error.message.ends_with("Kind=ConversionReview, got , Kind="), "{error}");
}
