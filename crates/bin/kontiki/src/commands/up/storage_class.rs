//! Creates the StorageClass `standard` in a local cluster, because manifests that were written for
//! minikube or kind refer to it.

use std::time::Duration;

use anyhow::{Context as _, Result};
use kontiki_apimachinery::volumes::LOCAL_PATH;
use kontiki_client::api::ApiClient;
use kontiki_client::config::ClientConfig;
use kontiki_io::files;
use kontiki_local::layout::Layout;
use serde_json::json;

const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";
const TIMEOUT: Duration = Duration::from_secs(5);

/// Creates the class unless it exists. That happens once in a cluster's life, so users can delete
/// or replace the class.
pub async fn create_once(layout: &Layout, config: &ClientConfig) -> Result<()> {
    let marker = layout.configs().join("standard-class-created");
    if marker.exists() {
        return Ok(());
    }
    let class = json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": "standard"},
        "provisioner": LOCAL_PATH,
        "allowVolumeExpansion": true,
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer",
    });
    let client = ApiClient::new(config)?;
    let request = client.send_with("POST", CLASSES, &[], class.to_string().into());
    tokio::time::timeout(TIMEOUT, request)
        .await
        .context("the API did not respond")
        .and_then(|response| response?.check_created())
        .context("failed to create the StorageClass standard")?;
    files::write_private(&marker, b"")
}
