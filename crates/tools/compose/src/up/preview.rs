//! Prints what `up` shows before it changes anything: the name of the cluster and, with
//! `--dry-run`, the plan.

use anyhow::{Result, ensure};
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_io::output::single_line;
use kontiki_io::redact;
use kontiki_io::style::Style;

use crate::apply::UpOptions;
use crate::apply::plan::{Action, Change, plan};
use crate::cluster::Cluster;
use crate::domains;
use crate::project::Project;

#[derive(Debug, clap::Args)]
pub(crate) struct PreviewArgs {
    /// Show what would be built, created, changed and deleted, and do none of it
    #[arg(long, conflicts_with = "ForegroundArgs")]
    pub dry_run: bool,
    /// Do not wait until the URLs of `x-domain` answer, for example if this machine cannot reach
    /// them
    #[arg(long)]
    pub no_url_check: bool,
}

/// Prints the name of the cluster unless it is local, so that the user notices a wrong context
/// before the build.
pub(super) async fn name_cluster(kubeconfig: &KubeconfigArgs, cluster: &Cluster) -> Result<()> {
    if !domains::is_local_cluster(cluster).await? {
        let context = kubeconfig.context_name()?;
        let server = kubeconfig.server()?;
        println!(
            "Project {} on cluster {} ({}), namespace {}",
            cluster.project,
            single_line(&context),
            redact::credentials(&server),
            cluster.namespace
        );
    } else {
        // A user who may not list nodes can reach servers at a loopback address, through a tunnel.
        kontiki_client::safeguards::name_cluster(kubeconfig);
    }
    Ok(())
}

/// Prints the plan, and fails if the server would reject an object. `builds` are the images that
/// would be built. In `project`, their containers still refer to the images that they run now.
pub(super) async fn show(
    cluster: &Cluster,
    project: &mut Project,
    options: &UpOptions,
    builds: &[String],
) -> Result<()> {
    let changes = plan(cluster, project, options).await?;
    for image in builds {
        println_styled!(Style::Good.of(format!("+ build {}", single_line(image))));
    }
    changes.iter().for_each(print);
    if project.services.iter().any(|it| !it.builds.is_empty()) {
        println!(
            "\nServices also get new containers if the build produces a different image from the \
             one they run now."
        );
    }
    let n_rejected = changes.iter().filter(|it| matches!(it.action, Action::Rejected(_))).count();
    ensure!(n_rejected == 0, "the cluster would reject {n_rejected} of the project's objects");
    println!("\nThis was a dry run, so nothing was built or changed.");
    Ok(())
}

pub(crate) fn print(change: &Change) {
    let (mark, outcome, style) = match &change.action {
        Action::Create => ('+', "is created", Style::Good),
        Action::Update => ('~', change.effect.unwrap_or("is changed"), Style::Warning),
        Action::Unchanged => ('=', "is unchanged", Style::Faint),
        Action::Delete => ('-', "is deleted", Style::Bad),
        Action::Rejected(_) => ('!', "is rejected", Style::Bad),
    };
    println_styled!(style.of(format!("{mark} {} {outcome}", change.title)));
    if let Action::Rejected(reason) = &change.action {
        println!("    {}", single_line(reason));
    }
    for difference in &change.differences {
        println!("    {}", single_line(&difference.to_string()));
    }
}
