//! `kontiki kubeconfig`: prints the administrator's kubeconfig of a local cluster.

use anyhow::{Result, bail};
use kontiki_io::files;
use kontiki_local::{clusters, kubeconfigs};

use super::local::ClusterArgs;
use super::up::wait_for_main_process;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(args: Args) -> Result<()> {
    let layout = args.cluster.layout()?;
    wait_for_main_process(&layout).await?;
    if !layout.has_cluster()? {
        let advice = if kubeconfigs::was_started_with_sudo(&layout) {
            "You started the cluster with sudo, so run this with sudo too.".to_owned()
        } else {
            format!("`kontiki start{}` creates one.", clusters::flag(&layout))
        };
        bail!("no cluster in {}. {advice}", layout.dir().display());
    }
    println!("{}", files::read(&layout.kubeconfig())?.trim_end());
    Ok(())
}
