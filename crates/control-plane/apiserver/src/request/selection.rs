//! The selectors of a list or watch. Both labels and fields are in the header of a stored object,
//! so no object has to be decoded.

use std::sync::Arc;

use kontiki_apimachinery::selector::{FieldSelector, FieldTerm, LabelSelector, Lookup};
use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use kontiki_state::{INDEXED_FIELDS, Object};

use crate::request::{ListOptions, Target, WatchOptions};
use crate::versions;

/// The parsed selectors of a request.
#[derive(Debug, Clone)]
pub(crate) struct Selection {
    labels: LabelSelector,
    fields: FieldSelector,
    /// The target's name, for a watch of one object.
    name: Option<String>,
    /// Set if the selected fields of a custom resource must be read from the object, because the
    /// header lacks them.
    custom_kind: Option<Kind>,
}

impl Selection {
    pub(crate) fn for_list(target: &Target, options: &ListOptions) -> Result<Self, Status> {
        let labels = options.label_selector.as_deref();
        Self::parse(target, labels, options.field_selector.as_deref())
    }

    pub(crate) fn for_watch(target: &Target, options: &WatchOptions) -> Result<Self, Status> {
        let labels = options.label_selector.as_deref();
        Self::parse(target, labels, options.field_selector.as_deref())
    }

    pub(crate) fn parse(
        target: &Target,
        labels: Option<&str>,
        fields: Option<&str>,
    ) -> Result<Self, Status> {
        let labels = match labels.unwrap_or_default() {
            "" => LabelSelector::everything(),
            text => LabelSelector::parse(text)
                .map_err(|error| Status::bad_request(error.to_string()))?,
        };
        let mut fields = FieldSelector::parse(fields.unwrap_or_default())
            .map_err(|error| Status::bad_request(error.to_string()))?;
        for term in &mut fields.terms {
            if !target.kind.can_select(&term.field) {
                return Err(Status::bad_request(unknown_field(target, &term.field)));
            }
            // Headers use the field names of the storage version.
            term.field = target.kind.stored_field(&term.field).to_owned();
        }
        let name = (!target.name.is_empty()).then(|| target.name.clone());
        let is_custom = |term: &FieldTerm| !term.field.starts_with("metadata.");
        let custom_kind = target.kind.definition().is_some() && fields.terms.iter().any(is_custom);
        Ok(Self { labels, fields, name, custom_kind: custom_kind.then(|| target.kind.clone()) })
    }

    pub(crate) fn matches(&self, object: &Object) -> bool {
        self.name.as_deref().is_none_or(|name| *object.key.name == *name)
            && (self.labels.is_everything() || self.labels.matches(&object.header.labels))
            && (self.fields.is_everything() || self.fields_match(object))
    }

    fn fields_match(&self, object: &Object) -> bool {
        let Some(kind) = &self.custom_kind else {
            return self.fields.matches(&HeaderFields(object));
        };
        let value = versions::read(kind, object);
        let mut fields = kind.custom_fields(&value).unwrap_or_default();
        fields.push(("metadata.name", object.key.name.to_string()));
        fields.push(("metadata.namespace", object.key.namespace.to_string()));
        self.fields.matches(&CustomFields(fields))
    }

    pub(crate) fn is_everything(&self) -> bool {
        self.name.is_none() && self.labels.is_everything() && self.fields.is_everything()
    }

    /// Whether objects must be converted by a webhook before the selectors can be applied.
    pub(crate) fn needs_webhook(&self, kind: &Kind) -> bool {
        let webhook = kind.definition().and_then(|crd| crd.webhook.as_ref());
        webhook.is_some() && (self.custom_kind.is_some() || !self.labels.is_everything())
    }

    /// Namespace and name, when only one object can be selected.
    pub(crate) fn single(&self, target: &Target) -> Option<(String, String)> {
        let name = self.name.as_deref().or_else(|| self.fields.requires("metadata.name"))?;
        let namespace = match target.namespace.as_str() {
            "" if target.kind.namespaced() => self.fields.requires("metadata.namespace")?,
            namespace => namespace,
        };
        Some((namespace.to_owned(), name.to_owned()))
    }

    /// The field and value of a term that the store has an index for.
    pub(crate) fn indexed_field(&self) -> Option<(Arc<str>, Arc<str>)> {
        if self.custom_kind.is_some() {
            return None;
        }
        INDEXED_FIELDS.iter().find_map(|field| {
            let value = self.fields.requires(field)?;
            Some((Arc::from(*field), Arc::from(value)))
        })
    }
}

/// Fields that were read from an object.
struct CustomFields<'a>(Vec<(&'a str, String)>);

impl Lookup for CustomFields<'_> {
    fn lookup(&self, field: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| *name == field).map(|(_, value)| value.as_str())
    }
}

/// An object's selectable fields.
struct HeaderFields<'a>(&'a Object);

impl Lookup for HeaderFields<'_> {
    fn lookup(&self, field: &str) -> Option<&str> {
        match field {
            "metadata.name" => Some(&self.0.key.name),
            "metadata.namespace" => Some(&self.0.key.namespace),
            field => self.0.header.field(field),
        }
    }
}

fn unknown_field(target: &Target, field: &str) -> String {
    if target.kind.selectable().is_empty() {
        format!(
            "\"{field}\" is not a known field selector: only \"metadata.name\", \"metadata.namespace\""
        )
    } else {
        format!("field label not supported: {field}")
    }
}
