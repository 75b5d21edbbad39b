//! The endpoints about one object: `explain`, `history`, `diff` and `undo`. None of them returns a
//! whole object.

use anyhow::Result;
use kontiki_actions::explain::Explanation;
use kontiki_actions::history::{self, Comparison};
use kontiki_actions::undo::RestoreOutcome;
use kontiki_base::clock::SystemClock;
use kontiki_base::status::Reason;
use kontiki_client::error::with_reason;
use kontiki_client::history::{ChangeType, History, Limits, ObjectRef, Origin};
use kontiki_client::objects::ObjectClient;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{differences_json, input};

/// The number of the newest versions that `history` returns.
const MAX_VERSIONS: usize = 100;
/// How much of a history is read. A replica decodes it in its own memory, for each viewer every few
/// seconds.
const LIMITS: Limits = Limits { n_changes: MAX_VERSIONS, size_bytes: 2 << 20 };

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Query {
    kind: String,
    name: String,
    namespace: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiffQuery {
    kind: String,
    name: String,
    namespace: Option<String>,
    revision: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct UndoRequest {
    kind: String,
    name: String,
    namespace: Option<String>,
    to: Option<u64>,
    /// The newest revision that the viewer has seen.
    current: Option<u64>,
    #[serde(default)]
    dry_run: bool,
}

fn find(
    client: &ObjectClient,
    kind: &str,
    name: &str,
    namespace: Option<String>,
) -> Result<ObjectRef> {
    input::check_name("kind", kind)?;
    input::check_name("name", name)?;
    let namespace = input::namespace(client, namespace)?;
    ObjectRef::parse(client, &format!("{kind}/{name}"), Some(&namespace))
}

async fn read_history(client: &ObjectClient, object_ref: &ObjectRef) -> Result<History> {
    let title = format!("{}/{}", object_ref.resource.plural, object_ref.name);
    history::read_within(client, object_ref, &title, LIMITS).await
}

pub async fn explain(client: &ObjectClient, query: Query) -> Result<Value> {
    let object_ref = find(client, &query.kind, &query.name, query.namespace)?;
    let explanation =
        Explanation::new(client, &object_ref, SystemClock::shared().unix_ms()).await?;
    let mut notes = explanation.notes.clone();
    // The page shows no verdicts for a pod that has a node, and computing them would list all pods
    // every few seconds.
    let report = if explanation.is_unscheduled() {
        explanation.report(client, &mut notes).await
    } else {
        Ok(None)
    };
    // A viewer who may not list nodes still sees the pod's own problems.
    let report = report.unwrap_or_else(|error| {
        notes.push(format!("{error:#}"));
        None
    });
    let mut answer = explanation.to_json(report.as_ref());
    if explanation.pod.is_none() {
        for field in ["namespace", "name", "nodeName", "everywhere"] {
            answer[field] = Value::Null;
        }
    }
    answer["summary"] = json!(explanation.summary());
    answer["workload"] = json!(explanation.workload);
    answer["notes"] = json!(notes);
    Ok(answer)
}

pub async fn history(client: &ObjectClient, query: Query) -> Result<Value> {
    let object_ref = find(client, &query.kind, &query.name, query.namespace)?;
    let history = read_history(client, &object_ref).await?;
    let n_omitted = history.versions.len().saturating_sub(MAX_VERSIONS);
    let versions = history.versions.iter().enumerate().skip(n_omitted).map(|(idx, version)| {
        let (author, time) = version.author();
        json!({"revision": version.revision, "change": label(version.change), "by": author, "time": time,
            "differences": differences_json(history::differences_at(&history, idx))})
    });
    Ok(
        json!({"since": history.since, "omitted": n_omitted + history.n_omitted, "versions": versions.collect::<Vec<_>>()}),
    )
}

pub async fn diff(client: &ObjectClient, query: DiffQuery) -> Result<Value> {
    let object_ref = find(client, &query.kind, &query.name, query.namespace)?;
    let history = read_history(client, &object_ref).await?;
    let comparison = Comparison::new(&history, query.revision)?;
    Ok(json!({"from": comparison.from, "to": comparison.to, "change": label(comparison.change),
        "differences": differences_json(comparison.differences)}))
}

pub async fn undo(client: &ObjectClient, request: UndoRequest) -> Result<Value> {
    let object_ref = find(client, &request.kind, &request.name, request.namespace)?;
    let history = read_history(client, &object_ref).await?;
    // Skip versions of unknown origin, because their revisions change between reads.
    let mut known = history.versions.iter().filter(|it| it.origin != Origin::Unknown);
    let newest = known.next_back().map(|it| it.revision);
    if request.current.is_some_and(|seen| Some(seen) < newest) {
        let message = "the object has changed since its history was shown. Look at the history \
                       again.";
        return Err(with_reason(Reason::Conflict, message));
    }
    let to = request.to;
    let is_dry_run = request.dry_run;
    let undone = kontiki_actions::undo::undo(client, &object_ref, &history, to, is_dry_run).await?;
    let mut notes = undone.notes;
    for content in &undone.contents.objects {
        let outcome =
            if content.outcome == RestoreOutcome::Restored { "" } else { " was not restored" };
        notes.extend(
            content.notes.iter().map(|note| format!("{}{outcome}: {note}", content.object)),
        );
    }
    notes.extend(undone.contents.failure());
    Ok(
        json!({"outcome": undone.outcome, "from": undone.from, "revision": undone.revision, "notes": notes}),
    )
}

fn label(change: ChangeType) -> &'static str {
    match change {
        ChangeType::Initial => "initial",
        ChangeType::Created => "created",
        ChangeType::Changed => "changed",
        ChangeType::Deleted => "deleted",
    }
}
