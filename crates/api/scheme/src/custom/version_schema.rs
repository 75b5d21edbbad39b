//! The schema of one version of a CRD. Its compiled forms take many times the memory of its text,
//! and most clusters have kinds and versions that nobody uses, so each is built at first use.

use std::sync::OnceLock;

use kontiki_apimachinery::schema::Schema;
use serde_json::Value;

use super::merge_schema;
use super::rules::Rules;
use super::structural::Structural;
use crate::managed_fields::fieldset::FieldSet;

#[derive(Debug)]
pub(crate) struct VersionSchema {
    json: Box<str>,
    kind: Box<str>,
    /// The name of the schema in OpenAPI.
    name: String,
    structural: OnceLock<Structural>,
    merge: OnceLock<Schema>,
    status_resets: OnceLock<FieldSet>,
    rules: OnceLock<Rules>,
}

impl VersionSchema {
    pub(super) fn new(published: &Value, kind: &str, name: String) -> Self {
        Self {
            json: published.to_string().into(),
            kind: kind.into(),
            name,
            structural: OnceLock::new(),
            merge: OnceLock::new(),
            status_resets: OnceLock::new(),
            rules: OnceLock::new(),
        }
    }

    /// The schema as the definition contains it.
    pub(super) fn published(&self) -> Value {
        // It is within the parser's limit of depth, because its whole definition was.
        serde_json::from_str(&self.json).unwrap_or_default()
    }

    pub(super) fn structural(&self) -> &Structural {
        self.structural.get_or_init(|| Structural::from_json(&self.published()))
    }

    /// The schema by which objects are merged and their fields are owned.
    pub(crate) fn merge(&self) -> &Schema {
        self.merge.get_or_init(|| {
            merge_schema::resource_schema(self.structural(), &self.kind, &self.name)
        })
    }

    /// The fields that a status update resets: all top-level fields except for status and the type.
    pub(crate) fn status_resets(&self) -> &FieldSet {
        self.status_resets.get_or_init(|| {
            let paths: Vec<[&str; 1]> = self
                .structural()
                .properties
                .keys()
                .map(|name| &**name)
                .filter(|name| !matches!(*name, "status" | "metadata" | "apiVersion" | "kind"))
                .chain(["metadata"])
                .map(|name| [name])
                .collect();
            let paths: Vec<&[&str]> = paths.iter().map(|path| &path[..]).collect();
            FieldSet::from_paths(&paths)
        })
    }

    pub(super) fn rules(&self) -> &Rules {
        self.rules.get_or_init(|| Rules::compile(self.structural()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::custom::kinds_from_crd;
    use crate::kind::Kind;

    #[test]
    fn only_the_forms_that_a_version_needs_are_compiled() {
        let schema =
            json!({"type": "object", "properties": {"size": {"type": "integer", "default": 1}}});
        let version = |name: &str| json!({"name": name, "served": true, "storage": name == "v1", "schema": {"openAPIV3Schema": schema}});
        let crd = json!({
            "spec": {"group": "example.com", "versions": [version("v1"), version("v2")]},
            "status": {"acceptedNames": {"kind": "Widget"}, "conditions": [{"type": "Established", "status": "True"}]},
        });
        let kinds = kinds_from_crd(&crd, 1).served;
        let [Kind::Custom(v1), Kind::Custom(v2)] = &kinds[..] else {
            panic!("{kinds:?}");
        };
        let mut object = json!({});
        v1.default(&mut object);
        assert_eq!(object, json!({"size": 1}));
        assert!(v1.schema.rules.get().is_none() && v1.schema.merge.get().is_none());
        assert_eq!(v2.schema.published(), schema);
        assert!(v2.schema.structural.get().is_none());
    }
}
