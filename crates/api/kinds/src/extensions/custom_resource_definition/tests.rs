//! Defaults and validation of CustomResourceDefinitions.

use serde_json::{Value, json};

use super::*;
use crate::testing::{check_creates, check_updates, created};

fn definition() -> Value {
    json!({
        "metadata": {"name": "crontabs.stable.example.com"},
        "spec": {
            "group": "stable.example.com",
            "scope": "Namespaced",
            "names": {"plural": "crontabs", "singular": "crontab", "kind": "CronTab",
                "shortNames": ["ct"]},
            "versions": [{"name": "v1", "served": true, "storage": true,
                "subresources": {"scale": {"specReplicasPath": ".spec.replicas",
                    "statusReplicasPath": ".status.replicas"}},
                "additionalPrinterColumns": [
                    {"name": "Spec", "type": "string", "jsonPath": ".spec.cron"}],
                "selectableFields": [{"jsonPath": ".spec.cron"}],
                "schema": {"openAPIV3Schema": {"type": "object", "properties": {
                    "spec": {"type": "object", "properties": {
                        "cron": {"type": "string"},
                        "replicas": {"type": "integer", "default": 1},
                    }},
                    "status": {"type": "object", "properties": {
                        "replicas": {"type": "integer"}}},
                }}}}],
        },
    })
}

#[test]
fn defaults_and_status_match_upstream() {
    let mut bare = definition();
    bare["spec"]["names"].as_object_mut().unwrap().remove("singular");
    let stored = created(&KIND, &bare);
    assert_eq!(stored["spec"]["names"]["singular"], "crontab");
    assert_eq!(stored["spec"]["names"]["listKind"], "CronTabList");
    assert_eq!(stored["spec"]["conversion"], json!({"strategy": "None"}));
    assert_eq!(
        stored["status"],
        json!({"acceptedNames": {"kind": "", "plural": ""}, "conditions": null,
            "storedVersions": ["v1"]})
    );
    let mut new = stored.clone();
    new["spec"]["versions"][0]["storage"] = json!(false);
    let mut second = new["spec"]["versions"][0].clone();
    second["name"] = json!("v2");
    second["storage"] = json!(true);
    new["spec"]["versions"].as_array_mut().unwrap().push(second);
    KIND.prepare_update(&mut new, &stored);
    assert_eq!(new["status"]["storedVersions"], json!(["v1", "v2"]));
    assert_eq!(new["metadata"]["generation"], 2);
}

