//! `ValidatingAdmissionPolicy`: evaluates users' rules in CEL, where bindings apply them.
//!
//! A policy holds the expressions, the requests that they apply to, and the kind of their
//! parameters. A binding selects the scope, the parameters, and the action on failure: deny, warn
//! or audit. Policies and bindings are compiled once per revision, and expressions are evaluated
//! within upstream's cost budget.
//!
//! Type checking against the matched kinds is done by a controller, which reports in the policy's
//! status. `mutating` has MutatingAdmissionPolicy, which shares bindings, parameters and the
//! compiled form of policies with this plugin.

use std::sync::Arc;

use binding::Binding;
use decision::{Decision, Violation};
use futures::future::BoxFuture;
use kontiki_base::resources;
use kontiki_base::status::{Cause, Reason, Status};
use kontiki_cel::admission;
use kontiki_scheme::kind::Kind;
use kontiki_state::{Object, Snapshot};
pub(super) use mutating::MutatingPolicies;
pub(super) use param_access::ParamAccess;
use policy::Policy;
use serde_json::{Value, json};

use super::expressions::VariableSource;
use super::matching::{self, name_of};
use super::review::Versioned;
use super::{Effects, Phase, Plugin, Request};
use crate::authz::forbidden_target;
use crate::request::Target;

mod binding;
mod decision;
mod mutating;
mod param_access;
mod params;
mod policy;
#[cfg(test)]
mod tests;

/// The audit annotation for failures under the `Audit` action.
const FAILURE_ANNOTATION: &str = "validation.policy.admission.k8s.io/validation_failure";
/// The most failures that this annotation lists.
const MAX_AUDITED_FAILURES: usize = 50;

/// `ValidatingAdmissionPolicy`.
pub(super) struct Policies;

impl Plugin for Policies {
    fn only_phase(&self) -> Option<Phase> {
        Some(Phase::Validating)
    }

    fn reads_managed_fields(&self) -> bool {
        true
    }

    fn handles(&self, request: &Request<'_>, snapshot: &Snapshot) -> bool {
        snapshot.count(resources::VALIDATING_ADMISSION_POLICY_BINDINGS) > 0
            && !matching::is_exempt(request)
    }

    fn validate<'a>(
        &'a self,
        request: &'a Request<'a>,
        new: Option<&'a Value>,
        effects: &'a mut Effects,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(validate(request, new, effects))
    }
}

/// A failure that rejects the request.
struct Denial {
    policy: String,
    binding: Option<String>,
    message: String,
    reason: Reason,
}

async fn validate(
    request: &Request<'_>,
    new: Option<&Value>,
    effects: &mut Effects,
) -> Result<(), Status> {
    let snapshot = request.server.store().snapshot();
    let bindings: Vec<Arc<Binding>> = snapshot
        .list(resources::VALIDATING_ADMISSION_POLICY_BINDINGS, None, None)
        .filter_map(|object| object.typed::<Binding>().ok())
        .collect();
    let mut denials = Vec::new();
    let mut audited = Vec::new();
    let policies: Vec<Arc<Object>> =
        snapshot.list(resources::VALIDATING_ADMISSION_POLICIES, None, None).collect();
    for object in policies {
        let bound = |binding: &&Arc<Binding>| *binding.policy == *object.key.name;
        let mut bindings = bindings.iter().filter(bound).peekable();
        if bindings.peek().is_none() {
            continue;
        }
        let Ok(policy) = object.typed::<Policy>() else {
            continue;
        };
        let matched = policy.criteria.matched(request, new);
        let kind = match (matched, &policy.compile_error) {
            (Ok(None), _) => continue,
            (Ok(Some(kind)), None) => kind,
            (Err(error), _) => {
                denials.extend(policy.misconfigured(None, &error.message));
                continue;
            }
            (Ok(_), Some(error)) => {
                denials.extend(policy.misconfigured(None, error));
                continue;
            }
        };
        for binding in bindings {
            let bound = BoundPolicy { policy: &policy, binding, kind: kind.clone() };
            match bound.decide(request, new).await {
                Ok(decisions) => {
                    bound.apply_actions(decisions, &mut denials, &mut audited, effects)
                }
                Err(error) => denials.extend(policy.misconfigured(Some(&binding.name), &error)),
            }
        }
    }
    // An audit event keeps only the first value of a key, so all failures share one annotation.
    if !audited.is_empty() {
        effects
            .annotations
            .push((FAILURE_ANNOTATION.to_owned(), Value::Array(audited).to_string()));
    }
    match denials.into_iter().next() {
        None => Ok(()),
        Some(denial) => Err(denial_status(request, new, &denial)),
    }
}

