//! MutatingAdmissionPolicy (upstream `ValidateMutatingAdmissionPolicy`). The API server's admission
//! evaluates it.

use k8s_openapi::api::admissionregistration::v1::{
    MutatingAdmissionPolicy, MutatingAdmissionPolicySpec,
};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::{list, text};
use kontiki_cel::Environment;
use kontiki_cel::mutation::PatchType;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use kontiki_scheme::table;
use serde_json::Value;

use crate::admissionregistration::common::params;
use crate::admissionregistration::common::policy::{
    SharedFields, check_compiled, default_policy, validate_policy,
};
use crate::validation::{SPEC, decode_new};

/// `DELETE` is not supported, because a deletion has no object to mutate.
const OPERATIONS: &[&str] = &["*", "CONNECT", "CREATE", "UPDATE"];

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "mutatingadmissionpolicy",
    categories: &["api-extensions"],
    namespaced: false,
    columns: &[
        Column::NAME,
        Column::integer("Mutations", "The number of mutations in this policy"),
        Column::text("ParamKind", "The kind of the objects that parameterize this policy"),
        Column::AGE,
    ],
    has_generation: true,
    unconditional_update: false,
    hooks: Hooks {
        default: default_policy,
        validate,
        row: |policy, _| {
            vec![table::count(policy, "/spec/mutations").into(), params::kind_cell(policy)]
        },
        ..Hooks::NONE
    },
    ..BuiltIn::new::<MutatingAdmissionPolicy>()
});

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<MutatingAdmissionPolicySpec>(&mut errors, new, old, "/spec")
    else {
        return errors.0;
    };
    let shared = SharedFields {
        param_kind: spec.param_kind.as_ref(),
        conditions: spec.match_conditions.or_empty(),
        variables: spec.variables.or_empty(),
    };
    let environment = validate_policy(&mut errors, new, old, &shared);
    validate_operations(&mut errors, new, "matchConstraints");
    let path = SPEC.child("mutations");
    let mutations = list(new, "/spec/mutations");
    if mutations.is_empty() {
        errors.required(path, "mutations must contain at least one item");
    }
    for (path, mutation) in path.items(mutations) {
        validate_mutation(&mut errors, &path, mutation, environment.as_ref());
    }
    let reinvocation = spec.reinvocation_policy.or_empty();
    errors.one_of(SPEC.child("reinvocationPolicy"), reinvocation, &["IfNeeded", "Never"]);
    errors.0
}

/// Validates the operations of a policy's `matchConstraints` or a binding's `matchResources`.
pub(super) fn validate_operations(errors: &mut Errors, object: &Value, field: &str) {
    let path = format!("spec.{field}.resourceRules.operations");
    let rules = list(&object["spec"][field], "/resourceRules").iter();
    for operation in rules.flat_map(|rule| list(rule, "/operations")) {
        errors.one_of_if_set(Path::root(&path), operation.as_str(), OPERATIONS);
    }
}

fn validate_mutation(
    errors: &mut Errors,
    path: &Path<'_>,
    mutation: &Value,
    environment: Option<&Environment>,
) {
    let name = text(mutation, "/patchType");
    let Some(patch_type) = PatchType::from_name(name) else {
        let supported = PatchType::ALL.map(PatchType::name);
        return errors.one_of(path.child("patchType"), name, &supported);
    };
    let own_path = path.child(patch_type.field());
    let own = &mutation[patch_type.field()];
    let source = text(own, "/expression").trim();
    if own.is_null() {
        errors.required(own_path, format!("must be specified when patchType is {name}"));
    } else if source.is_empty() {
        errors.required(own_path.child("expression"), "");
    } else if let Some(environment) = environment {
        let compiled = patch_type.compile(source, environment);
        check_compiled(errors, own_path.child("expression"), source, compiled);
    }
    for field in PatchType::ALL.map(PatchType::field) {
        if field != patch_type.field() && !mutation[field].is_null() {
            let detail = format!("must not be specified when patchType is {name}");
            errors.invalid(path.child(field), format!("{{{field}}}"), detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, created};

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        let policy = json!({"spec": {
            "matchConstraints": {"resourceRules": [
                {"operations": ["CREATE"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"]},
            ]},
            "reinvocationPolicy": "Never",
            "variables": [{"name": "n", "expression": "2"}],
            "mutations": [{"patchType": "ApplyConfiguration",
                "applyConfiguration": {"expression": "Object{spec: Object.spec{replicas: variables.n}}"}}],
        }});
        check_creates(&KIND, &policy, &[
            ("/spec/reinvocationPolicy", Value::Null, "spec.reinvocationPolicy: Required value"),
            ("/spec/matchConstraints/resourceRules/0/operations", json!(["DELETE"]),
             "spec.matchConstraints.resourceRules.operations: Unsupported value: \"DELETE\": supported values: \"*\", \
              \"CONNECT\", \"CREATE\", \"UPDATE\""),
            ("/spec/mutations", json!([]), "spec.mutations: Required value: mutations must contain at least one item"),
            ("/spec/mutations/0/patchType", json!("Merge"),
             "spec.mutations[0].patchType: Unsupported value: \"Merge\": supported values: \"ApplyConfiguration\", \"JSONPatch\""),
            ("/spec/mutations/0/patchType", json!("JSONPatch"),
             "spec.mutations[0].jsonPatch: Required value: must be specified when patchType is JSONPatch"),
            ("/spec/mutations/0/jsonPatch", json!({"expression": "[]"}),
             "spec.mutations[0].jsonPatch: Invalid value: \"{jsonPatch}\": must not be specified when patchType is ApplyConfiguration"),
            ("/spec/mutations/0/applyConfiguration/expression", json!("object"),
             "spec.mutations[0].applyConfiguration.expression: Invalid value: \"object\": must evaluate to Object but got dyn"),
        ]);
        let policy = created(&KIND, &policy);
        assert_eq!(policy["spec"]["failurePolicy"], "Fail");
        assert_eq!(KIND.row(&policy, 0)[1..3], [json!(1), json!("<unset>")]);
    }
}
