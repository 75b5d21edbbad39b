//! Versions that are served but not stored: converts stored objects to the version of a request,
//! and the result of a write back.
//!
//! Built-in kinds are processed in their storage version. Most requests use that version, and then
//! these functions return their input without decoding it. Custom resources are processed in the
//! request's version. Objects that are older than their definition are pruned and defaulted when
//! read, and a webhook may have to convert them (`conversion`).

use std::borrow::Cow;
use std::sync::Arc;

use kontiki_base::status::{Reason, Status};
use kontiki_kinds::Kinds;
use kontiki_registry::{Encoded, Validated, header_of, render};
use kontiki_scheme::kind::Kind;
use kontiki_state::{Object, Revision};
use serde_json::Value;

use crate::request::{Context, Page, ResponseObject, WatchEvent};
use crate::server::ApiServer;
use crate::watch::feed::chunk_by_size;

impl ApiServer {
    /// The current definition of a kind, which may change during a watch. Fails with 410 if it was
    /// deleted or recreated.
    pub(crate) fn current_kind(&self, kind: &Kind) -> Result<Kind, Status> {
        let Some(definition) = kind.definition() else {
            return Ok(kind.clone());
        };
        self.kinds()
            .by_path(kind.group(), kind.version(), kind.plural())
            .filter(|current| current.definition().is_some_and(|crd| crd.uid == definition.uid))
            .cloned()
            .ok_or_else(|| Status::new(Reason::Expired, "the kind is no longer served"))
    }

    /// The kinds that the leader serves, for a request whose kind is unknown here. This replica may
    /// lag behind the one that committed the definition.
    pub async fn kinds_of_leader(&self, context: &Context) -> Result<Kinds, Status> {
        self.read_barrier(context).await?;
        Ok(self.kinds())
    }

    /// A stored object in the version of `kind`.
    pub(crate) async fn to_version(
        &self,
        kind: &Kind,
        object: Arc<Object>,
    ) -> Result<Arc<Object>, Status> {
        if kind.can_serve_as_stored(object.revision) {
            return Ok(object);
        }
        let mut converted = Box::pin(self.to_version_all(kind, vec![object])).await?;
        converted.pop().ok_or_else(|| Status::internal("the conversion returned no object"))
    }

    /// Like `to_version`, for several objects.
    pub(crate) async fn to_version_all(
        &self,
        kind: &Kind,
        objects: Vec<Arc<Object>>,
    ) -> Result<Vec<Arc<Object>>, Status> {
        let is_shown = |object: &Arc<Object>| kind.can_serve_as_stored(object.revision);
        if objects.iter().all(is_shown) {
            return Ok(objects);
        }
        let mut converted = Vec::with_capacity(objects.len());
        // Convert in chunks, so that each response of a webhook stays within its size limit.
        for piece in chunk_by_size(objects, |object| object.size_bytes()) {
            let values = piece.iter().map(|object| object.value()).collect();
            let values = self.convert_stored(kind, values).await?;
            let pairs = piece.iter().zip(values);
            converted.extend(pairs.map(|(object, value)| with_content(kind, object, value)));
        }
        Ok(converted)
    }

    /// Like `Kind::from_stored`, but calls the kind's webhook.
    async fn convert_stored(
        &self,
        kind: &Kind,
        mut values: Vec<Value>,
    ) -> Result<Vec<Value>, Status> {
        for value in &mut values {
            kind.default_stored(value);
        }
        let mut values = self.convert_by_webhook(kind, values, kind.api_version()).await?;
        for value in &mut values {
            kind.finish_conversion(value);
        }
        Ok(values)
    }

