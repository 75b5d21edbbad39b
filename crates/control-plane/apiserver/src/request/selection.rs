//! The selectors of a list or watch. Both labels and fields are in the header of a stored object,
//! so no object has to be decoded.

use std::sync::Arc;

use kontiki_apimachinery::selector::{FieldSelector, FieldTerm, LabelSelector, Lookup, Operator};
use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use kontiki_state::{INDEXED_FIELDS, Interest, LabelTerm, Object, Query};

use crate::request::{ListOptions, Target, WatchOptions};
use crate::versions;

/// The parsed selectors of a request.
#[derive(Debug, Clone)]
pub(crate) struct Selection {
    labels: LabelSelector,
    fields: FieldSelector,
    /// The namespace of the target, or else the one that the field selector requires.
    namespace: Option<String>,
    /// The target's name, for a watch of one object.
    name: Option<String>,
    /// Set if the selected fields of a custom resource must be read from the object, because the
    /// header lacks them.
    custom_kind: Option<Kind>,
    /// Whether a webhook converts the objects. It may change their labels and fields.
    has_webhook: bool,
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
        let custom_kind = custom_kind.then(|| target.kind.clone());
        let namespace = match target.namespace.as_str() {
            "" => fields.requires("metadata.namespace"),
            namespace => Some(namespace),
        };
        let namespace = namespace.map(str::to_owned);
        let has_webhook = target.kind.definition().is_some_and(|crd| crd.webhook.is_some());
        Ok(Self { labels, fields, namespace, name, custom_kind, has_webhook })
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
    pub(crate) fn needs_webhook(&self) -> bool {
        self.has_webhook && (self.custom_kind.is_some() || !self.labels.is_everything())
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

    /// The conditions that the store's indexes can answer. The query may find more objects than
    /// are selected, but never fewer.
    pub(crate) fn query(&self) -> Query<'_> {
        let mut query = Query { namespace: self.namespace.as_deref(), ..Query::default() };
        if self.custom_kind.is_none() {
            let mut indexed = INDEXED_FIELDS.iter();
            query.field = indexed.find_map(|field| Some((*field, self.fields.requires(field)?)));
        }
        if !self.has_webhook {
            for required in &self.labels.requirements {
                if required.operator == Operator::In {
                    let values = required.values.iter().map(String::as_str).collect();
                    query.labels.push(LabelTerm { key: &required.key, values });
                }
            }
        }
        query
    }

    /// The changes that a watch with this selection has to be woken for.
    pub(crate) fn interest(&self, target: &Target) -> Interest {
        let all = Interest::resource(target.kind.resource().clone());
        if let Some((namespace, name)) = self.single(target) {
            return Interest { namespace: Some(namespace.into()), name: Some(name.into()), ..all };
        }
        let query = self.query();
        let equalities = query.labels.iter().filter_map(|term| match term.values[..] {
            [value] => Some((Arc::from(term.key), Arc::from(value))),
            _ => None,
        });
        Interest {
            namespace: query.namespace.map(Arc::from),
            field: query.field.map(|(field, value)| (field.into(), value.into())),
            labels: equalities.collect(),
            ..all
        }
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
