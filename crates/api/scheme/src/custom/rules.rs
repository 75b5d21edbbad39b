//! Validation rules in CEL (`x-kubernetes-validations`): compiled once with the definition, and evaluated for each object
//! within upstream's cost limit.
//!
//! A rule that uses `oldSelf` is a transition rule: it only runs if there is an old value, unless it sets `optionalOldSelf`.
//! Other rules are skipped for values that have not changed (ratcheting).

use std::collections::BTreeMap;

use kontiki_apimachinery::field_error::{ErrorKind, FieldError};
use kontiki_apimachinery::field_path::Path;
use kontiki_cel::{Budget, Environment, EvalError, Program, Type, Variables};
use serde_json::Value;

use super::lists::OldItems;
use super::structural::Structural;
use super::validate::{MAX_REPORTED, MAX_STEPS, field};

mod size_bounds;
mod types;

use size_bounds::size_bounds;
pub use size_bounds::{max_cardinality, max_elements};
use types::type_of;

/// The valid values of a rule's `reason`.
pub(crate) const REASONS: [&str; 4] = [
    "FieldValueInvalid",
    "FieldValueForbidden",
    "FieldValueRequired",
    "FieldValueDuplicate",
];

const OUT_OF_BUDGET: &str =
    "validation failed due to running out of cost budget, no further validation rules will be run";

#[derive(Debug)]
pub(crate) struct Rules(Option<Node>);

/// The rules of one value and of the values inside it.
#[derive(Debug)]
struct Node {
    ty: Type,
    /// The schema's `type`, which errors show in place of the value.
    kind: Box<str>,
    rules: Vec<Rule>,
    properties: BTreeMap<Box<str>, Node>,
    additional: Option<Box<Node>>,
    items: Option<Box<Node>>,
    /// Only has the list type, to match items with those of the old list.
    schema: Structural,
}

#[derive(Debug)]
pub(crate) struct Rule {
    source: Box<str>,
    program: Result<Program, String>,
    message: Option<Box<str>>,
    message_program: Option<Program>,
    reason: Box<str>,
    field_path: Box<str>,
    is_transition: bool,
    has_optional_old_self: bool,
}

impl Rules {
    pub(crate) fn compile(schema: &Structural) -> Self {
        Self(Node::compile(schema, true))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Evaluates the rules for an object.
    pub(crate) fn validate(&self, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let Some(node) = &self.0 else {
            return Vec::new();
        };
        let mut evaluation = Evaluation {
            budget: Budget::new(kontiki_cel::TOTAL_UNITS),
            errors: Vec::new(),
            is_exhausted: false,
            n_steps_left: MAX_STEPS,
        };
        evaluation.node(node, new, old, &Path::EMPTY);
        evaluation.errors
    }
}

impl Node {
    fn compile(schema: &Structural, is_resource: bool) -> Option<Self> {
        if !schema.any(&|schema| schema.rules.is_some()) {
            return None;
        }
        let ty = type_of(schema, is_resource);
        let rules = schema
            .rules
            .as_deref()
            .and_then(Value::as_array)
            .into_iter()
            .flatten();
        let child = |schema: &Structural| Node::compile(schema, schema.is_embedded);
        let properties = schema
            .properties
            .iter()
            .filter_map(|(name, property)| Some((name.clone(), child(property)?)));
        let list_schema = Structural {
            list: schema.list.clone(),
            ..Structural::default()
        };
        Some(Self {
            rules: rules.map(|rule| Rule::compile(rule, &ty)).collect(),
            kind: schema.kind.clone(),
            properties: properties.collect(),
            additional: schema.additional_schema().and_then(child).map(Box::new),
            items: schema.items.as_deref().and_then(child).map(Box::new),
            schema: list_schema,
            ty,
        })
    }
}

impl Rule {
    /// Compiles a rule whose `self` has the type `ty`.
    pub(crate) fn compile(rule: &Value, ty: &Type) -> Self {
        let text = |name: &str| rule[name].as_str().unwrap_or_default();
        let has_optional_old_self = rule["optionalOldSelf"] == true;
        let plain = Environment::new().with_variable("self", ty.clone());
        let old = if has_optional_old_self {
            Type::optional(ty.clone())
        } else {
            ty.clone()
        };
        let with_old = plain.clone().with_variable("oldSelf", old);
        let without_old = Program::compile_expecting(text("rule"), &plain, &[Type::Bool]);
        let (program, is_transition) = match without_old {
            Ok(program) => (Ok(program), false),
            Err(_) => {
                let program = Program::compile_expecting(text("rule"), &with_old, &[Type::Bool]);
                (program.map_err(|error| error.to_string()), true)
            }
        };
        let message_program = match text("messageExpression") {
            "" => None,
            source => {
                let environment = if is_transition { &with_old } else { &plain };
                Program::compile_expecting(source, environment, &[Type::String]).ok()
            }
        };
        Self {
            source: text("rule").trim().into(),
            program,
            message: Some(text("message").trim())
                .filter(|message| !message.is_empty())
                .map(Into::into),
            message_program,
            reason: text("reason").into(),
            field_path: text("fieldPath").into(),
            is_transition,
            has_optional_old_self,
        }
    }

