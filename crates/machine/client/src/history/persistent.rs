//! Reads the history that a Kontiki cluster keeps: the changes that users made, each with the
//! user's name and the time.

use anyhow::{Context as _, Result, bail};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    ChangeType, History, Limits, ObjectRef, Origin, Version, encode_query_value, revision_of,
};
use crate::json::text;
use crate::objects::ObjectClient;

/// The message for a cluster that supports the history but has not enabled it yet.
pub const NOT_KEPT: &str = "this cluster keeps no history yet. History starts when all replicas \
    run a version that supports it and their upgrade is finished. The leader's log names the \
    replica that is not ready.";

/// One change of an object, with its author and time.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Change {
    pub revision: u64,
    pub time: String,
    pub user: String,
    pub change: ChangeType,
    /// The plural and the API group, such as `deployments.apps`. Only [`recent`] sets it.
    #[serde(default)]
    pub resource: String,
    /// `None` if the kind is no longer served. Only [`recent`] sets it.
    pub api_version: Option<String>,
    pub namespace: String,
    pub name: String,
    /// The number of objects that were deleted with this one.
    #[serde(default, rename = "contents")]
    pub n_contents: u64,
    /// Whether the object was deleted with its namespace or its CustomResourceDefinition.
    #[serde(default)]
    pub with_container: bool,
}

/// A change, with the object before and after it.
#[derive(Deserialize)]
pub struct Item {
    pub change: Change,
    pub before: Stored,
    pub after: Option<Stored>,
}

#[derive(Deserialize)]
pub struct Stored {
    pub object: Value,
    /// The revision at which the object was created.
    created: u64,
    /// The user who created the object; `None` if a user has changed it since.
    creator: Option<String>,
}

#[derive(Deserialize)]
struct Page {
    metadata: PageMetadata,
    current: Option<Stored>,
    items: Vec<Item>,
}

#[derive(Deserialize)]
struct PageMetadata {
    revision: u64,
    #[serde(rename = "continue")]
    token: Option<String>,
    remaining: usize,
    kept: bool,
}

/// The latest changes, newest first.
pub struct Recent {
    pub changes: Vec<Change>,
    /// Whether older changes were omitted.
    pub has_more: bool,
}

/// The result of looking up one object in the history.
pub(super) enum Lookup {
    History(History),
    /// No user has written the object, as far as the history goes back.
    Nothing,
    /// The server keeps no history.
    NotKept,
}

impl Change {
    /// The path of the object's collection in `namespace`, or in all namespaces if that is empty.
    /// `None` if the kind is no longer served.
    pub fn collection(&self, namespace: &str) -> Option<String> {
        let api_version = self.api_version.as_deref()?;
        let (plural, root) = match self.resource.split_once('.') {
            Some((plural, _)) => (plural, "apis"),
            None => (self.resource.as_str(), "api"),
        };
        Some(match namespace {
            "" => format!("/{root}/{api_version}/{plural}"),
            _ => format!("/{root}/{api_version}/namespaces/{namespace}/{plural}"),
        })
    }

    /// `RESOURCE/NAME`, as commands accept it.
    pub fn title(&self) -> String {
        format!("{}/{}", self.resource, self.name)
    }
}

impl Item {
    /// The paths of the fields that the change has set or removed.
    pub fn changed_fields(self) -> Vec<String> {
        let version = |it: Stored| Version::new(0, ChangeType::Changed, it.object, Origin::Unknown);
        let before = version(self.before);
        let differences =
            self.after.map(|after| version(after).differences(&before)).into_iter().flatten();
        differences.map(|it| it.path).collect()
    }
}

/// The latest changes of all kinds that the user may list and watch.
pub async fn recent(objects: &ObjectClient, namespace: Option<&str>, limit: u32) -> Result<Recent> {
    let namespace = encode_query_value(namespace.unwrap_or_default());
    list_changes(objects, &format!("namespace={namespace}&limit={limit}")).await
}

/// The objects that were deleted with their namespace or CustomResourceDefinition at a revision, as
/// far as the user may see them.
pub async fn contents(objects: &ObjectClient, revision: u64) -> Result<Vec<Change>> {
    let mut changes = (list_changes(objects, &format!("revision={revision}")).await?).changes;
    changes.retain(|change| change.with_container);
    Ok(changes)
}

