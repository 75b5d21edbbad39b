//! Reads manifests like `kubectl apply -f`, and computes a digest of the state that a plan is based
//! on.

mod files;
mod kustomize;

use anyhow::{Context, Result, bail, ensure};
pub use files::{ManifestArgs, list_folder};
use kontiki_yaml::Limits;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::json::text;

/// Metadata that the server maintains, and which is not part of the state that a plan is based on.
const SERVER_METADATA: [&str; 3] = ["resourceVersion", "managedFields", "generation"];

/// The objects of some files, in their order.
#[derive(Debug, Default)]
pub struct Manifests {
    pub objects: Vec<Value>,
    /// Warnings about parts of the files that have no effect.
    pub warnings: Vec<String>,
}

impl Manifests {
    /// Adds the objects of a YAML or JSON text. `name` is used in messages.
    pub fn parse(&mut self, bytes: &[u8], name: &str, limits: Limits) -> Result<()> {
        let documents = kontiki_yaml::documents(bytes, limits);
        for document in documents.with_context(|| format!("failed to parse {name}"))? {
            let place = format!("{name}, line {}", document.line);
            for duplicate in document.duplicates.iter().filter(|it| !it.is_merged) {
                self.warnings.push(format!(
                    "{name}, line {}: the key {} is repeated, and only its last value counts",
                    duplicate.line, duplicate.key
                ));
            }
            if document.has_ignored_rest {
                self.warnings.push(format!(
                    "{place}: the text after the end of this document is ignored. Begin each \
                     document with a line `---`."
                ));
            }
            if !document.value.is_null() {
                self.add(document.value).context(place)?;
            }
        }
        Ok(())
    }

    /// Adds an object, or the items of a List. The parser limits how deeply Lists can be nested.
    fn add(&mut self, mut document: Value) -> Result<()> {
        check_type(&document)?;
        let api_version = document["apiVersion"].clone();
        let item_kind = text(&document["kind"]).strip_suffix("List").map(str::to_owned);
        let (item_kind, items) = match (item_kind, document.get_mut("items")) {
            (Some(_), Some(Value::Null)) => return Ok(()),
            (Some(kind), Some(Value::Array(items))) => (kind, std::mem::take(items)),
            _ => {
                self.objects.push(document);
                return Ok(());
            }
        };
        for (mut item, number) in items.into_iter().zip(1..) {
            // The items of a typed list, such as a SecretList, leave out their kind.
            if let Some(fields) = item.as_object_mut()
                && !item_kind.is_empty()
            {
                fields.entry("kind").or_insert(item_kind.as_str().into());
                fields.entry("apiVersion").or_insert(api_version.clone());
            }
            self.add(item).with_context(|| format!("item {number}"))?;
        }
        Ok(())
    }
}

/// Checks that a document has `apiVersion` and `kind`, and recognizes files that are meant for
/// another command.
fn check_type(document: &Value) -> Result<()> {
    ensure!(document.is_object(), "expected an object with apiVersion and kind");
    match (text(&document["apiVersion"]), text(&document["kind"])) {
        (version, _) if version.starts_with("kustomize.config.k8s.io/") => {
            bail!("this file is a kustomization. Pass its directory to `kontiki apply -k`.")
        }
        ("", "") if document.get("services").is_some() => {
            bail!("apiVersion and kind are missing. For a Compose file, use `kontiki compose up`.")
        }
        ("", "") if document.get("resources").is_some_and(Value::is_array) => {
            bail!("apiVersion and kind are missing. For a kustomization, use `kontiki apply -k`.")
        }
        ("", "") => bail!("apiVersion and kind are missing"),
        ("", _) => bail!("apiVersion is missing"),
        (_, "") => bail!("kind is missing"),
        _ => Ok(()),
    }
}

/// An object without its status and the metadata that the server maintains.
pub fn planned(object: &Value) -> Value {
    let mut object = object.clone();
    if let Some(fields) = object.as_object_mut() {
        fields.remove("status");
    }
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|field, _| !SERVER_METADATA.contains(&field.as_str()));
    }
    object
}

/// A digest of the state of some objects. It changes when one of them is created, modified or
/// deleted, but not with their status.
#[derive(Default)]
pub struct Index(Sha256);

impl Index {
    /// Adds an object, or its absence.
    pub fn add(&mut self, path: &str, object: Option<&Value>) {
        let state = object.map(planned).unwrap_or_default();
        self.0.update(format!("{path}\n{state}\n"));
    }

    /// The digest as twelve hexadecimal digits.
    pub fn text(self) -> String {
        hex::encode(&self.0.finalize()[..6])
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn index(object: &Value) -> String {
        let mut index = Index::default();
        index.add("/p", Some(object));
        index.text()
    }

    fn parse(text: &str) -> Result<Manifests> {
        let mut manifests = Manifests::default();
        manifests.parse(text.as_bytes(), "f", Limits::FILE)?;
        Ok(manifests)
    }

    #[test]
    fn items_of_nested_and_typed_lists_have_their_kind() {
        let list = json!({"apiVersion": "v1", "kind": "SecretList", "items": [{}]});
        let empty = json!({"apiVersion": "v1", "kind": "List", "items": null});
        let list = json!({"apiVersion": "v1", "kind": "List", "items": [list, empty]});
        let objects = parse(&list.to_string()).unwrap().objects;
        assert_eq!(objects, [json!({"apiVersion": "v1", "kind": "Secret"})]);
    }

    #[test]
    fn document_that_is_no_object_is_named_by_its_line() {
        for (text, expected) in [
            ("kind: Pod", "apiVersion is missing"),
            ("- a", "expected an object"),
            ("services: {}", "kontiki compose up"),
            ("resources: [a.yaml]", "apply -k"),
            ("{apiVersion: v1, kind: List, items: [{}]}", "item 1: apiVersion and kind"),
        ] {
            let error = parse(&format!("apiVersion: v1\nkind: Pod\n---\n{text}")).unwrap_err();
            let error = format!("{error:#}");
            assert!(error.starts_with("f, line 4: ") && error.contains(expected), "{error}");
        }
    }

    #[test]
    fn text_without_effect_gets_a_warning() {
        let text = "apiVersion: v1\nkind: A\nkind: B\nc: {<<: {d: 1}, d: 2}\n...\nkind: C\n";
        let Manifests { objects, warnings } = parse(text).unwrap();
        assert_eq!(objects, [json!({"apiVersion": "v1", "kind": "B", "c": {"d": 2}})]);
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].starts_with("f, line 3: the key \"kind\""));
    }

    #[test]
    fn index_changes_with_spec_but_not_with_status() {
        let object =
            json!({"metadata": {"uid": "u", "resourceVersion": "1"}, "spec": {"replicas": 1}});
        let mut reported = object.clone();
        reported["metadata"]["resourceVersion"] = json!("2");
        reported["status"] = json!({"replicas": 1});
        assert_eq!(index(&object), index(&reported));
        reported["spec"]["replicas"] = json!(2);
        assert_ne!(index(&object), index(&reported));
        assert_eq!(index(&object).len(), 12);
    }
}