    fn description(&self) -> &str {
        self.message.as_deref().unwrap_or(&self.source)
    }

    /// The error for a rule that evaluated to false.
    fn violation(&self, node: &Node, path: &Path<'_>, detail: String) -> FieldError {
        let path = format!("{path}{}", self.field_path);
        let path = match path.trim_start_matches('.') {
            "" => "<nil>",
            path => path,
        };
        match &*self.reason {
            "FieldValueForbidden" => FieldError::forbidden(path, detail),
            "FieldValueRequired" => FieldError::required(path, detail),
            "FieldValueDuplicate" => FieldError::duplicate(path, &*node.kind),
            _ => FieldError::invalid(path, &*node.kind, detail),
        }
    }
}

struct Evaluation {
    budget: Budget,
    errors: Vec<FieldError>,
    is_exhausted: bool,
    /// The remaining number of rules to visit. `budget` does not bound this, because skipped and literal rules cost nothing.
    n_steps_left: usize,
}

impl Evaluation {
    fn node(&mut self, node: &Node, new: &Value, old: Option<&Value>, path: &Path<'_>) {
        let is_unchanged = !node.rules.is_empty() && old == Some(new);
        for rule in &node.rules {
            if self.is_done() {
                return;
            }
            self.n_steps_left -= 1;
            if self.n_steps_left == 0 {
                self.is_exhausted = true;
                self.errors
                    .push(node_error(node, path, OUT_OF_BUDGET.to_owned()));
            } else if rule.is_transition || !is_unchanged {
                self.rule(node, rule, new, old, path);
            }
        }
        if self.is_done() {
            return;
        }
        match new {
            Value::Object(fields) => {
                for (name, value) in fields {
                    let (child, path) = match (node.properties.get(name.as_str()), &node.additional)
                    {
                        (Some(child), _) => (child, path.child(name)),
                        (None, Some(child)) => (&**child, path.key(name)),
                        (None, None) => continue,
                    };
                    let old = old.and_then(|old| old.get(name));
                    self.node(child, value, old, &path);
                }
            }
            Value::Array(items) => {
                let Some(child) = &node.items else { return };
                let old_items = OldItems::new(&node.schema, old);
                for (idx, item) in items.iter().enumerate() {
                    self.node(child, item, old_items.find(item), &path.index(idx));
                }
            }
            _ => {}
        }
    }

    fn is_done(&self) -> bool {
        self.is_exhausted || self.errors.len() >= MAX_REPORTED
    }

    fn rule(
        &mut self,
        node: &Node,
        rule: &Rule,
        new: &Value,
        old: Option<&Value>,
        path: &Path<'_>,
    ) {
        if rule.is_transition && old.is_none() && !rule.has_optional_old_self {
            return;
        }
        let program = match &rule.program {
            Ok(program) => program,
            Err(error) => {
                let detail = format!("rule compile error: {error}");
                self.errors.push(node_error(node, path, detail));
                return;
            }
        };
        let mut variables =
            Variables::new().with("self", kontiki_cel::Value::from_typed_json(new, &node.ty));
        if rule.is_transition {
            let old = old.map(|old| kontiki_cel::Value::from_typed_json(old, &node.ty));
            let old = if rule.has_optional_old_self {
                kontiki_cel::Value::optional(old)
            } else {
                old.unwrap_or(kontiki_cel::Value::Null)
            };
            variables = variables.with("oldSelf", old);
        }
        let mut part = self.budget.sub_budget(kontiki_cel::PER_CALL_UNITS);
        let result = program.evaluate_bool(&variables, &mut part);
        self.budget.deduct(kontiki_cel::PER_CALL_UNITS, &part);
        match result {
            Ok(true) => {}
            Ok(false) => {
                let mut part = self.budget.sub_budget(kontiki_cel::PER_CALL_UNITS);
                let detail = rule.message_program.as_ref().and_then(|program| {
                    match program.evaluate(&variables, &mut part).ok()? {
                        kontiki_cel::Value::String(text) => Some(text.as_str().trim().to_owned()),
                        _ => None,
                    }
                });
                self.budget.deduct(kontiki_cel::PER_CALL_UNITS, &part);
                let usable = |text: &String| !text.is_empty() && !text.contains('\n');
                let detail = detail.filter(usable).unwrap_or_else(|| {
                    let message = rule.message.as_deref().map(str::to_owned);
                    message.unwrap_or_else(|| format!("failed rule: {}", rule.source))
                });
                self.errors.push(rule.violation(node, path, detail));
            }
            Err(error) => self.failed(node, rule, &error, path),
        }
    }

