//! Each manager owns fields in the version that it used. To find out which fields of other managers
//! a write has changed, the objects are compared in their versions.

use std::borrow::Cow;
use std::fmt;

use serde_json::Value;

use super::reset::reset_fields;
use super::walk::{self, Comparison};
use super::writer::FieldManager;
use crate::kind::{Kind, Subresource};

/// Converts objects of a kind that has no built-in conversion, using the responses of its
/// conversion webhook.
pub trait Converter: fmt::Debug + Sync {
    /// The object in the version of `to`.
    fn convert(&self, object: &Value, to: &Kind) -> Value;
}

impl FieldManager<'_> {
    /// Converts an object of any version to that of `kind`.
    pub(crate) fn convert_to<'v>(&self, object: &'v Value, kind: &Kind) -> Cow<'v, Value> {
        let version = object.get("apiVersion").and_then(Value::as_str);
        match self.converter {
            _ if version.is_none_or(|version| version == kind.api_version()) => {
                Cow::Borrowed(object)
            }
            Some(converter) => Cow::Owned(converter.convert(object, kind)),
            None => Cow::Owned(kind.convert(object)),
        }
    }

    /// Converts an object to the version of `kind` for a comparison. If the write is to the Scale
    /// of a custom kind, the replicas are set at that version's path, even if the conversion does
    /// not move them there.
    fn comparable<'v>(&self, object: &'v Value, kind: &Kind) -> Cow<'v, Value> {
        let mut converted = self.convert_to(object, kind);
        if let (Some(Subresource::Scale), Kind::Custom(kind)) = (self.subresource, kind)
            && let Cow::Owned(converted @ Value::Object(_)) = &mut converted
            && let Ok(scale) = self.kind.scale_of(object)
        {
            // This only fails for a negative count, which validation refuses.
            let _ = kind.apply_scale(converted, &scale);
        }
        converted
    }

    /// Compares two objects in the given version. Returns `None` if the kind no longer has that
    /// version.
    pub(crate) fn changes_in(
        &self,
        api_version: &str,
        live: Option<&Value>,
        new: &Value,
    ) -> Option<Comparison> {
        let kind = self.kind.in_version(api_version)?;
        let live = live.map(|live| self.comparable(live, &kind));
        let new = self.comparable(new, &kind);
        let ignored = reset_fields(&kind, self.subresource);
        Some(walk::compare(kind.schema().shape(), live.as_deref(), &new, &ignored))
    }
}
