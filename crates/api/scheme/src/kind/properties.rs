//! The names and basic properties of a kind.

use kontiki_apimachinery::names::NameRule;
use kontiki_apimachinery::schema::Schema;
use kontiki_apimachinery::{names, protobuf, schema};
use kontiki_base::resources::ResourceId;
use serde_json::Value;

use super::cache::Cache;
use super::{BuiltIn, Column, Conversion, Gvk, Hooks, Kind, MaybeStatic, Review, Subresource};
use crate::custom::Definition;
use crate::managed_fields::fieldset::FieldSet;

impl Kind {
    pub(super) fn built_in(&self) -> Option<&'static BuiltIn> {
        match self {
            Self::BuiltIn(built_in) => Some(built_in),
            Self::Custom(_) => None,
        }
    }

    pub fn hooks(&self) -> &'static Hooks {
        self.built_in().map_or(&Hooks::NONE, |kind| &kind.hooks)
    }

    pub(super) fn conversion(&self) -> Option<&'static Conversion> {
        self.built_in()?.conversion.as_ref()
    }

    /// API group, empty for the core group.
    pub fn group(&self) -> &str {
        match self {
            Self::BuiltIn(kind) => kind.group,
            Self::Custom(kind) => &kind.definition.group,
        }
    }

    pub fn version(&self) -> &str {
        match self {
            Self::BuiltIn(kind) => kind.version,
            Self::Custom(kind) => &kind.version,
        }
    }

    /// Kind, such as `Deployment`.
    pub fn kind(&self) -> &str {
        match self {
            Self::BuiltIn(kind) => kind.kind,
            Self::Custom(kind) => &kind.definition.kind,
        }
    }

    /// URL segment, such as `deployments`.
    pub fn plural(&self) -> &str {
        match self {
            Self::BuiltIn(kind) => kind.plural,
            Self::Custom(kind) => &kind.definition.plural,
        }
    }

    /// The lowercase singular name, such as `deployment`.
    pub fn singular(&self) -> &str {
        match self {
            Self::BuiltIn(kind) => kind.singular,
            Self::Custom(kind) => &kind.definition.singular,
        }
    }

    /// Such as `deploy`.
    pub fn short_names(&self) -> Vec<&str> {
        match self {
            Self::BuiltIn(kind) => kind.short_names.to_vec(),
            Self::Custom(kind) => borrowed(&kind.definition.short_names),
        }
    }

    /// Such as `all`.
    pub fn categories(&self) -> Vec<&str> {
        match self {
            Self::BuiltIn(kind) => kind.categories.to_vec(),
            Self::Custom(kind) => borrowed(&kind.definition.categories),
        }
    }

    pub fn namespaced(&self) -> bool {
        match self {
            Self::BuiltIn(kind) => kind.namespaced,
            Self::Custom(kind) => kind.definition.namespaced,
        }
    }

    pub fn subresources(&self) -> &[Subresource] {
        match self {
            Self::BuiltIn(kind) => kind.subresources,
            Self::Custom(kind) => &kind.subresources,
        }
    }

    /// The `columnDefinitions` of Table responses.
    pub fn columns(&self) -> Value {
        match self {
            Self::BuiltIn(kind) => kind.columns.iter().map(Column::definition).collect(),
            Self::Custom(kind) => kind.columns(),
        }
    }

    pub fn column_count(&self) -> usize {
        match self {
            Self::BuiltIn(kind) => kind.columns.len(),
            Self::Custom(kind) => kind.column_count(),
        }
    }

    /// Selectable fields beyond `metadata.name` and `metadata.namespace`.
    pub fn selectable(&self) -> Vec<&str> {
        match self {
            Self::BuiltIn(kind) => kind.selectable.to_vec(),
            Self::Custom(kind) => borrowed(&kind.selectable),
        }
    }

    pub fn name_rule(&self) -> NameRule {
        self.built_in().map_or(names::name_is_dns_subdomain, |kind| kind.name_rule)
    }

    /// Whether `metadata.generation` counts changes outside of metadata and status.
    pub fn has_generation(&self) -> bool {
        self.built_in().is_none_or(|kind| kind.has_generation)
    }

    /// Whether a delete waits for a grace period (pods).
    pub fn graceful_delete(&self) -> bool {
        self.built_in().is_some_and(|kind| kind.graceful_delete)
    }

    /// Whether a delete without a propagation policy orphans dependents.
    pub fn orphans_dependents(&self) -> bool {
        self.built_in().is_some_and(|kind| kind.orphans_dependents)
    }

    /// Whether a delete returns the object instead of a `Status`.
    pub fn returns_deleted(&self) -> bool {
        self.built_in().is_some_and(|kind| kind.returns_deleted)
    }

    /// Whether a PUT on an absent name creates (upstream's `AllowCreateOnUpdate`).
    pub fn create_on_update(&self) -> bool {
        self.built_in().is_some_and(|kind| kind.create_on_update)
    }

    /// Whether a PUT without resourceVersion overwrites (upstream's `AllowUnconditionalUpdate`).
    pub fn unconditional_update(&self) -> bool {
        self.built_in().is_some_and(|kind| kind.unconditional_update)
    }

    /// Whether a create may carry a status (nodes).
    pub fn status_on_create(&self) -> bool {
        self.built_in().is_some_and(|kind| kind.status_on_create)
    }

    /// Set if objects are answered or executed immediately, and never stored.
    pub fn review(&self) -> Option<Review> {
        self.built_in()?.review
    }

    /// Whether objects are computed when they are read, and never stored.
    pub fn is_virtual(&self) -> bool {
        self.built_in().is_some_and(|kind| kind.is_virtual)
    }

    /// The resource id used in state keys and messages: `pods`, `deployments.apps`. All versions of
    /// a kind share it.
    pub fn resource(&self) -> &ResourceId {
        match self.stored() {
            Self::BuiltIn(kind) => &Cache::get(kind).resource,
            Self::Custom(kind) => &kind.definition.resource,
        }
    }

    /// `v1`, `apps/v1`.
    pub fn api_version(&self) -> &str {
        match self {
            Self::BuiltIn(kind) => &Cache::get(kind).api_version,
            Self::Custom(kind) => &kind.api_version,
        }
    }

    /// Whether objects of this kind can be encoded as protobuf. This is looked up at first use.
    pub fn has_protobuf(&self) -> bool {
        match self {
            Self::BuiltIn(kind) => *Cache::get(kind)
                .has_protobuf
                .get_or_init(|| protobuf::supports(self.api_version(), kind.kind)),
            Self::Custom(_) => false,
        }
    }

    pub fn gvk(&self) -> Gvk<'_> {
        Gvk { group: self.group(), version: self.version(), kind: self.kind() }
    }

    /// The kind of a list of these objects, such as `PodList`.
    pub fn list_kind(&self) -> String {
        match self {
            Self::BuiltIn(kind) => format!("{}List", kind.kind),
            Self::Custom(kind) => kind.definition.list_kind.to_string(),
        }
    }

    /// The schema of the kind, which is compiled at first use.
    pub fn schema(&self) -> MaybeStatic<Schema> {
        match self {
            Self::BuiltIn(kind) => MaybeStatic::Static(compiled_schema(kind)),
            Self::Custom(kind) => MaybeStatic::Shared(kind.schema.merge()),
        }
    }

    /// Like `schema`, but `None` for a custom kind.
    pub fn built_in_schema(&self) -> Option<&'static Schema> {
        self.built_in().map(compiled_schema)
    }

    /// The fields that a status update resets, computed at first use.
    pub(crate) fn status_reset_fields(&self) -> MaybeStatic<FieldSet> {
        match self {
            Self::BuiltIn(kind) => {
                let compute = || FieldSet::from_paths(kind.status_resets);
                MaybeStatic::Static(Cache::get(kind).status_resets.get_or_init(compute))
            }
            Self::Custom(kind) => MaybeStatic::Shared(kind.schema.compiled().status_resets()),
        }
    }

    /// The CRD of a custom kind.
    pub fn definition(&self) -> Option<&Definition> {
        match self {
            Self::BuiltIn(_) => None,
            Self::Custom(kind) => Some(&kind.definition),
        }
    }

    /// The warning for deletions without a propagation policy.
    pub fn deletion_warning(&self) -> Option<&'static str> {
        self.built_in()?.deletion_warning
    }

    /// The deprecation warning, if the kind is deprecated.
    pub fn deprecation(&self) -> Option<&str> {
        match self {
            Self::BuiltIn(kind) => kind.deprecation,
            Self::Custom(kind) => kind.deprecation.as_deref(),
        }
    }
}

fn compiled_schema(kind: &'static BuiltIn) -> &'static Schema {
    Cache::get(kind).schema.get_or_init(|| schema::compile(kind.definition))
}

fn borrowed(texts: &[Box<str>]) -> Vec<&str> {
    texts.iter().map(|text| &**text).collect()
}
