//! Lists the images that users have uploaded to a cluster, and checks whether the cluster's nodes
//! can run an image's platform.

use anyhow::{Context as _, Result, ensure};
use kontiki_base::json::from_slice;
use kontiki_client::api::ApiClient;
use kontiki_cluster_images::api::{ImageList, PATH};

/// Lists the images that the cluster keeps for a namespace. If the cluster is too old to keep
/// images, the error has the reason `NotFound` for an administrator, and `Forbidden` for other
/// users.
pub async fn list(client: &ApiClient, namespace: &str) -> Result<ImageList> {
    ensure!(
        kontiki_apimachinery::names::dns1123_label(namespace).is_empty(),
        "invalid namespace {namespace:?}: expected lower-case letters, digits and dashes"
    );
    let response = client.get(&format!("{PATH}/{namespace}")).await?;
    response.check().with_context(|| match response.code {
        403 => format!(
            "the cluster is too old to keep images, or you may not list the images of the \
             namespace {namespace}"
        ),
        404 => "the cluster is too old to keep images".to_owned(),
        _ => "failed to list the cluster's images".to_owned(),
    })?;
    from_slice(&response.body).context("the server's response is not a list of images")
}

/// Returns whether any node can run an image. `nodes` lists the architectures of the nodes. If that
/// list is empty, every architecture is accepted.
pub fn can_run(nodes: &[String], os: &str, architecture: &str) -> bool {
    os == "linux" && (nodes.is_empty() || nodes.iter().any(|it| it == architecture))
}

/// Like [`can_run`], but returns an error that says how to build the right image.
pub fn check_platform(nodes: &[String], name: &str, os: &str, architecture: &str) -> Result<()> {
    let wanted = nodes.first().map_or("linux".to_owned(), |it| format!("linux/{it}"));
    ensure!(
        can_run(nodes, os, architecture),
        "the image {name} is for {os}/{architecture}, which no node can run. Build it with \
         `--platform {wanted}`."
    );
    Ok(())
}

/// Returns the platform for which images must be built or pulled. Returns `None` if the nodes can
/// run `engine`, the architecture of the local Docker Engine.
pub fn foreign_platform(nodes: &[String], engine: &str) -> Option<String> {
    if can_run(nodes, "linux", engine) {
        return None;
    }
    nodes.first().map(|it| format!("linux/{it}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_needs_a_node_of_its_platform() {
        let nodes = ["amd64".to_owned(), "riscv64".to_owned()];
        assert!(can_run(&nodes, "linux", "riscv64") && can_run(&[], "linux", "arm64"));
        assert!(!can_run(&nodes, "windows", "amd64"));
        let error = check_platform(&nodes, "web", "linux", "arm64").unwrap_err().to_string();
        assert!(
            error.contains("linux/arm64") && error.contains("--platform linux/amd64"),
            "{error}"
        );
    }
}