#[test]
#[rustfmt::skip]
fn create_errors_match_upstream() {
    let spec = "/spec/versions/0/schema/openAPIV3Schema";
    let path = |rest: &str| format!("{spec}{rest}");
    check_creates(
        &KIND,
        &definition(),
        &[
            ("/metadata/name", json!("x.example.com"),
             "metadata.name: Invalid value: \"x.example.com\": must be spec.names.plural+\".\"+spec.group"),
            ("/spec/scope", json!("World"),
             "spec.scope: Unsupported value: \"World\": supported values: \"Cluster\", \"Namespaced\""),
            ("/spec/scope", Value::Null, "spec.scope: Required value"),
            ("/spec/preserveUnknownFields", json!(true),
             "spec.preserveUnknownFields: Invalid value: true: cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead"),
            ("/spec/names/kind", json!("9x"),
             "spec.names.kind: Invalid value: \"9x\": may have mixed case, but should otherwise match: a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character (e.g. 'my-name',  or 'abc-123', regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')"),
            ("/spec/names/listKind", json!("CronTab"),
             "spec.names.listKind: Invalid value: \"CronTab\": kind and listKind may not be the same"),
            ("/spec/versions/0/schema", Value::Null,
             "spec.versions[0].schema.openAPIV3Schema: Required value"),
            ("/spec/versions/0/deprecationWarning", json!("x"),
             "spec.versions[0].deprecationWarning: Invalid value: \"x\": can only be set for deprecated versions"),
            ("/spec/versions/0/subresources/scale/specReplicasPath", json!(".status.x"),
             "spec.subresources.scale.specReplicasPath: Invalid value: \".status.x\": should be a json path under .spec"),
            ("/spec/versions/0/additionalPrinterColumns/0/jsonPath", json!("spec"),
             "spec.additionalPrinterColumns[0].JSONPath: Invalid value: \"spec\": must be a simple json path starting with ."),
            ("/spec/versions/0/selectableFields/0/jsonPath", json!(".spec"),
             "spec.selectableFields[0].jsonPath: Invalid value: \".spec\": must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed."),
            ("/spec/conversion", json!({"strategy": "Magic"}),
             "spec.conversion.strategy: Unsupported value: \"Magic\": supported values: \"None\", \"Webhook\""),
            ("/spec/conversion", json!({"strategy": "Webhook"}),
             "spec.conversion.webhookClientConfig: Required value: required when strategy is set to Webhook"),
            (&path("/type"), Value::Null, "spec.validation.openAPIV3Schema.type: Required value: must not be empty at the root"),
            (&path("/properties/spec/type"), Value::Null,
             "spec.validation.openAPIV3Schema.properties[spec].type: Required value: must not be empty for specified object fields"),
            (&path("/properties/status/properties/replicas/type"), json!("text"),
             "spec.validation.openAPIV3Schema.properties[status].properties[replicas].type: Unsupported value: \"text\": supported values: \"array\", \"boolean\", \"integer\", \"number\", \"object\", \"string\""),
            (&path("/properties/spec/properties/cron/pattern"), json!("["),
             "spec.validation.openAPIV3Schema.properties[spec].properties[cron].pattern: Invalid value: \"[\": must be a valid regular expression, but isn't: error parsing regexp: missing closing ]: `[`"),
            (&path("/properties/spec/properties/replicas/default"), json!("one"),
             "spec.validation.openAPIV3Schema.properties[spec].properties[replicas].default: Invalid value: \"string\":  in body must be of type integer: \"string\""),
            (&path("/anyOf"), json!([{"properties": {"new": {"minLength": 1}}}]),
             "spec.validation.openAPIV3Schema.properties[new]: Required value: because it is defined in spec.validation.openAPIV3Schema.anyOf[0].properties[new]"),
            (&path("/properties/spec/anyOf"), json!([{"properties": {"new": {"minLength": 1}}}]), ""),
            (&path("/nullable"), json!(true), "spec.validation.openAPIV3Schema.nullable: Forbidden: nullable cannot be true at the root"),
            (&path("/properties/closed"), json!({"type": "object", "additionalProperties": false}), ""),
            (&path("/properties/kind"), json!({"type": "string", "default": "A"}),
             "spec.validation.openAPIV3Schema.properties[kind].default: Forbidden: must not be set in top-level kind"),
            (&path("/properties/n"), json!({"type": "integer", "default": 0, "x-kubernetes-validations": [{"rule": "self > 0"}]}),
             "spec.validation.openAPIV3Schema.properties[n].default: Invalid value: 0: failed rule: self > 0"),
            (&path("/properties/list"), json!({"type": "array", "items": {"type": "integer", "x-kubernetes-validations": [{"rule": "self == oldSelf"}]}}),
             "spec.validation.openAPIV3Schema.properties[list].items.x-kubernetes-validations[0].rule: Invalid value: \"self == oldSelf\": oldSelf cannot be used on the uncorrelatable portion of the schema within spec.validation.openAPIV3Schema.properties[list]"),
            (&path("/properties/size"), json!({"x-kubernetes-int-or-string": true, "x-kubernetes-validations": [{"rule": "type(self) == int ? self > 0 : true"}]}), ""),
            ("/spec/conversion", json!({"strategy": "None", "webhook": {}}), ""),
            (&path("/properties/spec/anyOf"), json!([{"type": "object"}]),
             "spec.validation.openAPIV3Schema.properties[spec].anyOf[0].type: Forbidden: must be empty to be structural"),
            (&path("/properties/list"), json!({"type": "array"}),
             "spec.validation.openAPIV3Schema.properties[list].items: Required value: must be specified"),
            (&path("/properties/list"),
             json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"], "items": {"type": "object", "properties": {"k": {"type": "string"}}}}),
             "spec.validation.openAPIV3Schema.properties[list].items.properties[k].default: Required value: this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property"),
            (&path("/properties/metadata"), json!({"type": "object", "properties": {"labels": {"type": "object"}}}),
             "spec.validation.openAPIV3Schema.properties[metadata]: Forbidden: must not specify anything other than name and generateName, but metadata is implicitly specified"),
            (&path("/properties/spec/x-kubernetes-validations"), json!([{"rule": "self.replicas > 0"}]), ""),
        ],
    );
}

