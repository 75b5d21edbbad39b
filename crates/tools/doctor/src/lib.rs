//! `kontiki doctor`: checks this machine and the cluster, and says how to fix each problem. It
//! changes nothing.
//!
//! [`status`] implements `kontiki status`, which includes a short form of the leader's findings.

// Replaces the printing macros of `std`.
#[macro_use]
extern crate kontiki_io;

mod access;
mod cluster;
mod findings;
mod local;
mod machine;
mod report;
pub mod status;

use std::path::PathBuf;

use anyhow::Result;
use futures::future::LocalBoxFuture;
use kontiki_client::kubeconfig::{KubeconfigArgs, NoCluster};
use kontiki_io::format::FormatArgs;

use self::report::Report;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Fail on warnings too
    #[arg(long)]
    strict: bool,
    /// Check the local cluster in this directory
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Directory with the configs of installed replicas, nodes and gateways
    #[arg(long, value_name = "DIR", default_value = "/etc/kontiki")]
    config_dir: PathBuf,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(flatten)]
    format: FormatArgs,
}

pub fn run(args: Args) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(check_all(args))
}

async fn check_all(args: Args) -> Result<()> {
    let given = args.data_dir.as_deref().map(local::cluster_in_dir).transpose()?;
    let mut kubeconfig = args.kubeconfig.or_file(given.as_ref().map(|it| it.kubeconfig()));
    // `install` gives the cluster to the caller of sudo, so root has no kubeconfig of its own.
    if kubeconfig.selection().is_err_and(|it| it.is::<NoCluster>()) {
        kubeconfig = kubeconfig.or_file(machine::replica_kubeconfig(&args.config_dir));
    }
    let has_no_cluster = kubeconfig.selection().is_err_and(|it| it.is::<NoCluster>());
    let local = given.or_else(|| local::selected_cluster(&kubeconfig));
    let settings = local.as_ref().and_then(local::settings);

    let mut report = Report::new(!args.format.is_document());
    report.begin("machine");
    machine::kubectl(&mut report).await;
    let has_agent = machine::configs(&mut report, &args.config_dir);
    if has_no_cluster || has_agent || settings.as_ref().is_some_and(|it| it.nodes > 0) {
        machine::node_requirements(&mut report, local.as_ref(), &args.config_dir).await;
    }
    if has_no_cluster || has_agent || local.is_some() {
        machine::resources(&mut report, local.as_ref(), &args.config_dir);
    }
    if has_no_cluster {
        machine::default_port(&mut report, &args.config_dir);
    }

    report.begin("cluster");
    let is_running = local.is_none_or(|layout| local::check(&mut report, &layout));
    if let Some(config) = access::check(&mut report, &kubeconfig, is_running).await {
        cluster::check(&mut report, &config).await;
    }

    if args.format.is_document() {
        args.format.print(&report.to_json())?;
    }
    report.finish(args.strict)
}
