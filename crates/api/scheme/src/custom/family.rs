//! Creates the kinds of all served versions from a stored definition.

use std::sync::Arc;

use kontiki_apimachinery::meta::Meta;
use serde_json::Value;

use super::rules::Rules;
use super::scale::ScalePaths;
use super::structural::Structural;
use super::{CustomKind, Version, columns, shape, versions};
use crate::kind::{Kind, Subresource};
use crate::managed_fields::fieldset::FieldSet;

/// What all versions of a kind that a user defined share.
#[derive(Debug)]
pub struct Definition {
    /// Uid of the stored definition.
    pub uid: Box<str>,
    /// Its name, which is the resource's id: `crontabs.stable.example.com`.
    pub resource: Arc<str>,
    /// Its revision: what was written later was written by its rules.
    pub revision: u64,
    /// API group.
    pub group: Box<str>,
    /// Kind, such as `CronTab`.
    pub kind: Box<str>,
    /// Kind of lists.
    pub list_kind: Box<str>,
    /// URL segment.
    pub plural: Box<str>,
    /// As people type it.
    pub singular: Box<str>,
    /// Short names.
    pub short_names: Vec<Box<str>>,
    /// Categories.
    pub categories: Vec<Box<str>>,
    /// Whether objects live in a namespace.
    pub namespaced: bool,
    /// Whether it is being deleted: no object is made any more.
    pub is_deleting: bool,
    /// `spec.conversion.webhook`, when a webhook makes one version of another.
    pub webhook: Option<Value>,
    /// All versions, served or not.
    pub(super) versions: Vec<Version>,
}

/// The kinds of a definition.
#[derive(Debug, Default)]
pub struct Family {
    /// Those that are served.
    pub served: Vec<Kind>,
    /// The one that is stored, served or not.
    pub stored: Option<Kind>,
}

