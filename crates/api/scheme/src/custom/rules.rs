//! Validation rules in CEL (`x-kubernetes-validations`): compiled once with the definition, and
//! evaluated for each object within upstream's cost limit.
//!
//! A rule that uses `oldSelf` is a transition rule: it only runs if there is an old value, unless
//! it sets `optionalOldSelf`. Other rules are skipped for values that have not changed
//! (ratcheting).

use std::collections::BTreeMap;

use kontiki_apimachinery::field_error::{ErrorKind, FieldError};
use kontiki_apimachinery::field_path::Path;
use kontiki_cel::{Budget, CompileError, Environment, EvalError, Program, Type, Variables};
use serde_json::Value;

use super::field_path;
use super::lists::{self, OldItems};
use super::structural::Structural;
use super::validate::{MAX_REPORTED, MAX_STEPS, field};

mod check;
mod size_bounds;
mod types;

pub use check::{ExpressionCost, compile_rules, validate_rule_fields};
pub use size_bounds::{max_cardinality, max_elements};
use types::type_of;

/// Upstream's limit on the result of a `messageExpression`.
const MAX_MESSAGE_BYTES: usize = 5 * 1024;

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
}

#[derive(Debug)]
pub(crate) struct Rule {
    source: Box<str>,
    program: Result<Program, CompileError>,
    message: Option<Box<str>>,
    message_program: Option<Program>,
    reason: Box<str>,
    /// The field that errors name, relative to `self`.
    field_path: String,
    is_transition: bool,
    has_optional_old_self: bool,
}

impl Rules {
    pub(crate) fn compile(schema: &Structural) -> Self {
        Self(Node::compile(schema, true, None))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Evaluates the rules for an object. `schema` is the one that they were compiled from.
    pub(crate) fn validate(
        &self,
        schema: &Structural,
        new: &Value,
        old: Option<&Value>,
    ) -> Vec<FieldError> {
        self.evaluate(schema, new, old, true, &mut Budget::new(kontiki_cel::TOTAL_UNITS))
    }

    fn evaluate(
        &self,
        schema: &Structural,
        new: &Value,
        old: Option<&Value>,
        ratchets: bool,
        budget: &mut Budget,
    ) -> Vec<FieldError> {
        let Some(node) = &self.0 else {
            return Vec::new();
        };
        let mut evaluation = Evaluation {
            budget,
            errors: Vec::new(),
            ratchets,
            is_exhausted: false,
            n_steps_left: MAX_STEPS,
        };
        evaluation.node(node, schema, new, old, false, &Path::EMPTY);
        evaluation.errors
    }
}

/// Evaluates the rules of a schema for its default: first as an unchanged value, then as a new one.
pub fn validate_default(
    schema: &Structural,
    default: &Value,
    budget: &mut Budget,
) -> Vec<FieldError> {
    let rules = Rules(Node::compile(schema, schema.is_embedded, Some(default)));
    let errors = rules.evaluate(schema, default, Some(default), false, budget);
    if errors.is_empty() { rules.evaluate(schema, default, None, false, budget) } else { errors }
}

impl Node {
    /// With `only_for`, the rules of properties that this value lacks are not compiled.
    fn compile(schema: &Structural, is_resource: bool, only_for: Option<&Value>) -> Option<Self> {
        if !schema.any(&|schema| schema.rules.is_some()) {
            return None;
        }
        let ty = type_of(schema, is_resource);
        let rules = schema.rules.as_deref().and_then(Value::as_array).into_iter().flatten();
        let child = |schema: &Structural| Node::compile(schema, schema.is_embedded, None);
        let properties = schema.properties.iter().filter_map(|(name, property)| {
            let only_for = match only_for {
                Some(value) => Some(value.get(&**name)?),
                None => None,
            };
            let node = Node::compile(property, property.is_embedded, only_for)?;
            Some((name.clone(), node))
        });
        Some(Self {
            rules: rules.map(|rule| Rule::compile(rule, schema, &ty)).collect(),
            kind: schema.kind.clone(),
            properties: properties.collect(),
            additional: schema.additional_schema().and_then(child).map(Box::new),
            items: schema.items.as_deref().and_then(child).map(Box::new),
            ty,
        })
    }
}

/// The environments of a rule whose `self` has the type `ty`: without `oldSelf`, and with it.
fn environments(rule: &Value, ty: &Type, base: Environment) -> (Environment, Environment) {
    let plain = base.with_variable("self", ty.clone());
    let old = if rule["optionalOldSelf"] == true { Type::optional(ty.clone()) } else { ty.clone() };
    (plain.clone(), plain.with_variable("oldSelf", old))
}

/// Compiles the expression of a rule. Also returns whether it needs `oldSelf`.
fn compile_condition(
    source: &str,
    (plain, with_old): &(Environment, Environment),
) -> (Result<Program, CompileError>, bool) {
    match Program::compile_expecting(source, plain, &[Type::Bool]) {
        Ok(program) => (Ok(program), false),
        Err(_) => (Program::compile_expecting(source, with_old, &[Type::Bool]), true),
    }
}

impl Rule {
    /// Compiles a stored rule of `schema`, whose values have the type `ty`.
    fn compile(rule: &Value, schema: &Structural, ty: &Type) -> Self {
        let text = |name: &str| rule[name].as_str().unwrap_or_default();
        let environments = environments(rule, ty, Environment::new());
        let (program, is_transition) = compile_condition(text("rule"), &environments);
        let message_program = match text("messageExpression") {
            "" => None,
            source => Program::compile_expecting(source, &environments.1, &[Type::String]).ok(),
        };
        // Earlier versions did not validate the path.
        let field_path = field_path::resolve(schema, text("fieldPath"), true).map_or_else(
            |_| text("fieldPath").trim_start_matches('.').to_owned(),
            |field| field.path,
        );
        Self {
            source: text("rule").trim().into(),
            program,
            message: Some(text("message").trim())
                .filter(|message| !message.is_empty())
                .map(Into::into),
            message_program,
            reason: text("reason").into(),
            field_path,
            is_transition,
            has_optional_old_self: rule["optionalOldSelf"] == true,
        }
    }

