//! Removes fields that an applier applied last time but not now, unless another manager owns them
//! too. The comparison uses the version of the last apply, and for each other owner that owner's
//! version.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::fieldset::{FieldSet, Node};
use super::managed::{Managed, Managers};
use super::shape::Shape;
use super::walk;
use super::writer::FieldManager;
use crate::kind::Kind;

impl FieldManager<'_> {
    /// Whether [`Self::prune`] may change the merged object. It is most of the work of an apply,
    /// although appliers seldom drop a field. `applied` are the fields of the new configuration.
    pub(crate) fn needs_pruning(
        &self,
        merged: &Value,
        managers: &Managers,
        applied: &FieldSet,
        last: &Managed,
    ) -> bool {
        if last.fields.is_empty() {
            return false;
        }
        let is_current = |version: &str| version == self.kind.api_version();
        let needs_no_conversion = merged["apiVersion"].as_str().is_none_or(is_current)
            && is_current(&last.api_version)
            && managers.values().all(|managed| is_current(&managed.api_version));
        let keeps_all = needs_no_conversion
            && last.fields.is_subset(applied)
            && ends_at_leaves(self.kind.schema().shape(), merged, applied);
        !keeps_all
    }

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

/// Whether each of the longest paths in `set` leads to a leaf of `value`. That is not so for a
/// field that is applied as empty but has content, such as defaults. Pruning removes such a field
/// if nobody owns its content.
fn ends_at_leaves(shape: Shape<'_>, value: &Value, set: &FieldSet) -> bool {
    let check = |shape: Shape<'_>, child: &Value, node: &Node| {
        if node.below.is_empty() {
            walk::is_leaf(shape, None, Some(child))
        } else {
            ends_at_leaves(shape, child, &node.below)
        }
    };
    match value {
        Value::Object(fields) => set.children().all(|(element, node)| {
            let field = element.field_name().and_then(|name| fields.get_key_value(name));
            field.is_some_and(|(name, child)| check(shape.field(name), child, node))
        }),
        Value::Array(items) => items.iter().all(|item| {
            set.get(&shape.element(item)).is_none_or(|node| check(shape.item(), item, node))
        }),
        _ => false,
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

#[cfg(test)]
mod tests;
