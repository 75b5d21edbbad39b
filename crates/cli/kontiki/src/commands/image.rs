//! `kontiki image`: images on nodes, without a registry.

use std::path::Path;

use anyhow::{Context, Result, bail};
use clap::Subcommand;
use futures::stream::LocalBoxStream;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kontiki_runtime::docker::Docker;
use kontiki_runtime::images::{SAMPLE_REPOSITORY, build_sample, whole};
use kontiki_runtime::{Archive, Runtime as _};
use serde_json::Value;
use tokio::io::AsyncReadExt as _;

use crate::https::Client;
use crate::kubeconfig::Which;
use crate::local::docker;

const VERSIONS: [&str; 2] = ["v1", "v2"];
/// Nodes that are sent an image at once.
const NODES: usize = 4;
/// Bytes of a file that are read at once.
const CHUNK_BYTES: usize = 256 * 1024;

/// Copy images to nodes without a registry.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Copy images of the local Docker Engine, or archives made by `docker save`, to the cluster's nodes
    Load(Load),
    /// Build the sample's images in the local Docker Engine
    Sample,
}

#[derive(Debug, clap::Args)]
struct Load {
    /// A file, or the name of a local image
    #[arg(required = true, value_name = "FILE|IMAGE")]
    sources: Vec<String>,
    /// Load it into this node only; may be given several times [default: all nodes]
    #[arg(long = "node", value_name = "NAME")]
    nodes: Vec<String>,
    #[command(flatten)]
    which: Which,
}

/// Loads.
pub async fn run(args: Args) -> Result<()> {
    match args.action {
        Action::Load(args) => load(args).await,
        Action::Sample => sample().await,
    }
}

/// The container engine of this machine.
pub(super) async fn engine() -> Result<Docker> {
    let host = docker::host();
    docker::check(&host).await?;
    Ok(Docker::new(&host))
}

async fn sample() -> Result<()> {
    let engine = engine().await?;
    for version in VERSIONS {
        let reference = format!("{SAMPLE_REPOSITORY}:{version}");
        let loaded = engine.load(whole(build_sample(version))).await;
        loaded.with_context(|| format!("{reference} cannot be loaded"))?;
        println!("{reference}");
    }
    Ok(())
}

async fn load(args: Load) -> Result<()> {
    let client = Client::new(args.which.serving_access().await?)?;
    let nodes = if args.nodes.is_empty() {
        nodes(&client).await?
    } else {
        args.nodes
    };
    for source in &args.sources {
        let image = if Path::new(source).is_file() {
            None
        } else {
            Some(Local::find(source).await?)
        };
        let mut sent = sent(&client, &nodes, source, image.as_ref());
        while let Some(line) = sent.try_next().await? {
            println!("{line}");
        }
    }
    Ok(())
}

/// Copies a file or an image to nodes, several at a time, and returns the result for each.
pub(super) fn sent<'a>(
    client: &'a Client,
    nodes: &'a [String],
    source: &'a str,
    image: Option<&'a Local>,
) -> LocalBoxStream<'a, Result<String>> {
    let sent = stream::iter(nodes).map(move |node| async move {
        let loaded = send(client, node, source, image).await;
        loaded.with_context(|| format!("{source} cannot be loaded into {node}"))
    });
    sent.buffered(NODES).boxed_local()
}

/// The names of all nodes.
pub(super) async fn nodes(client: &Client) -> Result<Vec<String>> {
    let list = client.get("/api/v1/nodes").await?.json()?;
    let items = list["items"].as_array().into_iter().flatten();
    let names = items.filter_map(|node| node["metadata"]["name"].as_str());
    let names: Vec<String> = names.map(str::to_owned).collect();
    if names.is_empty() {
        bail!("the cluster has no nodes");
    }
    Ok(names)
}

/// An image of this machine's engine.
pub(super) struct Local {
    engine: Docker,
    /// Its id.
    pub id: String,
}

impl Local {
    /// Finds an image by its name.
    pub async fn find(reference: &str) -> Result<Self> {
        let no_file = || format!("there is no file {reference}, and images are not known");
        let engine = engine().await.with_context(no_file)?;
        let neither =
            || format!("{reference} is neither a file nor an image of the local Docker Engine");
        let found = engine.image(reference).await.with_context(neither)?;
        let found = found.with_context(neither)?;
        let id = found.id;
        Ok(Self { engine, id })
    }
}

/// Sends an image to a node, unless it has that very image; answers what to print.
async fn send(client: &Client, node: &str, source: &str, image: Option<&Local>) -> Result<String> {
    let path = format!("/api/v1/nodes/{node}/proxy/images");
    let archive = match image {
        None => file(source).await?,
        Some(image) => {
            if has(&client.get(&path).await?.json()?, source, &image.id) {
                return Ok(format!("{node}: {source} is there already"));
            }
            image.engine.save(&[source.to_owned()]).await?
        }
    };
    let answer = client.upload(&path, archive).await?;
    if answer.code >= 300 {
        let text = String::from_utf8_lossy(&answer.body);
        let status: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        bail!("{}", status["message"].as_str().unwrap_or(text.trim()));
    }
    let answer = answer.json()?;
    let loaded = answer["loaded"].as_array().into_iter().flatten();
    let loaded: Vec<&str> = loaded.filter_map(Value::as_str).collect();
    if loaded.is_empty() {
        bail!("there is no image in it")
    } else {
        Ok(format!("{node}: loaded {}", loaded.join(", ")))
    }
}

/// Whether a node's list has an image under this name.
fn has(list: &Value, reference: &str, id: &str) -> bool {
    let with_tag = if reference
        .rsplit('/')
        .next()
        .unwrap_or(reference)
        .contains(':')
    {
        reference.to_owned()
    } else {
        format!("{reference}:latest")
    };
    let images = list["images"].as_array().into_iter().flatten();
    images.filter(|image| image["id"] == id).any(|image| {
        let mut tags = image["tags"].as_array().into_iter().flatten();
        tags.any(|tag| *tag == *with_tag)
    })
}

/// A file's content, read as it is sent.
async fn file(path: &str) -> Result<Archive> {
    let file = tokio::fs::File::open(path).await?;
    let content = stream::try_unfold(file, |mut file| async move {
        let mut chunk = bytes::BytesMut::with_capacity(CHUNK_BYTES);
        let n_bytes = file.read_buf(&mut chunk).await?;
        Ok((n_bytes > 0).then(|| (chunk.freeze(), file)))
    });
    Ok(content.boxed())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::has;

    #[test]
    fn a_node_has_an_image_when_name_and_content_agree() {
        let list =
            json!({"images": [{"id": "sha256:1", "tags": ["reg:5000/web:latest", "web:v1"]}]});
        assert!(has(&list, "web:v1", "sha256:1") && has(&list, "reg:5000/web", "sha256:1"));
        assert!(!has(&list, "web:v1", "sha256:2") && !has(&list, "web:v2", "sha256:1"));
    }
}
