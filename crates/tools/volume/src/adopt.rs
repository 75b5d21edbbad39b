//! `kontiki volume adopt`: creates a PersistentVolume for an orphaned directory, and reserves it
//! for a claim.

use anyhow::{Context as _, Result, bail};
use k8s_openapi::api::core::v1::Node;

use super::Orphan;
use super::claim::{Claim, get};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    orphan: Orphan,
    /// The claim, which is created unless it exists [default: the claim that used the directory
    /// last]
    #[arg(long, value_name = "NAMESPACE/NAME")]
    claim: Option<String>,
}

pub async fn run(args: Args) -> Result<()> {
    let client = args.orphan.kubeconfig.api_client().await?;
    let directory = args.orphan.find(&client).await?;
    let (handle, node) = (&directory.name, &directory.node);
    let wanted = args.claim.or(directory.claim).with_context(|| {
        format!("the last claim of {handle} is not known; name one with --claim NAMESPACE/NAME")
    })?;
    let claim = Claim::read(&client, &wanted.parse()?).await?;
    if claim.volume.is_some() {
        let named = claim.volume_name();
        bail!("the claim {wanted} already has the volume {named}; name another one with --claim");
    }
    let owner: Option<Node> = get(&client, &format!("/api/v1/nodes/{node}")).await?;
    let owner = owner.with_context(|| format!("the cluster has no node {node}"))?;
    claim.attach(&client, &Default::default(), &owner, handle).await?;
    println!(
        "The claim {wanted} has the files of {handle} on node {node}. The reclaim policy of its volume is Retain."
    );
    Ok(())
}
