//! The endpoints `plan` and `apply`.

use anyhow::Result;
use kontiki_actions::plan::{Forecast, Plan};
use kontiki_base::status::Reason;
use kontiki_client::error::{reason_of, with_reason};
use kontiki_client::objects::ObjectClient;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{abridge, input};

/// The JSON of all simulated pods together: some thousands of ordinary ones.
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
    let plan = Plan::new(client, &manifests, &namespace).await;
    let mut plan = plan.map_err(blame_schema_errors_on_text)?;
    for change in &mut plan.changes {
        change.differences = abridge(std::mem::take(&mut change.differences));
    }
    let mut notes = Vec::new();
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

/// Like upstream, the API reports an unknown field or a wrong type as an internal error, although the text is at fault.
fn blame_schema_errors_on_text(error: anyhow::Error) -> anyhow::Error {
    let message = format!("{error:#}");
    if message.starts_with("failed to create typed patch object") {
        with_reason(Reason::Invalid, message.trim_end_matches(" (500)"))
    } else {
        error
    }
}

pub async fn apply(client: &mut ObjectClient, request: ApplyRequest) -> Result<Value> {
    let namespace = input::namespace(client, request.namespace)?;
    let manifests = input::parse_manifests(&request.text)?;
    let mut applied = Vec::new();
    let report =
        |name: &str, outcome: &str| applied.push(json!({"object": name, "outcome": outcome}));
    let index = Some(request.index.as_str());
    let outcome =
        kontiki_actions::apply::apply(client, &manifests, &namespace, index, report).await;
    match outcome {
        Err(error) if applied.is_empty() && reason_of(&error) == Reason::Conflict => {
            let message =
                "the objects have changed since the plan, so nothing was applied; plan again";
            Err(with_reason(Reason::Conflict, message))
        }
        outcome => {
            let error = outcome.err().map(|error| format!("{error:#}"));
            Ok(json!({"applied": applied, "error": error}))
        }
    }
}
