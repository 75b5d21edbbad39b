//! Reads the manifests of static pods, and turns each into a pod.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::pod::SOURCE;
use kontiki_base::limits::REQUEST_BYTES;
use kontiki_scheme::kind::Kind;
use kontiki_yaml::Limits;
use serde_json::json;
use sha2::{Digest as _, Sha256};

const MAX_MANIFESTS: usize = 256;
/// Upstream's annotation with the uid of a static pod.
const HASH: &str = "kubernetes.io/config.hash";

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error(transparent)]
    Yaml(#[from] kontiki_yaml::Error),
    #[error("the file is larger than {REQUEST_BYTES} bytes")]
    TooLarge,
    #[error("the file has several documents. Put each pod into its own file.")]
    SeveralDocuments,
    #[error("expected apiVersion v1 and kind Pod")]
    NotAPod,
    #[error("static pods may not reference resourceclaims. Remove spec.resourceClaims.")]
    ResourceClaims,
    /// Holds the API server's validation message.
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Decode(#[from] serde_json::Error),
}

/// Reads the static pods, by uid. `logged_errors` makes sure that each error is logged only once.
pub(super) fn read(
    node: &NodeInfo,
    pod_kind: &'static Kind,
    logged_errors: &mut BTreeMap<PathBuf, String>,
) -> BTreeMap<String, Arc<Pod>> {
    let dir = node.config.static_pod_dir();
    let mut paths: Vec<PathBuf> = kontiki_agent_core::files::list(&dir).collect();
    let is_hidden =
        |path: &Path| path.file_name().is_some_and(|name| name.as_encoded_bytes()[0] == b'.');
    paths.retain(|path| path.is_file() && !is_hidden(path));
    paths.sort();
    paths.truncate(MAX_MANIFESTS);
    logged_errors.retain(|path, _| paths.contains(path));
    let mut found = BTreeMap::new();
    for path in paths {
        match read_one(pod_kind, node, &path).map_err(|error| error.to_string()) {
            Ok(pod) => {
                logged_errors.remove(&path);
                found.insert(pod.metadata.uid.clone().unwrap_or_default(), Arc::new(pod));
            }
            Err(reason) => {
                if logged_errors.get(&path) != Some(&reason) {
                    tracing::error!(path = %path.display(), reason, "a manifest does not contain a valid pod");
                    logged_errors.insert(path, reason);
                }
            }
        }
    }
    found
}

fn read_one(kind: &Kind, node: &NodeInfo, path: &Path) -> Result<Pod, Error> {
    let mut text = Vec::new();
    let mut file = fs::File::open(path)?.take(REQUEST_BYTES as u64 + 1);
    if file.read_to_end(&mut text)? > REQUEST_BYTES {
        return Err(Error::TooLarge);
    }
    pod(kind, &node.name, &path.to_string_lossy(), text)
}

/// Completes a manifest like upstream: the pod is named after its node, and its uid is a hash of
/// its content.
fn pod(kind: &Kind, node_name: &str, path: &str, text: impl AsRef<[u8]>) -> Result<Pod, Error> {
    let document = kontiki_yaml::first_document(text.as_ref(), Limits::REQUEST)?;
    if document.has_ignored_rest {
        return Err(Error::SeveralDocuments);
    }
    let mut value = document.value;
    if value["kind"] != "Pod" || value["apiVersion"] != "v1" {
        return Err(Error::NotAPod);
    }
    kind.prune(&mut value).map_err(Error::Invalid)?;
    // No scheduler reserves a claim for a static pod, so the pod would wait forever.
    if value["spec"]["resourceClaims"].as_array().is_some_and(|claims| !claims.is_empty()) {
        return Err(Error::ResourceClaims);
    }
    let mut hash = Sha256::new();
    for part in [node_name, path, &value.to_string()] {
        hash.update(part.as_bytes());
        hash.update([0]);
    }
    let uid = hex::encode(&hash.finalize()[..16]);
    let name = value["metadata"]["name"].as_str().unwrap_or_default();
    value["metadata"]["name"] = format!("{name}-{}", node_name.to_lowercase()).into();
    value["metadata"]["uid"] = uid.as_str().into();
    if value["metadata"]["namespace"].as_str().is_none_or(str::is_empty) {
        value["metadata"]["namespace"] = "default".into();
    }
    value["metadata"]["annotations"][SOURCE] = "file".into();
    value["metadata"]["annotations"][HASH] = uid.into();
    value["spec"]["nodeName"] = node_name.into();
    if !value["spec"]["tolerations"].is_array() {
        value["spec"]["tolerations"] = json!([]);
    }
    if let Some(tolerations) = value["spec"]["tolerations"].as_array_mut() {
        // Taints must not evict a static pod.
        tolerations.push(json!({"operator": "Exists", "effect": "NoExecute"}));
    }
    kind.default(&mut value);
    if let Some(error) = kind.validate(&value, None).first() {
        return Err(Error::Invalid(format!("{}: {}", error.field, error.body())));
    }
    Ok(kontiki_base::json::from_value(&value)?)
}

#[cfg(test)]
mod tests {
    use kontiki_kinds::core::pod::KIND;

    use super::*;

    const WEB: &str = "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec:\n  containers: [{name: c, image: i}]\n";

    #[test]
    fn manifest_gets_the_node_name_and_a_content_based_uid() {
        let web = pod(&KIND, "n1", "/etc/web.yaml", WEB).unwrap();
        assert_eq!(web.metadata.name.as_deref(), Some("web-n1"));
        assert_eq!(web.metadata.namespace.as_deref(), Some("default"));
        assert_eq!(web, pod(&KIND, "n1", "/etc/web.yaml", WEB).unwrap());
        let other = WEB.replace("image: i", "image: j");
        let other = pod(&KIND, "n1", "/etc/web.yaml", &other).unwrap();
        assert_ne!(web.metadata.uid, other.metadata.uid);
        assert_eq!(web.spec.unwrap().restart_policy.as_deref(), Some("Always"));
    }

    #[test]
    fn mode_is_octal_and_a_trailing_separator_is_ignored() {
        let text =
            format!("{WEB}  volumes: [{{name: v, downwardAPI: {{defaultMode: 0400}}}}]\n---\n");
        let web = json!(pod(&KIND, "n1", "p", text).unwrap());
        assert_eq!(web["spec"]["volumes"][0]["downwardAPI"]["defaultMode"], 256);
    }

    #[test]
    fn invalid_manifests_are_rejected() {
        for (text, reason) in [
            ("a: [", "line"),
            ("a: 1\n---\nb: 2\n", "several documents"),
            ("apiVersion: v1\nkind: Secret\n", "kind"),
            (
                "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: []}\n",
                "containers",
            ),
        ] {
            let error = pod(&KIND, "n1", "p", text).unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }

    #[test]
    fn manifest_may_not_reference_a_resource_claim() {
        let text = format!("{WEB}  resourceClaims: [{{name: gpu, resourceClaimName: other}}]\n");
        assert!(matches!(pod(&KIND, "n1", "p", text), Err(Error::ResourceClaims)));
    }
}
