//! Conversion between the stored version of a built-in kind and its other served versions.
//!
//! Not here: which version a request uses (the API server), and the conversion functions
//! (`kontiki-kinds`).

use kontiki_apimachinery::meta;
use serde_json::Value;

use super::Kind;

/// Converts between a served version and the storage version.
///
/// Both functions leave `apiVersion` and `kind` alone; `Kind::from_stored` and `Kind::to_stored`
/// write those.
#[derive(Clone, Copy)]
pub struct Conversion {
    /// The stored version, whose validation applies to all versions.
    pub stored: &'static Kind,
    pub from_stored: fn(&mut Value),
    pub to_stored: fn(&mut Value),
    /// Maps selectable fields: (name in this version, name in the storage version).
    pub fields: &'static [(&'static str, &'static str)],
}

impl Kind {
    /// The storage version of this kind, which is usually the kind itself.
    pub fn stored(&self) -> &Self {
        match (self, self.conversion()) {
            (_, Some(conversion)) => conversion.stored,
            (Self::Custom(kind), None) => kind.stored.as_ref().unwrap_or(self),
            (_, None) => self,
        }
    }

    /// Whether this is the storage version.
    pub fn is_stored(&self) -> bool {
        match self {
            Self::BuiltIn(_) => self.conversion().is_none(),
            Self::Custom(kind) => kind.stored.is_none(),
        }
    }

    /// Whether an object stored at `revision` can be served as it is. If a CRD has changed since
    /// then, the object must be pruned and defaulted by the current schema.
    pub fn can_serve_as_stored(&self, revision: u64) -> bool {
        match self {
            Self::BuiltIn(_) => self.is_stored(),
            Self::Custom(kind) => kind.can_serve_as_stored(revision),
        }
    }

    /// The last step before an object is stored. It only converts custom resources, which are
    /// processed in the version of the request. Built-in objects are processed in the storage
    /// version (see [`Self::to_stored`]).
    pub fn prepare_storage(&self, object: &mut Value) {
        if let Self::Custom(kind) = self {
            kind.convert_to_storage(object);
        }
    }

    /// Converts a stored object to this version. If the kind has a conversion webhook, call the two
    /// steps separately, with the webhook in between.
    pub fn from_stored(&self, object: &mut Value) {
        self.default_stored(object);
        self.finish_conversion(object);
    }

    /// Gives a custom object the defaults of the version in which it is stored. A read must not
    /// apply the defaults of other versions. Otherwise a write of such a value would look like no
    /// change.
    pub fn default_stored(&self, object: &mut Value) {
        if let Self::Custom(kind) = self {
            kind.default_stored(object);
        }
    }

    /// Converts a stored object, or a webhook's result, to this version without defaulting it.
    pub fn finish_conversion(&self, object: &mut Value) {
        if let Self::Custom(kind) = self {
            kind.convert_in_place(object);
            return;
        }
        let Some(conversion) = self.conversion() else {
            return;
        };
        (conversion.from_stored)(object);
        self.write_type(object);
        self.complete(object);
    }

    /// Converts a built-in object from this version to the storage version, and applies that
    /// version's defaults.
    pub fn to_stored(&self, object: &mut Value) {
        let Some(conversion) = self.conversion() else {
            return;
        };
        (conversion.to_stored)(object);
        conversion.stored.write_type(object);
        conversion.stored.default(object);
        conversion.stored.complete(object);
    }

    /// Another version of this kind, served or not.
    pub fn in_version(&self, api_version: &str) -> Option<Self> {
        match self {
            Self::BuiltIn(_) => {
                let stored = self.stored();
                std::iter::once(stored)
                    .chain(stored.built_in()?.other_versions.iter().copied())
                    .find(|kind| kind.api_version() == api_version)
                    .cloned()
            }
            Self::Custom(kind) => kind.in_version(api_version, self.stored()),
        }
    }

    /// Converts an object of any version to this one, without webhooks and without defaulting.
    pub(crate) fn convert(&self, object: &Value) -> Value {
        let mut object = object.clone();
        match self {
            Self::BuiltIn(_) => {
                let source =
                    object["apiVersion"].as_str().and_then(|version| self.in_version(version));
                if let Some(conversion) = source.as_ref().and_then(Self::conversion) {
                    (conversion.to_stored)(&mut object);
                    conversion.stored.write_type(&mut object);
                }
                self.from_stored(&mut object);
            }
            Self::Custom(kind) => kind.convert_in_place(&mut object),
        }
        object
    }

    fn write_type(&self, object: &mut Value) {
        let fields = meta::object_mut(object);
        fields.insert("apiVersion".to_owned(), self.api_version().into());
        fields.insert("kind".to_owned(), self.kind().into());
    }

    pub fn stored_field<'a>(&'a self, field: &'a str) -> &'a str {
        self.conversion()
            .map_or(&[][..], |conversion| conversion.fields)
            .iter()
            .find(|(name, _)| *name == field)
            .map_or(field, |(_, stored)| stored)
    }
}
