//! The earlier versions of an object, as far as the API server still has them.
//!
//! A watch from the oldest retained revision returns every change since then, and a list at that revision returns the state
//! before. Both are ordinary requests: users who can read an object can also read its history, and the server needs no
//! additional feature (`docs/design/api.md`).

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::diff::{Difference, between};
use crate::json::{items, text};
use crate::objects::{ObjectClient, Resource};
use crate::secrets;

/// Attempts to read the history, which fails if a compaction overtakes it.
const MAX_ATTEMPTS: usize = 3;
/// Field managers whose annotations are not part of a version's content.
const CONTROLLERS: [&str; 3] = ["kube-controller-manager", "kube-scheduler", "kubelet"];

/// How a version came about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeType {
    /// The object already existed at the start of the retained history.
    Initial,
    Created,
    Changed,
    Deleted,
}

/// One version of an object.
#[derive(Debug, Clone)]
pub struct Version {
    /// The `resourceVersion`.
    pub revision: u64,
    pub change: ChangeType,
    pub object: Value,
}

/// The retained versions of an object.
pub struct History {
    /// Oldest first. Versions that only differ in status or server-maintained metadata are merged.
    pub versions: Vec<Version>,
    /// The oldest retained revision.
    pub since: u64,
}

/// A reference to an object.
pub struct ObjectRef {
    pub resource: Resource,
    /// Empty for cluster-scoped resources.
    pub namespace: String,
    pub name: String,
}

impl ObjectRef {
    /// Parses `KIND/NAME`.
    pub fn parse(objects: &ObjectClient, text: &str, namespace: Option<&str>) -> Result<Self> {
        let split = text.split_once('/').filter(|(_, name)| !name.is_empty());
        let (kind, name) =
            split.with_context(|| format!("invalid object {text:?}: expected KIND/NAME"))?;
        let resource = objects.resource_named(kind)?;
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

    pub fn path(&self) -> String {
        self.resource.path(&self.namespace, &self.name)
    }

    fn query(&self, parameters: &str) -> String {
        let path = self.resource.path(&self.namespace, "");
        format!(
            "{path}?fieldSelector=metadata.name%3D{}&{parameters}",
            self.name
        )
    }

    pub async fn history(&self, objects: &ObjectClient) -> Result<History> {
        let mut since = 1;
        for _ in 0..MAX_ATTEMPTS {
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
        bail!("the history is compacted faster than it can be read")
    }

    /// The events after a revision or, if that is no longer retained, the oldest possible revision.
    async fn events(&self, objects: &ObjectClient, since: u64) -> Result<Result<Vec<Value>, u64>> {
        // The server ends the watch after a second, and has sent all past events by then.
        let query = self.query(&format!("watch=1&timeoutSeconds=1&resourceVersion={since}"));
        let response = objects.send("GET", &query, None).await?;
        if response.code != 410 {
            response.check()?;
        }
        let lines = response
            .body
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty());
        let events: Vec<Value> = lines
            .map(serde_json::from_slice)
            .collect::<Result<_, _>>()?;
        let expired = events
            .iter()
            .find(|it| response.code == 410 || it["type"] == "ERROR");
        let Some(expired) = expired else {
            return Ok(Ok(events));
        };
        let message = expired["message"]
            .as_str()
            .or(expired["object"]["message"].as_str());
        let message = message.unwrap_or_default();
        let oldest = message
            .rsplit_once('(')
            .and_then(|(_, rest)| rest.trim_end_matches(')').parse().ok());
        let oldest = oldest.with_context(|| format!("failed to read the history: {message}"))?;
        Ok(Err(oldest))
    }

    /// The object at a revision; `None` when that revision is no longer retained.
    async fn at(&self, objects: &ObjectClient, revision: u64) -> Result<Option<Option<Value>>> {
        let query = self.query(&format!(
            "resourceVersion={revision}&resourceVersionMatch=Exact"
        ));
        let response = objects.send("GET", &query, None).await?;
        if response.code == 410 {
            return Ok(None);
        }
        let mut list = response.json()?;
        let item = list["items"].as_array_mut().and_then(Vec::pop);
        Ok(Some(item.map(|item| self.with_type_meta(item))))
    }

    /// Adds `apiVersion` and `kind`, which the items of a list omit.
    fn with_type_meta(&self, mut item: Value) -> Value {
        item["apiVersion"] = self.resource.api_version.clone().into();
        item["kind"] = self.resource.kind.clone().into();
        item
    }
}

impl History {
    fn new(since: u64, first: Option<Value>, events: Vec<Value>) -> Self {
        let first = first.map(|object| Version {
            revision: revision_of(&object),
            change: ChangeType::Initial,
            object,
        });
        let mut versions: Vec<Version> = first.into_iter().collect();
        for mut event in events {
            let change = match event["type"].as_str() {
                Some("ADDED") => ChangeType::Created,
                Some("MODIFIED") => ChangeType::Changed,
                Some("DELETED") => ChangeType::Deleted,
                _ => continue,
            };
            let object = event["object"].take();
            let version = Version {
                revision: revision_of(&object),
                change,
                object,
            };
            match versions.last_mut() {
                Some(last)
                    if change == ChangeType::Changed && version.differences(last).is_empty() =>
                {
                    // If several events belong to the same version, its latest state counts.
                    last.object = version.object;
                }
                _ => versions.push(version),
            }
        }
        Self { versions, since }
    }

