//! Custom kinds (`CustomResourceDefinition`): an immutable `CustomKind` for each served version, compiled from the stored
//! definition. A changed definition results in new ones, and the old ones are freed with their last user. The definition
//! contains all versions, even those that are not served, because fields can be owned in any of them.
//!
//! Objects are worked on in the version that a request names, are checked by that version's schema, and are made the
//! stored version's at last.
//!
//! Not here: the kind `CustomResourceDefinition` itself (`kinds/`), the list of all kinds (`registry`).

use std::ops::Deref;
use std::sync::Arc;

use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::meta;
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::schema::Schema;
use kontiki_apimachinery::size::{Budget, TooLarge};
use serde_json::{Value, json};

use crate::kind::{Kind, Subresource};
use crate::managed_fields::fieldset::FieldSet;

mod columns;
mod default;
mod embedded;
mod family;
mod formats;
pub mod json_path;
mod lists;
pub mod naming;
mod openapi;
mod prune;
pub mod rules;
mod scale;
mod shape;
pub mod structural;
pub mod structure;
mod validate;
pub mod versions;

use columns::PrinterColumn;
pub use default::default as default_by;
pub use family::{Definition, Family, kinds_of};
pub use naming::{Conditions, conditions_of, set_terminating};
pub use openapi::schema_name;
pub use prune::prune;
use rules::Rules;
use scale::ScalePaths;
use structural::Structural;
pub use validate::{MAX_STEPS, validate as validate_by};

/// The resource of definitions.
pub const DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";
/// The finalizer that holds a definition until its objects are gone.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

/// One version of a kind that a user defined.
#[derive(Debug)]
pub struct CustomKind {
    /// What all versions share.
    pub(crate) definition: Arc<Definition>,
    /// Its place among the definition's versions.
    at: usize,
    /// The version that is stored, when it is another one.
    pub(crate) stored: Option<Kind>,
}

/// What a definition says of one version.
#[derive(Debug)]
pub struct Version {
    pub(crate) version: Box<str>,
    pub(crate) api_version: String,
    pub(crate) subresources: Vec<Subresource>,
    pub(crate) selectable: Vec<Box<str>>,
    pub(crate) schema: Schema,
    pub(crate) status_resets: FieldSet,
    /// What to tell who uses a version that is going away.
    pub(crate) deprecation: Option<String>,
    /// The schema as the definition contains it, for OpenAPI.
    pub(crate) published: Value,
    structural: Structural,
    columns: Vec<PrinterColumn>,
    scale: Option<ScalePaths>,
    rules: Rules,
}

impl Deref for CustomKind {
    type Target = Version;

    fn deref(&self) -> &Version {
        &self.definition.versions[self.at]
    }
}

impl CustomKind {
    pub(crate) fn has_status(&self) -> bool {
        self.subresources.contains(&Subresource::Status)
    }

    /// Decodes: prunes what the schema doesn't name and answers its paths, or says what cannot be.
    pub(crate) fn check(&self, object: &mut Value) -> Result<Vec<String>, String> {
        self.check_by(prune::prune, object)
    }

    /// The same of an applied configuration.
    pub(crate) fn check_applied(&self, object: &mut Value) -> Result<Vec<String>, String> {
        self.check_by(prune::prune_applied, object)
    }

    fn check_by(
        &self,
        prune: fn(&Structural, &mut Value) -> Vec<String>,
        object: &mut Value,
    ) -> Result<Vec<String>, String> {
        let mut unknown = embedded::check_metadata(&self.definition.kind, object)?;
        unknown.extend(embedded::check(&self.structural, object)?);
        unknown.extend(prune(&self.structural, object));
        Ok(unknown)
    }

    /// Fills in the defaults, or none of them if they are too large. Writes report that by `check_defaults`. Reads do not, so
    /// that an object stays readable when its definition gains a large default.
    pub(crate) fn default(&self, object: &mut Value) {
        let _ = default::default(&self.structural, object, &mut Budget::for_defaults());
    }