#[test]
fn update_errors_match_upstream() {
    let mut old = definition();
    check_updates(
        &KIND,
        &old,
        &[
            (
                "/spec/group",
                json!("other.example.com"),
                "spec.group: Invalid value: \"other.example.com\": field is immutable",
            ),
            ("/spec/names/kind", json!("Other"), ""),
            (
                "/spec/versions/0/name",
                json!("v2"),
                "status.storedVersions[0]: Invalid value: \"v1\": missing from spec.versions; v1 was previously a storage \
                 version, and must remain in spec.versions until a storage migration ensures no data remains persisted \
                 in v1 and removes v1 from status.storedVersions",
            ),
        ],
    );
    old = created(&KIND, &old);
    old["status"]["conditions"] = json!([{"type": "Established", "status": "True"}]);
    let mut new = old.clone();
    new["spec"]["scope"] = json!("Cluster");
    let errors = KIND.validate(&new, Some(&old));
    assert_eq!(errors[0].to_string(), "spec.scope: Invalid value: \"Cluster\": field is immutable");
}

#[test]
fn protected_groups_need_the_approval_annotation() {
    let mut protected = definition();
    protected["metadata"]["name"] = json!("crontabs.stable.k8s.io");
    protected["spec"]["group"] = json!("stable.k8s.io");
    check_approval(&protected, "Required value: protected groups must have approval annotation");
    let pointer = json!({"api-approved.kubernetes.io": "maybe"});
    protected["metadata"]["annotations"] = pointer;
    check_approval(&protected, "Invalid value: \"maybe\": protected groups");
    protected["metadata"]["annotations"]["api-approved.kubernetes.io"] = json!("unapproved, mine");
    assert_eq!(KIND.validate(&created(&KIND, &protected), None), []);
}

fn check_approval(definition: &Value, expected: &str) {
    let errors = KIND.validate(&created(&KIND, definition), None);
    let text = errors[0].to_string();
    assert!(
        text.starts_with(&format!("metadata.annotations[api-approved.kubernetes.io]: {expected}")),
        "{text}"
    );
}

#[test]
fn ineffective_formats_and_columns_get_a_warning_once() {
    let mut new = definition();
    let version = &mut new["spec"]["versions"][0];
    version["additionalPrinterColumns"][0]["jsonPath"] = json!(".spec[");
    version["schema"]["openAPIV3Schema"]["properties"]["n"] =
        json!({"type": "integer", "format": "uint8"});
    assert_eq!(KIND.validate(&created(&KIND, &new), None), []);
    let warnings = KIND.warnings(&new, Some(&definition()));
    assert_eq!(warnings[0], "unrecognized format \"uint8\"");
    assert!(warnings[1].starts_with("the column \"Spec\" will be empty"));
    let mut newer = new.clone();
    newer["spec"]["names"]["shortNames"] = json!(["cron"]);
    assert_eq!(KIND.warnings(&newer, Some(&new)), [""; 0]);
}

#[test]
fn row_shows_scope_and_versions() {
    let row = KIND.row(&created(&KIND, &definition()), 0);
    assert_eq!(row[1..3], ["Namespaced", "v1(storage)"]);
    assert_eq!(
        row[4..],
        [json!("stable.example.com"), json!("CronTab"), json!("ct"), json!(false)]
    );
}

#[test]
fn empty_unsupported_keywords_are_refused_or_dropped_as_upstream() {
    const ROOT: &str = "/spec/versions/0/schema/openAPIV3Schema";
    for (parent, keyword, has_status, is_valid) in [
        ("", "definitions", false, true),
        ("", "definitions", true, false),
        ("", "allOf", true, false),
        ("/properties/spec", "allOf", true, true),
        ("/properties/spec", "patternProperties", true, true),
        ("/properties/spec", "dependencies", false, false),
    ] {
        let pointer = format!("{ROOT}{parent}/{keyword}");
        let empty = if keyword == "allOf" { json!([]) } else { json!({}) };
        let mut sent = crate::testing::with(&definition(), &pointer, &empty);
        if has_status {
            sent["spec"]["versions"][0]["subresources"]["status"] = json!({});
        }
        KIND.prune(&mut sent).unwrap();
        let new = created(&KIND, &sent);
        assert_eq!(KIND.validate(&new, None).is_empty(), is_valid, "{pointer}");
        assert_eq!(new.pointer(&pointer).is_none(), is_valid, "{pointer}");
    }
}