/// A policy under one of its bindings, for a request in one version.
struct BoundPolicy<'p> {
    policy: &'p Policy,
    binding: &'p Binding,
    kind: Kind,
}

impl BoundPolicy<'_> {
    /// Evaluates the policy once for each parameter object of the binding.
    async fn decide(
        &self,
        request: &Request<'_>,
        new: Option<&Value>,
    ) -> Result<Vec<Decision>, String> {
        let matched = self.binding.criteria.matched(request, new);
        if matched.map_err(|error| error.message)?.is_none() {
            return Ok(Vec::new());
        }
        let params = params::collect(self.policy, self.binding, request).await?;
        let versioned = Versioned::new(request, &self.kind, new)
            .await
            .map_err(|error| format!("failed to convert object version: {}", error.message))?;
        let source = VariableSource::new(request, &versioned, true);
        let request_type = admission::request_type();
        let decided = params.iter().map(|params| {
            let variables = source.variables(&request_type);
            self.policy.decide(variables, params.as_deref())
        });
        Ok(decided.collect())
    }

    fn apply_actions(
        &self,
        decisions: Vec<Decision>,
        denials: &mut Vec<Denial>,
        audited: &mut Vec<Value>,
        effects: &mut Effects,
    ) {
        let policy = &self.policy.name;
        let binding = &self.binding.name;
        for decision in decisions {
            for (i, violation) in decision.failures {
                let Violation { message, reason } = violation;
                if self.binding.audits {
                    let failure = json!({
                        "message": message, "policy": policy, "binding": binding, "expressionIndex": i,
                        "validationActions": self.binding.actions,
                    });
                    if audited.len() < MAX_AUDITED_FAILURES {
                        audited.push(failure);
                    }
                }
                if self.binding.warns {
                    effects.warnings.push(format!(
                        "Validation failed for ValidatingAdmissionPolicy '{policy}' with binding '{binding}': {message}"
                    ));
                }
                if self.binding.denies {
                    denials.push(self.denial(message, reason));
                }
            }
            let compile_error = decision.annotation_errors.into_iter();
            denials.extend(compile_error.map(|error| self.denial(error, Reason::Invalid)));
            for (key, value) in decision.annotations {
                add_annotation(effects, format!("{policy}/{key}"), value);
            }
        }
    }

    fn denial(&self, message: String, reason: Reason) -> Denial {
        Denial {
            policy: self.policy.name.clone(),
            binding: Some(self.binding.name.clone()),
            message,
            reason,
        }
    }
}

/// Adds an audit annotation. Distinct values from several bindings are joined with commas.
fn add_annotation(effects: &mut Effects, key: String, value: String) {
    let existing = effects.annotations.iter_mut().find(|(existing, _)| *existing == key);
    match existing {
        None => effects.annotations.push((key, value)),
        Some((_, existing)) if existing.split(", ").any(|part| part == value) => {}
        Some((_, existing)) => {
            existing.push_str(", ");
            existing.push_str(&value);
        }
    }
}

impl Policy {
    /// The denial for a misconfigured policy or binding, unless the failure policy is `Ignore`.
    fn misconfigured(&self, binding: Option<&str>, detail: &str) -> Option<Denial> {
        let part = if binding.is_some() { "binding" } else { "policy" };
        (!self.ignores_failures).then(|| Denial {
            policy: self.name.clone(),
            binding: binding.map(str::to_owned),
            message: format!("failed to configure {part}: {detail}"),
            reason: Reason::Invalid,
        })
    }
}

fn denial_status(request: &Request<'_>, new: Option<&Value>, denial: &Denial) -> Status {
    let policy = &denial.policy;
    let message = &denial.message;
    let message = match &denial.binding {
        Some(binding) => format!(
            "ValidatingAdmissionPolicy '{policy}' with binding '{binding}' denied request: {message}"
        ),
        None => format!("ValidatingAdmissionPolicy '{policy}' denied request: {message}"),
    };
    let target = Target { name: name_of(request, new).to_owned(), ..request.target.clone() };
    let mut status = forbidden_target(&target, &message);
    status.reason = denial.reason;
    status.details.get_or_insert_default().causes.push(Cause {
        reason: String::new(),
        message,
        field: String::new(),
    });
    status
}
