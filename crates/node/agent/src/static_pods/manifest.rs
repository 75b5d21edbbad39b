//! Reads a manifest and turns it into a pod.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_base::limits::REQUEST_BYTES;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::SOURCE;
use crate::node::Node;

/// Manifests of a folder.
const MANIFESTS: usize = 256;
/// The uid of a static pod, by upstream's name for it.
const HASH: &str = "kubernetes.io/config.hash";

/// The pods of a directory by uid. `told` contains the errors that have already been logged, so that each is only logged once.
pub(super) fn read(
    node: &Node,
    folder: &Path,
    told: &mut BTreeMap<PathBuf, String>,
) -> BTreeMap<String, Arc<Pod>> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    let is_hidden = |path: &Path| {
        path.file_name()
            .is_some_and(|name| name.as_encoded_bytes()[0] == b'.')
    };
    paths.retain(|path| path.is_file() && !is_hidden(path));
    paths.sort();
    paths.truncate(MANIFESTS);
    told.retain(|path, _| paths.contains(path));
    let mut found = BTreeMap::new();
    for path in paths {
        match read_one(node, &path) {
            Ok(pod) => {
                told.remove(&path);
                found.insert(pod.metadata.uid.clone().unwrap_or_default(), Arc::new(pod));
            }
            Err(why) => {
                if told.get(&path) != Some(&why) {
                    tracing::error!(path = %path.display(), why, "a manifest does not contain a valid pod");
                    told.insert(path, why);
                }
            }
        }
    }
    found
}

fn read_one(node: &Node, path: &Path) -> Result<Pod, String> {
    let mut text = String::new();
    let file = fs::File::open(path).map_err(|error| error.to_string())?;
    let read = file.take(REQUEST_BYTES as u64).read_to_string(&mut text);
    read.map_err(|error| error.to_string())?;
    pod(&node.name, &path.to_string_lossy(), &text)
}

/// The pod of a manifest, as upstream completes it: named after its node, with a uid that follows from all that it says.
fn pod(node_name: &str, path: &str, text: &str) -> Result<Pod, String> {
    let mut value: Value = serde_saphyr::from_str(text).map_err(|error| {
        let text = error.to_string();
        text.lines().next().unwrap_or_default().to_owned()
    })?;
    if value["kind"] != "Pod" || value["apiVersion"] != "v1" {
        return Err("its kind is not Pod of v1".to_owned());
    }
    let kind = kontiki_kinds::by_resource("pods").ok_or("pods are not known")?;
    kind.check(&mut value)?;
    let mut hash = Sha256::new();
    for part in [node_name, path, &value.to_string()] {
        hash.update(part.as_bytes());
        hash.update([0]);
    }
    let uid: String = hash
        .finalize()
        .iter()
        .take(16)
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let name = value["metadata"]["name"].as_str().unwrap_or_default();
    value["metadata"]["name"] = format!("{name}-{}", node_name.to_lowercase()).into();
    value["metadata"]["uid"] = uid.as_str().into();
    if value["metadata"]["namespace"]
        .as_str()
        .is_none_or(str::is_empty)
    {
        value["metadata"]["namespace"] = "default".into();
    }
    value["metadata"]["annotations"][SOURCE] = "file".into();
    value["metadata"]["annotations"][HASH] = uid.into();
    value["spec"]["nodeName"] = node_name.into();
    if !value["spec"]["tolerations"].is_array() {
        value["spec"]["tolerations"] = json!([]);
    }
    if let Some(tolerations) = value["spec"]["tolerations"].as_array_mut() {
        // Nobody but who owns the folder ends it.
        tolerations.push(json!({"operator": "Exists", "effect": "NoExecute"}));
    }
    kind.default(&mut value);
    if let Some(error) = kind.validate(&value, None).first() {
        return Err(format!("{}: {}", error.field, error.body()));
    }
    serde_json::from_value(value).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: &str = "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec:\n  containers: [{name: c, image: i}]\n";

    #[test]
    fn a_manifest_becomes_a_pod_of_its_node_and_a_change_another_one() {
        let web = pod("n1", "/etc/web.yaml", WEB).unwrap();
        assert_eq!(web.metadata.name.as_deref(), Some("web-n1"));
        assert_eq!(web.metadata.namespace.as_deref(), Some("default"));
        assert_eq!(web, pod("n1", "/etc/web.yaml", WEB).unwrap());
        let other = WEB.replace("image: i", "image: j");
        let other = pod("n1", "/etc/web.yaml", &other).unwrap();
        assert_ne!(web.metadata.uid, other.metadata.uid);
        assert_eq!(web.spec.unwrap().restart_policy.as_deref(), Some("Always"));
    }

    #[test]
    fn what_is_no_pod_is_told() {
        for (text, why) in [
            ("a: [", "line"),
            ("apiVersion: v1\nkind: Secret\n", "kind"),
            (
                "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: []}\n",
                "containers",
            ),
        ] {
            let error = pod("n1", "p", text).unwrap_err();
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
