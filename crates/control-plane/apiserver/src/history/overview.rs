//! The latest changes of all kinds that a user may see, newest first. They include creations, and
//! no content of any object.

use std::cmp::Reverse;

use kontiki_apimachinery::time;
use kontiki_base::resources::NAMESPACES;
use kontiki_base::status::Status;
use kontiki_kinds::Kinds;
use kontiki_state::history::{Change, ChangeKind};
use kontiki_state::{Key, Object, Revision, Snapshot, format};
use serde_json::{Value, json};

use super::{HistoryOptions, RETENTION, Rights, describe};
use crate::request::Context;
use crate::server::ApiServer;

/// The most changes in a response. It exceeds the number of objects that are recorded with their
/// container.
const MAX_CHANGES: usize = 50_000;

enum Entry<'a> {
    Change(&'a Change),
    /// The creation of an object that has no recorded change.
    Existing(&'a Object),
    /// The creation that preceded this change.
    Preceding(&'a Change),
}

impl<'a> Entry<'a> {
    fn key_and_revision(&self) -> (&'a Key, Revision) {
        match *self {
            Self::Change(change) => (&change.key, change.revision),
            Self::Existing(object) => (&object.key, object.created),
            Self::Preceding(change) => (&change.key, change.created),
        }
    }

    /// `None` for a creation from before `since_unix_ms`.
    fn describe(&self, kinds: &Kinds, since_unix_ms: u64) -> Option<Value> {
        let mut described = match *self {
            Self::Change(change) => describe(change),
            Self::Existing(object) => describe_creation(object, since_unix_ms)?,
            Self::Preceding(change) => describe_creation(&change.objects().0, since_unix_ms)?,
        };
        let resource = &self.key_and_revision().0.resource;
        described["resource"] = json!(resource);
        let stored = kinds.by_resource(resource);
        let served =
            stored.filter(|it| kinds.by_path(it.group(), it.version(), it.plural()).is_some());
        if let Some(kind) = served.or_else(|| kinds.iter().find(|it| it.resource() == resource)) {
            described["apiVersion"] = json!(kind.api_version());
        }
        Some(described)
    }
}

impl ApiServer {
    /// The latest changes, of all namespaces or of one. The contents of a deleted container are
    /// only listed for a namespace or a revision.
    pub async fn recent_changes(
        &self,
        context: &Context,
        namespace: Option<&str>,
        options: &HistoryOptions,
    ) -> Result<Value, Status> {
        // Any user who may use discovery may send this request. Permissions on each kind decide
        // which changes the response contains.
        self.authorize_path(context, "get", "/api").await?;
        self.read_barrier(context).await?;
        let snapshot = self.store().snapshot();
        let kinds = self.kinds();
        let lists_contents = namespace.is_some() || options.revision.is_some();
        let mut rights = Rights::new(self, &context.user, &snapshot, "");
        let selected = entries(&snapshot, &kinds).filter(|entry| {
            let (key, revision) = entry.key_and_revision();
            let is_content =
                matches!(entry, Entry::Change(it) if it.kind == ChangeKind::DeletedWithContainer);
            let is_in = |namespace: &str| {
                *key.namespace == *namespace
                    || key.resource == NAMESPACES && *key.name == *namespace
            };
            (lists_contents || !is_content)
                && namespace.is_none_or(is_in)
                && options.revision.is_none_or(|it| it == revision)
                && rights.may_see(key, revision)
        });
        let mut selected: Vec<Entry<'_>> = selected.collect();
        selected.sort_by_key(|entry| Reverse(entry.key_and_revision().1));
        let limit = match options.limit {
            0 => MAX_CHANGES,
            limit => limit.min(MAX_CHANGES),
        };
        let since_unix_ms = (self.now_unix_ms()).saturating_sub(RETENTION.as_millis() as u64);
        let newest = selected.iter().take(limit + 1);
        let mut items: Vec<Value> =
            newest.filter_map(|entry| entry.describe(&kinds, since_unix_ms)).collect();
        let metadata =
            json!({"more": items.len() > limit, "kept": snapshot.format() >= format::HISTORY});
        items.truncate(limit);
        Ok(json!({"kind": "Changes", "metadata": metadata, "items": items}))
    }
}

fn entries<'a>(snapshot: &'a Snapshot, kinds: &'a Kinds) -> impl Iterator<Item = Entry<'a>> {
    let changes = snapshot.changes().flat_map(|change| {
        let creation = change.creator.as_ref().map(|_| Entry::Preceding(change));
        creation.into_iter().chain([Entry::Change(change)])
    });
    let served: Vec<_> = kinds.stored().map(|kind| kind.resource()).collect();
    let created = snapshot.with_creator().filter(move |object| {
        // An object that is being deleted with its container has a change, and still its creator.
        let is_recorded =
            || (snapshot.changes_of(&object.key)).any(|it| it.created == object.created);
        served.contains(&&object.key.resource) && !is_recorded()
    });
    changes.chain(created.map(|object| Entry::Existing(object)))
}

fn describe_creation(object: &Object, since_unix_ms: u64) -> Option<Value> {
    let time = object.value()["metadata"]["creationTimestamp"].take();
    let is_recent = time::parse(time.as_str()?)? >= since_unix_ms;
    is_recent.then(|| {
        json!({"namespace": object.key.namespace, "name": object.key.name, "revision": object.created,
            "time": time, "user": object.creator, "change": "created"})
    })
}
