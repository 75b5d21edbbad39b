//! `kontiki contexts`: lists the contexts that lead to Kontiki clusters, with the IDs by which
//! projects are pinned to these clusters.

use anyhow::Result;
use kontiki_client::kubeconfig::{KnownContext, KubeconfigArgs};
use kontiki_io::format::FormatArgs;
use kontiki_io::output;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(flatten)]
    format: FormatArgs,
}

pub async fn run(args: Args) -> Result<()> {
    if args.kubeconfig.has_context_flag() {
        // Report a misspelled context. A missing current context is no error here.
        args.kubeconfig.context_name()?;
    }
    let contexts = args.kubeconfig.known_contexts().await?;
    if args.format.is_document() {
        return args.format.print(&serde_json::to_value(contexts)?);
    }
    if contexts.is_empty() {
        println!("No context leads to a Kontiki cluster. `kontiki start` starts a local one.");
        return Ok(());
    }
    let rows = Vec::from_iter(contexts.iter().map(row));
    output::table(&["CURRENT", "NAME", "CLUSTER ID", "TYPE", "SERVER"], &rows);
    for context in &contexts {
        if let Some(error) = &context.error {
            eprintln!("note: the cluster ID of {} is unknown: {error}", context.name);
        }
    }
    Ok(())
}

fn row(context: &KnownContext) -> Vec<String> {
    let cells = [
        if context.is_current { "*" } else { "" },
        context.name.as_str(),
        context.cluster_id.as_deref().unwrap_or("unknown"),
        if context.is_local { "local" } else { "servers" },
        context.server.as_str(),
    ];
    cells.map(str::to_owned).into()
}