    /// Like `in_version`, but calls the kind's webhook.
    pub(crate) async fn convert_working_copy<'a>(
        &self,
        kind: &Kind,
        working_copy: &'a Value,
    ) -> Result<Cow<'a, Value>, Status> {
        if !has_webhook(kind) || working_copy["apiVersion"] == kind.api_version() {
            return Ok(in_version(kind, working_copy));
        }
        let mut converted = Box::pin(self.convert_stored(kind, vec![working_copy.clone()])).await?;
        let converted = converted.pop().map(Cow::Owned);
        converted.ok_or_else(|| Status::internal("the conversion returned no object"))
    }

    /// Converts the objects of a page if `kind` has a webhook. Otherwise they are left for
    /// `convert_item`.
    pub(crate) async fn convert_page(&self, kind: &Kind, mut page: Page) -> Result<Page, Status> {
        if !has_webhook(kind) {
            return Ok(page);
        }
        page.items = self.to_version_all(kind, page.items.to_vec()).await?.into();
        Ok(page)
    }

    /// Converts a response to the version of `kind`. A `Status` or a `Scale` is left unchanged.
    pub(crate) async fn convert_response(
        &self,
        kind: &Kind,
        answer: ResponseObject,
    ) -> Result<ResponseObject, Status> {
        match answer {
            ResponseObject::Object(stored) => {
                Ok(ResponseObject::Object(self.to_version(kind, stored).await?))
            }
            ResponseObject::Rendered(value) if is_stored_form(kind, &value) => {
                let mut values = self.convert_stored(kind, vec![value]).await?;
                Ok(ResponseObject::Rendered(values.pop().unwrap_or_default()))
            }
            other => Ok(other),
        }
    }

    /// An event in the version of `kind`.
    pub(crate) async fn convert_event(
        &self,
        kind: &Kind,
        event: WatchEvent,
    ) -> Result<WatchEvent, Status> {
        Ok(match event {
            WatchEvent::Added(stored) => WatchEvent::Added(self.to_version(kind, stored).await?),
            WatchEvent::Modified(stored) => {
                WatchEvent::Modified(self.to_version(kind, stored).await?)
            }
            WatchEvent::Deleted(stored) => {
                WatchEvent::Deleted(self.to_version(kind, stored).await?)
            }
            bookmark @ WatchEvent::Bookmark { .. } => bookmark,
        })
    }

    /// The value that a change starts from: the stored one, or for a custom resource the one in the
    /// version of `kind`.
    pub(crate) async fn working_copy(
        &self,
        kind: &Kind,
        mut value: Value,
        revision: Revision,
    ) -> Result<Value, Status> {
        // An older version may have stored the object without its zero values.
        kind.stored().complete(&mut value);
        if kind.definition().is_none() || kind.can_serve_as_stored(revision) {
            return Ok(value);
        }
        Ok(self.convert_stored(kind, vec![value]).await?.pop().unwrap_or_default())
    }

    /// Converts an object to its storage version, and encodes it.
    pub(crate) async fn encode(
        &self,
        kind: &Kind,
        mut validated: Validated,
    ) -> Result<Encoded, Status> {
        if kind.definition().is_some() {
            let object = validated.object.whole()?;
            let version = kind.stored().api_version();
            let mut converted = self.convert_by_webhook(kind, vec![object.take()], version).await?;
            *object = converted
                .pop()
                .ok_or_else(|| Status::internal("the conversion returned no object"))?;
            kind.prepare_storage(object);
        }
        validated.encode()
    }
}

fn has_webhook(kind: &Kind) -> bool {
    kind.definition().is_some_and(|crd| crd.webhook.is_some())
}

/// An item of a page in the version of `kind` and with the current defaults, if that differs from
/// the stored object. Items are converted one at a time while they are sent, so that a long list
/// needs little memory.
pub fn convert_item(kind: &Kind, object: &Object) -> Option<Arc<Object>> {
    let is_shown = has_webhook(kind) || kind.can_serve_as_stored(object.revision);
    (!is_shown).then(|| {
        let mut value = object.value();
        kind.from_stored(&mut value);
        with_content(kind, object, value)
    })
}

/// The size of an object for the limits of pages and chunks. A custom object can be far larger than
/// its stored form, if its definition has gained defaults since it was stored.
pub(crate) fn converted_size(kind: &Kind, object: &Object) -> usize {
    let converted = kind.definition().and_then(|_| convert_item(kind, object));
    converted.as_deref().unwrap_or(object).size_bytes()
}

/// The same object with other content. A webhook may have changed its labels too.
fn with_content(kind: &Kind, object: &Object, value: Value) -> Arc<Object> {
    let header = match kind.definition() {
        Some(_) => header_of(kind, &value),
        None => object.header.clone(),
    };
    render(object.key.clone(), header, value, object.revision, object.created)
}

/// An object in the version of `kind`, for selectors and limits. No webhook is called, so fields
/// that only a conversion produces are missing.
pub(crate) fn read(kind: &Kind, object: &Object) -> Value {
    let mut value = object.value();
    let is_converted =
        has_webhook(kind) && !kind.is_stored() && value["apiVersion"] == kind.api_version();
    if !is_converted && !kind.can_serve_as_stored(object.revision) {
        kind.from_stored(&mut value);
    }
    value
}

/// Whether an object is stored in the current storage version, with that version's defaults.
///
/// If it is not, even a write that changes nothing is stored. Clients rely on this to migrate
/// custom resources. It also makes a value that equals a new default permanent, even if the default
/// changes again.
pub(crate) fn is_current(kind: &Kind, object: &Object) -> bool {
    kind.definition().is_none() || {
        let stored = object.value();
        let mut current = stored.clone();
        kind.stored().from_stored(&mut current);
        current == stored
    }
}

/// Converts a working copy to the version of `kind`.
pub(crate) fn in_version<'a>(kind: &Kind, working_copy: &'a Value) -> Cow<'a, Value> {
    let is_shown = match kind.definition() {
        Some(_) => working_copy["apiVersion"] == kind.api_version(),
        None => kind.is_stored(),
    };
    if is_shown {
        return Cow::Borrowed(working_copy);
    }
    let mut value = working_copy.clone();
    kind.from_stored(&mut value);
    Cow::Owned(value)
}

fn is_stored_form(kind: &Kind, value: &Value) -> bool {
    let stored = kind.stored();
    value["kind"] == stored.kind() && value["apiVersion"] == stored.api_version()
}
