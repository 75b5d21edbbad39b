//! The versions of an object that any Kubernetes API server still has in memory for its watches.
//!
//! A watch from the oldest retained revision returns every change since then, and a list at that
//! revision returns the state before. This is the fallback for objects that only controllers write,
//! and for servers that keep no history.

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use serde_json::Value;

use super::{ChangeType, History, Limits, ObjectRef, Origin, Version, revision_of};
use crate::objects::ObjectClient;

/// How often reading the history is attempted. An attempt fails if its start revision is compacted
/// meanwhile.
const MAX_ATTEMPTS: usize = 3;

pub(super) async fn read(
    objects: &ObjectClient,
    object_ref: &ObjectRef,
    limits: Limits,
) -> Result<History> {
    let mut since = 1;
    for _ in 0..MAX_ATTEMPTS {
        match events(objects, object_ref, since).await? {
            Err(oldest) => since = oldest,
            Ok(events) => {
                if let Some(first) = object_at(objects, object_ref, since).await? {
                    return assemble(since, first, &events, limits);
                }
            }
        }
    }
    bail!("the history is compacted faster than it can be read")
}

/// The events after a revision, one on each line, or else the oldest retained revision if `since`
/// has been compacted.
async fn events(
    objects: &ObjectClient,
    object_ref: &ObjectRef,
    since: u64,
) -> Result<Result<Bytes, u64>> {
    // The server ends the watch after a second, and has sent all past events by then.
    let query = object_ref.query(&format!("watch=1&timeoutSeconds=1&resourceVersion={since}"));
    let response = objects.send("GET", &query, None).await?;
    if response.code != 410 {
        response.check()?;
    }
    // An error ends a watch.
    let last: Value =
        lines(&response.body).next_back().map_or(Ok(Value::Null), serde_json::from_slice)?;
    if response.code != 410 && last["type"] != "ERROR" {
        return Ok(Ok(response.body));
    }
    let message =
        last["message"].as_str().or(last["object"]["message"].as_str()).unwrap_or_default();
    let oldest = message
        .rsplit_once('(')
        .and_then(|(_, rest)| rest.trim_end_matches(')').parse().ok())
        .with_context(|| format!("failed to read the history: {message}"))?;
    Ok(Err(oldest))
}

fn lines(body: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty())
}

/// The object at a revision; `None` when that revision is no longer retained.
async fn object_at(
    objects: &ObjectClient,
    object_ref: &ObjectRef,
    revision: u64,
) -> Result<Option<Option<Value>>> {
    let parameters = format!("resourceVersion={revision}&resourceVersionMatch=Exact");
    let query = object_ref.query(&parameters);
    let response = objects.send("GET", &query, None).await?;
    if response.code == 410 {
        return Ok(None);
    }
    let mut list = response.json()?;
    let item = list["items"].as_array_mut().and_then(Vec::pop);
    // The items of a list omit their type.
    Ok(Some(item.map(|mut item| {
        item["apiVersion"] = object_ref.resource.api_version.clone().into();
        item["kind"] = object_ref.resource.kind.clone().into();
        item
    })))
}

/// Decodes one event at a time, and keeps only the newest versions.
fn assemble(since: u64, first: Option<Value>, events: &[u8], limits: Limits) -> Result<History> {
    let version = |change, object| {
        let origin = match change {
            // The managed fields describe the last write before the deletion.
            ChangeType::Deleted => Origin::Unknown,
            _ => Origin::ManagedFields,
        };
        Version::new(revision_of(&object), change, object, origin)
    };
    let mut history = History::new(since);
    if let Some(first) = first {
        history.push(version(ChangeType::Initial, first));
    }
    for line in lines(events) {
        let mut event: Value = serde_json::from_slice(line)?;
        let change = match event["type"].as_str() {
            Some("ADDED") => ChangeType::Created,
            Some("MODIFIED") => ChangeType::Changed,
            Some("DELETED") => ChangeType::Deleted,
            _ => continue,
        };
        history.push(version(change, event["object"].take()));
        let n_fitting = (limits.size_bytes / line.len()).clamp(1, limits.n_changes) + 1;
        let n_surplus = history.versions.len().saturating_sub(n_fitting);
        history.versions.drain(..n_surplus);
        history.n_omitted += n_surplus;
    }
    Ok(history)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_newest_versions_are_kept() {
        let event = |n: u64| {
            let object = json!({"metadata": {"resourceVersion": n.to_string()}, "data": {"n": n}});
            format!("{}\n", json!({"type": "MODIFIED", "object": object}))
        };
        let events: String = (1..=9).map(event).collect();
        for (n_changes, size_bytes) in [(2, 1 << 20), (100, 2 * event(1).len())] {
            let limits = Limits { n_changes, size_bytes };
            let history = assemble(0, None, events.as_bytes(), limits).unwrap();
            let revisions: Vec<u64> = history.versions.iter().map(|it| it.revision).collect();
            assert_eq!((revisions, history.n_omitted), (vec![7, 8, 9], 6));
        }
    }
}