async fn list_changes(objects: &ObjectClient, query: &str) -> Result<Recent> {
    let path = format!("/history?{query}");
    let response = objects.send("GET", &path, None).await?;
    // A server without this endpoint responds with 404 to administrators, and with 403 to other
    // users.
    if matches!(response.code, 403 | 404) {
        bail!(
            "this server cannot list the changes of all objects. Upgrade the server, or name one \
             object as KIND/NAME."
        );
    }
    let mut list = response.json()?;
    if list["metadata"]["kept"] != true {
        bail!(NOT_KEPT);
    }
    Ok(Recent {
        changes: serde_json::from_value(list["items"].take())
            .context("the history is malformed")?,
        has_more: list["metadata"]["more"] == true,
    })
}

/// The changes of a collection's objects at one revision.
pub async fn items_at(
    objects: &ObjectClient,
    collection: &str,
    revision: u64,
) -> Result<Vec<Item>> {
    let mut items = Vec::new();
    let mut token = Some(String::new());
    while let Some(next) = token {
        let next = encode_query_value(&next);
        let path = format!("{collection}?history=true&revision={revision}&continue={next}");
        let (page, _) = page(objects, &path).await?.context(NOT_KEPT)?;
        items.extend(page.items);
        token = page.metadata.token;
    }
    Ok(items)
}

/// A page and its size; `None` if the server keeps no history.
async fn page(objects: &ObjectClient, path: &str) -> Result<Option<(Page, usize)>> {
    let response = objects.send("GET", path, None).await?;
    let document = response.json()?;
    // A server that does not know the parameter responds with a list.
    if document["kind"] != "History" {
        return Ok(None);
    }
    let page: Page = serde_json::from_value(document).context("the history is malformed")?;
    Ok(page.metadata.kept.then_some((page, response.body.len())))
}

/// Reads the newest changes of an object.
pub(super) async fn read(
    objects: &ObjectClient,
    object_ref: &ObjectRef,
    limits: Limits,
) -> Result<Lookup> {
    let path = |limit: usize, token: &str| {
        let token = encode_query_value(token);
        object_ref.query(&format!("history=true&limit={limit}&continue={token}"))
    };
    let Some((mut all, mut size_bytes)) = page(objects, &path(limits.n_changes, "")).await? else {
        return Ok(Lookup::NotKept);
    };
    while let Some(token) = all.metadata.token.take()
        && all.items.len() < limits.n_changes
        && size_bytes < limits.size_bytes
    {
        let path = path(limits.n_changes - all.items.len(), &token);
        let (next, n_bytes) = page(objects, &path).await?.context(NOT_KEPT)?;
        size_bytes += n_bytes;
        all.items.extend(next.items);
        all.metadata.token = next.metadata.token;
        all.metadata.remaining = next.metadata.remaining;
    }
    let has_creator = all.current.as_ref().is_some_and(|it| it.creator.is_some());
    if all.items.is_empty() && !has_creator {
        return Ok(Lookup::Nothing);
    }
    Ok(Lookup::History(assemble(all)))
}

/// Turns changes into versions. An unrecorded write between two changes becomes a version of
/// unknown origin.
fn assemble(page: Page) -> History {
    let mut history = History::new(0);
    for item in page.items.into_iter().rev() {
        let Change { revision, user, time, n_contents, .. } = item.change;
        let origin = Origin::User { user, time };
        // An object can be deleted a second time while its namespace is being deleted.
        if history.ends_with_deletion_of(&item.before.object) {
            continue;
        }
        observe(&mut history, item.before);
        match item.after {
            Some(after) => {
                history.push(Version::new(revision, ChangeType::Changed, after.object, origin));
            }
            None => push_deletion(&mut history, revision, origin, n_contents),
        }
    }
    match page.current {
        Some(current) if history.ends_with_deletion_of(&current.object) => {
            history.is_terminating = true;
        }
        Some(current) => observe(&mut history, current),
        None => push_deletion(&mut history, page.metadata.revision, Origin::Unknown, 0),
    }
    history.since = history.versions.first().map_or(0, |it| it.revision);
    history.n_omitted = page.metadata.remaining;
    history
}

