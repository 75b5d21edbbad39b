//! Removes fields that an applier applied last time but not now, unless another manager owns them too. The comparison uses the
//! version of the last apply, and for each other owner that owner's version.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::fieldset::FieldSet;
use super::managed::{Managed, Managers};
use super::shape::Shape;
use super::walk;
use super::writer::Writer;
use crate::kind::Kind;

impl Writer<'_> {
    /// Removes fields from the merged object that the applier no longer applies. `managers` contains the new configuration,
    /// `last` the previous one.
    pub(crate) fn prune(&self, merged: Value, managers: &Managers, last: &Managed) -> Value {
        let Some(home) = self.place(&last.api_version) else {
            return merged;
        };
        let last_set = home.named(&last.fields);
        let whole = home.shown(&merged);
        let mut owned: BTreeMap<&str, FieldSet> = BTreeMap::new();
        for managed in managers.values() {
            let all = owned.entry(&managed.api_version).or_default();
            all.add_all(managed.fields.clone());
        }
        // Removes the whole previous configuration, and then restores the fields that others own and those that never belonged
        // to this manager. The current version is processed first, because conversions may need the fields that its managers
        // own.
        let mut pruned = home.without(&whole, &last_set);
        let first = owned.remove_entry(&*last.api_version);
        for (version, owned) in first.into_iter().chain(owned) {
            if let Some(there) = self.place(version) {
                let kept = there.set_of(&there.shown(&pruned));
                let kept = kept.union(&there.named(&owned));
                let whole = there.shown(&merged);
                pruned = there.without(&whole, &there.set_of(&whole).difference(&kept));
            }
        }
        let kept = home.set_of(&home.shown(&pruned));
        let dropped = home.set_of(&whole).difference(&kept);
        let pruned = home.without(&whole, &dropped.intersection(&last_set));
        self.shown(&pruned, self.kind).into_owned()
    }

    fn place(&self, api_version: &str) -> Option<Place<'_>> {
        let kind = self.kind.in_version(api_version)?;
        Some(Place { writer: self, kind })
    }
}

/// One version.
struct Place<'w> {
    writer: &'w Writer<'w>,
    kind: Kind,
}

impl Place<'_> {
    fn shape(&self) -> Shape<'_> {
        Shape::of(self.kind.schema())
    }

    fn shown<'v>(&self, object: &'v Value) -> Cow<'v, Value> {
        self.writer.shown(object, &self.kind)
    }

    /// A set of `.a.b` also owns `.a` where `a` is a struct's field.
    fn named(&self, set: &FieldSet) -> FieldSet {
        set.with_named_members(
            self.shape(),
            |shape, element| element.field_name().is_some_and(|name| shape.names(name)),
            |shape, element| shape.child(element),
        )
    }

    fn set_of(&self, object: &Value) -> FieldSet {
        self.named(&walk::field_set(self.shape(), object))
    }

    fn without(&self, object: &Value, set: &FieldSet) -> Value {
        walk::remove(self.shape(), object, set).unwrap_or_else(|| json!({}))
    }
}
