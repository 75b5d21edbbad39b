//! An API transport that records each object before and after a write, so that a release (all
//! writes of one `apply` or `compose up`) can be rolled back.
//!
//! The object history that the cluster keeps cannot replace this journal. Not every API server
//! keeps a history, and only the journal knows about writes whose response was lost.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Result;
use bytes::Bytes;
use futures::future::BoxFuture;
use kontiki_apimachinery::meta::Meta;
use kontiki_client::api::Transport;
use kontiki_client::history::content_of;
use kontiki_client::https::Response;
use serde_json::Value;

use super::hold;
use super::retry::{Headers, Retrying};
use super::watch::Subject;
use crate::apply::target::escape;
use crate::undo::{ApplyId, Changed, Write};
use crate::workload::is_workload;

#[derive(Clone)]
pub(super) struct Journal {
    api: Retrying,
    state: Arc<Mutex<State>>,
    /// Held during a write.
    writing: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
struct State {
    changes: Vec<Changed>,
    id: ApplyId,
    /// The write whose result is unknown, if any: the object's path, and its state before the
    /// write.
    unsettled: Option<(String, Option<Value>)>,
}

impl Journal {
    pub fn new(api: Retrying) -> Self {
        Self { api, state: Arc::default(), writing: Arc::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The changed objects, in the order of their first writes.
    pub fn changes(&self) -> Vec<Changed> {
        self.state().changes.clone()
    }

    pub fn id(&self) -> ApplyId {
        self.state().id.clone()
    }

    /// The workloads that have been created or changed.
    pub fn workloads(&self) -> Vec<Subject> {
        let subject = |change: &Changed| {
            let workload = change.last().filter(|it| is_workload(it))?;
            Some(Subject::new(change.path.clone(), workload))
        };
        self.state().changes.iter().filter_map(subject).collect()
    }

    /// Returns once the current write, if there is one, has been recorded.
    pub async fn wait_for_write(&self) {
        drop(self.writing.lock().await);
    }

    /// If the result of the last write is unknown, reads the object and records the result.
    pub async fn settle(&self) -> Result<()> {
        let unsettled = self.state().unsettled.clone();
        if let Some((path, before)) = unsettled {
            let after = existing(&self.get(&path).await?)?;
            self.record(&path, Write { before, after }).await;
        }
        Ok(())
    }

    async fn get(&self, path: &str) -> Result<Response> {
        self.api.request("GET", path, &[], Bytes::new()).await
    }

    async fn write(
        &self,
        object_path: &str,
        (method, path, headers): (&str, &str, Headers<'_>),
        mut body: Bytes,
    ) -> Result<Response> {
        let _writing = self.writing.lock().await;
        self.settle().await?;
        let stored = self.get(object_path).await?;
        // An object that cannot be read could not be restored, so fail the write with the status of
        // the read.
        let Ok(before) = existing(&stored) else {
            return Ok(stored);
        };
        if before.as_ref().is_some_and(is_controlled_pod) {
            return self.api.request(method, path, headers, body).await;
        }
        if let Some(before) = before.as_ref().filter(|it| method == "PATCH" && hold::may_need(it)) {
            let separator = if path.contains('?') { '&' } else { '?' };
            let dry_run = format!("{path}{separator}dryRun=All");
            let result = self.api.request(method, &dry_run, headers, body.clone()).await?;
            // If the dry run fails, the write reports why.
            if result.json().is_ok_and(|after| hold::is_needed(before, &after)) {
                body = hold::add(&body).unwrap_or(body);
            }
        }
        self.state().unsettled = Some((object_path.to_owned(), before.clone()));
        let (response, is_repeated) = self.api.send(method, path, headers, body).await?;
        match response.code {
            200..=299 => {
                let after = if method == "DELETE" { None } else { existing(&response)? };
                self.record(object_path, Write { before, after }).await;
            }
            400..=499 if !is_repeated => self.state().unsettled = None,
            _ => self.settle().await?,
        }
        Ok(response)
    }

    async fn record(&self, path: &str, write: Write) {
        let is_change =
            write.before.as_ref().map(content_of) != write.after.as_ref().map(content_of);
        let deletion = match write.after {
            None if is_change => self.deletion_revision(path).await,
            _ => None,
        };
        let mut state = self.state();
        state.unsettled = None;
        if !is_change {
            return;
        }
        match (&write.before, &write.after, deletion) {
            (_, Some(after), _) => state.id.record(after),
            (Some(before), None, Some(revision)) => state.id.record_at(revision, before),
            _ => {}
        }
        Changed::add(&mut state.changes, path, write);
    }

    /// Looks up the revision of a deletion in the history, because the response to a deletion lacks
    /// it. Returns `None` if the server keeps no history. The revision is not needed then, because
    /// `kontiki undo` cannot finish a rollback without a history.
    async fn deletion_revision(&self, path: &str) -> Option<u64> {
        let (collection, name) = path.rsplit_once('/')?;
        let query = format!("fieldSelector=metadata.name%3D{name}&history=true&limit=1");
        let page = self.get(&format!("{collection}?{query}")).await.ok()?.json().ok()?;
        let change = &page["items"][0]["change"];
        if change["change"] == "deleted" { change["revision"].as_u64() } else { None }
    }
}

impl Transport for Journal {
    fn request<'a>(
        &'a self,
        method: &'a str,
        path: &'a str,
        headers: Headers<'a>,
        body: Bytes,
    ) -> BoxFuture<'a, Result<Response>> {
        Box::pin(async move {
            match written_object(method, path, &body) {
                Some(object) => self.write(&object, (method, path, headers), body).await,
                None => self.api.request(method, path, headers, body).await,
            }
        })
    }
}

/// Returns the object in a response, or `None` if the object does not exist or is being deleted.
fn existing(response: &Response) -> Result<Option<Value>> {
    if response.code == 404 {
        return Ok(None);
    }
    Ok(Some(response.json()?).filter(|it| !Meta::new(it).is_deleting()))
}

/// Whether the object is a pod with an owner. Writes to such pods are not recorded, because a
/// release only uses them to start or stop containers.
fn is_controlled_pod(object: &Value) -> bool {
    object["kind"] == "Pod" && !Meta::new(object).owners().is_empty()
}

/// The path of the object that a request writes. `None` for reads, dry runs and subresources.
pub(super) fn written_object(method: &str, path: &str, body: &[u8]) -> Option<String> {
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    if method == "GET" || query.contains("dryRun=") {
        return None;
    }
    let path = if method == "POST" {
        let object: Value = serde_json::from_slice(body).ok()?;
        format!("{path}/{}", escape(object["metadata"]["name"].as_str()?))
    } else {
        path.to_owned()
    };
    let segments = Vec::from_iter(path.split('/'));
    let (["", "api", _, rest @ ..] | ["", "apis", _, _, rest @ ..]) = &segments[..] else {
        return None;
    };
    matches!(rest, ["namespaces", _, _, _] | [_, _]).then(|| path.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_writes_of_whole_objects_are_recorded() {
        let jobs = "/apis/batch/v1/namespaces/a/jobs";
        let job = "/apis/batch/v1/namespaces/a/jobs/b";
        for (method, path, expected) in [
            ("POST", format!("{jobs}?fieldManager=x"), Some(job)),
            ("DELETE", job.to_owned(), Some(job)),
            ("POST", "/api/v1/namespaces".to_owned(), Some("/api/v1/namespaces/b")),
            ("GET", job.to_owned(), None),
            ("PATCH", format!("{job}?dryRun=All"), None),
            ("PATCH", format!("{job}/status"), None),
            ("POST", "/images/a/b".to_owned(), None),
        ] {
            let found = written_object(method, &path, br#"{"metadata": {"name": "b"}}"#);
            assert_eq!(found.as_deref(), expected, "{method} {path}");
        }
    }
}
