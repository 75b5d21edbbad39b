//! `MutatingAdmissionPolicy`: changes objects by CEL expressions, where bindings apply them.
//!
//! ```text
//! policies by name ▸ their bindings by name ▸ parameters ▸ match conditions ▸ mutations in order
//! ```
//!
//! Rules and selectors are matched before anything is changed; match conditions and mutations see
//! the changes before them. A mutation that fails changes nothing, and the request is denied at the
//! end unless the failure policy is `Ignore`.

use std::sync::Arc;

use futures::future::BoxFuture;
use kontiki_base::resources;
use kontiki_base::status::{Cause, Reason, Status};
use kontiki_cel::{Variables, admission};
use kontiki_scheme::kind::Kind;
use kontiki_state::{Object, Snapshot};
use serde_json::Value;

use super::super::expressions::VariableSource;
use super::super::mutation::into_working_copy;
use super::super::reinvocation::Reinvocation;
use super::super::review::Versioned;
use super::super::{Effects, Phase, Plugin, Request, matching};
use super::binding::Binding;
use super::params;
use super::policy::Policy;

mod patch;
#[cfg(test)]
mod tests;

/// Maximum number of failures that a denial lists.
const MAX_REPORTED: usize = 20;

/// `MutatingAdmissionPolicy`.
pub(in crate::admission) struct MutatingPolicies;

impl Plugin for MutatingPolicies {
    fn only_phase(&self) -> Option<Phase> {
        Some(Phase::Mutating)
    }

    fn reads_managed_fields(&self) -> bool {
        true
    }

    fn handles(&self, request: &Request<'_>, snapshot: &Snapshot) -> bool {
        snapshot.count(resources::MUTATING_ADMISSION_POLICY_BINDINGS) > 0
            && !matching::is_exempt(request)
    }

    fn mutate<'a>(
        &'a self,
        request: &'a Request<'a>,
        new: &'a mut Value,
        effects: &'a mut Effects,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let mut failures = Failures::default();
            let invocations = invocations(request, new, &mut failures).await;
            let reinvocation = &mut effects.reinvocation.policies;
            reinvocation.enter(Some(new));
            let mut is_patched = false;
            for invocation in &invocations {
                is_patched |= invocation.run(request, new, reinvocation, &mut failures).await?;
            }
            // As in upstream, any applied mutation makes every policy with `IfNeeded` run again,
            // including the policy that made the mutation.
            if is_patched {
                reinvocation.changed();
            }
            reinvocation.leave(Some(new));
            failures.into_result(request, new)
        })
    }
}

/// A policy under one of its bindings, with one parameter object, for a request in one version.
struct Invocation {
    policy: Arc<Policy>,
    binding: Arc<Binding>,
    kind: Kind,
    params: Option<Arc<Value>>,
}

/// The invocations that match a request, in the order in which they run.
async fn invocations(
    request: &Request<'_>,
    new: &Value,
    failures: &mut Failures,
) -> Vec<Invocation> {
    let snapshot = request.server.store().snapshot();
    let bindings: Vec<Arc<Binding>> = snapshot
        .list(resources::MUTATING_ADMISSION_POLICY_BINDINGS, None, None)
        .filter_map(|object| object.typed::<Binding>().ok())
        .collect();
    let policies: Vec<Arc<Object>> =
        snapshot.list(resources::MUTATING_ADMISSION_POLICIES, None, None).collect();
    let mut invocations = Vec::new();
    for object in policies {
        let is_bound = |binding: &Binding| *binding.policy == *object.key.name;
        if !bindings.iter().any(|binding| is_bound(binding)) {
            continue;
        }
        let Ok(policy) = object.typed::<Policy>() else {
            continue;
        };
        let kind = match (&policy.criteria.matched(request, Some(new)), &policy.compile_error) {
            (Ok(None), _) => continue,
            (Ok(Some(kind)), None) => kind.clone(),
            (Err(Status { message: error, .. }), _) | (Ok(_), Some(error)) => {
                failures.add(
                    &policy,
                    None,
                    Reason::Forbidden,
                    &format!("failed to configure policy: {error}"),
                );
                continue;
            }
        };
        for binding in &bindings {
            if !is_bound(binding) {
                continue;
            }
            let collected = match binding.criteria.matched(request, Some(new)) {
                Ok(None) => continue,
                Ok(Some(_)) => params::collect(&policy, binding, request).await,
                Err(error) => Err(error.message),
            };
            match collected {
                Ok(all) => invocations.extend(all.into_iter().map(|params| Invocation {
                    policy: Arc::clone(&policy),
                    binding: Arc::clone(binding),
                    kind: kind.clone(),
                    params,
                })),
                Err(error) => {
                    let message = format!("failed to configure binding: {error}");
                    failures.add(&policy, Some(binding), Reason::Forbidden, &message);
                }
            }
        }
    }
    invocations
}

