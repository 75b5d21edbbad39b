//! The changes of one kind or one object, newest first, each with the object before and after it.

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_apimachinery::selector::FieldSelector;
use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use kontiki_state::history::Change;
use kontiki_state::{Key, Object, Revision, Snapshot, format};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::{HistoryOptions, Rights, VERBS, describe};
use crate::request::{Context, Target};
use crate::server::ApiServer;

/// A page ends with the change that makes it exceed this size.
const PAGE_BYTES: usize = 2 << 20;

/// The sort key of a change in responses.
type Position<'a> = (Reverse<Revision>, &'a str, &'a str);

/// An object, and what the store knows about its creation.
#[derive(serde::Serialize)]
struct Version {
    object: Box<RawValue>,
    created: Revision,
    creator: Option<Arc<str>>,
}

#[derive(serde::Serialize)]
struct Item {
    change: Value,
    before: Version,
    after: Option<Version>,
}

#[derive(serde::Serialize)]
struct Response {
    kind: &'static str,
    metadata: Value,
    /// The object as it is now, if the request selects a single one.
    current: Option<Version>,
    items: Vec<Item>,
}

impl ApiServer {
    /// A page of a collection's history, as JSON. `field_selector` may select a name, and `token`
    /// continues the previous page.
    pub async fn history(
        &self,
        context: &Context,
        target: &Target,
        field_selector: Option<&str>,
        token: Option<&str>,
        options: &HistoryOptions,
    ) -> Result<Bytes, Status> {
        for verb in VERBS {
            self.authorize_selection(context, verb, target, field_selector).await?;
        }
        let name = field_selector.map(selected_name).transpose()?;
        let after = token.map(parse_token).transpose()?;
        self.read_barrier(context).await?;
        let snapshot = self.store().snapshot();
        let mut changes = self.select(context, &snapshot, target, name.as_deref(), options);
        changes.retain(|change| after.is_none_or(|after| position(change) > after));
        changes.sort_by(|a, b| position(a).cmp(&position(b)));

        let mut items = Vec::new();
        let mut size_bytes = 0;
        for change in &changes {
            let (before, after) = change.objects();
            let before = self.version(&target.kind, Arc::new(before)).await?;
            let after = match after {
                Some(after) => Some(self.version(&target.kind, Arc::new(after)).await?),
                None => None,
            };
            // Defaults can make custom objects much larger than their records.
            let versions = after.iter().chain([&before]);
            size_bytes += versions.map(|it| it.object.get().len()).sum::<usize>();
            items.push(Item { change: describe(change), before, after });
            if size_bytes >= PAGE_BYTES || items.len() == options.limit {
                break;
            }
        }
        let n_remaining = changes.len() - items.len();
        let last = if n_remaining > 0 { changes[..items.len()].last() } else { None };
        let token = last.map(|it| format!("{}/{}/{}", it.revision, it.key.namespace, it.key.name));
        let resource = target.kind.resource();
        let current = name.and_then(|name| snapshot.find(resource, &target.namespace, &name));
        let current = match current {
            Some(current) if after.is_none() => Some(self.version(&target.kind, current).await?),
            _ => None,
        };
        let metadata = json!({"revision": snapshot.revision(), "continue": token, "remaining": n_remaining,
            "kept": snapshot.format() >= format::HISTORY});
        let response = Response { kind: "History", metadata, current, items };
        serde_json::to_vec(&response).map(Bytes::from).map_err(not_json)
    }

    fn select(
        &self,
        context: &Context,
        snapshot: &Snapshot,
        target: &Target,
        name: Option<&str>,
        options: &HistoryOptions,
    ) -> Vec<Arc<Change>> {
        let resource = target.kind.resource();
        let namespace = target.namespace.as_str();
        let is_in_all_namespaces = target.kind.namespaced() && namespace.is_empty();
        let candidates: Box<dyn Iterator<Item = &Arc<Change>>> = match name {
            Some(name) if !is_in_all_namespaces => {
                Box::new(snapshot.changes_of(&Key::new(resource, namespace, name)))
            }
            _ => Box::new(snapshot.changes()),
        };
        let mut rights = Rights::new(self, &context.user, snapshot, name.unwrap_or_default());
        let mut selected = Vec::new();
        for change in candidates {
            let key = &change.key;
            let is_selected = key.resource == resource
                && (is_in_all_namespaces || *key.namespace == *namespace)
                && name.is_none_or(|name| *key.name == *name)
                && options.revision.is_none_or(|it| it == change.revision);
            // Requests for a Namespace are authorized within that namespace, so the request's own
            // authorization already covers it.
            if is_selected && (key.namespace.is_empty() || rights.may_see(key, change.revision)) {
                selected.push(Arc::clone(change));
            }
        }
        selected
    }

    async fn version(&self, kind: &Kind, stored: Arc<Object>) -> Result<Version, Status> {
        let created = stored.created;
        let creator = stored.creator.clone();
        let json = self.to_version(kind, stored).await?.json();
        Ok(Version { object: serde_json::from_slice(&json).map_err(not_json)?, created, creator })
    }
}

fn position(change: &Change) -> Position<'_> {
    let Key { namespace, name, .. } = &change.key;
    (Reverse(change.revision), namespace, name)
}

fn parse_token(token: &str) -> Result<Position<'_>, Status> {
    let position = token.split_once('/').and_then(|(revision, key)| {
        let (namespace, name) = key.split_once('/')?;
        Some((Reverse(revision.parse().ok()?), namespace, name))
    });
    position.ok_or_else(|| {
        Status::bad_request("continue: the token was not returned by a request for the history")
    })
}

fn selected_name(text: &str) -> Result<String, Status> {
    let selector = FieldSelector::parse(text).ok();
    let has_one_term = !text.replace("\\\\", "").replace("\\,", "").contains(',');
    let name = selector.as_ref().and_then(FieldSelector::name);
    let unsupported =
        || Status::bad_request("fieldSelector: the history only supports metadata.name=NAME");
    if !has_one_term {
        return Err(unsupported());
    }
    name.map(str::to_owned).ok_or_else(unsupported)
}

fn not_json(error: serde_json::Error) -> Status {
    Status::internal(format!("an object in the history is not JSON: {error}"))
}
