//! Defaults and validation shared by mutating and validating admission policies, and by their
//! bindings.

use k8s_openapi::api::admissionregistration::v1::{MatchCondition, ParamKind, ParamRef, Variable};
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::{
    child_mut, default_if_null, ensure_object, list, object_mut, semantic_eq, text,
};
use kontiki_apimachinery::names;
use kontiki_cel::{CompileError, Environment, Program, Type, admission, is_reserved_word};
use serde_json::Value;

use super::webhooks::FAILURE_POLICIES;
use super::{defaults, match_conditions, params, resources};
use crate::validation::SPEC;

pub fn default_policy(policy: &mut Value) {
    let spec = ensure_object(object_mut(policy), "spec");
    default_if_null(spec, "failurePolicy", "Fail");
    defaults::default_match_resources(spec, "matchConstraints");
}

pub fn default_binding(binding: &mut Value) {
    if let Some(spec) = child_mut(object_mut(binding), "spec") {
        defaults::default_match_resources(spec, "matchResources");
    }
}

/// The decoded fields that both kinds of policy have.
pub struct SharedFields<'a> {
    pub param_kind: Option<&'a ParamKind>,
    pub conditions: &'a [MatchCondition],
    pub variables: &'a [Variable],
}

/// Validates the shared fields of a policy. Returns the environment of its other expressions, or
/// `None` if the spec is unchanged: such an update must not fail on expressions that were accepted
/// earlier.
pub fn validate_policy(
    errors: &mut Errors,
    new: &Value,
    old: Option<&Value>,
    shared: &SharedFields<'_>,
) -> Option<Environment> {
    let spec = &new["spec"];
    let path = SPEC.child("failurePolicy");
    match spec["failurePolicy"].as_str() {
        None => errors.required(path, ""),
        policy => errors.one_of_if_set(path, policy, FAILURE_POLICIES),
    }
    if let Some(kind) = shared.param_kind {
        params::validate_param_kind(errors, &SPEC.child("paramKind"), kind);
    }
    let path = SPEC.child("matchConstraints");
    let constraints = &spec["matchConstraints"];
    if constraints.is_null() {
        errors.required(path, "");
    } else {
        resources::validate(errors, &path, constraints);
        if list(constraints, "/resourceRules").is_empty() {
            errors.required(path.child("resourceRules"), "");
        }
    }
    let has_params = shared.param_kind.is_some();
    let is_changed =
        |field: &str| old.is_none_or(|old| !semantic_eq(&old["spec"][field], &spec[field]));
    if is_changed("paramKind") || is_changed("matchConditions") {
        let environment = admission::policy_conditions_env(has_params);
        match_conditions::validate(
            errors,
            &SPEC.child("matchConditions"),
            shared.conditions,
            environment,
        );
    }
    let mut environment = (old.is_none_or(|old| !semantic_eq(&old["spec"], spec)))
        .then(|| admission::for_new_expressions(admission::policy_env(has_params)));
    for (path, variable) in SPEC.child("variables").items(shared.variables) {
        validate_variable(errors, &path, variable, environment.as_mut());
    }
    environment
}

/// Validates a variable, and declares it for later expressions. A variable that fails to compile is
/// declared as `dyn`.
fn validate_variable(
    errors: &mut Errors,
    path: &Path<'_>,
    variable: &Variable,
    environment: Option<&mut Environment>,
) {
    let name = variable.name.as_str();
    let source = variable.expression.as_str();
    if name.trim().is_empty() {
        errors.required(path.child("name"), "name is not specified");
    } else if !is_identifier(name) {
        errors.invalid(path.child("name"), name, "must be a valid CEL identifier");
    }
    if source.trim().is_empty() {
        errors.required(path.child("expression"), "expression is not specified");
    } else if let Some(environment) = environment {
        let compiled = Program::compile(source, environment);
        let ty = compiled.as_ref().map_or(Type::Dyn, |program| program.result_type().clone());
        check_compiled(errors, path.child("expression"), source, compiled);
        environment.add_lazy(name, ty);
    }
}

fn is_identifier(name: &str) -> bool {
    let word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    !name.starts_with(|c: char| c.is_ascii_digit())
        && !name.is_empty()
        && name.bytes().all(word)
        && !is_reserved_word(name)
}

/// Reports an expression that does not compile. Missing expressions are reported elsewhere.
pub fn check_compiled(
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

/// Validates the fields that both kinds of binding have.
pub fn validate_binding(errors: &mut Errors, binding: &Value, param: Option<&ParamRef>) {
    let policy = text(binding, "/spec/policyName");
    errors.check_required(SPEC.child("policyName"), policy, names::dns1123_subdomain);
    if let Some(param) = param {
        params::validate_param_ref(errors, &SPEC.child("paramRef"), param);
    }
    let matched = &binding["spec"]["matchResources"];
    if !matched.is_null() {
        resources::validate(errors, &SPEC.child("matchResources"), matched);
    }
}
