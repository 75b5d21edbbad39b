//! Custom resources: an immutable `CustomKind` for each served version, compiled from the stored
//! CustomResourceDefinition (CRD). A changed CRD results in new kinds, and the old ones are freed
//! with their last user. A `Definition` contains all versions, even those that are not served,
//! because fields can be owned in any of them.
//!
//! An object is processed and validated in the version of the request, and converted to the storage
//! version last.
//!
//! Not here: the kind `CustomResourceDefinition` itself and the list of all kinds
//! (`kontiki-kinds`).

use std::ops::Deref;
use std::sync::Arc;

use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::Path;
use kontiki_apimachinery::json::lenient::fields;
use kontiki_apimachinery::json::partial::Selection;
use kontiki_apimachinery::meta;
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::schema;
use kontiki_apimachinery::size::{Budget, TooLarge};
use kontiki_base::resources::ResourceId;
use serde_json::{Value, json};

use crate::kind::{Kind, Subresource};

mod columns;
mod compiled;
mod default;
mod definition;
mod embedded;
pub mod field_path;
pub mod formats;
pub mod json_path;
mod lists;
mod merge_schema;
pub mod naming;
mod nulls;
mod openapi;
mod prune;
pub mod rules;
mod scale;
pub mod structural;
pub mod structural_validation;
mod validate;
mod version_schema;
pub mod versions;

use columns::PrinterColumn;
pub use default::apply_defaults;
pub use definition::{CustomKinds, Definition, kinds_from_crd};
pub use naming::{CrdStatus, compute_status, set_terminating};
pub use openapi::schema_name;
pub use prune::prune;
use scale::ScalePaths;
use structural::Structural;
pub use validate::{MAX_STEPS, validate_value};
use version_schema::VersionSchema;

pub const CRD_RESOURCE: &ResourceId = kontiki_base::resources::CUSTOM_RESOURCE_DEFINITIONS;
/// The finalizer that keeps a CRD until its custom resources are deleted.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

/// One version of a custom kind.
#[derive(Debug)]
pub struct CustomKind {
    pub(crate) definition: Arc<Definition>,
    /// The index of this version in `definition.versions`.
    index: usize,
    /// The storage version, unless it is this one.
    pub(crate) stored: Option<Kind>,
}

/// The settings of one version of a CRD.
#[derive(Debug)]
pub struct Version {
    pub(crate) version: Box<str>,
    pub(crate) api_version: String,
    pub(crate) subresources: Vec<Subresource>,
    pub(crate) selectable: Vec<Box<str>>,
    pub(crate) schema: VersionSchema,
    /// The warning for clients if the version is deprecated.
    pub(crate) deprecation: Option<String>,
    columns: Vec<PrinterColumn>,
    /// The parts of an object that the columns read.
    pub(crate) row_selection: Selection,
    scale: Option<ScalePaths>,
}

impl Version {
    /// Fills in the defaults. If they are too large, none are filled in. A write reports that case
    /// through `check_defaults`. A read ignores it, so that an object stays readable when its CRD
    /// gains a large default.
    pub(crate) fn default(&self, object: &mut Value) {
        let _ =
            apply_defaults(&self.schema.compiled().structural, object, &mut Budget::for_defaults());
    }
}

impl Deref for CustomKind {
    type Target = Version;

    fn deref(&self) -> &Version {
        &self.definition.versions[self.index]
    }
}

impl CustomKind {
    pub(crate) fn has_status(&self) -> bool {
        self.subresources.contains(&Subresource::Status)
    }

    /// Prunes the fields that the schema does not specify, and returns their paths. Fails if
    /// metadata does not decode.
    pub(crate) fn prune(&self, object: &mut Value) -> Result<Vec<String>, schema::Error> {
        self.prune_with(prune::prune, object)
    }

    /// Like `prune`, for an applied configuration.
    pub(crate) fn prune_applied(&self, object: &mut Value) -> Result<Vec<String>, schema::Error> {
        self.prune_with(prune::prune_applied, object)
    }

    fn prune_with(
        &self,
        prune: fn(&Structural, &mut Value) -> Vec<String>,
        object: &mut Value,
    ) -> Result<Vec<String>, schema::Error> {
        let schema = self.schema.compiled();
        let mut unknown = embedded::check_metadata(&self.definition.kind, object)?;
        unknown.extend(embedded::check(&schema.structural, object)?);
        unknown.extend(prune(&schema.structural, object));
        Ok(unknown)
    }

    pub(crate) fn check_defaults(&self, object: &Value) -> Result<(), TooLarge> {
        default::measure(&self.schema.compiled().structural, object, &mut Budget::for_defaults())
    }

    /// The errors for nulls that an apply has put into fields which are not nullable. Other writes
    /// drop such nulls.
    pub fn applied_nulls(&self, object: &Value, part: Option<Subresource>) -> Vec<FieldError> {
        let schema = self.schema.compiled();
        let is_written = |name: &str| {
            !self.has_status() || (name == "status") == (part == Some(Subresource::Status))
        };
        let mut errors = Vec::new();
        for (name, value) in fields(object).filter(|(name, _)| is_written(name)) {
            if let Some(child) = schema.structural.field(name) {
                nulls::report(&Path::EMPTY.child(name), child, value, &mut errors);
            }
        }
        errors
    }

