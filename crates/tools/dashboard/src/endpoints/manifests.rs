//! The endpoints `plan` and `apply`.

use anyhow::Result;
use kontiki_actions::apply::{self, Applied};
use kontiki_actions::plan::{Action, Forecast, Plan};
use kontiki_base::status::Reason;
use kontiki_client::error::{reason_of, with_reason};
use kontiki_client::objects::ObjectClient;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{abridge, input};

/// The size limit for the JSON of all simulated pods. It allows some thousands of ordinary pods.
const MAX_POD_BYTES: usize = 8 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlanRequest {
    text: String,
    namespace: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApplyRequest {
    text: String,
    namespace: Option<String>,
    /// The index of the plan that the viewer has seen.
    index: String,
}

pub async fn plan(client: &ObjectClient, request: PlanRequest) -> Result<Value> {
    let namespace = input::namespace(client, request.namespace)?;
    let manifests = input::parse_manifests(&request.text)?;
    let mut plan = Plan::new(client, &manifests.objects, &namespace).await?;
    for change in &mut plan.changes {
        if let (Action::Rejected(reason), true) = (&change.action, change.is_malformed) {
            return Err(with_reason(Reason::Invalid, format!("{}: {reason}", change.title)));
        }
        change.differences = abridge(std::mem::take(&mut change.differences));
    }
    let mut notes = manifests.warnings;
    let forecast = Forecast::predict(client, &plan.changes, MAX_POD_BYTES, &mut notes).await;
    // A viewer who may not list nodes still sees the changes.
    let forecast = forecast.unwrap_or_else(|error| {
        notes.push(format!("{error:#}"));
        Forecast::default()
    });
    let mut answer = plan.to_json(&forecast);
    answer["notes"] = json!(notes);
    Ok(answer)
}

pub async fn apply(client: &ObjectClient, request: ApplyRequest) -> Result<Value> {
    let namespace = input::namespace(client, request.namespace)?;
    let manifests = input::parse_manifests(&request.text)?;
    let mut applied = Vec::new();
    let mut errors = Vec::new();
    let report = |Applied { name, outcome, .. }| match outcome {
        Ok(outcome) => applied.push(json!({"object": name, "outcome": outcome})),
        Err(error) => errors.push(format!("{name}: {error:#}")),
    };
    let index = Some(request.index.as_str());
    match apply::apply(client, &manifests.objects, &namespace, index, report).await {
        Err(error) if applied.is_empty() && reason_of(&error) == Reason::Conflict => {
            let message =
                "the objects have changed since the plan, so nothing was applied. Plan again.";
            return Err(with_reason(Reason::Conflict, message));
        }
        Err(error) => errors.push(format!("{error:#}")),
        Ok(()) => {}
    }
    let error = (!errors.is_empty()).then(|| errors.join("; "));
    Ok(json!({"applied": applied, "error": error}))
}
