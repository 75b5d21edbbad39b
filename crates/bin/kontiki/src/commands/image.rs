//! `kontiki image`: uploads images to the cluster or copies them to nodes, without a registry. It
//! also lists and removes images.

mod inventory;
mod stored;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Subcommand;
use futures::TryStreamExt as _;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_local_engine::images::{
    LocalImage, containerd_node_names, copy_to_nodes, engine, node_names, upload,
};
use kontiki_runtime::Runtime as _;
use kontiki_runtime::images::{SAMPLE_REPOSITORY, archive_stream, build_sample};

const VERSIONS: [&str; 2] = ["v1", "v2"];
/// How long `image sample` waits for a cluster. The command also works without one.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Copy image archives (`docker save` or OCI), or images of the local Docker Engine, to the
    /// cluster's nodes
    Load(Load),
    /// Upload an image to the cluster, and print the reference to use in pods
    Push(stored::PushArgs),
    /// List the images on the nodes, or the images that were uploaded to a namespace
    #[command(alias = "ls")]
    List {
        /// List the images that were uploaded to a namespace. This needs no access to nodes
        #[arg(long, conflicts_with = "nodes")]
        stored: bool,
        /// Namespace for --stored [default: the context's]
        #[arg(short, long, requires = "stored", conflicts_with = "nodes")]
        namespace: Option<String>,
        #[command(flatten)]
        args: inventory::Args,
    },
    /// Remove images that no pod uses from the cluster's nodes
    #[command(alias = "rm")]
    Remove {
        /// The name or the ID of an image
        #[arg(required = true, value_name = "IMAGE")]
        names: Vec<String>,
        #[command(flatten)]
        args: inventory::Args,
    },
    /// Remove the unused images that nodes have pulled, or that a newer version has replaced
    Prune(inventory::Args),
    /// Build the sample images in the local Docker Engine, and on the nodes that run containerd
    Sample(KubeconfigArgs),
}

#[derive(Debug, clap::Args)]
struct Load {
    /// An image archive, or the name of an image in the local Docker Engine. An archive needs no
    /// Docker
    #[arg(required = true, value_name = "FILE|IMAGE")]
    sources: Vec<String>,
    /// Load only into this node; repeatable [default: all nodes]
    #[arg(long = "node", value_name = "NAME")]
    nodes: Vec<String>,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
}

pub async fn run(args: Args) -> Result<()> {
    match args.action {
        Action::Load(args) => load(args).await,
        Action::Push(args) => stored::push(args).await,
        Action::List { stored: true, namespace, args } => {
            stored::list(&args.kubeconfig, namespace, args.format).await
        }
        Action::List { args, .. } => inventory::list(&args).await,
        Action::Remove { names, args } => inventory::remove(&args, &names).await,
        Action::Prune(args) => inventory::prune(&args).await,
        Action::Sample(kubeconfig) => sample(&kubeconfig).await,
    }
}

async fn sample(kubeconfig: &KubeconfigArgs) -> Result<()> {
    let nodes = async {
        let client = kubeconfig.api_client().await?;
        let names = containerd_node_names(&client).await?;
        anyhow::Ok((client, names))
    };
    let nodes = tokio::time::timeout(CLUSTER_TIMEOUT, nodes).await.ok().and_then(Result::ok);
    let nodes = nodes.filter(|(_, names)| !names.is_empty());
    // The images go to the Docker Engine and to the nodes that run containerd. One of the two is
    // enough, because there may be no cluster yet, or no Docker.
    let engine = match engine().await {
        Ok(engine) => Some(engine),
        Err(_) if nodes.is_some() => None,
        Err(error) => {
            return Err(error.context(
                "cannot build the sample images, because neither a Docker Engine nor a cluster \
                 with nodes on containerd answers",
            ));
        }
    };
    for version in VERSIONS {
        let reference = format!("{SAMPLE_REPOSITORY}:{version}");
        let archive = || archive_stream(build_sample(version));
        if let Some(engine) = &engine {
            engine.load(archive()).await.with_context(|| format!("failed to load {reference}"))?;
        }
        if let Some((client, names)) = &nodes {
            for node in names {
                let loaded = upload(client, node, archive()).await;
                loaded.with_context(|| format!("failed to load {reference} into {node}"))?;
            }
        }
        println!("{reference}");
    }
    Ok(())
}

async fn load(args: Load) -> Result<()> {
    let client = args.kubeconfig.api_client().await?;
    let nodes = if args.nodes.is_empty() { node_names(&client).await? } else { args.nodes };
    for source in &args.sources {
        let image =
            if Path::new(source).is_file() { None } else { Some(LocalImage::find(source).await?) };
        let mut results = copy_to_nodes(&client, &nodes, source, image.as_ref());
        while let Some(line) = results.try_next().await? {
            println!("{line}");
        }
    }
    Ok(())
}
