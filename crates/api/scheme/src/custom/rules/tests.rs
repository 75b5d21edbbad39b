//! Rules evaluated on objects, with their results and messages.

use serde_json::{Value, json};

use super::*;

/// The errors of a new schema's own rules.
fn definition_errors(schema: &Structural) -> Vec<FieldError> {
    let errors = validate_rule_fields(schema, "s");
    if !errors.is_empty() {
        return errors;
    }
    compile_rules(schema, false, "s", None, &mut Vec::new())
}

fn errors(rule: &Value, new: &Value, old: Option<&Value>) -> Vec<String> {
    let schema = Structural::from_json(&json!({"type": "object", "properties": {"spec": {
        "type": "object",
        "x-kubernetes-validations": [rule],
        "properties": {
            "min": {"type": "integer"}, "max": {"type": "integer"}, "name": {"type": "string"},
        },
    }}}));
    assert_eq!(definition_errors(schema.field("spec").unwrap()), []);
    let rules = Rules::compile(&schema);
    let object = |spec: &Value| json!({"spec": spec});
    let errors = rules.validate(&schema, &object(new), old.map(object).as_ref());
    errors.iter().map(ToString::to_string).collect()
}

#[test]
fn rule_errors_match_upstream() {
    let low = json!({"min": 1, "max": 2});
    let high = json!({"min": 3, "max": 2});
    let rule = json!({"rule": "self.min <= self.max"});
    assert_eq!(errors(&rule, &low, None), [""; 0]);
    assert_eq!(
        errors(&rule, &high, None),
        ["spec: Invalid value: failed rule: self.min <= self.max"]
    );
    let rule = json!({"rule": "self.min <= self.max", "message": "min above max",
        "reason": "FieldValueForbidden", "fieldPath": ".min"});
    assert_eq!(errors(&rule, &high, None), ["spec.min: Forbidden: min above max"]);
    let rule = json!({"rule": "self.min <= self.max", "message": "not this",
        "messageExpression": "'min ' + string(self.min) + ' is above'"});
    assert_eq!(errors(&rule, &high, None), ["spec: Invalid value: min 3 is above"]);
    let rule = json!({"rule": "self.name.size() > 0"});
    assert_eq!(
        errors(&rule, &low, None),
        [
            "spec: Invalid value: \"object\": no such key: name evaluating rule: self.name.size() > 0"
        ]
    );
}

#[test]
fn transition_rules_only_run_with_an_old_value() {
    let one = json!({"min": 1});
    let two = json!({"min": 2});
    let rule = json!({"rule": "self.min == oldSelf.min", "message": "min is immutable"});
    assert_eq!(errors(&rule, &two, None), [""; 0]);
    assert_eq!(errors(&rule, &one, Some(&one)), [""; 0]);
    assert_eq!(errors(&rule, &two, Some(&one)), ["spec: Invalid value: min is immutable"]);
    let rule = json!({"rule": "oldSelf.hasValue() || self.min == 1", "optionalOldSelf": true});
    assert_eq!(errors(&rule, &two, None).len(), 1);
    assert_eq!(errors(&rule, &two, Some(&one)), [""; 0]);
}

#[test]
fn unchanged_values_are_ratcheted() {
    let bad = json!({"min": 3, "max": 2});
    let rule = json!({"rule": "self.min <= self.max"});
    assert_eq!(errors(&rule, &bad, Some(&bad)), [""; 0]);
    let other = json!({"min": 3, "max": 1});
    assert_eq!(errors(&rule, &other, Some(&bad)).len(), 1);
}

#[test]
fn invalid_rules_are_reported_for_the_crd() {
    let schema = |rule: Value| {
        Structural::from_json(&json!({"type": "object", "x-kubernetes-validations": [rule],
            "properties": {"a": {"type": "integer"}}}))
    };
    for (rule, start) in [
        (
            json!({"rule": ""}),
            "s.x-kubernetes-validations[0].rule: Required value: rule is not specified",
        ),
        (json!({"rule": "self.b == 1"}), "s.x-kubernetes-validations[0].rule: Invalid value: "),
        (json!({"rule": "self.a"}), "s.x-kubernetes-validations[0].rule: Invalid value: "),
        (
            json!({"rule": "self.a == 1", "optionalOldSelf": true}),
            "s.x-kubernetes-validations[0].optionalOldSelf: Invalid value: true: may not be set",
        ),
        (
            json!({"rule": "self.a == 1", "fieldPath": ".b"}),
            "s.x-kubernetes-validations[0].fieldPath: Invalid value: \".b\": must be a valid path",
        ),
        (
            json!({"rule": "self.a == 1", "reason": "Because"}),
            "s.x-kubernetes-validations[0].reason: Unsupported value: \"Because\"",
        ),
        (
            json!({"rule": "self.a == 1", "messageExpression": "self.a"}),
            "s.x-kubernetes-validations[0].messageExpression: Invalid value: ",
        ),
    ] {
        let errors = definition_errors(&schema(rule.clone()));
        assert_eq!(errors.len(), 1, "{rule} {errors:?}");
        assert!(errors[0].to_string().starts_with(start), "{}", errors[0]);
    }
}

/// The errors of a value under a schema with one rule.
fn value_errors(mut schema: Value, rule: &str, new: Value, old: Option<Value>) -> Vec<String> {
    schema["x-kubernetes-validations"] = json!([{"rule": rule}]);
    let list = json!({"type": "array", "items": schema});
    let root = json!({"type": "object", "properties": {"a": schema, "list": list}});
    let schema = Structural::from_json(&root);
    let errors = Rules::compile(&schema).validate(&schema, &new, old.as_ref());
    errors.iter().map(ToString::to_string).collect()
}

#[test]
fn rules_see_values_like_upstream() {
    let nullable = json!({"type": "string", "nullable": true});
    for (schema, rule, value) in [
        (nullable.clone(), "self.size() > 0", Value::Null),
        (
            json!({"type": "object", "properties": {"b": nullable}}),
            "!has(self.b)",
            json!({"b": null}),
        ),
        (
            json!({"type": "string", "format": "date"}),
            "self.getFullYear() == 2026",
            json!("2026-03-04"),
        ),
        (
            json!({"type": "string", "format": "duration"}),
            "self == duration('25h')",
            json!("1d 1h"),
        ),
    ] {
        assert_eq!(value_errors(schema, rule, json!({"a": value}), None), [""; 0], "{rule}");
    }
}

#[test]
fn immutability_covers_preserved_unknown_fields() {
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true,
        "properties": {"b": {"type": "string"}}});
    let new = json!({"a": {"c": 1}});
    let old = json!({"a": {"c": 2}});
    assert_eq!(
        value_errors(schema, "self == oldSelf", new, Some(old)),
        ["a: Invalid value: failed rule: self == oldSelf"]
    );
}

#[test]
fn items_of_an_unchanged_list_are_ratcheted() {
    let errors =
        |new| value_errors(json!({"type": "integer"}), "self > 0", new, Some(json!({"list": [0]})));
    assert_eq!(errors(json!({"a": 1, "list": [0]})), [""; 0]);
    assert_eq!(
        errors(json!({"list": [0, 1]})),
        ["list[0]: Invalid value: 0: failed rule: self > 0"]
    );
}
