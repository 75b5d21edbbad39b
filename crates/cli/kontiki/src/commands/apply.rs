//! `kontiki apply`: server-side apply of manifests, optionally only if the cluster is still in the state that a plan was based
//! on.

use std::path::PathBuf;

use anyhow::Result;
use kontiki_actions::apply::apply;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::manifests;
use kontiki_client::objects::ObjectClient;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Manifest files, directories, or - for standard input
    #[arg(short, long = "filename", required = true, value_name = "FILE")]
    filename: Vec<PathBuf>,
    /// Only apply if the objects have not changed since the plan that printed this index
    #[arg(long, value_name = "INDEX")]
    check: Option<String>,
    /// Namespace for objects that do not specify one [default: the context's]
    #[arg(short, long)]
    namespace: Option<String>,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
}

/// Applies the objects in order.
pub async fn run(args: Args) -> Result<()> {
    let manifests = manifests::read(&args.filename)?;
    let mut objects = ObjectClient::connect(&args.kubeconfig).await?;
    let namespace = args.namespace.unwrap_or_else(|| objects.namespace.clone());
    let report = |name: &str, outcome: &str| println!("{name} {outcome}");
    apply(
        &mut objects,
        &manifests,
        &namespace,
        args.check.as_deref(),
        report,
    )
    .await
}
