//! Removes fields that an applier applied last time but not now, unless another manager owns them
//! too. The comparison uses the version of the last apply, and for each other owner that owner's
//! version.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::fieldset::FieldSet;
use super::managed::{Managed, Managers};
use super::walk;
use super::writer::FieldManager;
use crate::kind::Kind;

impl FieldManager<'_> {
    /// Removes fields from the merged object that the applier no longer applies. `managers`
    /// contains the new configuration, `last` the previous one.
    pub(crate) fn prune(&self, merged: Value, managers: &Managers, last: &Managed) -> Value {
        let Some(last_view) = self.view(&last.api_version) else {
            return merged;
        };
        let last_set = last_view.with_parents(&last.fields);
        let converted = last_view.convert_to(&merged);
        let mut owned: BTreeMap<&str, FieldSet> = BTreeMap::new();
        for managed in managers.values() {
            let all = owned.entry(&managed.api_version).or_default();
            all.add_all(managed.fields.clone());
        }
        // Removes the whole previous configuration, and then restores the fields that others own
        // and those that never belonged to this manager. The current version is processed first,
        // because conversions may need the fields that its managers own.
        let mut pruned = last_view.remove_fields(&converted, &last_set);
        let first = owned.remove_entry(&*last.api_version);
        for (version, owned) in first.into_iter().chain(owned) {
            if let Some(other_view) = self.view(version) {
                let kept = other_view.fields_of(&other_view.convert_to(&pruned));
                let kept = kept.union(&other_view.with_parents(&owned));
                let converted = other_view.convert_to(&merged);
                pruned = other_view
                    .remove_fields(&converted, &other_view.fields_of(&converted).difference(&kept));
            }
        }
        let kept = last_view.fields_of(&last_view.convert_to(&pruned));
        let mut dropped = last_view.fields_of(&converted).difference(&kept);
        if self.kind.definition().is_some() {
            // If a map or a list was once atomic, it has owners but its parts have none. The steps
            // above have emptied such a value, so fields that a manager still owns must not count
            // as dropped.
            for managed in managers.values() {
                dropped = dropped.difference(&managed.fields);
            }
        }
        let pruned = last_view.remove_fields(&converted, &dropped.intersection(&last_set));
        self.convert_to(&pruned, self.kind).into_owned()
    }

    fn view(&self, api_version: &str) -> Option<VersionView<'_>> {
        let kind = self.kind.in_version(api_version)?;
        Some(VersionView { writer: self, kind })
    }
}

/// Operations on objects and field sets in one API version.
struct VersionView<'w> {
    writer: &'w FieldManager<'w>,
    kind: Kind,
}

impl VersionView<'_> {
    fn convert_to<'v>(&self, object: &'v Value) -> Cow<'v, Value> {
        self.writer.convert_to(object, &self.kind)
    }

    /// Adds the parents that are struct fields: a set with `.a.b` also owns `.a`.
    fn with_parents(&self, set: &FieldSet) -> FieldSet {
        set.with_named_members(
            self.kind.schema().shape(),
            |shape, element| element.field_name().is_some_and(|name| shape.has_field(name)),
            |shape, element| shape.child(element),
        )
    }

    fn fields_of(&self, object: &Value) -> FieldSet {
        self.with_parents(&walk::field_set(self.kind.schema().shape(), object))
    }

    fn remove_fields(&self, object: &Value, set: &FieldSet) -> Value {
        walk::remove(self.kind.schema().shape(), object, set).unwrap_or_else(|| json!({}))
    }
}
