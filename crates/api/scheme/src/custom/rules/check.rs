//! Validates the rules of a new schema: their fields, and then their expressions, whose costs are
//! estimated on the way.

use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::json::lenient::text;
use kontiki_cel::{CompileError, Environment, Program, Type};
use serde_json::Value;

use super::size_bounds::size_bounds;
use super::types::strict_type_of;
use super::{compile_condition, environments};
use crate::custom::field_path;
use crate::custom::structural::Structural;
use crate::custom::validate::MAX_REPORTED;

const REASONS: [&str; 4] =
    ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];
const BLANK: &str = "must be non-empty if specified";
const LINE_BREAKS: &str = "must not contain line breaks";

/// The worst-case cost of one evaluation of an expression in a CRD.
pub struct ExpressionCost {
    /// The field path of the expression.
    pub path: String,
    /// `rule` or `messageExpression`.
    pub field: &'static str,
    pub cost: u64,
}

/// The rules of a schema, with their field paths.
fn rules<'s>(schema: &'s Structural, path: &str) -> impl Iterator<Item = (String, &'s Value)> {
    let rules = schema.rules.as_deref().and_then(Value::as_array).into_iter().flatten().enumerate();
    rules.map(move |(idx, rule)| (format!("{path}.x-kubernetes-validations[{idx}]"), rule))
}

/// Validates everything about the rules of a schema that does not need their expressions compiled.
pub fn validate_rule_fields(schema: &Structural, path: &str) -> Vec<FieldError> {
    rules(schema, path)
        .flat_map(|(path, rule)| field_errors(schema, &path, rule))
        .take(MAX_REPORTED)
        .collect()
}

fn field_errors(schema: &Structural, path: &str, rule: &Value) -> Vec<FieldError> {
    let is_blank =
        |name: &str| !text(&rule[name]).is_empty() && text(&rule[name]).trim().is_empty();
    let has_line_breaks = |text: &str| text.contains(['\n', '\r']);
    let invalid = |name: &str, detail| {
        FieldError::invalid(format!("{path}.{name}"), text(&rule[name]), detail)
    };
    let required = |name: &str, detail| FieldError::required(format!("{path}.{name}"), detail);
    let source = text(&rule["rule"]).trim();
    let message = text(&rule["message"]).trim();
    let mut errors = Vec::new();
    if source.is_empty() {
        errors.push(required("rule", "rule is not specified"));
    } else if is_blank("message") {
        errors.push(invalid("message", BLANK));
    } else if has_line_breaks(message) {
        errors.push(invalid("message", LINE_BREAKS));
    } else if has_line_breaks(source) && message.is_empty() {
        let detail = "message must be specified if rule contains line breaks";
        errors.push(required("message", detail));
    }
    if is_blank("messageExpression") {
        let detail = "messageExpression must be non-empty if specified";
        errors.push(required("messageExpression", detail));
    }
    if let Some(reason) = rule["reason"].as_str().filter(|reason| !REASONS.contains(reason)) {
        errors.push(FieldError::not_supported(format!("{path}.reason"), reason, &REASONS));
    }
    let target = text(&rule["fieldPath"]);
    if is_blank("fieldPath") {
        errors.push(invalid("fieldPath", BLANK));
    }
    if has_line_breaks(target) {
        errors.push(invalid("fieldPath", LINE_BREAKS));
    }
    if field_path::resolve(schema, target, true).is_err() {
        errors.push(invalid("fieldPath", "must be a valid path"));
    }
    errors
}

/// Compiles the rules of a schema, and appends the costs of the valid ones to `costs`.
/// `uncorrelatable` is the path of the outermost enclosing list whose items cannot be matched with
/// their old values.
pub fn compile_rules(
    schema: &Structural,
    is_resource: bool,
    path: &str,
    uncorrelatable: Option<&str>,
    costs: &mut Vec<ExpressionCost>,
) -> Vec<FieldError> {
    let Some(ty) = strict_type_of(schema, is_resource) else {
        let detail = "rules can only be set on a schema whose values have a type";
        return vec![FieldError::forbidden(format!("{path}.x-kubernetes-validations"), detail)];
    };
    let bounds = size_bounds(schema, is_resource);
    let mut errors = Vec::new();
    for (path, rule) in rules(schema, path) {
        if errors.len() >= MAX_REPORTED {
            break;
        }
        let mut count = |field: &'static str, program: &Program| {
            let cost = program.max_cost(&[("self", &bounds)]);
            let path = format!("{path}.{field}");
            costs.push(ExpressionCost { path, field, cost });
        };
        let environments = environments(rule, &ty, Environment::new().strict());
        let (program, is_transition) = compile_condition(text(&rule["rule"]), &environments);
        match program {
            Ok(program) => count("rule", &program),
            Err(error) => {
                let detail = detail(&error, "", "cel expression must evaluate to a bool");
                errors.push(FieldError::invalid(format!("{path}.rule"), rule, detail));
                continue;
            }
        }
        let source = text(&rule["messageExpression"]);
        if !source.is_empty() {
            match Program::compile_expecting(source, &environments.1, &[Type::String]) {
                Ok(program) => count("messageExpression", &program),
                Err(error) => {
                    let detail = detail(&error, "messageExpression ", "must evaluate to a string");
                    errors.push(FieldError::invalid(
                        format!("{path}.messageExpression"),
                        rule,
                        detail,
                    ));
                }
            }
        }
        errors.extend(old_self_error(&path, rule, is_transition, uncorrelatable));
    }
    errors
}

fn detail(error: &CompileError, prefix: &str, wrong_result: &str) -> String {
    if error.is_result_type_error() {
        format!("{prefix}{wrong_result}")
    } else {
        format!("{prefix}{}", error.detail())
    }
}

fn old_self_error(
    path: &str,
    rule: &Value,
    is_transition: bool,
    uncorrelatable: Option<&str>,
) -> Option<FieldError> {
    if is_transition {
        let list = uncorrelatable?;
        let detail = format!(
            "oldSelf cannot be used on the uncorrelatable portion of the schema within {list}"
        );
        return Some(FieldError::invalid(format!("{path}.rule"), text(&rule["rule"]), detail));
    }
    let is_optional = rule["optionalOldSelf"].as_bool()?;
    let detail = "may not be set if oldSelf is not used in rule";
    Some(FieldError::invalid(format!("{path}.optionalOldSelf"), is_optional, detail))
}
