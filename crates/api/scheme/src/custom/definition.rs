//! Creates the kinds of all served versions from a stored CRD.

use std::sync::Arc;

use kontiki_apimachinery::json::lenient::items;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources::ResourceId;
use serde_json::Value;

use super::scale::ScalePaths;
use super::structural_validation::versions_of;
use super::{CustomKind, Version, VersionSchema, columns, versions};
use crate::kind::{Kind, Subresource};

/// The parts of a CRD that all of its versions share.
#[derive(Debug)]
pub struct Definition {
    pub uid: Box<str>,
    /// The name of the CRD, which is also the resource id: `crontabs.stable.example.com`.
    pub resource: ResourceId,
    /// The revision of the CRD. Objects with a later revision were pruned and defaulted by its
    /// schemas.
    pub revision: u64,
    /// The generation of the CRD, which changes with its spec.
    pub generation: i64,
    pub group: Box<str>,
    pub kind: Box<str>,
    pub list_kind: Box<str>,
    pub plural: Box<str>,
    pub singular: Box<str>,
    pub short_names: Vec<Box<str>>,
    pub categories: Vec<Box<str>>,
    pub namespaced: bool,
    /// Whether the CRD is being deleted, so that no objects can be created.
    pub is_deleting: bool,
    /// `spec.conversion.webhook`, if a webhook converts between the versions.
    pub webhook: Option<Value>,
    /// All versions, served or not.
    pub(super) versions: Vec<Version>,
}

#[derive(Debug, Default)]
pub struct CustomKinds {
    pub served: Vec<Kind>,
    /// The storage version, which need not be served.
    pub stored: Option<Kind>,
}

impl Definition {
    fn new(object: &Value, revision: u64) -> Self {
        let spec = &object["spec"];
        let accepted = &object["status"]["acceptedNames"];
        let text = |value: &Value| -> Box<str> { value.as_str().unwrap_or_default().into() };
        let texts = |value: &Value| -> Vec<Box<str>> {
            items(value).iter().filter_map(Value::as_str).map(Into::into).collect()
        };
        let conversion = &spec["conversion"];
        let meta = Meta::new(object);
        let group = text(&spec["group"]);
        let kind = text(&accepted["kind"]);
        let versions =
            versions_of(object).iter().map(|version| Version::new(object, version, &group, &kind));
        Self {
            versions: versions.collect(),
            uid: meta.uid().into(),
            resource: ResourceId::new(meta.name()),
            revision,
            generation: meta.generation(),
            group,
            kind,
            list_kind: text(&accepted["listKind"]),
            plural: text(&spec["names"]["plural"]),
            singular: text(&accepted["singular"]),
            short_names: texts(&accepted["shortNames"]),
            categories: texts(&accepted["categories"]),
            namespaced: spec["scope"] == "Namespaced",
            is_deleting: meta.is_deleting(),
            webhook: (conversion["strategy"] == "Webhook").then(|| conversion["webhook"].clone()),
        }
    }
}

/// The kinds of a stored CRD. It has none until it is established.
pub fn kinds_from_crd(object: &Value, revision: u64) -> CustomKinds {
    if !super::naming::is_established(object) {
        return CustomKinds::default();
    }
    let definition = Arc::new(Definition::new(object, revision));
    let make = |index, stored| {
        let definition = Arc::clone(&definition);
        let kind = CustomKind { definition, index, stored };
        Kind::Custom(Arc::new(kind))
    };
    let stored = versions_of(object)
        .iter()
        .position(|version| version["storage"] == true)
        .map(|index| make(index, None));
    let served = versions_of(object)
        .iter()
        .enumerate()
        .filter(|(_, version)| version["served"] == true)
        .map(|(index, version)| match &stored {
            Some(kind) if version["storage"] == true => kind.clone(),
            stored => make(index, stored.clone()),
        });
    CustomKinds { served: served.collect(), stored: stored.clone() }
}

impl CustomKind {
    /// The same kind in another of its versions.
    pub(crate) fn in_version(&self, api_version: &str, stored: &Kind) -> Option<Kind> {
        if stored.api_version() == api_version {
            return Some(stored.clone());
        }
        let index = self
            .definition
            .versions
            .iter()
            .position(|version| version.api_version == api_version)?;
        Some(Kind::Custom(Arc::new(Self {
            definition: Arc::clone(&self.definition),
            index,
            stored: Some(stored.clone()),
        })))
    }
}

impl Version {
    fn new(definition: &Value, version: &Value, group: &str, kind: &str) -> Self {
        let published = &version["schema"]["openAPIV3Schema"];
        let name = version["name"].as_str().unwrap_or_default();
        let api_version = format!("{group}/{name}");
        let subresources = [("status", Subresource::Status), ("scale", Subresource::Scale)];
        let subresources = subresources
            .into_iter()
            .filter(|(name, _)| version["subresources"][*name].is_object())
            .map(|(_, subresource)| subresource);
        let selectable = items(&version["selectableFields"]).iter();
        let path = |field: &Value| Some(field["jsonPath"].as_str()?.trim_start_matches('.').into());
        let schema_name = super::schema_name(group, name, kind);
        let columns = columns::from_version(version);
        Self {
            version: name.into(),
            subresources: subresources.collect(),
            selectable: selectable.filter_map(path).collect(),
            schema: VersionSchema::new(published, kind, schema_name),
            deprecation: deprecation(definition, version, group, kind),
            row_selection: columns::selection(&columns),
            columns,
            scale: ScalePaths::from_version(version),
            api_version,
        }
    }
}

/// The warning for a deprecated version: either the definition's own, or one that recommends a
/// newer version.
fn deprecation(definition: &Value, version: &Value, group: &str, kind: &str) -> Option<String> {
    if version["deprecated"] != true {
        return None;
    }
    if let Some(warning) = version["deprecationWarning"].as_str() {
        return Some(warning.to_owned());
    }
    let name = version["name"].as_str().unwrap_or_default();
    let others = versions_of(definition)
        .iter()
        .filter(|other| other["served"] == true && other["deprecated"] != true)
        .filter_map(|other| other["name"].as_str());
    let best = others.max_by(|a, b| versions::compare(a, b));
    let better = best.filter(|best| versions::compare(best, name).is_gt());
    let warning = format!("{group}/{name} {kind} is deprecated");
    Some(match better {
        Some(better) => format!("{warning}; use {group}/{better} {kind}"),
        None => warning,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn deprecation_warning_recommends_a_newer_version() {
        let definition = json!({"spec": {"versions": [
            {"name": "v1beta1", "served": true, "deprecated": true},
            {"name": "v1", "served": true},
            {"name": "v2", "served": false},
            {"name": "v3", "served": true, "deprecated": true},
        ]}});
        let warning_of = |index: usize| {
            let version = &definition["spec"]["versions"][index];
            deprecation(&definition, version, "example.com", "Widget")
        };
        let better = "example.com/v1beta1 Widget is deprecated; use example.com/v1 Widget";
        assert_eq!(warning_of(0).as_deref(), Some(better));
        assert_eq!(warning_of(1), None);
        let none = "example.com/v3 Widget is deprecated";
        assert_eq!(warning_of(3).as_deref(), Some(none));
    }
}