impl Definition {
    fn of(object: &Value, revision: u64) -> Self {
        let (spec, accepted) = (&object["spec"], &object["status"]["acceptedNames"]);
        let text = |value: &Value| -> Box<str> { value.as_str().unwrap_or_default().into() };
        let texts = |value: &Value| -> Vec<Box<str>> {
            let all = value.as_array().into_iter().flatten();
            all.filter_map(Value::as_str).map(Into::into).collect()
        };
        let conversion = &spec["conversion"];
        let meta = Meta::of(object);
        let (group, kind) = (text(&spec["group"]), text(&accepted["kind"]));
        let versions =
            versions_of(object).map(|version| Version::of(object, version, &group, &kind));
        Self {
            versions: versions.collect(),
            uid: meta.uid().into(),
            resource: meta.name().into(),
            revision,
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

/// The kinds of a stored definition; none before it is established.
pub fn kinds_of(object: &Value, revision: u64) -> Family {
    let conditions = object["status"]["conditions"].as_array();
    let is_established = conditions
        .into_iter()
        .flatten()
        .any(|condition| condition["type"] == "Established" && condition["status"] == "True");
    if !is_established {
        return Family::default();
    }
    let definition = Arc::new(Definition::of(object, revision));
    let make = |at, stored| {
        let definition = Arc::clone(&definition);
        let kind = CustomKind {
            definition,
            at,
            stored,
        };
        Kind::Custom(Arc::new(kind))
    };
    let stored = versions_of(object).position(|version| version["storage"] == true);
    let stored = stored.map(|at| make(at, None));
    let served = versions_of(object).enumerate();
    let served = served.filter(|(_, version)| version["served"] == true);
    let served = served.map(|(at, version)| match &stored {
        Some(kind) if version["storage"] == true => kind.clone(),
        stored => make(at, stored.clone()),
    });
    Family {
        served: served.collect(),
        stored: stored.clone(),
    }
}

fn versions_of(definition: &Value) -> impl Iterator<Item = &Value> {
    let versions = definition["spec"]["versions"].as_array();
    versions.into_iter().flatten()
}

impl CustomKind {
    /// The same kind in another of its versions.
    pub(crate) fn in_version(&self, api_version: &str, stored: &Kind) -> Option<Kind> {
        if stored.api_version() == api_version {
            return Some(stored.clone());
        }
        let mut all = self.definition.versions.iter();
        let at = all.position(|version| version.api_version == api_version)?;
        Some(Kind::Custom(Arc::new(Self {
            definition: Arc::clone(&self.definition),
            at,
            stored: Some(stored.clone()),
        })))
    }
}

impl Version {
    fn of(definition: &Value, version: &Value, group: &str, kind: &str) -> Self {
        let published = &version["schema"]["openAPIV3Schema"];
        let structural = Structural::of(published);
        let name = version["name"].as_str().unwrap_or_default();
        let api_version = format!("{group}/{name}");
        let subresources = [
            ("scale", Subresource::Scale),
            ("status", Subresource::Status),
        ];
        let subresources = subresources
            .into_iter()
            .filter(|(name, _)| version["subresources"][*name].is_object())
            .map(|(_, subresource)| subresource);
        let selectable = version["selectableFields"].as_array();
        let selectable = selectable.into_iter().flatten();
        let path = |field: &Value| Some(field["jsonPath"].as_str()?.trim_start_matches('.').into());
        let schema_name = super::schema_name(group, name, kind);
        Self {
            version: name.into(),
            subresources: subresources.collect(),
            selectable: selectable.filter_map(path).collect(),
            schema: shape::of_resource(&structural, kind, &schema_name),
            status_resets: status_resets(&structural),
            deprecation: deprecation(definition, version, group, kind),
            published: published.clone(),
            columns: columns::of(version),
            scale: ScalePaths::of_version(version),
            rules: Rules::of(&structural),
            api_version,
            structural,
        }
    }
}

/// All but the status and the metadata's own.
fn status_resets(schema: &Structural) -> FieldSet {
    let fields = schema.properties.keys();
    let fields =
        fields.filter(|name| !matches!(&***name, "status" | "metadata" | "apiVersion" | "kind"));
    let paths: Vec<[&str; 1]> = fields.map(|name| [&**name]).collect();
    let paths: Vec<&[&str]> = paths.iter().map(|path| &path[..]).collect();
    FieldSet::of_fields(&paths)
}

/// The warning for a deprecated version: either the definition's own, or one that recommends a newer version.
fn deprecation(definition: &Value, version: &Value, group: &str, kind: &str) -> Option<String> {
    if version["deprecated"] != true {
        return None;
    }
    if let Some(warning) = version["deprecationWarning"].as_str() {
        return Some(warning.to_owned());
    }
    let name = version["name"].as_str().unwrap_or_default();
    let others = versions_of(definition)
        .filter(|other| other["served"] == true && other["deprecated"] != true)
        .filter_map(|other| other["name"].as_str());
    let best = others.max_by(|a, b| versions::compare(a, b));
    let better = best.filter(|best| versions::compare(best, name).is_gt());
    let told = format!("{group}/{name} {kind} is deprecated");
    Some(match better {
        Some(better) => format!("{told}; use {group}/{better} {kind}"),
        None => told,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn who_uses_a_deprecated_version_is_told_of_a_better_one() {
        let definition = json!({"spec": {"versions": [
            {"name": "v1beta1", "served": true, "deprecated": true},
            {"name": "v1", "served": true},
            {"name": "v2", "served": false},
            {"name": "v3", "served": true, "deprecated": true},
        ]}});
        let told = |at: usize| {
            let version = &definition["spec"]["versions"][at];
            deprecation(&definition, version, "example.com", "Widget")
        };
        let better = "example.com/v1beta1 Widget is deprecated; use example.com/v1 Widget";
        assert_eq!(told(0).as_deref(), Some(better));
        assert_eq!(told(1), None);
        let none = "example.com/v3 Widget is deprecated";
        assert_eq!(told(3).as_deref(), Some(none));
    }
}
