//! The earlier versions of an object, as far as the API server still has them.
//!
//! A watch from the oldest retained revision returns every change since then, and a list at that revision returns the state
//! before. Both are ordinary requests: users who can read an object can also read its history, and the server needs no
//! additional feature (`docs/decisions/2026-12-18-history-is-the-watch-ring.md`).

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::difference::{Difference, between};
use crate::objects::{Objects, Resource};
use crate::secrets;

/// Tries while the oldest revision moves on under the questions.
const TRIES: usize = 3;
/// Who writes what no person wants back.
const CONTROLLERS: [&str; 3] = ["kube-controller-manager", "kube-scheduler", "kubelet"];

/// What was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// It was there when history begins.
    Kept,
    /// It came.
    Created,
    /// Its content became another.
    Changed,
    /// It went.
    Deleted,
}

/// One version of an object.
#[derive(Debug, Clone)]
pub struct Version {
    /// Its resource version.
    pub revision: u64,
    /// How it came to be.
    pub change: Change,
    /// The object as it was.
    pub object: Value,
}

/// All that is retained, oldest first.
pub struct History {
    /// The versions; what differs only in what the system notes is one.
    pub versions: Vec<Version>,
    /// The revision before which nothing is known.
    pub since: u64,
}

/// An object by kind and name.
pub struct Subject {
    /// The kind.
    pub resource: Resource,
    /// The namespace; empty for cluster-scoped kinds.
    pub namespace: String,
    /// The name.
    pub name: String,
}

impl Subject {
    /// Reads `KIND/NAME`.
    pub fn parse(objects: &Objects, text: &str, namespace: Option<&str>) -> Result<Self> {
        let split = text.split_once('/').filter(|(_, name)| !name.is_empty());
        let (kind, name) = split.with_context(|| format!("{text:?} is not KIND/NAME"))?;
        let resource = objects.called(kind)?;
        let namespace = if resource.is_namespaced {
            namespace.unwrap_or(&objects.namespace).to_owned()
        } else {
            String::new()
        };
        Ok(Self {
            resource,
            namespace,
            name: name.to_owned(),
        })
    }

    /// Its URL.
    pub fn path(&self) -> String {
        self.resource.path(&self.namespace, &self.name)
    }

    fn query(&self, more: &str) -> String {
        let path = self.resource.path(&self.namespace, "");
        format!("{path}?fieldSelector=metadata.name%3D{}&{more}", self.name)
    }

    /// Its versions.
    pub async fn history(&self, objects: &mut Objects) -> Result<History> {
        let mut since = 1;
        for _ in 0..TRIES {
            match self.events(objects, since).await? {
                Err(oldest) => since = oldest,
                Ok(events) => {
                    let Some(first) = self.at(objects, since).await? else {
                        continue;
                    };
                    return Ok(History::new(since, first, events));
                }
            }
        }
        bail!("history is dropped faster than it can be read")
    }

    /// The events after a revision or, if that is no longer retained, the oldest possible revision.
    async fn events(&self, objects: &mut Objects, since: u64) -> Result<Result<Vec<Value>, u64>> {
        // The server ends the watch after a second, and has sent all past events by then.
        let query = self.query(&format!("watch=1&timeoutSeconds=1&resourceVersion={since}"));
        let answer = objects.send("GET", &query, None).await?;
        if answer.code != 410 {
            answer.check()?;
        }
        let lines = answer
            .body
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty());
        let events: Vec<Value> = lines
            .map(serde_json::from_slice)
            .collect::<Result<_, _>>()?;
        let gone = events
            .iter()
            .find(|it| answer.code == 410 || it["type"] == "ERROR");
        let Some(gone) = gone else {
            return Ok(Ok(events));
        };
        let message = gone["message"]
            .as_str()
            .or(gone["object"]["message"].as_str());
        let message = message.unwrap_or_default();
        let oldest = message
            .rsplit_once('(')
            .and_then(|(_, rest)| rest.trim_end_matches(')').parse().ok());
        let oldest = oldest.with_context(|| format!("the server tells no history: {message}"))?;
        Ok(Err(oldest))
    }

    /// The object at a revision; `None` when that revision is no longer retained.
    async fn at(&self, objects: &mut Objects, revision: u64) -> Result<Option<Option<Value>>> {
        let query = self.query(&format!(
            "resourceVersion={revision}&resourceVersionMatch=Exact"
        ));
        let answer = objects.send("GET", &query, None).await?;
        if answer.code == 410 {
            return Ok(None);
        }
        let mut list = answer.json()?;
        let item = list["items"].as_array_mut().and_then(Vec::pop);
        Ok(Some(item.map(|item| self.typed(item))))
    }

    /// Items of a list leave out what the list says.
    fn typed(&self, mut item: Value) -> Value {
        item["apiVersion"] = self.resource.api_version.clone().into();
        item["kind"] = self.resource.kind.clone().into();
        item
    }
}

