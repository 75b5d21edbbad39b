//! Type-checks a policy's expressions against the kinds that it matches (upstream's `TypeChecker`).
//! Errors are only reported in the policy's status.
//!
//! Only kinds that the rules name explicitly are checked; wildcards and subresources are skipped.

use kontiki_apimachinery::json::{list, text};
use kontiki_cel::{Environment, Program, Type, admission, type_of_schema};
use kontiki_scheme::kind::Kind;
use serde_json::{Value, json};

use crate::served::Kinds;

/// Upstream's limit on the kinds checked per policy.
const MAX_KINDS: usize = 10;

/// Computes a policy's `status.typeChecking.expressionWarnings` against the served `kinds`.
pub fn expression_warnings(policy: &Value, kinds: &Kinds) -> Vec<Value> {
    let params = params_type(policy, kinds);
    let kinds = matched_kinds(policy, kinds);
    let environments: Vec<(&Kind, Environment)> =
        kinds.into_iter().map(|kind| (kind, environment(policy, kind, params.clone()))).collect();
    let mut warnings = Vec::new();
    for (i, validation) in list(policy, "/spec/validations").iter().enumerate() {
        for field in ["expression", "messageExpression"] {
            let source = text(validation, &format!("/{field}"));
            if source.is_empty() {
                continue;
            }
            let messages: Vec<String> = environments
                .iter()
                .filter_map(|(kind, environment)| {
                    let message = Program::compile(source, environment).err()?;
                    let group = kind.group();
                    let version = kind.version();
                    let kind = kind.kind();
                    Some(format!("{group}/{version}, Kind={kind}: {message}\n"))
                })
                .collect();
            if !messages.is_empty() {
                let field_ref = format!("spec.validations[{i}].{field}");
                warnings.push(json!({"fieldRef": field_ref, "warning": messages.join("\n")}));
            }
        }
    }
    warnings
}

/// The kinds that the rules name, in order.
fn matched_kinds<'k>(policy: &Value, kinds: &'k Kinds) -> Vec<&'k Kind> {
    let mut value: Vec<&Kind> = Vec::new();
    for rule in list(policy, "/spec/matchConstraints/resourceRules") {
        let names = |pointer: &str| -> Vec<&str> {
            let names: Vec<&str> = list(rule, pointer).iter().filter_map(Value::as_str).collect();
            if names.contains(&"*") { Vec::new() } else { names }
        };
        let groups = names("/apiGroups");
        let versions = names("/apiVersions");
        let resources = names("/resources");
        let named = kinds.iter().filter(|kind| {
            groups.contains(&kind.group())
                && versions.contains(&kind.version())
                && resources.contains(&kind.plural())
        });
        for kind in named {
            if value.len() < MAX_KINDS && !value.contains(&kind) {
                value.push(kind);
            }
        }
    }
    value
}

/// The type of `params`, or `dyn` if the parameter kind is not served.
fn params_type(policy: &Value, kinds: &Kinds) -> Option<Type> {
    let param = policy.pointer("/spec/paramKind").filter(|value| !value.is_null())?;
    let kind = kinds.by_gvk(text(param, "/apiVersion"), text(param, "/kind"));
    Some(kind.map_or(Type::Dyn, |kind| type_of_schema(&kind.schema())))
}

fn environment(policy: &Value, kind: &Kind, params: Option<Type>) -> Environment {
    let object = type_of_schema(&kind.schema());
    let mut environment = admission::policy_env(params.is_some())
        .with_variable("object", object.clone())
        .with_variable("oldObject", object);
    if let Some(params) = params {
        environment = environment.with_variable("params", params);
    }
    for variable in list(policy, "/spec/variables") {
        let compiled = Program::compile(text(variable, "/expression"), &environment);
        let result_type = compiled.map_or(Type::Dyn, |program| program.result_type().clone());
        environment.add_lazy(text(variable, "/name"), result_type);
    }
    environment
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(expressions: &[&str]) -> Vec<Value> {
        let validations: Vec<Value> =
            expressions.iter().map(|expression| json!({"expression": expression})).collect();
        let policy = json!({"spec": {
            "matchConstraints": {"resourceRules": [
                {"operations": ["*"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments", "*/status"]},
            ]},
            "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
            "variables": [{"name": "replicas", "expression": "object.spec.replicas"}],
            "validations": validations,
        }});
        expression_warnings(&policy, &Kinds::built_in())
    }

    #[test]
    fn custom_resources_are_type_checked() {
        let definition = json!({
            "metadata": {"name": "crontabs.example.com", "uid": "u"},
            "spec": {
                "group": "example.com", "scope": "Namespaced", "conversion": {"strategy": "None"},
                "names": {"plural": "crontabs", "singular": "crontab", "kind": "CronTab", "listKind": "CronTabList"},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {
                    "type": "object", "properties": {"spec": {"type": "object", "properties": {"copies": {"type": "integer"}}}},
                }}}],
            },
            "status": {"conditions": [{"type": "Established", "status": "True"}], "storedVersions": ["v1"],
                "acceptedNames": {"plural": "crontabs", "singular": "crontab", "kind": "CronTab", "listKind": "CronTabList"}},
        });
        let kinds = Kinds::built_in()
            .with_definitions([("crontabs.example.com", 1, || Some(definition.clone()))]);
        let rules = json!([{"operations": ["*"], "apiGroups": ["example.com"], "apiVersions": ["v1"], "resources": ["crontabs"]}]);
        let policy = json!({"spec": {
            "matchConstraints": {"resourceRules": rules},
            "paramKind": {"apiVersion": "example.com/v1", "kind": "CronTab"},
            "validations": [
                {"expression": "object.spec.copies < params.spec.copies"},
                {"expression": "object.spec.copy < 5"},
                {"expression": "params.spec.copies == 'x'"},
            ],
        }});
        let messages = expression_warnings(&policy, &kinds);
        let field_refs: Vec<&Value> = messages.iter().map(|warning| &warning["fieldRef"]).collect();
        assert_eq!(
            field_refs,
            ["spec.validations[1].expression", "spec.validations[2].expression"]
        );
        let warning = messages[0]["warning"].as_str().unwrap_or_default();
        let expected = "example.com/v1, Kind=CronTab: ERROR: <input>:1:12: undefined field 'copy'";
        assert!(warning.starts_with(expected), "{warning}");
    }

    #[test]
    fn well_typed_expressions_get_no_warnings() {
        let valid = [
            "object.spec.replicas > 1 && variables.replicas < 5",
            "object.spec.template.spec.containers.all(c, c.image.startsWith('a'))",
            "object.metadata.labels['app'] == params.data.app",
            "!has(object.metadata.deletionTimestamp) || object.metadata.creationTimestamp < timestamp('2030-01-01T00:00:00Z')",
            "object.spec.strategy.rollingUpdate.maxSurge == 1 || object.metadata.__namespace__ == 'x'",
        ];
        assert_eq!(warnings(&valid), Vec::<Value>::new());
    }

    #[test]
    fn type_errors_name_the_kind() {
        let value = warnings(&["object.spec.replicas > '1'", "true", "object.spec.replica == 1"]);
        assert_eq!(value.len(), 2);
        assert_eq!(value[0]["fieldRef"], "spec.validations[0].expression");
        assert_eq!(
            value[0]["warning"],
            "apps/v1, Kind=Deployment: ERROR: <input>:1:22: found no matching overload for '_>_' applied to '(int, \
             string)'\n | object.spec.replicas > '1'\n | .....................^\n"
        );
        assert_eq!(value[1]["fieldRef"], "spec.validations[2].expression");
    }
}