impl Invocation {
    /// Applies the policy's mutations if its match conditions hold. Returns whether any was
    /// applied.
    async fn run(
        &self,
        request: &Request<'_>,
        object: &mut Value,
        reinvocation: &mut Reinvocation,
        failures: &mut Failures,
    ) -> Result<bool, Status> {
        let params =
            self.params.as_ref().map_or(&Value::Null, |params| &params["metadata"]["name"]);
        let uid = format!("{}/{params}", self.binding.name);
        if !reinvocation.is_due(&uid) {
            return Ok(false);
        }
        let mut fail = |message: &str| {
            failures.add(&self.policy, Some(&self.binding), Reason::Invalid, message)
        };
        if !self.policy.conditions.is_empty() {
            let holds = self
                .with_variables(request, object, |policy, variables, _| {
                    policy.conditions.evaluate_all(variables)
                })
                .await?;
            if holds.inspect_err(|error| fail(error)) != Ok(true) {
                return Ok(false);
            }
        }
        let mut is_patched = false;
        let mut is_changed = false;
        for idx in 0..self.policy.mutations.len() {
            let patched = self
                .with_variables(request, object, |policy, variables, versioned| {
                    patch::apply(request, &self.kind, &policy.mutations[idx], variables, versioned)
                })
                .await?;
            match patched {
                Ok(patched) => {
                    let patched = into_working_copy(request, patched).await?;
                    is_patched = true;
                    is_changed |= patched != *object;
                    *object = patched;
                }
                Err(patch::Error::Request(status)) => return Err(status),
                Err(error) => fail(&error.to_string()),
            }
        }
        reinvocation.called(uid, self.policy.reinvoke_if_needed, is_changed);
        Ok(is_patched)
    }

    /// Calls `evaluate` with the variables for the current object, and with that object in the
    /// matched version.
    async fn with_variables<T>(
        &self,
        request: &Request<'_>,
        object: &Value,
        evaluate: impl for<'v> FnOnce(&'v Policy, &Variables<'v>, &Value) -> T,
    ) -> Result<T, Status> {
        let versioned = Versioned::new(request, &self.kind, Some(object)).await?;
        let source = VariableSource::new(request, &versioned, true);
        let request_type = admission::request_type();
        let variables = (self.policy).bind(source.variables(&request_type), self.params.as_deref());
        Ok(evaluate(&self.policy, &variables, versioned.new.as_deref().unwrap_or(object)))
    }
}

/// The reasons and messages of the failures that deny the request.
#[derive(Default)]
struct Failures(Vec<(Reason, String)>);

impl Failures {
    fn add(&mut self, policy: &Policy, binding: Option<&Binding>, reason: Reason, detail: &str) {
        let name = &policy.name;
        if policy.ignores_failures {
            tracing::debug!(
                policy = name,
                error = detail,
                "ignoring the failure of a mutating admission policy"
            );
        } else if self.0.len() < MAX_REPORTED {
            let message = match binding {
                Some(binding) => format!(
                    "policy '{name}' with binding '{}' denied request: {detail}",
                    binding.name
                ),
                None => format!("policy {name:?} denied request: {detail}"),
            };
            self.0.push((reason, message));
        }
    }

    fn into_result(self, request: &Request<'_>, object: &Value) -> Result<(), Status> {
        let Some((reason, message)) = self.0.first().cloned() else {
            return Ok(());
        };
        let mut status = Status { reason, message, ..request.forbidden(object, "") };
        let causes = self.0.into_iter().map(|(_, message)| Cause {
            reason: String::new(),
            message,
            field: String::new(),
        });
        status.details.get_or_insert_default().causes.extend(causes);
        // Upstream answers 403 whatever the reason is.
        let mut json = status.to_json();
        json["code"] = Reason::Forbidden.http_code().into();
        status.details.get_or_insert_default().passthrough = Some(Box::new(json));
        Err(status)
    }
}