    pub(crate) fn check_defaults(&self, object: &Value) -> Result<(), TooLarge> {
        default::measure(&self.structural, object, &mut Budget::for_defaults())
    }

    /// Counts the generation: of all but the metadata, and the status where that is written apart.
    pub(crate) fn count_generation(&self, new: &mut Value, old: &Value) {
        let counted =
            |field: &str| field != "metadata" && !(self.has_status() && field == "status");
        fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
            object.as_object().into_iter().flatten()
        }
        let counts = |(field, _): &(&String, &Value)| counted(field);
        if !fields(new).filter(counts).eq(fields(old).filter(counts)) {
            let generation = Meta::of(old).generation() + 1;
            meta::metadata_mut(new).insert("generation".to_owned(), generation.into());
        }
    }

    /// The rules beyond metadata that an object breaks.
    pub(crate) fn validate(&self, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let mut errors = validate::validate(&self.structural, new, old, &mut { MAX_STEPS });
        if let Some(scale) = &self.scale {
            errors.extend(scale.validate(new));
        }
        errors.extend(embedded::validate(&self.structural, new));
        let was_sound = |old: &Value| lists::validate(&self.structural, old).is_empty();
        if old.is_none_or(was_sound) {
            errors.extend(lists::validate(&self.structural, new));
        }
        if self.rules.is_empty() {
            return errors;
        }
        if errors.iter().any(rules::is_blocking) {
            errors.push(rules::unchecked());
        } else {
            errors.extend(self.rules.validate(new, old));
        }
        errors
    }

    pub(crate) fn columns(&self) -> Value {
        columns::definitions(&self.columns)
    }

    pub(crate) fn n_columns(&self) -> usize {
        self.columns.len() + 1
    }

    pub(crate) fn row(&self, object: &Value, now_unix_ms: u64) -> Vec<Value> {
        columns::row(&self.columns, object, now_unix_ms)
    }

    /// The selectable fields of an object of this version.
    pub(crate) fn fields(&self, object: &Value) -> Vec<(&str, String)> {
        let value = |path: &str| {
            let found = path
                .split('.')
                .try_fold(object, |value, step| value.get(step));
            match found {
                Some(Value::String(text)) => text.clone(),
                Some(value @ (Value::Bool(_) | Value::Number(_))) => value.to_string(),
                _ => String::new(),
            }
        };
        let all = self.selectable.iter();
        all.map(|path| (&**path, value(path))).collect()
    }

    /// Whether stored bytes of that revision are what a read in this version shows: written since the definition was,
    /// and in this version.
    pub(crate) fn shows_as_stored(&self, revision: u64) -> bool {
        self.stored.is_none() && revision > self.definition.revision
    }

    /// Makes a stored object what a read in this version shows.
    pub(crate) fn read(&self, object: &mut Value) {
        // The version that is stored has defaults of its own, which the others show.
        if let Some(Kind::Custom(stored)) = &self.stored
            && object["apiVersion"] == *stored.api_version
        {
            stored.default(object);
        }
        self.rename(object);
        self.default(object);
    }

    /// Makes an object of any version one to store.
    pub(crate) fn write(&self, object: &mut Value) {
        if let Some(Kind::Custom(stored)) = &self.stored {
            stored.rename(object);
        }
    }

    /// Makes an object of any version one of this, where versions differ by name alone.
    pub(crate) fn rename(&self, object: &mut Value) {
        object["apiVersion"] = json!(self.api_version);
        prune::prune(&self.structural, object);
    }

    /// The Scale of an object.
    pub(crate) fn scale_of(&self, object: &Value) -> Result<Value, String> {
        match &self.scale {
            Some(scale) => scale.of(object),
            None => Err("it has no scale".to_owned()),
        }
    }

    /// Writes a Scale back into its object.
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
