//! Applies manifests as `kubectl apply` does, optionally only if the cluster is still in the state
//! that a plan was based on.
//!
//! A new object is created. An existing object gets a patch that sets the fields of the manifest,
//! and removes the fields that were dropped since the last applied manifest. The last applied
//! manifest is recorded in kubectl's annotation, so both tools can manage the same object. A plan
//! sends the same requests as dry runs.

pub(crate) mod last_applied;
pub(crate) mod messages;
pub(crate) mod request;
pub(crate) mod target;
#[cfg(test)]
mod tests;
mod three_way;

use std::ops::ControlFlow;
use std::time::Duration;

use anyhow::{Result, anyhow};
use kontiki_base::retry::{Attempts, Policy};
use kontiki_base::status::Reason;
use kontiki_client::error::with_reason;
use kontiki_client::manifests::{Index, planned};
use kontiki_client::objects::ObjectClient;
use serde_json::Value;

use self::request::{Answer, Request};
use self::target::Target;
use crate::undo::ApplyId;

/// The maximum number of attempts per object, if concurrent writes cause conflicts.
const MAX_ATTEMPTS: u32 = 20;
/// A kind is not served at once after its CustomResourceDefinition is created. One apply waits at
/// most this many times for new kinds, which is ten seconds in all.
const MAX_POLLS: u32 = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const UNCHANGED: &str = "unchanged";

/// What happened to one object.
pub struct Applied {
    /// Such as `deployments/web`.
    pub name: String,
    /// `created`, `configured` or `unchanged`, or why the object was rejected.
    pub outcome: Result<&'static str>,
    pub warnings: Vec<String>,
}

/// Applies the objects in order and reports each result. The apply continues after a rejected
/// object, but stops if the server does not answer. With `plan_index`, nothing is applied if the
/// objects or the manifests have changed since that plan.
pub async fn apply(
    objects: &ObjectClient,
    manifests: &[Value],
    namespace: &str,
    plan_index: Option<&str>,
    mut report: impl FnMut(Applied),
) -> Result<()> {
    let mut written = ApplyId::default();
    let report = |applied| {
        report(applied);
        ControlFlow::Continue(())
    };
    apply_recording(objects, manifests, namespace, plan_index, &mut written, report).await
}

/// Like [`apply`], and adds the revision of each write to `written`, even if the apply fails later.
/// [`Rollback`](crate::undo::Rollback) takes these writes back. `report` decides whether the later
/// objects are applied.
pub async fn apply_recording(
    objects: &ObjectClient,
    manifests: &[Value],
    namespace: &str,
    plan_index: Option<&str>,
    written: &mut ApplyId,
    mut report: impl FnMut(Applied) -> ControlFlow<()>,
) -> Result<()> {
    let targets = target::resolve(objects, manifests, namespace);
    let mut planned_states = vec![None; targets.len()];
    if let Some(expected) = plan_index {
        let mut index = Index::default();
        for (target, state) in targets.iter().zip(&mut planned_states) {
            let current = target.read(objects).await?;
            target.add_to(&mut index, current.as_ref());
            *state = Some(current);
        }
        if index.text() != expected {
            let message = format!(
                "the objects or their files have changed since plan {expected}, so nothing was \
                 applied. Run `kontiki plan` again."
            );
            return Err(with_reason(Reason::Conflict, message));
        }
    }
    let mut polls = Policy::attempts(1 + MAX_POLLS).with_delay(POLL_INTERVAL).start();
    // The first attempt has no delay. Using it up here makes each later one wait.
    polls.next().await;
    let mut applier = Applier { objects, written, polls };
    for (target, planned_state) in targets.iter().zip(planned_states) {
        if report(applier.apply(target, planned_state).await?).is_break() {
            break;
        }
    }
    Ok(())
}

struct Applier<'a> {
    objects: &'a ObjectClient,
    written: &'a mut ApplyId,
    /// The waits for new kinds, whose limit all objects share.
    polls: Attempts,
}

impl Applier<'_> {
    /// If `planned_state` is set, the stored object must still match it.
    async fn apply(
        &mut self,
        target: &Target,
        planned_state: Option<Option<Value>>,
    ) -> Result<Applied> {
        let applied = |outcome, warnings: Vec<String>| Applied {
            name: target.short_name(),
            outcome,
            warnings: [target.warnings.clone(), warnings].concat(),
        };
        let failed = |error| Ok(applied(Err(error), Vec::new()));
        let endpoint = match &target.endpoint {
            Ok(endpoint) => endpoint,
            Err(error) => return failed(anyhow!(error.clone())),
        };
        let mut attempts = Policy::attempts(MAX_ATTEMPTS).start();
        attempts.next().await;
        loop {
            let response = self.objects.send("GET", &endpoint.object, None).await?;
            let current = match response.json() {
                Ok(current) => Some(current),
                Err(_) if response.code == 404 => None,
                Err(error) => return failed(error),
            };
            let mut request = Request::new(&target.manifest, current.as_ref());
            // If the manifest's API version is new, the plan read the object in another version, so
            // the two cannot be compared.
            if endpoint.is_served
                && let Some(planned_state) = &planned_state
                && current.as_ref().map(planned) != planned_state.as_ref().map(planned)
            {
                return failed(anyhow!(
                    "the object has changed since the plan was made. Run `kontiki plan` again."
                ));
            }
            // Without a precondition, a patch that changes nothing may return the revision of
            // another client's write. The last attempt has no precondition, so that an object that
            // is written often is still applied.
            let is_conditional = planned_state.is_some() || !attempts.is_last();
            if is_conditional {
                request.require_current_version();
            }
            let Answer { result, mut warnings } =
                request.send(self.objects, endpoint, false).await?;
            match result {
                Ok(new) => {
                    let outcome = outcome(current.as_ref(), &new);
                    if outcome != UNCHANGED {
                        if is_conditional || current.is_none() {
                            self.written.record(&new);
                        } else {
                            warnings.push(
                                "other clients keep writing this object, so `kontiki undo \
                                 --apply` will not revert it"
                                    .into(),
                            );
                        }
                    }
                    return Ok(applied(Ok(outcome), warnings));
                }
                Err(it) if it.code == 404 && !endpoint.is_served && !self.polls.is_last() => {
                    self.polls.next().await;
                }
                Err(it) if it.code == 409 && !request.is_outdated() => {
                    if !attempts.next().await {
                        break;
                    }
                }
                Err(it) => return Ok(applied(Err(it.into()), warnings)),
            }
        }
        failed(anyhow!("the object kept changing during {MAX_ATTEMPTS} attempts to apply it"))
    }
}

fn outcome(old: Option<&Value>, new: &Value) -> &'static str {
    match old {
        None => "created",
        Some(old) if content(old) == content(new) => UNCHANGED,
        Some(_) => "configured",
    }
}

/// The fields by which two versions of an object are compared: all but the status, server-managed
/// metadata and the last-applied annotation.
pub(crate) fn content(object: &Value) -> Value {
    let mut content = planned(object);
    last_applied::remove(&mut content);
    content
}
