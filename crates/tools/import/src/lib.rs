//! `kontiki import`: copies the applications of another cluster into this one.
//!
//! ```text
//! source ─▶ select ─▶ plan ─▶ checks ─▶ report ─▶ apply ─▶ data
//! reads     chooses   adapts  predicts  asks      writes   fills the claims
//! ```
//!
//! `select`, `plan` and `checks` do no I/O. The progress of an import is recorded in annotations of
//! the copies (`record`), so any machine can continue or repeat it.

// Replaces the printing macros of `std`.
#[macro_use]
extern crate kontiki_io;

mod api;
mod apply;
mod checks;
mod components;
mod data;
mod findings;
mod left_behind;
mod object;
mod plan;
mod portable;
mod record;
mod report;
mod retention;
mod select;
mod source;
mod target;
#[cfg(test)]
mod tests;
mod view;

use std::io::{IsTerminal as _, stdin};
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use futures::future::LocalBoxFuture;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_io::format::FormatArgs;

use self::api::Api;
use self::apply::Outcome;
use self::data::Copier;
pub use self::data::claims;
use self::plan::Plan;
use self::report::Report;
use self::select::Selection;
use self::source::Source;
use self::target::Target;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Kubeconfig context of the cluster to copy from
    #[arg(long, value_name = "NAME", required_unless_present = "from_kubeconfig")]
    from_context: Option<String>,
    /// Kubeconfig file of the cluster to copy from [default: as for --kubeconfig]
    #[arg(long, value_name = "FILE")]
    from_kubeconfig: Option<PathBuf>,
    #[command(flatten)]
    options: Options,
    /// Show what would be imported, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// The flags that decide what is imported.
#[derive(Debug, Default, clap::Args)]
struct Options {
    /// Namespaces to import [default: all but the old cluster's own]
    #[arg(short, long = "namespace", value_name = "NAME", value_delimiter = ',')]
    namespaces: Vec<String>,
    /// Namespaces to leave out
    #[arg(long = "exclude-namespace", value_name = "NAME", value_delimiter = ',')]
    #[arg(conflicts_with = "namespaces")]
    excluded_namespaces: Vec<String>,
    /// Also import the cluster-scoped objects that the namespaces do not need
    #[arg(long)]
    all_cluster_objects: bool,
    /// Do not suspend CronJobs and unfinished Jobs
    #[arg(long)]
    start_jobs: bool,
    /// Also replace objects that were created or edited in this cluster, but never a claim's data
    #[arg(long)]
    overwrite: bool,
    /// Copy the files of claims, by running tar in the pods that mount them
    #[arg(long)]
    copy_data: bool,
    /// Claims whose files are not copied
    #[arg(long, value_name = "NAMESPACE/CLAIM", value_delimiter = ',', requires = "copy_data")]
    skip_data: Vec<String>,
    /// Read claims through temporary pods in the old cluster, which is otherwise never written to
    #[arg(long, requires = "copy_data")]
    source_helper_pods: bool,
    /// Image of the temporary pods; it needs sh, tar and the tools of BusyBox
    #[arg(long, value_name = "IMAGE", default_value = claims::DEFAULT_HELPER_IMAGE, requires = "copy_data")]
    helper_image: String,
}

pub fn run(args: Args) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(import(args))
}

async fn import(args: Args) -> Result<()> {
    let options = &args.options;
    if let Some(path) = &args.from_kubeconfig {
        // The loader's message would recommend --kubeconfig, which names the target.
        path.metadata().with_context(|| format!("cannot read {}", path.display()))?;
    }
    let from = args.kubeconfig.with_context_of(args.from_kubeconfig, args.from_context);
    let from_name = from.context_name()?;
    let to_name = args.kubeconfig.context_name()?;
    let cannot_read = |context: &str| format!("cannot read the cluster of the context {context:?}");
    let source_config = from.load().await.with_context(|| cannot_read(&from_name))?;
    let source = Source::new(&source_config)?;
    let api = Api::new(args.kubeconfig.api_client().await?);

    let discovery = api.discover(|_| true).await.with_context(|| cannot_read(&to_name))?;
    let inventory = source
        .read(&options.namespaces, &discovery.resources)
        .await
        .with_context(|| cannot_read(&from_name))?;
    let selection = Selection::new(&inventory.objects, options)?;
    let target =
        Target::read(&api, discovery, &selection).await.with_context(|| cannot_read(&to_name))?;
    ensure!(
        !target.is_same_cluster(&inventory.objects),
        "the contexts {from_name:?} and {to_name:?} lead to the same cluster. Name the cluster to \
         import into with --context."
    );

    let mut plan = Plan::new(&selection, &target, options);
    let copies = data::plan(&inventory.objects, &plan.items, options, &mut plan.findings)?;
    let retentions = retention::plan(&inventory.objects, &plan.items, &target, &mut plan.findings);
    checks::run(&inventory, &selection, &target, &mut plan);
    let to_server = args.kubeconfig.server()?;
    let report = Report {
        from: (from_name.as_str(), source_config.server.as_str()),
        to: (to_name.as_str(), to_server.as_str()),
        selection: &selection,
        plan: &plan,
        copies: &copies,
    };
    let has_work = plan.items.iter().any(|it| it.action.writes())
        || !copies.is_empty()
        || retentions.iter().any(|it| it.is_due);
    let asks = has_work && !args.dry_run && !args.yes;
    if !args.format.is_document() {
        report.print();
    }
    if !args.dry_run {
        data::require_readers(&copies)?;
    }
    if asks {
        ensure!(
            stdin().is_terminal() && !args.format.is_document(),
            "nothing was imported. Add --yes to import without being asked, or --dry-run to only \
             see the plan."
        );
        ensure!(confirm(&to_name)?, "nothing was imported");
    }

    let mut outcome = Outcome::default();
    if has_work && !args.dry_run {
        // Only this second client can write to the source.
        let helpers = options.source_helper_pods.then(|| Api::connect(&source_config));
        let copier = Copier {
            source: &source,
            source_helpers: helpers.transpose()?,
            target: &api,
            image: &options.helper_image,
            copies: &copies,
        };
        outcome = apply::run(&api, &plan.items, &copier).await;
        retention::run(&api, &retentions, &mut outcome).await;
    }
    if args.format.is_document() {
        args.format.print(&report.to_json(args.dry_run, &outcome))?;
    } else if !has_work && !plan.is_incomplete {
        println!("\nNothing to import.");
    } else if !args.dry_run {
        report::print_outcome(&outcome);
    }
    ensure!(
        outcome.failures.is_empty(),
        "the import is incomplete. Fix the failures above, and run the command again to continue."
    );
    ensure!(
        args.dry_run || !plan.is_incomplete,
        "the import is incomplete, because some resources could not be read. Fix the causes that \
         the plan names, and run the command again."
    );
    Ok(())
}

fn confirm(context: &str) -> Result<bool> {
    println!("\nImport into {context:?}? [y/N]");
    let mut answer = String::new();
    stdin().read_line(&mut answer).context("cannot read the answer")?;
    Ok(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}
