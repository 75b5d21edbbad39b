//! Reads manifests like `kubectl apply -f`, and the state that a plan was based on.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::files;
use crate::objects::Objects;

/// Metadata that the server maintains, and which is not part of the state that a plan is based on.
const UNPLANNED: [&str; 3] = ["resourceVersion", "managedFields", "generation"];

/// Reads all objects of files, folders and `-`, which is standard input.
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
        bail!("no objects found; name a file with -f");
    }
    Ok(objects)
}

/// A file, or the manifests of a folder.
fn expand(path: &Path) -> Result<Vec<PathBuf>> {
    if path.is_dir() {
        in_folder(path)
    } else {
        Ok(vec![path.to_owned()])
    }
}

/// The manifests of a folder, by name.
pub fn in_folder(path: &Path) -> Result<Vec<PathBuf>> {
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

/// Takes the objects of a text's documents.
pub fn parse(text: &str, name: &str, objects: &mut Vec<Value>) -> Result<()> {
    let documents: Vec<Value> = serde_saphyr::from_multiple(text)
        .map_err(files::yaml_error)
        .with_context(|| format!("{name} is no YAML"))?;
    let mut documents = documents.into_iter();
    documents.try_for_each(|document| collect(document, name, objects))
}

/// Adds an object, or the items of a List. The parser limits how deeply Lists can be nested.
fn collect(mut document: Value, name: &str, objects: &mut Vec<Value>) -> Result<()> {
    let kind = document["kind"].as_str().unwrap_or_default().to_owned();
    let Some(item_kind) = kind
        .strip_suffix("List")
        .filter(|_| document["items"].is_array())
    else {
        if kind.is_empty() || !document["apiVersion"].is_string() {
            bail!(
                "{name} holds a document without apiVersion and kind; a Compose file is for `kontiki compose up`"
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
        UNPLANNED.iter().for_each(|field| {
            metadata.remove(*field);
        });
    }
    object
}

/// Names the state of some objects: the same as long as nobody creates, changes or deletes one of them. What controllers
/// report of them does not count.
pub struct Index(Sha256);

impl Default for Index {
    fn default() -> Self {
        Self(Sha256::new())
    }
}

impl Index {
    /// Takes in an object, or that there is none at its path.
    pub fn add(&mut self, path: &str, object: Option<&Value>) {
        let state = object.map(planned).unwrap_or_default();
        self.0.update(format!("{path}\n{state}\n"));
    }

    /// Twelve digits.
    pub fn text(self) -> String {
        let bytes = self.0.finalize();
        bytes.iter().take(6).map(|it| format!("{it:02x}")).collect()
    }

    /// The state of the cluster with respect to `manifests`, and the existing object for each.
    pub async fn of(
        objects: &mut Objects,
        manifests: &[Value],
        namespace: &str,
    ) -> Result<(String, Vec<Option<Value>>)> {
        let (mut index, mut found) = (Self::default(), Vec::new());
        for manifest in manifests {
            // Of a kind that is defined only now there is nothing yet.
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
    fn documents_and_lists_are_read_and_others_refused() {
        let mut objects = Vec::new();
        let text = "apiVersion: v1\nkind: Pod\n---\n---\napiVersion: v1\nkind: List\nitems:\n\
                    - {apiVersion: v1, kind: Secret}\n";
        parse(text, "f", &mut objects).unwrap();
        let kinds: Vec<&Value> = objects.iter().map(|object| &object["kind"]).collect();
        assert_eq!(kinds, ["Pod", "Secret"]);
        let error = parse("a: b", "f", &mut objects).unwrap_err();
        assert!(error.to_string().starts_with("f holds"), "{error}");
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
    fn an_index_moves_with_what_people_say_and_not_with_reports() {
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