    fn description(&self) -> &str {
        self.message.as_deref().unwrap_or(&self.source)
    }

    /// The error for a rule that evaluated to false.
    fn violation(&self, value: &Value, path: &Path<'_>, detail: String) -> FieldError {
        let path = match self.field_path.as_str() {
            "" => field(path),
            below => path.child(below).to_string(),
        };
        // Objects and lists are too large to show.
        let shown = Some(value).filter(|value| !value.is_object() && !value.is_array());
        let mut error = match &*self.reason {
            "FieldValueForbidden" => return FieldError::forbidden(path, detail),
            "FieldValueRequired" => return FieldError::required(path, detail),
            "FieldValueDuplicate" => FieldError::duplicate(path, shown),
            _ => FieldError::invalid(path, shown, detail),
        };
        error.bad_value.take_if(|_| shown.is_none());
        error
    }
}

struct Evaluation<'b> {
    budget: &'b mut Budget,
    errors: Vec<FieldError>,
    /// Whether the rules of unchanged values are skipped.
    ratchets: bool,
    is_exhausted: bool,
    /// The remaining number of rules to visit. `budget` does not bound this, because skipped and
    /// literal rules cost nothing.
    n_steps_left: usize,
}

impl Evaluation<'_> {
    /// Evaluates the rules for a value and its children. `is_unchanged` says that an enclosing
    /// value has not changed. It is needed, because the items of most lists have no old value to
    /// compare with.
    fn node(
        &mut self,
        node: &Node,
        schema: &Structural,
        new: &Value,
        old: Option<&Value>,
        is_unchanged: bool,
        path: &Path<'_>,
    ) {
        if new.is_null() {
            return;
        }
        let old = old.filter(|old| !old.is_null());
        let needs_comparison = self.ratchets && (!node.rules.is_empty() || new.is_array());
        let is_unchanged =
            is_unchanged || needs_comparison && lists::is_unchanged(schema, new, old);
        for rule in &node.rules {
            if self.is_done() {
                return;
            }
            self.n_steps_left -= 1;
            if self.n_steps_left == 0 {
                self.is_exhausted = true;
                self.errors.push(node_error(node, path, OUT_OF_BUDGET.to_owned()));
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
                    let Some(schema) = schema.field(name) else { continue };
                    self.node(child, schema, value, old, is_unchanged, &path);
                }
            }
            Value::Array(items) => {
                let (Some(child), Some(of_item)) = (&node.items, &schema.items) else { return };
                let old_items = OldItems::new(schema, old);
                for (idx, item) in items.iter().enumerate() {
                    self.node(
                        child,
                        of_item,
                        item,
                        old_items.find(item),
                        is_unchanged,
                        &path.index(idx),
                    );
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
                let usable = |text: &String| {
                    (1..=MAX_MESSAGE_BYTES).contains(&text.len()) && !text.contains('\n')
                };
                let detail = detail.filter(usable).unwrap_or_else(|| {
                    let message = rule.message.as_deref().map(str::to_owned);
                    message.unwrap_or_else(|| format!("failed rule: {}", rule.source))
                });
                self.errors.push(rule.violation(new, path, detail));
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
            EvalError::NoSuchOverload => {
                format!(
                    "'{error}': call arguments did not match a supported operator, function or macro signature for rule: {description}"
                )
            }
            EvalError::Failed(_) => format!("{error} evaluating rule: {description}"),
        };
        self.errors.push(node_error(node, path, detail));
    }
}

fn node_error(node: &Node, path: &Path<'_>, detail: String) -> FieldError {
    FieldError::invalid(field(path), &*node.kind, detail)
}

/// Whether an error prevents the evaluation of rules, because the value does not even match its
/// schema.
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

#[cfg(test)]
mod tests;
