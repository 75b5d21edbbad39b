//! Evaluating a policy once: the failures of its validations, and its audit annotations.

use kontiki_base::status::Reason;
use kontiki_cel::{Budget, Value as Cel, Variables, admission};
use serde_json::Value;

use super::super::expressions::evaluate_limited;
use super::policy::{Annotation, Policy, Validation};

/// Upstream's limit on the result of a `messageExpression`.
const MAX_MESSAGE_BYTES: usize = 5 * 1024;
/// Upstream's limit of an audit annotation's value.
const MAX_ANNOTATION_BYTES: usize = 10 * 1024;

#[derive(Debug, Default)]
pub(super) struct Decision {
    /// Failed validations, with their indexes.
    pub(super) failures: Vec<(usize, Violation)>,
    pub(super) annotations: Vec<(String, String)>,
    /// Errors of audit annotations that could not be evaluated. Each one denies the request.
    pub(super) annotation_errors: Vec<String>,
}

/// The message and reason of a failed validation.
#[derive(Debug)]
pub(super) struct Violation {
    pub(super) message: String,
    pub(super) reason: Reason,
}

impl Policy {
    /// Adds the policy's own variables and its parameter object to the variables of a request.
    pub(super) fn bind<'a>(
        &'a self,
        variables: Variables<'a>,
        params: Option<&'a Value>,
    ) -> Variables<'a> {
        variables
            .with("params", params.map_or(Cel::Null, Cel::from_json))
            .with_lazy(admission::VARIABLES, &self.variables)
    }

    /// Evaluates the policy for one parameter object.
    pub(super) fn decide<'a>(
        &'a self,
        variables: Variables<'a>,
        params: Option<&'a Value>,
    ) -> Decision {
        let variables = self.bind(variables, params);
        let mut decision = Decision::default();
        match self.conditions.evaluate_all(&variables) {
            Ok(true) => {}
            Ok(false) => return decision,
            Err(error) => {
                decision.failures.extend(self.failed(error).map(|violation| (0, violation)));
                return decision;
            }
        }
        let mut budget = Budget::new(kontiki_cel::TOTAL_UNITS);
        for (i, validation) in self.validations.iter().enumerate() {
            let violation = self.validate(validation, &variables, &mut budget);
            decision.failures.extend(violation.map(|violation| (i, violation)));
        }
        for annotation in &self.annotations {
            match annotation.value(&variables, &mut budget) {
                Ok(None) => {}
                Ok(Some(value)) => decision.annotations.push((annotation.key.clone(), value)),
                Err(_) if self.ignores_failures => {}
                Err(error) => decision.annotation_errors.push(error),
            }
        }
        decision
    }

    /// The result of an evaluation error under the failure policy.
    fn failed(&self, message: String) -> Option<Violation> {
        let reason = Reason::Invalid;
        (!self.ignores_failures).then_some(Violation { message, reason })
    }

    fn validate<'a>(
        &'a self,
        validation: &'a Validation,
        variables: &Variables<'a>,
        budget: &mut Budget,
    ) -> Option<Violation> {
        let program = &validation.program;
        match evaluate_limited(budget, |part| program.evaluate_bool(variables, part)) {
            Ok(true) => None,
            Ok(false) => Some(Violation {
                message: validation.message(variables, budget),
                reason: validation.reason,
            }),
            Err(error) => {
                let expression = &validation.expression;
                self.failed(format!("expression '{expression}' resulted in error: {error}"))
            }
        }
    }
}

impl Validation {
    /// The result of `messageExpression`, or else `message`, or else the failed expression.
    fn message<'a>(&'a self, variables: &Variables<'a>, budget: &mut Budget) -> String {
        let created = self.message_program.as_ref().and_then(|program| {
            match evaluate_limited(budget, |part| program.evaluate(variables, part)) {
                Ok(Cel::String(text)) => Some(text.trim().to_owned()),
                _ => None,
            }
        });
        let is_usable = |message: &String| {
            !message.is_empty() && message.len() <= MAX_MESSAGE_BYTES && !message.contains('\n')
        };
        match created.filter(is_usable) {
            Some(message) => message,
            None if self.message.is_empty() => format!("failed expression: {}", self.expression),
            None => self.message.clone(),
        }
    }
}

impl Annotation {
    fn value<'a>(
        &'a self,
        variables: &Variables<'a>,
        budget: &mut Budget,
    ) -> Result<Option<String>, String> {
        let evaluated = evaluate_limited(budget, |part| self.program.evaluate(variables, part));
        match evaluated.map_err(|error| error.to_string())? {
            Cel::String(text) => {
                let text = text.trim();
                let end = text.floor_char_boundary(MAX_ANNOTATION_BYTES);
                Ok((!text.is_empty()).then(|| text[..end].to_owned()))
            }
            Cel::Null => Ok(None),
            _ => Err(format!(
                "valueExpression of {:?} resulted in unsupported return type",
                self.key
            )),
        }
    }
}
