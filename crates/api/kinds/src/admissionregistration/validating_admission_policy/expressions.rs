//! Checks that all expressions of a policy compile, each with the variables that are available to
//! it.

use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicySpec;
use kontiki_apimachinery::field_path::{Errors, OrEmpty};
use kontiki_cel::{Environment, Program, Type, admission};

use crate::admissionregistration::common::policy::check_compiled;
use crate::validation::SPEC;

/// Compiles the validations and audit annotations.
pub(super) fn validate(
    errors: &mut Errors,
    spec: &ValidatingAdmissionPolicySpec,
    environment: &Environment,
) {
    let for_messages = admission::without_authorizer(environment);
    for (path, validation) in SPEC.child("validations").items(spec.validations.or_empty()) {
        let source = validation.expression.as_str();
        let compiled = admission::compile_condition(source, environment);
        check_compiled(errors, path.child("expression"), source, compiled);
        let source = validation.message_expression.or_empty();
        let compiled = Program::compile_expecting(source, &for_messages, &[Type::String]);
        check_compiled(errors, path.child("messageExpression"), source, compiled);
    }
    let list_path = SPEC.child("auditAnnotations");
    for (i, annotation) in spec.audit_annotations.or_empty().iter().enumerate() {
        let source = annotation.value_expression.as_str();
        let compiled = Program::compile_expecting(source, environment, &[Type::String, Type::Null]);
        let path = list_path.index(i);
        check_compiled(errors, path.child("valueExpression"), source, compiled);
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
             "spec.validations[0].expression: Invalid value: \"1 + 1\": must evaluate to bool but got int"),
            ("/spec/validations/0/expression", json!("object.spec.paused"),
             "spec.validations[0].expression: Invalid value: \"object.spec.paused\": must evaluate to bool but got dyn"),
            ("/spec/validations/0/messageExpression", json!("namespaceObject.metadata.name"), ""),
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
              null_type] but got int"),
            ("/spec/matchConditions", json!([{"name": "c", "expression": "variables.a == 1"}]),
             "spec.matchConditions[0].expression: Invalid value: \"variables.a == 1\": compilation failed: ERROR: \
              <input>:1:1: undeclared reference to 'variables' (in container '')\n | variables.a == 1\n | ^"),
        ]);
    }
}
