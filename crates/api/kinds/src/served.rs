//! The set of served kinds at one point in time, both built-in and custom.
//!
//! The set is immutable, so a request sees the same one throughout. A store derives a new set from
//! its CustomResourceDefinitions, and only those that changed are compiled again.

use std::collections::HashSet;
use std::fmt;
use std::sync::{Arc, OnceLock};

use kontiki_base::resources::ResourceId;
use kontiki_scheme::custom::{CustomKinds, kinds_from_crd, versions};
use kontiki_scheme::kind::Kind;
use serde_json::Value;

use crate::built_in;
use crate::built_in::KINDS;

/// A snapshot of the served kinds. Cheap to clone.
#[derive(Clone, Default)]
pub struct Kinds(Arc<CustomIndex>);

/// The kinds of CustomResourceDefinitions.
#[derive(Default)]
struct CustomIndex {
    /// The served custom kinds in discovery order. They are sorted on first use, because while many
    /// CRDs are being installed, most sets are replaced before anybody uses them.
    served: OnceLock<Vec<Kind>>,
    /// The revision and the compiled kinds of each CRD, by the CRD's name. That name is also the ID
    /// of the resource.
    families: imbl::OrdMap<Arc<str>, (u64, Arc<CustomKinds>)>,
}

impl fmt::Debug for Kinds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.served()).finish()
    }
}

impl Kinds {
    /// Only the built-in kinds.
    pub fn built_in() -> Self {
        Self::default()
    }

    /// The set for these definitions, each given as its name, its revision and a function that
    /// reads it. Returns the same snapshot if no definition changed.
    pub fn with_definitions<'a, R: FnOnce() -> Option<Value>>(
        &self,
        definitions: impl IntoIterator<Item = (&'a str, u64, R)>,
    ) -> Self {
        let mut kinds = self.clone();
        let mut names = HashSet::new();
        for (name, revision, read) in definitions {
            if self.0.families.get(name).is_none_or(|(cached, _)| *cached != revision) {
                kinds = kinds.with_definition(name, revision, &read().unwrap_or_default());
            }
            names.insert(name);
        }
        let removed = self.0.families.keys().filter(|name| !names.contains(&***name));
        removed.fold(kinds, |kinds, name| kinds.without_definition(name))
    }

    /// Returns a copy of the set in which one CRD is added or replaced.
    pub fn with_definition(&self, name: &str, revision: u64, definition: &Value) -> Self {
        let family = Arc::new(kinds_from_crd(definition, revision));
        let families = self.0.families.update(name.into(), (revision, family));
        Self(Arc::new(CustomIndex { served: OnceLock::new(), families }))
    }

    pub fn without_definition(&self, name: &str) -> Self {
        let families = self.0.families.without(name);
        Self(Arc::new(CustomIndex { served: OnceLock::new(), families }))
    }

    /// All kinds in all served versions, in discovery order: the built-in ones, then the custom
    /// groups, each with its preferred version first.
    pub fn iter(&self) -> impl Iterator<Item = &Kind> {
        KINDS.iter().copied().chain(std::iter::once_with(|| self.0.served()).flatten())
    }

    /// The storage version of each stored kind.
    pub fn stored(&self) -> impl Iterator<Item = &Kind> {
        let custom = self.0.families.values().filter_map(|(_, family)| family.stored.as_ref());
        KINDS.iter().copied().filter(|kind| kind.is_stored()).chain(custom)
    }

    /// The stored kind of a resource.
    pub fn by_resource(&self, id: &ResourceId) -> Option<&Kind> {
        built_in::by_resource(id).or_else(|| self.0.families.get(id.as_str())?.1.stored.as_ref())
    }

    /// The kind for the group, version and resource of a request path.
    pub fn by_path(&self, group: &str, version: &str, plural: &str) -> Option<&Kind> {
        built_in::by_path(group, version, plural).or_else(|| {
            let (_, family) = self.0.families.get(format!("{plural}.{group}").as_str())?;
            family.served.iter().find(|kind| {
                kind.plural() == plural && kind.group() == group && kind.version() == version
            })
        })
    }

    /// The kind for an object's `apiVersion` and `kind`.
    pub fn by_gvk(&self, api_version: &str, kind: &str) -> Option<&Kind> {
        built_in::by_gvk(api_version, kind).or_else(|| {
            self.0
                .served()
                .iter()
                .find(|cached| cached.kind() == kind && cached.api_version() == api_version)
        })
    }

    pub fn has_group(&self, group: &str) -> bool {
        self.iter().any(|kind| kind.group() == group)
    }

    pub fn has_version(&self, group: &str, version: &str) -> bool {
        self.iter().any(|kind| kind.group() == group && kind.version() == version)
    }

    /// Whether both are the same snapshot. Compares pointers, not kinds.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl CustomIndex {
    fn served(&self) -> &[Kind] {
        self.served.get_or_init(|| {
            let all = self.families.values().flat_map(|(_, family)| &family.served);
            let mut served: Vec<Kind> = all.cloned().collect();
            served.sort_by(|a, b| {
                a.group()
                    .cmp(b.group())
                    .then_with(|| versions::compare(b.version(), a.version()))
                    .then_with(|| a.plural().cmp(b.plural()))
            });
            served
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn definition(name: &str, versions: &[&str]) -> Value {
        let versions = versions.iter().enumerate().map(|(idx, version)| {
            json!({"name": version, "served": true, "storage": idx == 0,
                "schema": {"openAPIV3Schema": {"type": "object"}}})
        });
        let (plural, group) = name.split_once('.').unwrap();
        let names = json!({"plural": plural, "kind": plural, "listKind": format!("{plural}List")});
        json!({"metadata": {"name": name, "uid": "u"},
            "spec": {"group": group, "scope": "Namespaced", "names": names,
                "versions": versions.collect::<Vec<_>>()},
            "status": {"acceptedNames": names,
                "conditions": [{"type": "Established", "status": "True"}]}})
    }

    #[test]
    fn custom_kinds_follow_their_definitions() {
        let a = definition("as.x.example.com", &["v1", "v2"]);
        let b = definition("bs.x.example.com", &["v1beta1"]);
        let read = |value: &Value| {
            let value = value.clone();
            move || Some(value)
        };
        let empty = Kinds::built_in();
        let both = empty.with_definitions([
            ("as.x.example.com", 3, read(&a)),
            ("bs.x.example.com", 4, read(&b)),
        ]);
        let custom: Vec<String> = both
            .iter()
            .filter(|kind| kind.definition().is_some())
            .map(|kind| format!("{}/{}", kind.api_version(), kind.plural()))
            .collect();
        assert_eq!(
            custom,
            ["x.example.com/v2/as", "x.example.com/v1/as", "x.example.com/v1beta1/bs"]
        );
        let v2 = both.by_path("x.example.com", "v2", "as").unwrap();
        assert!(!v2.is_stored() && v2.stored().version() == "v1");
        assert_eq!(both.by_resource(&ResourceId::new("as.x.example.com")).unwrap().version(), "v1");

        let unread =
            || -> Option<Value> { panic!("an unchanged definition must not be read again") };
        let same = both
            .with_definitions([("as.x.example.com", 3, unread), ("bs.x.example.com", 4, unread)]);
        assert!(same.is_same(&both));
        let one = both.with_definitions([("as.x.example.com", 3, unread)]);
        assert!(
            !one.is_same(&both) && one.by_resource(&ResourceId::new("bs.x.example.com")).is_none()
        );
        let previous = both.by_path("x.example.com", "v1", "as").unwrap();
        assert!(one.by_path("x.example.com", "v1", "as").unwrap().ptr_eq(previous));
    }
}
