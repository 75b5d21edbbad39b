//! The earlier versions of an object. They come from the cluster's persistent history of users'
//! changes (`persistent`) or, if that has no entry for the object, from the events that the server
//! retains for watches (`watched`).

pub mod persistent;
mod watched;

use anyhow::{Context, Result};
use kontiki_base::status::Reason;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::persistent::Lookup;
use crate::diff::{Difference, between};
use crate::error::with_reason;
use crate::json::{items, text};
use crate::objects::{ObjectClient, Resource};
use crate::secrets;

/// How many existing revisions are listed in the error for a missing revision.
const MAX_NAMED_REVISIONS: usize = 10;
/// Field managers whose annotations are not part of a version's content.
const CONTROLLERS: [&str; 3] = ["kube-controller-manager", "kube-scheduler", "kubelet"];

/// The type of change that produced a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ChangeType {
    /// The object already existed at the start of the retained history.
    Initial,
    Created,
    Changed,
    Deleted,
}

/// Who made a version, and when.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The cluster has recorded the user, and the time in RFC 3339.
    User { user: String, time: String },
    /// The managed fields name the client program and the time.
    ManagedFields,
    /// The author is a controller, or a user whose change is no longer in the history.
    Unknown,
}

/// One version of an object.
#[derive(Debug, Clone)]
pub struct Version {
    /// The `resourceVersion`.
    pub revision: u64,
    pub change: ChangeType,
    pub object: Value,
    pub origin: Origin,
    /// For a deletion, the number of objects that were deleted with this one.
    pub n_contents: u64,
}

/// The retained versions of an object.
pub struct History {
    /// Oldest first. Versions that only differ in status or server-maintained metadata are merged.
    pub versions: Vec<Version>,
    /// The oldest retained revision.
    pub since: u64,
    /// The number of older changes that exceeded the [`Limits`].
    pub n_omitted: usize,
    /// Whether the object still exists although its last version is a deletion.
    pub is_terminating: bool,
    /// False if the server keeps no history, so that these versions will be lost when it restarts.
    pub is_kept: bool,
}

/// How much of a history is read, beginning with the newest change.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// At least 1.
    pub n_changes: usize,
    /// The total size of the changes in JSON. The last page may exceed this limit.
    pub size_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { n_changes: 10_000, size_bytes: 64 << 20 }
    }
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
        Ok(Self { resource, namespace, name: name.to_owned() })
    }

    pub fn path(&self) -> String {
        self.resource.path(&self.namespace, &self.name)
    }

    fn query(&self, parameters: &str) -> String {
        let path = self.resource.path(&self.namespace, "");
        let name = self.name.replace('\\', "\\\\");
        let name = encode_query_value(&name.replace(',', "\\,").replace('=', "\\="));
        format!("{path}?fieldSelector=metadata.name%3D{name}&{parameters}")
    }

    pub async fn history(&self, objects: &ObjectClient) -> Result<History> {
        self.history_within(objects, Limits::default()).await
    }

    pub async fn history_within(&self, objects: &ObjectClient, limits: Limits) -> Result<History> {
        let is_kept = match persistent::read(objects, self, limits).await? {
            Lookup::History(history) => return Ok(history),
            Lookup::Nothing => true,
            Lookup::NotKept => false,
        };
        let history = watched::read(objects, self, limits).await?;
        Ok(History { is_kept, ..history })
    }
}

impl History {
    fn new(since: u64) -> Self {
        Self { versions: Vec::new(), since, n_omitted: 0, is_terminating: false, is_kept: true }
    }

    /// Appends a version. If its content is unchanged, it only replaces the object of the last
    /// version.
    fn push(&mut self, version: Version) {
        match self.versions.last_mut() {
            Some(last)
                if version.change == ChangeType::Changed
                    && version.differences(last).is_empty() =>
            {
                last.object = version.object;
            }
            _ => self.versions.push(version),
        }
    }

    fn ends_with_deletion_of(&self, object: &Value) -> bool {
        self.versions.last().is_some_and(|last| {
            last.change == ChangeType::Deleted
                && last.object["metadata"]["uid"] == object["metadata"]["uid"]
        })
    }

    /// Panics if there is no version.
    pub fn current_and_older(&self) -> (&Version, &[Version]) {
        self.versions.split_last().expect("the history is not empty")
    }

    /// The version at this revision. A version also covers the later revisions in which only the
    /// object's status changed.
    pub fn at(&self, revision: u64) -> Result<&Version> {
        let newest_first = || self.versions.iter().rev();
        let covers_revision = |it: &&Version| {
            (it.revision..=revision_of(&it.object).max(it.revision)).contains(&revision)
        };
        newest_first().find(covers_revision).ok_or_else(|| {
            let known: Vec<String> = newest_first()
                .take(MAX_NAMED_REVISIONS)
                .map(|it| it.revision.to_string())
                .collect();
            let message = format!(
                "the object has no revision {revision} in its history; its latest revisions are {}",
                known.join(", ")
            );
            with_reason(Reason::NotFound, message)
        })
    }
}

impl Version {
    pub fn new(revision: u64, change: ChangeType, object: Value, origin: Origin) -> Self {
        Self { revision, change, object, origin, n_contents: 0 }
    }

    /// The author and the time of a version; `-` for what is unknown.
    pub fn author(&self) -> (String, String) {
        match &self.origin {
            Origin::User { user, time } => (user.clone(), time.clone()),
            _ => (self.manager(), self.of_newest_manager("time")),
        }
    }

    /// The user who made a version, if the cluster has recorded it.
    pub fn user(&self) -> Option<&str> {
        match &self.origin {
            Origin::User { user, .. } => Some(user),
            _ => None,
        }
    }

    /// The field manager that last wrote to the object, such as `kubectl`; `-` if it is unknown.
    pub fn manager(&self) -> String {
        self.of_newest_manager("manager")
    }

    fn of_newest_manager(&self, field: &str) -> String {
        let newest = items(&self.object["metadata"]["managedFields"])
            .iter()
            .filter(|it| it["subresource"] != "status" && self.origin != Origin::Unknown)
            .max_by_key(|it| text(&it["time"]));
        let value = newest.and_then(|it| it[field].as_str());
        value.unwrap_or("-").to_owned()
    }

    /// See [`content_of`].
    pub fn content(&self) -> Value {
        content_of(&self.object)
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

/// The part that users wrote: the object without its status, server-maintained metadata and
/// controllers' annotations.
pub fn content_of(object: &Value) -> Value {
    let mut object = object.clone();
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
    if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut) {
        annotations.retain(|name, _| !controller_owned.contains(name));
        if annotations.is_empty() {
            metadata.remove("annotations");
        }
    }
    object
}

/// Percent-encodes the value of a query parameter.
fn encode_query_value(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

fn revision_of(object: &Value) -> u64 {
    text(&object["metadata"]["resourceVersion"]).parse().unwrap_or(0)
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