    fn failed(&mut self, node: &Node, rule: &Rule, error: &EvalError, path: &Path<'_>) {
        let description = rule.description();
        let detail = match error {
            EvalError::CostExceeded => {
                self.is_exhausted = true;
                if self.budget.remaining_units() == 0 {
                    OUT_OF_BUDGET.to_owned()
                } else {
                    format!(
                        "'{error}': no further validation rules will be run due to call cost exceeds limit for rule: {description}"
                    )
                }
            }
            EvalError::Failed(message) if message.starts_with("no such overload") => format!(
                "'{error}': call arguments did not match a supported operator, function or macro signature for rule: {description}"
            ),
            EvalError::Failed(_) => format!("{error} evaluating rule: {description}"),
        };
        self.errors.push(node_error(node, path, detail));
    }
}

fn node_error(node: &Node, path: &Path<'_>, detail: String) -> FieldError {
    FieldError::invalid(field(path), &*node.kind, detail)
}

/// Whether an error prevents the evaluation of rules, because the value does not even match its schema.
pub(crate) fn is_blocking(error: &FieldError) -> bool {
    matches!(
        error.kind,
        ErrorKind::NotSupported
            | ErrorKind::Required
            | ErrorKind::TooLong
            | ErrorKind::TooMany
            | ErrorKind::TypeInvalid
    )
}

/// The error if rules were not evaluated because of earlier errors.
pub(crate) fn unchecked() -> FieldError {
    FieldError::invalid(
        "<nil>",
        Value::Null,
        "some validation rules were not checked because the object was invalid; correct the existing errors to complete validation",
    )
}

/// The worst-case cost of one evaluation of an expression in a CRD.
pub struct ExpressionCost {
    /// The field path of the expression.
    pub path: String,
    /// `rule` or `messageExpression`.
    pub field: &'static str,
    pub cost: u64,
}

/// Validates the rules of a schema, and appends the costs of the valid ones to `priced`.
pub fn validate_rules(
    schema: &Structural,
    is_resource: bool,
    path: &str,
    costs: &mut Vec<ExpressionCost>,
) -> Vec<FieldError> {
    let rules = schema.rules.as_deref().and_then(Value::as_array);
    let ty = type_of(schema, is_resource);
    let extent = size_bounds(schema, is_resource);
    let variables = [("self", &extent), ("oldSelf", &extent)];
    let mut errors = Vec::new();
    for (idx, rule) in rules.into_iter().flatten().enumerate() {
        if errors.len() >= MAX_REPORTED {
            break;
        }
        let path = format!("{path}.x-kubernetes-validations[{idx}]");
        let Some(compiled) = check_rule(rule, &ty, &path, &mut errors) else {
            continue;
        };
        let programs = [
            ("rule", compiled.program.as_ref().ok()),
            ("messageExpression", compiled.message_program.as_ref()),
        ];
        for (what, program) in programs {
            costs.extend(program.map(|program| ExpressionCost {
                path: format!("{path}.{what}"),
                field: what,
                cost: program.max_cost(&variables),
            }));
        }
    }
    errors
}

fn check_rule(rule: &Value, ty: &Type, path: &str, errors: &mut Vec<FieldError>) -> Option<Rule> {
    let text = |name: &str| rule[name].as_str().unwrap_or_default();
    if text("rule").trim().is_empty() {
        let detail = "rule is not specified";
        errors.push(FieldError::required(format!("{path}.rule"), detail));
        return None;
    }
    if rule["message"].is_string() && text("message").trim().is_empty() {
        let detail = "message must be non-empty if specified";
        let field = format!("{path}.message");
        errors.push(FieldError::invalid(field, text("message"), detail));
    } else if text("message").trim().contains('\n') {
        let detail = "message must not contain line breaks";
        let field = format!("{path}.message");
        errors.push(FieldError::invalid(field, text("message"), detail));
    }
    if text("message").trim().is_empty() && text("rule").trim().contains('\n') {
        let detail = "message must be specified if rule contains line breaks";
        errors.push(FieldError::required(format!("{path}.message"), detail));
    }
    let reason = rule["reason"].as_str();
    if let Some(reason) = reason.filter(|reason| !REASONS.contains(reason)) {
        let mut supported = REASONS;
        supported.sort_unstable();
        let field = format!("{path}.reason");
        errors.push(FieldError::not_supported(field, reason, &supported));
    }
    let compiled = Rule::compile(rule, ty);
    if let Err(error) = &compiled.program {
        let detail = format!("compilation failed: {error}");
        errors.push(FieldError::invalid(format!("{path}.rule"), rule, detail));
        return None;
    }
    if rule["optionalOldSelf"] == true && !compiled.is_transition {
        let detail = "may not be set if oldSelf is not used in rule";
        let field = format!("{path}.optionalOldSelf");
        errors.push(FieldError::invalid(field, true, detail));
    }
    if !text("messageExpression").is_empty() && compiled.message_program.is_none() {
        let environment = Environment::new()
            .with_variable("self", ty.clone())
            .with_variable("oldSelf", ty.clone());
        let source = text("messageExpression");
        let error = Program::compile_expecting(source, &environment, &[Type::String])
            .err()
            .map_or_else(
                || "must evaluate to a string".to_owned(),
                |error| error.to_string(),
            );
        let detail = format!("messageExpression compilation failed: {error}");
        let field = format!("{path}.messageExpression");
        errors.push(FieldError::invalid(field, rule, detail));
    }
    Some(compiled)
}

#[cfg(test)]
mod tests;
