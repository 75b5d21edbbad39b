//! Reads manifests like `kubectl apply -f`, and the state that a plan was based on.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_io::files;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::objects::ObjectClient;

/// Metadata that the server maintains, and which is not part of the state that a plan is based on.
const SERVER_METADATA: [&str; 3] = ["resourceVersion", "managedFields", "generation"];

/// Reads all objects from files, directories, and standard input (`-`).
pub fn read(paths: &[PathBuf]) -> Result<Vec<Value>> {
    let mut objects = Vec::new();
    for path in paths {
        if path == Path::new("-") {
            let mut text = String::new();
            std::io::stdin()
                .read_to_string(&mut text)
                .context("cannot read standard input")?;
            parse(&text, "standard input", &mut objects)?;
            continue;
        }
        for path in expand(path)? {
            let name = path.display().to_string();
            parse(&files::read(&path)?, &name, &mut objects)?;
        }
    }
    if objects.is_empty() {
        bail!("no objects found; specify a manifest with -f");
    }
    Ok(objects)
}

fn expand(path: &Path) -> Result<Vec<PathBuf>> {
    if path.is_dir() {
        list_folder(path)
    } else {
        Ok(vec![path.to_owned()])
    }
}

/// The manifest files of a directory, sorted by name.
pub fn list_folder(path: &Path) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(path);
    let entries = entries.with_context(|| format!("cannot read {}", path.display()))?;
    let mut found = Vec::new();
    for entry in entries {
        let path = entry?.path();
        let extension = path.extension().and_then(|it| it.to_str());
        if matches!(extension, Some("yaml" | "yml" | "json")) {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// Appends the objects in a multi-document YAML text. `name` is used in errors.
pub fn parse(text: &str, name: &str, objects: &mut Vec<Value>) -> Result<()> {
    let documents: Vec<Value> = serde_saphyr::from_multiple(text)
        .map_err(files::yaml_error)
        .with_context(|| format!("failed to parse {name} as YAML"))?;
    documents
        .into_iter()
        .try_for_each(|document| collect(document, name, objects))
}

/// Adds an object, or the items of a List. The parser limits how deeply Lists can be nested.
pub fn collect(mut document: Value, name: &str, objects: &mut Vec<Value>) -> Result<()> {
    let kind = document["kind"].as_str().unwrap_or_default().to_owned();
    let Some(item_kind) = kind
        .strip_suffix("List")
        .filter(|_| document["items"].is_array())
    else {
        if kind.is_empty() || !document["apiVersion"].is_string() {
            bail!(
                "{name} contains a document without apiVersion and kind; for a Compose file, use `kontiki compose up`"
            );
        }
        objects.push(document);
        return Ok(());
    };
    let api_version = document["apiVersion"].clone();
    for item in document["items"].as_array_mut().into_iter().flatten() {
        // The items of a typed list, such as a SecretList, leave out their kind.
        if let Some(fields) = item.as_object_mut().filter(|_| !item_kind.is_empty()) {
            fields.entry("kind").or_insert(item_kind.into());
            fields.entry("apiVersion").or_insert(api_version.clone());
        }
        collect(item.take(), name, objects)?;
    }
    Ok(())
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

/// A digest of the state of some objects. It changes when one of them is created, modified or deleted, but not with their status.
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

    /// The state of the cluster with respect to `manifests`, and the existing object for each.
    pub async fn compute(
        objects: &ObjectClient,
        manifests: &[Value],
        namespace: &str,
    ) -> Result<(String, Vec<Option<Value>>)> {
        let (mut index, mut found) = (Self::default(), Vec::new());
        for manifest in manifests {
            // An object of an unknown kind cannot exist yet.
            let current = match objects.path_of(manifest, namespace) {
                Ok(path) => {
                    let current = objects.get(&path).await?;
                    index.add(&path, current.as_ref());
                    current
                }
                Err(_) => None,
            };
            found.push(current);
        }
        Ok((index.text(), found))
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

    #[test]
    fn parses_documents_and_lists_and_rejects_others() {
        let mut objects = Vec::new();
        let text = "apiVersion: v1\nkind: Pod\n---\n---\napiVersion: v1\nkind: List\nitems:\n\
                    - {apiVersion: v1, kind: Secret}\n";
        parse(text, "f", &mut objects).unwrap();
        let kinds: Vec<&Value> = objects.iter().map(|object| &object["kind"]).collect();
        assert_eq!(kinds, ["Pod", "Secret"]);
        let error = parse("a: b", "f", &mut objects).unwrap_err();
        assert!(error.to_string().starts_with("f contains"), "{error}");
    }

    #[test]
    fn items_of_nested_and_typed_lists_have_their_kind() {
        let list = json!({"apiVersion": "v1", "kind": "SecretList", "items": [{}]});
        let list = json!({"apiVersion": "v1", "kind": "List", "items": [list]});
        let mut objects = Vec::new();
        parse(&list.to_string(), "f", &mut objects).unwrap();
        assert_eq!(objects, [json!({"apiVersion": "v1", "kind": "Secret"})]);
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