impl History {
    fn new(since: u64, first: Option<Value>, events: Vec<Value>) -> Self {
        let first = first.map(|object| Version {
            revision: revision_of(&object),
            change: Change::Kept,
            object,
        });
        let mut versions: Vec<Version> = first.into_iter().collect();
        for mut event in events {
            let change = match event["type"].as_str() {
                Some("ADDED") => Change::Created,
                Some("MODIFIED") => Change::Changed,
                Some("DELETED") => Change::Deleted,
                _ => continue,
            };
            let object = event["object"].take();
            let version = Version {
                revision: revision_of(&object),
                change,
                object,
            };
            match versions.last_mut() {
                Some(last) if change == Change::Changed && version.differences(last).is_empty() => {
                    // If several events belong to the same version, its latest state counts.
                    last.object = version.object;
                }
                _ => versions.push(version),
            }
        }
        Self { versions, since }
    }

    /// The version that held at a revision.
    pub fn at(&self, revision: u64) -> Result<&Version> {
        let held = self
            .versions
            .iter()
            .rev()
            .find(|it| it.revision <= revision);
        held.with_context(|| {
            let since = self.since;
            format!("nothing is known of revision {revision}: history begins at {since}")
        })
    }
}

impl Version {
    /// The author and the time of a version, according to its managed fields.
    pub fn author(&self) -> (String, String) {
        let entries = self.object["metadata"]["managedFields"].as_array();
        let entries = entries
            .into_iter()
            .flatten()
            .filter(|it| it["subresource"] != "status");
        let newest = entries.max_by_key(|it| it["time"].as_str().unwrap_or_default().to_owned());
        let text = |field: &str| {
            let value = newest.and_then(|it| it[field].as_str());
            value.unwrap_or("-").to_owned()
        };
        (text("manager"), text("time"))
    }

    /// What people wrote of it: no status, no notes of the system.
    pub fn content(&self) -> Value {
        let mut object = self.object.clone();
        let of_controllers = annotations_of_controllers(&object);
        let Some(fields) = object.as_object_mut() else {
            return object;
        };
        fields.remove("status");
        let Some(metadata) = fields.get_mut("metadata").and_then(Value::as_object_mut) else {
            return object;
        };
        for noted in [
            "creationTimestamp",
            "deletionGracePeriodSeconds",
            "deletionTimestamp",
            "generation",
            "managedFields",
            "resourceVersion",
            "selfLink",
            "uid",
        ] {
            metadata.remove(noted);
        }
        if let Some(annotations) = metadata
            .get_mut("annotations")
            .and_then(Value::as_object_mut)
        {
            annotations.retain(|name, _| !of_controllers.contains(name));
            if annotations.is_empty() {
                metadata.remove("annotations");
            }
        }
        object
    }

    /// In what its content differs from an older one.
    pub fn differences(&self, older: &Self) -> Vec<Difference> {
        if self.change == Change::Deleted || older.change == Change::Deleted {
            return Vec::new();
        }
        let mut found = between(&older.content(), &self.content());
        // kubectl's note of what it applied repeats the rest.
        found.retain(|it| !it.path.contains("last-applied-configuration"));
        if secrets::is_secret(&self.object) {
            secrets::mask_differences(&mut found);
        }
        found
    }
}

fn revision_of(object: &Value) -> u64 {
    let text = object["metadata"]["resourceVersion"].as_str();
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn annotations_of_controllers(object: &Value) -> Vec<String> {
    let entries = object["metadata"]["managedFields"]
        .as_array()
        .into_iter()
        .flatten();
    let theirs = entries.filter(|it| CONTROLLERS.iter().any(|name| it["manager"] == *name));
    let owned = theirs.filter_map(|it| it["fieldsV1"]["f:metadata"]["f:annotations"].as_object());
    let names = owned.flat_map(|fields| fields.keys());
    names
        .filter_map(|name| name.strip_prefix("f:"))
        .map(str::to_owned)
        .collect()
}