    /// Increments the generation if anything has changed except for metadata, and the status if
    /// that is a subresource.
    pub(crate) fn update_generation(&self, new: &mut Value, old: &Value) {
        let counted =
            |field: &str| field != "metadata" && !(self.has_status() && field == "status");
        let counts = |(field, _): &(&String, &Value)| counted(field);
        if !fields(new).filter(counts).eq(fields(old).filter(counts)) {
            let generation = Meta::new(old).generation() + 1;
            meta::metadata_mut(new).insert("generation".to_owned(), generation.into());
        }
    }

    /// Validates everything except the object's metadata.
    pub(crate) fn validate(&self, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        self.validate_after(Vec::new(), new, old)
    }

    /// Like `validate`, but appends to the `errors` found in the metadata. These errors can also
    /// keep the CEL rules from being evaluated.
    pub(crate) fn validate_after(
        &self,
        mut errors: Vec<FieldError>,
        new: &Value,
        old: Option<&Value>,
    ) -> Vec<FieldError> {
        let schema = self.schema.compiled();
        errors.extend(schema.validate(new, old));
        if let Some(scale) = &self.scale {
            // An error that the stored object already has is ignored, so that the object's other
            // fields can still be changed.
            let stored = old.map(|old| scale.validate(old)).unwrap_or_default();
            let found = scale.validate(new).into_iter();
            errors.extend(found.filter(|error| !stored.contains(error)));
        }
        let mut found = embedded::validate(&schema.structural, new);
        if !found.is_empty()
            && let Some(old) = old
        {
            let stored = embedded::validate(&schema.structural, old);
            found.retain(|error| !stored.contains(error));
        }
        errors.extend(found);
        let duplicates = lists::validate(&schema.structural, new);
        let had_no_duplicates = |old: &Value| lists::validate(&schema.structural, old).is_empty();
        if !duplicates.is_empty() && old.is_none_or(had_no_duplicates) {
            errors.extend(duplicates);
        }
        if schema.rules().is_empty() {
            return errors;
        }
        if errors.iter().any(rules::is_blocking) {
            errors.push(rules::unchecked());
        } else {
            errors.extend(schema.rules().validate(&schema.structural, new, old));
        }
        errors
    }

    pub(crate) fn columns(&self) -> Value {
        columns::definitions(&self.columns)
    }

    pub(crate) fn column_count(&self) -> usize {
        self.columns.len() + 1
    }

    pub(crate) fn row(&self, object: &Value, now_unix_ms: u64) -> Vec<Value> {
        columns::row(&self.columns, object, now_unix_ms)
    }

    /// Like `row`, for the parts of an object in `row_selection`. Returns `None` if the row needs
    /// the whole object.
    pub(crate) fn row_of_selection(
        &self,
        selected: &Value,
        now_unix_ms: u64,
    ) -> Option<Vec<Value>> {
        columns::row_of_selection(&self.columns, selected, now_unix_ms)
    }

    /// The selectable fields of an object of this version.
    pub(crate) fn fields(&self, object: &Value) -> Vec<(&str, String)> {
        let value = |path: &str| {
            let found = path.split('.').try_fold(object, |value, step| value.get(step));
            match found {
                Some(Value::String(text)) => text.clone(),
                Some(value @ (Value::Bool(_) | Value::Number(_))) => value.to_string(),
                _ => String::new(),
            }
        };
        self.selectable.iter().map(|path| (&**path, value(path))).collect()
    }

    /// Whether an object stored at `revision` can be served without conversion or defaulting: this
    /// is the storage version, and the object was written after the CRD.
    pub(crate) fn can_serve_as_stored(&self, revision: u64) -> bool {
        self.stored.is_none() && revision > self.definition.revision
    }

    /// Applies the defaults of the version in the object's `apiVersion`, which may differ from this
    /// version.
    pub(crate) fn default_stored(&self, object: &mut Value) {
        let mut versions = self.definition.versions.iter();
        if let Some(version) = versions.find(|it| object["apiVersion"] == *it.api_version) {
            version.default(object);
        }
    }

    /// Converts an object of any version to the storage version. The defaults of the storage
    /// version are filled in too, because reads of that version return the stored bytes unchanged.
    pub(crate) fn convert_to_storage(&self, object: &mut Value) {
        if let Some(Kind::Custom(stored)) = &self.stored {
            stored.convert_in_place(object);
            stored.default(object);
        }
    }

    /// Converts an object of any version to this one by the strategy `None`: sets `apiVersion` and
    /// prunes.
    pub(crate) fn convert_in_place(&self, object: &mut Value) {
        object["apiVersion"] = json!(self.api_version);
        prune::prune(&self.schema.compiled().structural, object);
    }

    pub(crate) fn scale_of(&self, object: &Value) -> Result<Value, scale::Error> {
        self.scale.as_ref().ok_or(scale::Error::NoSubresource)?.to_scale(object)
    }

    pub(crate) fn apply_scale(
        &self,
        object: &mut Value,
        scale: &Value,
    ) -> Result<(), Vec<FieldError>> {
        match &self.scale {
            Some(paths) => paths.apply(object, scale),
            None => Ok(()),
        }
    }
}
