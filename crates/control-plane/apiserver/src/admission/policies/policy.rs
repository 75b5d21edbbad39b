//! A ValidatingAdmissionPolicy or a MutatingAdmissionPolicy, compiled once per revision.

use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_base::status::Reason;
use kontiki_cel::admission::{
    compile_condition, policy_conditions_env, policy_env, without_authorizer,
};
use kontiki_cel::mutation::PatchType;
use kontiki_cel::{CompileError, Environment, Program, Type};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::super::expressions::Conditions;
use super::super::matching::MatchCriteria;

pub(super) struct Policy {
    pub(super) name: String,
    pub(super) criteria: MatchCriteria,
    /// `paramKind` as `(apiVersion, kind)`.
    pub(super) param_kind: Option<(String, String)>,
    /// Whether failures to evaluate are ignored.
    pub(super) ignores_failures: bool,
    pub(super) conditions: Conditions,
    pub(super) variables: Vec<(String, Program)>,
    pub(super) validations: Vec<Validation>,
    pub(super) annotations: Vec<Annotation>,
    pub(super) mutations: Vec<Mutation>,
    /// `reinvocationPolicy: IfNeeded`.
    pub(super) reinvoke_if_needed: bool,
    /// The compilation error, if any.
    pub(super) compile_error: Option<String>,
}

pub(super) struct Validation {
    pub(super) expression: String,
    pub(super) program: Program,
    pub(super) message: String,
    pub(super) message_program: Option<Program>,
    pub(super) reason: Reason,
}

pub(super) struct Mutation {
    pub(super) patch_type: PatchType,
    pub(super) expression: String,
    pub(super) program: Program,
}

pub(super) struct Annotation {
    pub(super) key: String,
    pub(super) program: Program,
}

impl<'de> Deserialize<'de> for Policy {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let object = Value::deserialize(deserializer)?;
        let spec = &object["spec"];
        let param_kind = Some(&spec["paramKind"])
            .filter(|kind| kind.is_object())
            .map(|kind| (text(&kind["apiVersion"]).to_owned(), text(&kind["kind"]).to_owned()));
        let has_params = param_kind.is_some();
        let conditions = policy_conditions_env(has_params);
        let mut compiled = Self {
            name: text(&object["metadata"]["name"]).to_owned(),
            criteria: MatchCriteria::from_policy(&spec["matchConstraints"], false),
            param_kind,
            ignores_failures: spec["failurePolicy"] == "Ignore",
            conditions: Conditions::new(&spec["matchConditions"], &conditions),
            variables: Vec::new(),
            validations: Vec::new(),
            annotations: Vec::new(),
            mutations: Vec::new(),
            reinvoke_if_needed: spec["reinvocationPolicy"] == "IfNeeded",
            compile_error: None,
        };
        if let Err(error) = compiled.compile(spec, policy_env(has_params)) {
            compiled.compile_error = Some(format!("compilation error: {error}"));
        }
        Ok(compiled)
    }
}

impl Policy {
    fn compile(&mut self, spec: &Value, mut environment: Environment) -> Result<(), CompileError> {
        for variable in items(&spec["variables"]) {
            let name = text(&variable["name"]);
            let program = Program::compile(text(&variable["expression"]), &environment)?;
            environment.add_lazy(name, program.result_type().clone());
            self.variables.push((name.to_owned(), program));
        }
        for validation in items(&spec["validations"]) {
            self.validations.push(Validation::new(validation, &environment)?);
        }
        for annotation in items(&spec["auditAnnotations"]) {
            let source = text(&annotation["valueExpression"]);
            self.annotations.push(Annotation {
                key: text(&annotation["key"]).to_owned(),
                program: Program::compile_expecting(
                    source,
                    &environment,
                    &[Type::String, Type::Null],
                )?,
            });
        }
        for mutation in items(&spec["mutations"]) {
            // Validation rejects unknown patch types. If one is stored anyway, its expression is
            // missing and fails to compile.
            let patch_type =
                PatchType::from_name(text(&mutation["patchType"])).unwrap_or(PatchType::JsonPatch);
            let expression = text(&mutation[patch_type.field()]["expression"]);
            self.mutations.push(Mutation {
                patch_type,
                expression: expression.to_owned(),
                program: patch_type.compile(expression, &environment)?,
            });
        }
        Ok(())
    }
}

impl Validation {
    fn new(validation: &Value, environment: &Environment) -> Result<Self, CompileError> {
        let expression = text(&validation["expression"]);
        let message = text(&validation["messageExpression"]);
        let for_messages = without_authorizer(environment);
        Ok(Self {
            expression: expression.trim().to_owned(),
            program: compile_condition(expression, environment)?,
            message: text(&validation["message"]).trim().to_owned(),
            message_program: match message {
                "" => None,
                source => Some(Program::compile_expecting(source, &for_messages, &[Type::String])?),
            },
            reason: match text(&validation["reason"]) {
                "Unauthorized" => Reason::Unauthorized,
                "Forbidden" => Reason::Forbidden,
                "RequestEntityTooLarge" => Reason::RequestEntityTooLarge,
                _ => Reason::Invalid,
            },
        })
    }
}
