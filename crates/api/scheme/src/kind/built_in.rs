//! The description of a built-in kind: a static with data and hooks. `kontiki-kinds` has one for
//! each kind.
//!
//! Not here: behavior that all kinds share (`kind`), and custom kinds (`custom`).

use std::borrow::Cow;

use k8s_openapi::Resource;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::meta::StatusMetadata;
use kontiki_apimachinery::names;
use kontiki_apimachinery::names::NameRule;
use schemars::{JsonSchema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Column, Conversion, Kind, Review, Subresource};
use crate::admission::{AdmissionContext, Denied, ObjectReader};

/// An admission hook: `(new, old, context)`.
pub type Admit = fn(&mut Value, Option<&Value>, &AdmissionContext<'_>) -> Result<(), Denied>;

pub type ErrorsAndWarnings = (Vec<FieldError>, Vec<String>);

/// The behavior that is specific to a kind, like upstream's REST strategies. `Hooks::NONE` does
/// nothing.
#[derive(Clone, Copy)]
pub struct Hooks {
    pub default: fn(&mut Value),
    /// Admission that may read the request and other objects. Runs before all `prepare_*` hooks.
    pub admit: Admit,
    /// Whether the object may be deleted.
    pub admit_delete: fn(&Value) -> Result<(), Denied>,
    /// Before a create, after the common steps: drops fields that a client may not set.
    pub prepare_create: fn(&mut Value),
    /// Before an update `(new, old)`, after the common steps: restores fields that keep their old
    /// value.
    pub prepare_update: fn(&mut Value, &Value),
    /// Before an update of the status subresource `(new, old)`, after the common steps.
    pub prepare_status: fn(&mut Value, &Value),
    /// Before an update of the approval subresource `(new, old)`, after the steps common with the
    /// status.
    pub prepare_approval: fn(&mut Value, &Value),
    /// Before an update of a part of the spec `(part, kept, sent)`: copies the part's fields from
    /// `sent` to `kept`.
    pub prepare_subresource: fn(Subresource, &mut Value, &mut Value),
    /// Changes an object when it is first marked for deletion: `(object, now)`.
    pub prepare_delete: fn(&mut Value, &str),
    /// Validates everything except metadata: `(new, old)`, where `old` is `None` for a create.
    pub validate: fn(&Value, Option<&Value>) -> Vec<FieldError>,
    /// Replaces `validate` for new objects and also returns warnings, for kinds where one expensive
    /// pass produces both.
    pub validate_create: Option<fn(&Value) -> ErrorsAndWarnings>,
    /// Validates a create or an update, also of the status, against other objects:
    /// `(new, old, objects)`.
    pub validate_in_cluster: fn(&Value, Option<&Value>, &dyn ObjectReader) -> Vec<FieldError>,
    /// Validates a status update, except for metadata: `(new, old)`.
    pub validate_status: fn(&Value, &Value) -> Vec<FieldError>,
    /// Validates an approval, except for metadata: `(new, old)`.
    pub validate_approval: fn(&Value, &Value) -> Vec<FieldError>,
    /// Validates an update of a part of the spec, except for metadata: `(part, new, old)`.
    pub validate_subresource: fn(Subresource, &Value, &Value) -> Vec<FieldError>,
    /// Warnings for the client: `(new, old)`. For a create, this runs before `prepare_create`.
    pub warnings: fn(&Value, Option<&Value>) -> Vec<String>,
    /// Warnings about the fields that `prepare_create` and `prepare_update` will drop from an
    /// object.
    pub dropped_warnings: fn(&Value) -> Vec<String>,
    /// Removes confidential values of the object from validation errors, which end up in audit
    /// logs.
    pub redact_errors: for<'a> fn(&Value, &'a [FieldError]) -> Cow<'a, [FieldError]>,
    /// Table cells, one for each of the kind's columns that has no `cell`:
    /// `(object, now in unix ms)`.
    pub row: fn(&Value, u64) -> Vec<Value>,
    /// Selectable fields beyond `metadata.name` and `metadata.namespace`, in the order of
    /// `Kind::selectable`.
    pub fields: fn(&Value) -> Vec<(&'static str, String)>,
}

impl Hooks {
    /// Hooks that do nothing. Table rows have the name and the age.
    pub const NONE: Self = Self {
        default: |_| (),
        admit: |_, _, _| Ok(()),
        admit_delete: |_| Ok(()),
        prepare_create: |_| (),
        prepare_update: |_, _| (),
        prepare_status: |_, _| (),
        prepare_approval: |_, _| (),
        prepare_subresource: |_, _, _| (),
        prepare_delete: |_, _| (),
        validate: |_, _| Vec::new(),
        validate_create: None,
        validate_in_cluster: |_, _, _| Vec::new(),
        validate_status: |_, _| Vec::new(),
        validate_approval: |_, _| Vec::new(),
        validate_subresource: |_, _, _| Vec::new(),
        warnings: |_, _| Vec::new(),
        dropped_warnings: |_| Vec::new(),
        redact_errors: |_, errors| Cow::Borrowed(errors),
        row: |_, _| Vec::new(),
        fields: |_| Vec::new(),
    };
}

/// One version of a built-in kind. Start from `..BuiltIn::new::<TheType>()`.
#[derive(Clone, Copy)]
pub struct BuiltIn {
    /// API group, empty for the core group.
    pub group: &'static str,
    pub version: &'static str,
    /// Kind, such as `Deployment`.
    pub kind: &'static str,
    /// URL segment, such as `deployments`.
    pub plural: &'static str,
    /// The lowercase singular name, such as `deployment`.
    pub singular: &'static str,
    /// Such as `deploy`.
    pub short_names: &'static [&'static str],
    /// Such as `all`.
    pub categories: &'static [&'static str],
    pub namespaced: bool,
    pub subresources: &'static [Subresource],
    /// The columns of Table responses.
    pub columns: &'static [Column],
    /// The fields that the cells read in addition to the name and the creation time, such as
    /// `spec.containers.image`. A table decodes only these. If there are none, it decodes
    /// everything except the managed fields.
    pub row_fields: &'static [&'static str],
    /// JSON pointers of everything that the `validate` hook reads. An update that changes none of
    /// these fields skips the hook. If there are none, the hook always runs.
    pub validated_fields: &'static [&'static str],
    /// Selectable fields beyond `metadata.name` and `metadata.namespace`.
    pub selectable: &'static [&'static str],
    pub name_rule: NameRule,
    /// Whether `metadata.generation` counts changes outside of metadata and status.
    pub has_generation: bool,
    /// Whether a delete waits for a grace period (pods).
    pub graceful_delete: bool,
    /// Whether a delete without a propagation policy orphans dependents (upstream's
    /// `DefaultGarbageCollectionPolicy`).
    pub orphans_dependents: bool,
    /// Whether a delete returns the object instead of a `Status` (upstream's
    /// `ReturnDeletedObject`).
    pub returns_deleted: bool,
    /// Whether a PUT on an absent name creates (upstream's `AllowCreateOnUpdate`).
    pub create_on_update: bool,
    /// Whether a PUT without resourceVersion overwrites (upstream's `AllowUnconditionalUpdate`).
    pub unconditional_update: bool,
    /// Whether a create may carry a status (nodes).
    pub status_on_create: bool,
    /// The fields that a status update resets, and therefore does not come to own (upstream's
    /// `GetResetFields`).
    pub status_resets: &'static [&'static [&'static str]],
    /// The metadata that a status update may change.
    pub status_metadata: StatusMetadata,
    /// Set for a version that is served but not stored. All of its hooks but `default` then see the
    /// stored version; `row` and `fields` are the stored kind's.
    pub conversion: Option<Conversion>,
    /// Set for a stored version: the versions that are converted from it.
    pub other_versions: &'static [&'static Kind],
    /// Set if objects are answered or executed immediately, and never stored.
    pub review: Option<Review>,
    /// Whether objects are computed when they are read, and never written or stored.
    pub is_virtual: bool,
    /// The warning for deletions without a propagation policy.
    pub deletion_warning: Option<&'static str>,
    /// The deprecation warning, if the kind is deprecated.
    pub deprecation: Option<&'static str>,
    pub hooks: Hooks,
    /// Generates the JSON schema.
    pub definition: fn(&mut SchemaGenerator) -> schemars::Schema,
    /// Checks that an object decodes into its Rust type.
    pub try_decode: fn(&Value) -> Result<(), serde_json::Error>,
}

impl BuiltIn {
    /// Takes the names and the schema from a k8s-openapi type. All other fields get their most
    /// common value.
    pub const fn new<T: Resource + JsonSchema + DeserializeOwned>() -> Self {
        Self {
            group: T::GROUP,
            version: T::VERSION,
            kind: T::KIND,
            plural: T::URL_PATH_SEGMENT,
            singular: "",
            short_names: &[],
            categories: &[],
            namespaced: true,
            subresources: &[],
            columns: &[Column::NAME, Column::AGE],
            row_fields: &[],
            validated_fields: &[],
            selectable: &[],
            name_rule: names::name_is_dns_subdomain,
            has_generation: false,
            graceful_delete: false,
            orphans_dependents: false,
            returns_deleted: false,
            create_on_update: false,
            unconditional_update: true,
            status_on_create: false,
            status_resets: &[&["spec"]],
            status_metadata: StatusMetadata::AllExcept(&[]),
            conversion: None,
            other_versions: &[],
            review: None,
            is_virtual: false,
            deletion_warning: None,
            deprecation: None,
            hooks: Hooks::NONE,
            definition: |generator| generator.subschema_for::<T>(),
            try_decode: |object| kontiki_base::json::from_value::<T>(object).map(drop),
        }
    }
}