    /// Panics if there is no version.
    pub fn current_and_older(&self) -> (&Version, &[Version]) {
        self.versions
            .split_last()
            .expect("the history is not empty")
    }

    /// The version that was current at a revision.
    pub fn at(&self, revision: u64) -> Result<&Version> {
        let since = self.since;
        self.versions
            .iter()
            .rev()
            .find(|version| version.revision <= revision)
            .with_context(|| {
                format!("no version is known at revision {revision}; the history starts at {since}")
            })
    }
}

impl Version {
    /// The author and the time of a version, according to its managed fields.
    pub fn author(&self) -> (String, String) {
        let newest = items(&self.object["metadata"]["managedFields"])
            .iter()
            .filter(|it| it["subresource"] != "status")
            .max_by_key(|it| text(&it["time"]));
        let text = |field: &str| {
            let value = newest.and_then(|it| it[field].as_str());
            value.unwrap_or("-").to_owned()
        };
        (text("manager"), text("time"))
    }

    /// The part that users wrote: the object without its status, server-maintained metadata and controllers' annotations.
    pub fn content(&self) -> Value {
        let mut object = self.object.clone();
        let controller_owned = controller_annotations(&object);
        let Some(fields) = object.as_object_mut() else {
            return object;
        };
        fields.remove("status");
        let Some(metadata) = fields.get_mut("metadata").and_then(Value::as_object_mut) else {
            return object;
        };
        for field in [
            "creationTimestamp",
            "deletionGracePeriodSeconds",
            "deletionTimestamp",
            "generation",
            "managedFields",
            "resourceVersion",
            "selfLink",
            "uid",
        ] {
            metadata.remove(field);
        }
        if let Some(annotations) = metadata
            .get_mut("annotations")
            .and_then(Value::as_object_mut)
        {
            annotations.retain(|name, _| !controller_owned.contains(name));
            if annotations.is_empty() {
                metadata.remove("annotations");
            }
        }
        object
    }

    /// The differences from the content of an older version.
    pub fn differences(&self, older: &Self) -> Vec<Difference> {
        if self.change == ChangeType::Deleted || older.change == ChangeType::Deleted {
            return Vec::new();
        }
        let mut found = between(&older.content(), &self.content());
        // kubectl's last applied configuration would repeat every difference.
        found.retain(|it| !it.path.contains("last-applied-configuration"));
        if secrets::is_secret(&self.object) {
            secrets::mask_differences(&mut found);
        }
        found
    }
}

fn revision_of(object: &Value) -> u64 {
    let revision = text(&object["metadata"]["resourceVersion"]);
    revision.parse().unwrap_or(0)
}

fn controller_annotations(object: &Value) -> Vec<String> {
    items(&object["metadata"]["managedFields"])
        .iter()
        .filter(|entry| CONTROLLERS.iter().any(|name| entry["manager"] == *name))
        .filter_map(|entry| entry["fieldsV1"]["f:metadata"]["f:annotations"].as_object())
        .flat_map(|fields| fields.keys())
        .filter_map(|name| name.strip_prefix("f:"))
        .map(str::to_owned)
        .collect()
}
