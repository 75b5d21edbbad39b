//! The objects of a release, before and after it, in the form in which the cluster stores them.

use std::collections::BTreeSet;
use std::io::Read as _;

use anyhow::{Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_apimachinery::meta::Meta;
use kontiki_client::history::content_of;
use kontiki_client::json::{items, text};
use kontiki_client::objects::ObjectClient;
use kontiki_cluster_images::ClusterImage;
use kontiki_releases::{Collection, Commit, Image, MAX_CONTENTS_BYTES, MAX_IMAGES, MAX_OBJECTS};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::apply::last_applied;
use crate::undo::marks::{RESTORED_VERSION, ROLLED_BACK_TO};
use crate::undo::{fresh, title_of};

/// The size limit of the JSON. A replica decodes it when it takes over a release.
const MAX_JSON_BYTES: usize = 32 << 20;
const COMPRESSION_LEVEL: i32 = 3;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Contents {
    pub entries: Vec<Entry>,
    /// Whether the entries have the objects after the release.
    pub is_complete: bool,
    /// What the release has reported, and the output of the Jobs that its rollback deleted.
    pub log: Vec<String>,
}

/// An object of a release. `before` and `after` are `None` if it did not exist at that time.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Entry {
    pub path: String,
    pub before: Option<Value>,
    pub after: Option<Value>,
}

impl Contents {
    /// Reads the objects at `paths` before a release. Leaves out those that the user may not read.
    pub(super) async fn read(objects: &ObjectClient, paths: &[String]) -> Result<Self> {
        let mut seen = BTreeSet::new();
        let mut entries = Vec::new();
        for path in paths.iter().filter(|it| Collection::of(it).is_some() && seen.insert(*it)) {
            // The release itself reports why such an object cannot be written.
            if let Ok(before) = read_object(objects, path).await? {
                entries.push(Entry { path: path.clone(), before, after: None });
            }
        }
        Ok(Self { entries, ..Self::default() })
    }

    /// Reads the objects again after the release.
    pub(super) async fn complete(&mut self, objects: &ObjectClient) -> Result<()> {
        for entry in &mut self.entries {
            entry.after = read_object(objects, &entry.path).await??;
        }
        self.is_complete = true;
        Ok(())
    }

    pub(super) fn collections(&self) -> BTreeSet<Collection> {
        self.entries.iter().filter_map(|it| Collection::of(&it.path)).collect()
    }

    /// The images after the release. Those that were built for the cluster get `commit`.
    pub(super) fn images(&self, commit: Option<&Commit>) -> Vec<Image> {
        let mut images = Vec::new();
        for Entry { path, after, .. } in &self.entries {
            let pod = ["/spec/template/spec", "/spec/jobTemplate/spec/template/spec", "/spec"]
                .into_iter()
                .find_map(|pointer| after.as_ref()?.pointer(pointer));
            for container in pod.into_iter().flat_map(|it| items(&it["containers"])) {
                let image = text(&container["image"]);
                images.push(Image {
                    workload: title_of(path),
                    container: text(&container["name"]).to_owned(),
                    image: image.to_owned(),
                    commit: ClusterImage::parse(image).and(commit).cloned(),
                });
            }
        }
        images.truncate(MAX_IMAGES);
        images
    }

    /// Returns `None` if the contents are too large for the cluster to store.
    pub(super) fn encode(&self) -> Result<Option<String>> {
        let json = serde_json::to_vec(self)?;
        if json.len() > MAX_JSON_BYTES || self.entries.len() > MAX_OBJECTS as usize {
            return Ok(None);
        }
        let encoded = STANDARD.encode(zstd::encode_all(&json[..], COMPRESSION_LEVEL)?);
        Ok(Some(encoded).filter(|it| it.len() <= MAX_CONTENTS_BYTES))
    }

    pub(super) fn decode(encoded: &str) -> Result<Self> {
        let compressed = STANDARD.decode(encoded)?;
        let mut json = Vec::new();
        zstd::Decoder::new(&compressed[..])?.take(MAX_JSON_BYTES as u64).read_to_end(&mut json)?;
        let contents: Self = serde_json::from_slice(&json)?;
        for Entry { path, before, after } in &contents.entries {
            ensure!(Collection::of(path).is_some(), "{path:?} is not the path of an object");
            ensure!(before.iter().chain(after).all(has_valid_metadata), "{path} is not an object");
        }
        Ok(contents)
    }
}

/// Whether annotations can be added to a value. Indexing anything but a map would panic.
fn has_valid_metadata(object: &Value) -> bool {
    let annotations = &object["metadata"]["annotations"];
    object["metadata"].is_object() && (annotations.is_object() || annotations.is_null())
}

/// Reads an object without the fields that a record does not need. The inner error means that the
/// server has refused the request.
async fn read_object(objects: &ObjectClient, path: &str) -> Result<Result<Option<Value>>> {
    let response = objects.send("GET", path, None).await?;
    if response.code == 404 {
        return Ok(Ok(None));
    }
    Ok(response.json().map(|mut object| {
        // Drop the annotations of controllers now, because only `managedFields` identifies them.
        let annotations = content_of(&object).pointer_mut("/metadata/annotations").map(Value::take);
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("managedFields");
            metadata.remove("annotations");
            metadata.extend(annotations.map(|it| ("annotations".to_owned(), it)));
        }
        // A rollback needs the status of a Job, to tell whether the Job had finished.
        if object["kind"] != "Job"
            && let Some(fields) = object.as_object_mut()
        {
            fields.remove("status");
        }
        Some(object).filter(|it| !Meta::new(it).is_deleting())
    }))
}

/// What a release has asked for in an object, without the marks that commands and the server add.
pub fn configuration(object: &Value) -> Value {
    let mut content = match text(&object["kind"]) {
        "Job" => fresh(object, &mut Vec::new()),
        _ => content_of(object),
    };
    last_applied::remove(&mut content);
    if let Some(metadata) = content.get_mut("metadata").and_then(Value::as_object_mut)
        && let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut)
    {
        annotations.retain(|key, _| ![RESTORED_VERSION, ROLLED_BACK_TO].contains(&key.as_str()));
        if annotations.is_empty() {
            metadata.remove("annotations");
        }
    }
    content
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn encoded(path: &str, before: Value) -> String {
        let entries = vec![Entry { path: path.to_owned(), before: Some(before), after: None }];
        Contents { entries, ..Contents::default() }.encode().unwrap().unwrap()
    }

    #[test]
    fn contents_are_only_decoded_if_they_have_whole_objects() {
        let path = "/api/v1/namespaces/a/secrets/b";
        let object = json!({"metadata": {"name": "b"}});
        let decoded = Contents::decode(&encoded(path, object.clone())).unwrap();
        assert_eq!(decoded.entries[0].before.as_ref(), Some(&object));
        assert!(Contents::decode(&encoded(&format!("{path}/exec"), object)).is_err());
        assert!(Contents::decode(&encoded(path, json!({"metadata": {"annotations": 1}}))).is_err());
        assert!(Contents::decode(&encoded(path, json!([]))).is_err());
    }

    #[test]
    fn contents_that_expand_beyond_the_limit_are_refused() {
        let json = format!(r#"{{"log": ["{}"]}}"#, " ".repeat(MAX_JSON_BYTES));
        let compressed = zstd::encode_all(json.as_bytes(), 1).unwrap();
        assert!(Contents::decode(&STANDARD.encode(compressed)).is_err());
    }
}
