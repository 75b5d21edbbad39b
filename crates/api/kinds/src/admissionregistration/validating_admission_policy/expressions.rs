//! Checks that all expressions of a policy compile, each with the variables that are available to it.

use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicySpec;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_cel::{CompileError, Environment, Program, Type, admission};

use crate::validation::SPEC;

/// Compiles the variables, validations and audit annotations.
pub(super) fn validate(errors: &mut Errors, spec: &ValidatingAdmissionPolicySpec) {
    let environment = admission::policy_env(spec.param_kind.is_some());
    let environment = validate_variables(errors, spec, environment);
    let for_messages = admission::without_authorizer(&environment);
    for (path, validation) in SPEC.child("validations").items(spec.validations.or_empty()) {
        let source = validation.expression.as_str();
        let compiled = admission::compile_condition(source, &environment);
        check_compiled(errors, path.child("expression"), source, compiled);
        let source = validation.message_expression.or_empty();
        let compiled = Program::compile_expecting(source, &for_messages, &[Type::String]);
        check_compiled(errors, path.child("messageExpression"), source, compiled);
    }
    let list_path = SPEC.child("auditAnnotations");
    for (i, annotation) in spec.audit_annotations.or_empty().iter().enumerate() {
        let source = annotation.value_expression.as_str();
        let compiled =
            Program::compile_expecting(source, &environment, &[Type::String, Type::Null]);
        let path = list_path.index(i);
        check_compiled(errors, path.child("valueExpression"), source, compiled);
    }
}

/// Each variable can refer to earlier ones. A variable that fails to compile has type `dyn` in later expressions.
fn validate_variables(
    errors: &mut Errors,
    spec: &ValidatingAdmissionPolicySpec,
    mut environment: Environment,
) -> Environment {
    for (item_path, variable) in SPEC.child("variables").items(spec.variables.or_empty()) {
        let compiled = Program::compile(&variable.expression, &environment);
        let result_type = compiled
            .as_ref()
            .map_or(Type::Dyn, |program| program.result_type().clone());
        check_compiled(
            errors,
            item_path.child("expression"),
            &variable.expression,
            compiled,
        );
        environment.add_lazy(&variable.name, result_type);
    }
    environment
}

/// Missing expressions are reported elsewhere.
fn check_compiled(
    errors: &mut Errors,
    path: Path<'_>,
    source: &str,
    compiled: Result<Program, CompileError>,
) {
    if let Err(error) = compiled
        && !source.trim().is_empty()
    {
        errors.invalid(path, source, error.detail());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::KIND;
    use crate::testing::check_creates;

    #[test]
    #[rustfmt::skip]
    fn every_expression_has_to_compile() {
        let policy = json!({"spec": {
            "matchConstraints": {"resourceRules": [
                {"operations": ["CREATE"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"]},
            ]},
            "validations": [{"expression": "object.spec.replicas <= 5"}],
        }});
        check_creates(&KIND, &policy, &[
            ("/spec/validations/0/expression", json!("1 + 1"),
             "spec.validations[0].expression: Invalid value: \"1 + 1\": must evaluate to bool"),
            ("/spec/validations/0/expression", json!("objct.x == 1"),
             "spec.validations[0].expression: Invalid value: \"objct.x == 1\": compilation failed: ERROR: \
              <input>:1:1: undeclared reference to 'objct' (in container '')\n | objct.x == 1\n | ^"),
            ("/spec/validations/0/messageExpression", json!("authorizer.path('/x').check('get').reason()"),
             "spec.validations[0].messageExpression: Invalid value: \
              \"authorizer.path('/x').check('get').reason()\": compilation failed: ERROR: <input>:1:1: undeclared \
              reference to 'authorizer' (in container '')\n | authorizer.path('/x').check('get').reason()\n | ^"),
            ("/spec/variables", json!([{"name": "a", "expression": "variables.b"}, {"name": "b", "expression": "1"}]),
             "spec.variables[0].expression: Invalid value: \"variables.b\": compilation failed: ERROR: \
              <input>:1:10: undefined field 'b'\n | variables.b\n | .........^"),
            ("/spec/auditAnnotations", json!([{"key": "k", "valueExpression": "1"}]),
             "spec.auditAnnotations[0].valueExpression: Invalid value: \"1\": must evaluate to one of [string \
              null_type]"),
            ("/spec/matchConditions", json!([{"name": "c", "expression": "variables.a == 1"}]),
             "spec.matchConditions[0].expression: Invalid value: \"variables.a == 1\": compilation failed: ERROR: \
              <input>:1:1: undeclared reference to 'variables' (in container '')\n | variables.a == 1\n | ^"),
        ]);
    }
}
