//! `kontiki image list`, `remove` and `prune`: send the same request to the agent of each node, and
//! print the combined result. A node that fails does not hold up the others.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use futures::{StreamExt as _, stream};
use kontiki_apimachinery::pod::image::Reference;
use kontiki_client::api::ApiClient;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_io::format::FormatArgs;
use kontiki_io::output;
use kontiki_local_engine::images::{agent_json, images_path, node_names};
use kontiki_runtime::images::inventory::{ImageList, NodeImage};
use serde::Serialize;
use serde_json::json;

const CONCURRENT_NODES: usize = 16;
/// How long a node may take to respond. This is long, because a node only responds to a removal
/// after it has deleted the layers.
const NODE_TIMEOUT: Duration = Duration::from_secs(900);
const SHORT_ID_CHARS: usize = 12;

#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Args {
    /// Only this node; repeatable [default: all nodes]
    #[arg(long = "node", value_name = "NAME")]
    nodes: Vec<String>,
    #[command(flatten)]
    pub format: FormatArgs,
    #[command(flatten)]
    pub kubeconfig: KubeconfigArgs,
}

#[derive(Serialize)]
struct Row {
    node: String,
    #[serde(flatten)]
    image: NodeImage,
}

impl Row {
    fn names(&self) -> String {
        let names = [&self.image.tags, &self.image.digests].into_iter().find(|it| !it.is_empty());
        names.map_or_else(|| "<none>".into(), |names| names.join(", "))
    }

    fn short_id(&self) -> String {
        self.image.id.trim_start_matches("sha256:").chars().take(SHORT_ID_CHARS).collect()
    }
}

/// The answers of all nodes.
#[derive(Default)]
struct Answers {
    rows: Vec<Row>,
    errors: Vec<anyhow::Error>,
}

pub async fn list(args: &Args) -> Result<()> {
    ask_nodes(args, "GET", "").await?.report(args.format, print_table)
}

pub async fn remove(args: &Args, names: &[String]) -> Result<()> {
    for name in names {
        ensure!(Reference::parse(name).is_some(), "{name:?} is not the name or the ID of an image");
    }
    let mut all = Answers::default();
    for name in names {
        let Answers { rows, errors } = ask_nodes(args, "DELETE", &format!("/{name}")).await?;
        if rows.is_empty() && errors.is_empty() {
            all.errors.push(anyhow!(
                "the image {name} was not found. `kontiki image list` shows the images of all \
                 nodes."
            ));
        }
        all.rows.extend(rows);
        all.errors.extend(errors);
    }
    all.report(args.format, print_removed)
}

pub async fn prune(args: &Args) -> Result<()> {
    ask_nodes(args, "POST", "/prune").await?.report(args.format, print_removed)
}

async fn ask_nodes(args: &Args, method: &str, suffix: &str) -> Result<Answers> {
    let client = &args.kubeconfig.api_client().await?;
    let nodes = if args.nodes.is_empty() { node_names(client).await? } else { args.nodes.clone() };
    let mut results = stream::iter(nodes)
        .map(|node| async move { (ask(client, method, images_path(&node) + suffix).await, node) })
        .buffered(CONCURRENT_NODES);
    let mut answers = Answers::default();
    while let Some((result, node)) = results.next().await {
        match result {
            Ok(ImageList { images }) => {
                answers
                    .rows
                    .extend(images.into_iter().map(|image| Row { node: node.clone(), image }));
            }
            Err(error) => answers.errors.push(error.context(node)),
        }
    }
    answers.rows.sort_by_cached_key(|row| (row.node.clone(), row.names()));
    Ok(answers)
}

async fn ask(client: &ApiClient, method: &str, path: String) -> Result<ImageList> {
    let request = client.send_with(method, &path, &[], Default::default());
    let response = tokio::time::timeout(NODE_TIMEOUT, request).await.context("no answer")??;
    ensure!(
        response.code != 405,
        "the agent of this node cannot remove images. Upgrade it with `kontiki upgrade`."
    );
    serde_json::from_value(agent_json(&response)?)
        .context("the node's response is not a list of images")
}

impl Answers {
    fn report(mut self, format: FormatArgs, print: fn(&[Row])) -> Result<()> {
        if format.is_document() {
            format.print(&json!({"images": self.rows}))?;
        } else if !self.rows.is_empty() || self.errors.is_empty() {
            print(&self.rows);
        }
        let last = self.errors.pop();
        self.errors.iter().for_each(output::print_error);
        last.map_or(Ok(()), Err)
    }
}

fn print_table(rows: &[Row]) {
    let cells = |row: &Row| {
        let size = row.image.size_bytes.map_or_else(|| "?".into(), output::size);
        let user = row.image.used_by.clone().unwrap_or_else(|| "-".into());
        vec![row.node.clone(), row.names(), row.short_id(), size, user]
    };
    let rows: Vec<_> = rows.iter().map(cells).collect();
    output::table(&["NODE", "IMAGE", "ID", "SIZE", "USED BY"], &rows);
}

fn print_removed(rows: &[Row]) {
    if rows.is_empty() {
        println!("nothing to remove");
    }
    for row in rows {
        println!("{}: removed {} ({})", row.node, row.names(), row.short_id());
    }
}