/// Adds an observed state of the object, whose author may be unknown.
fn observe(history: &mut History, stored: Stored) {
    let Stored { object, created, creator } = stored;
    let last = history.versions.last();
    let is_same = last.is_some_and(|it| it.object["metadata"]["uid"] == object["metadata"]["uid"]);
    let (revision, change, origin) = match creator {
        _ if is_same => (revision_of(&object), ChangeType::Changed, Origin::Unknown),
        Some(user) => {
            let time = text(&object["metadata"]["creationTimestamp"]).to_owned();
            (created, ChangeType::Created, Origin::User { user, time })
        }
        None if last.is_some() => (created, ChangeType::Created, Origin::Unknown),
        None => (revision_of(&object), ChangeType::Initial, Origin::Unknown),
    };
    if !is_same {
        push_deletion(history, created.saturating_sub(1), Origin::Unknown, 0);
    }
    history.push(Version::new(revision, change, object, origin));
}

/// Appends a deletion of the object, unless the history is empty or already ends with one.
fn push_deletion(history: &mut History, revision: u64, origin: Origin, n_contents: u64) {
    let last = history.versions.last();
    if let Some(last) = last.filter(|it| it.change != ChangeType::Deleted) {
        let version = Version::new(revision, ChangeType::Deleted, last.object.clone(), origin);
        history.push(Version { n_contents, ..version });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn stored(uid: &str, created: u64, revision: u64, replicas: u64) -> Value {
        let metadata = json!({"uid": uid, "resourceVersion": revision.to_string(), "creationTimestamp": "then"});
        json!({"object": {"metadata": metadata, "spec": {"replicas": replicas}}, "created": created})
    }

    fn by(creator: &str, mut stored: Value) -> Value {
        stored["creator"] = json!(creator);
        stored
    }

    fn item(revision: u64, user: &str, before: Value, after: Value) -> Value {
        let change = json!({"revision": revision, "time": "now", "user": user, "change": "changed", "namespace": "", "name": "a"});
        json!({"change": change, "before": before, "after": after})
    }

    fn history(oldest_first: &[Value], current: Value) -> History {
        let items: Vec<_> = oldest_first.iter().rev().collect();
        let page = json!({"metadata": {"revision": 99, "remaining": 0, "kept": true}, "items": items, "current": current});
        assemble(serde_json::from_value(page).unwrap())
    }

    fn summary(history: &History) -> String {
        let line = |it: &Version| format!("{} {:?} {}", it.revision, it.change, it.author().0);
        let lines: Vec<String> = history.versions.iter().map(line).collect();
        lines.join(", ")
    }

    #[test]
    fn unrecorded_changes_and_deletions_are_blamed_on_nobody() {
        let items = [
            item(5, "bob", by("ann", stored("u", 2, 3, 1)), stored("u", 2, 5, 2)),
            item(9, "cem", stored("u", 2, 7, 3), stored("u", 2, 9, 4)),
            item(30, "eve", by("dan", stored("v", 20, 20, 1)), stored("v", 20, 30, 2)),
        ];
        assert_eq!(
            summary(&history(&items, Value::Null)),
            "2 Created ann, 5 Changed bob, 7 Changed -, 9 Changed cem, 19 Deleted -, 20 Created dan, 30 Changed eve, 99 Deleted -"
        );
    }

    #[test]
    fn only_revisions_of_the_object_select_a_version() {
        let items = [item(8, "bob", by("ann", stored("u", 2, 4, 1)), stored("u", 2, 8, 2))];
        let history = history(&items, stored("u", 2, 9, 2));
        let found: Vec<_> =
            (1..=10).map(|revision| history.at(revision).map_or(0, |it| it.revision)).collect();
        assert_eq!(found, [0, 2, 2, 2, 0, 0, 0, 8, 8, 0]);
    }

    #[test]
    fn object_that_is_still_there_is_terminating() {
        let deletion = |revision, user| item(revision, user, stored("u", 2, 3, 1), Value::Null);
        let history = history(&[deletion(5, "ann"), deletion(6, "bob")], stored("u", 2, 6, 1));
        assert_eq!(summary(&history), "3 Initial -, 5 Deleted ann");
        assert!(history.is_terminating);
    }
}
