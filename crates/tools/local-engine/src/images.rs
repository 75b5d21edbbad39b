//! Copies images from the local Docker Engine, or from archives, to a cluster's nodes without a
//! registry.

use anyhow::{Context, Result, bail, ensure};
use futures::stream::LocalBoxStream;
use futures::{StreamExt as _, stream};
use kontiki_client::api::ApiClient;
use kontiki_client::https::Response;
use kontiki_client::json::{items, text};
use kontiki_runtime::docker::Docker;
use kontiki_runtime::{Archive, Runtime as _};
use serde_json::Value;
use tokio::io::AsyncReadExt as _;

use crate::docker;

const CONCURRENT_UPLOADS: usize = 4;
pub(crate) const CHUNK_BYTES: usize = 256 * 1024;

/// Connects to the local Docker Engine.
pub async fn engine() -> Result<Docker> {
    let host = docker::host();
    docker::connect(&host, docker::cert_dir(&host).as_deref()).await
}

/// Copies an archive or an image to nodes, several at a time. The stream has one line for the user
/// for each node.
pub fn copy_to_nodes<'a>(
    client: &'a ApiClient,
    nodes: &'a [String],
    source: &'a str,
    image: Option<&'a LocalImage>,
) -> LocalBoxStream<'a, Result<String>> {
    stream::iter(nodes)
        .map(move |node| async move {
            let loaded = send(client, node, source, image).await;
            loaded.with_context(|| format!("{source} cannot be loaded into {node}"))
        })
        .buffered(CONCURRENT_UPLOADS)
        .boxed_local()
}

pub async fn node_names(client: &ApiClient) -> Result<Vec<String>> {
    let list = client.get("/api/v1/nodes").await?.json()?;
    let name = |node: &Value| text(&node["metadata"]["name"]).to_owned();
    let names: Vec<String> = items(&list["items"]).iter().map(name).collect();
    ensure!(!names.is_empty(), "the cluster has no nodes");
    Ok(names)
}

/// The nodes that run containerd, which never has the images of the local Docker Engine.
pub async fn containerd_node_names(client: &ApiClient) -> Result<Vec<String>> {
    let list = client.get("/api/v1/nodes").await?.json()?;
    let has_containerd = |node: &&Value| {
        text(&node["status"]["nodeInfo"]["containerRuntimeVersion"]).starts_with("containerd://")
    };
    let name = |node: &Value| text(&node["metadata"]["name"]).to_owned();
    Ok(items(&list["items"]).iter().filter(has_containerd).map(name).collect())
}

/// An image in the local Docker Engine.
pub struct LocalImage {
    engine: Docker,
    pub id: String,
}

impl LocalImage {
    pub async fn find(reference: &str) -> Result<Self> {
        let no_file = || format!("{reference} is not a file, and local images cannot be looked up");
        let engine = engine().await.with_context(no_file)?;
        let neither =
            || format!("{reference} is neither a file nor an image of the local Docker Engine");
        let found = engine.image(reference).await.with_context(neither)?;
        let id = found.with_context(neither)?.id;
        Ok(Self { engine, id })
    }
}

/// Uploads an archive or an image to a node, unless the node already has that image. Returns a line
/// for the user.
async fn send(
    client: &ApiClient,
    node: &str,
    source: &str,
    image: Option<&LocalImage>,
) -> Result<String> {
    let archive = match image {
        None => stream_file(source).await?,
        Some(image) => {
            if has_image(&client.get(&images_path(node)).await?.json()?, source, &image.id) {
                return Ok(format!("{node}: {source} is there already"));
            }
            image.engine.save(&[source.to_owned()]).await?
        }
    };
    upload(client, node, archive).await
}

pub fn images_path(node: &str) -> String {
    format!("/api/v1/nodes/{node}/proxy/images")
}

/// Loads an archive into a node, and returns a line for the user.
pub async fn upload(client: &ApiClient, node: &str, archive: Archive) -> Result<String> {
    let response = client.upload("POST", &images_path(node), archive).await?;
    let response = agent_json(&response)?;
    let loaded: Vec<&str> = items(&response["loaded"]).iter().map(text).collect();
    if loaded.is_empty() {
        bail!("the archive contains no image")
    } else {
        Ok(format!("{node}: loaded {}", loaded.join(", ")))
    }
}

/// Decodes an agent's response. The body of an error is either plain text from the agent, or a
/// `Status` from the replica that forwards the request.
pub fn agent_json(response: &Response) -> Result<Value> {
    if response.code >= 300 {
        let text = String::from_utf8_lossy(&response.body);
        let status: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        bail!("{}", status["message"].as_str().unwrap_or(text.trim()));
    }
    response.json()
}

/// Whether a node's image list has this image id under this name.
fn has_image(list: &Value, reference: &str, id: &str) -> bool {
    let last_segment = reference.rsplit('/').next().unwrap_or(reference);
    let default_tag = if last_segment.contains(':') { "" } else { ":latest" };
    let tag = Value::from(format!("{reference}{default_tag}"));
    let mut images = items(&list["images"]).iter();
    images.any(|image| image["id"] == id && items(&image["tags"]).contains(&tag))
}

/// Streams a file.
async fn stream_file(path: &str) -> Result<Archive> {
    Ok(stream_open_file(tokio::fs::File::open(path).await?))
}

/// Streams a file from its current position.
pub fn stream_open_file(file: tokio::fs::File) -> Archive {
    let content = stream::try_unfold(file, |mut file| async move {
        let mut chunk = bytes::BytesMut::with_capacity(CHUNK_BYTES);
        let n_bytes = file.read_buf(&mut chunk).await?;
        Ok((n_bytes > 0).then(|| (chunk.freeze(), file)))
    });
    content.boxed()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::has_image;

    #[test]
    fn image_is_present_only_if_name_and_id_match() {
        let list =
            json!({"images": [{"id": "sha256:1", "tags": ["reg:5000/web:latest", "web:v1"]}]});
        assert!(
            has_image(&list, "web:v1", "sha256:1") && has_image(&list, "reg:5000/web", "sha256:1")
        );
        assert!(!has_image(&list, "web:v1", "sha256:2") && !has_image(&list, "web:v2", "sha256:1"));
    }
}
