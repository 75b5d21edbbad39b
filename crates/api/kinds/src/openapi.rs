//! OpenAPI v3 documents, one for each group version. kubectl uses them for `explain`, to validate
//! fields, and to merge lists.
//!
//! The parts of a document are built on demand and are not kept, because the descriptions alone
//! take more memory than all other data about the kinds. The HTTP layer assembles, hashes and
//! caches the documents.

use kontiki_apimachinery::version::VERSION;
use kontiki_scheme::kind::Kind;
use serde_json::{Map, Value, json};

mod connect;
mod operations;
mod paths;
mod schemas;
mod values;

/// The `info` of every document.
pub fn info() -> Value {
    json!({"title": "Kubernetes", "version": VERSION})
}

/// The `components.securitySchemes` of every document.
pub fn security_schemes() -> Value {
    json!({"BearerToken": {
        "type": "apiKey",
        "description": "Bearer Token authentication",
        "name": "authorization",
        "in": "header",
    }})
}

/// The `paths` of some kinds.
pub fn paths(kinds: &[Kind]) -> Map<String, Value> {
    let mut all = Map::new();
    for kind in kinds {
        paths::add(kind, &mut all);
    }
    all
}

/// The `components.schemas` of some kinds, and of all types that they refer to.
pub fn schemas(kinds: &[Kind]) -> Map<String, Value> {
    let mut components = schemas::Components::default();
    for kind in kinds {
        components.add(kind);
    }
    components.into_schemas()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::discovery::{group_versions, kinds_of};
    use crate::served::Kinds;

    fn openapi_v3(kinds: &Kinds, group: &str, version: &str) -> Value {
        let kinds: Vec<Kind> = kinds_of(kinds, group, version).cloned().collect();
        json!({"paths": paths(&kinds), "components": {"schemas": schemas(&kinds)}})
    }

    fn references(value: &Value, collected: &mut Vec<String>) {
        match value {
            Value::Object(fields) => {
                if let Some(Value::String(reference)) = fields.get("$ref") {
                    collected.push(reference.clone());
                }
                fields.values().for_each(|value| references(value, collected));
            }
            Value::Array(items) => items.iter().for_each(|value| references(value, collected)),
            _ => {}
        }
    }

    #[test]
    fn every_reference_resolves_in_every_document() {
        let kinds = Kinds::built_in();
        for (group, version) in group_versions(&kinds) {
            let document = openapi_v3(&kinds, group, version);
            let schemas = document["components"]["schemas"].as_object().unwrap();
            let mut collected = Vec::new();
            references(&document, &mut collected);
            assert!(!collected.is_empty());
            for reference in collected {
                let name = reference.strip_prefix("#/components/schemas/").unwrap();
                assert!(schemas.contains_key(name), "{group}/{version}: {reference}");
            }
        }
    }

    #[test]
    fn patch_operation_lists_parameters_and_gvk() {
        let document = openapi_v3(&Kinds::built_in(), "apps", "v1");
        let path = &document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"];
        let patch = &path["patch"];
        let names: Vec<&str> = patch["parameters"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(|parameter| parameter["name"].as_str())
            .collect();
        for name in ["dryRun", "fieldManager", "fieldValidation", "force"] {
            assert!(names.contains(&name), "{name}");
        }
        assert_eq!(patch["x-kubernetes-action"], "patch");
        assert_eq!(
            patch["x-kubernetes-group-version-kind"],
            json!({"group": "apps", "version": "v1", "kind": "Deployment"})
        );
    }

    #[test]
    fn embedded_kind_of_another_group_has_its_gvk() {
        let document = openapi_v3(&Kinds::built_in(), "apps", "v1");
        let claim = &document["components"]["schemas"]["io.k8s.api.core.v1.PersistentVolumeClaim"];
        let expected = json!([{"group": "", "version": "v1", "kind": "PersistentVolumeClaim"}]);
        assert_eq!(claim["x-kubernetes-group-version-kind"], expected);
    }

    #[test]
    fn every_enum_field_exists_in_a_document() {
        let kinds = Kinds::built_in();
        let documents: Vec<Value> = group_versions(&kinds)
            .into_iter()
            .map(|(group, version)| openapi_v3(&kinds, group, version))
            .collect();
        for field in values::fields() {
            let (definition, name) = field.rsplit_once('.').unwrap();
            let pointer = format!("/components/schemas/io.k8s.api.{definition}/properties/{name}");
            let collected = documents
                .iter()
                .find_map(|document| document.pointer(&pointer))
                .unwrap_or_else(|| panic!("no {field}"));
            let enum_values = collected.get("enum").or_else(|| collected["items"].get("enum"));
            assert!(enum_values.is_some(), "{field}");
        }
    }

    #[test]
    fn schemas_carry_list_rules_and_kinds() {
        let document = openapi_v3(&Kinds::built_in(), "", "v1");
        let schemas = &document["components"]["schemas"];
        let containers = &schemas["io.k8s.api.core.v1.PodSpec"]["properties"]["containers"];
        assert_eq!(containers["x-kubernetes-list-type"], "map");
        assert_eq!(containers["x-kubernetes-list-map-keys"], json!(["name"]));
        assert_eq!(containers["x-kubernetes-patch-merge-key"], "name");
        let pod = &schemas["io.k8s.api.core.v1.Pod"];
        assert_eq!(pod["x-kubernetes-group-version-kind"][0]["kind"], "Pod");
        assert!(pod.get("required").is_none(), "metadata may be left out");
        let selector = &schemas["io.k8s.apimachinery.pkg.apis.meta.v1.LabelSelector"];
        assert_eq!(selector["x-kubernetes-map-type"], "atomic");
    }
}
