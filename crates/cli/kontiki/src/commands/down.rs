//! `kontiki down`: stops the cluster of this machine, and deletes it with `--purge`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::files;
use crate::kubeconfig::shared;
use crate::local::layout::Layout;
use crate::local::process::Process;
use crate::output::Steps;

/// Stop the cluster of this machine.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Where the cluster is kept [default: ~/.kontiki]
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Remove all data and keys as well, and the helper image of its nodes
    #[arg(long)]
    purge: bool,
}

/// Ends agents, then their containers and networks, then servers.
pub async fn run(args: Args) -> Result<()> {
    let layout = Layout::new(&args.data_dir.unwrap_or_else(files::default_data_dir));
    let has_cluster = layout.has_cluster()?;
    // A start or a purge that was cut off may have left keys and more, but no settings.
    let is_begun = has_cluster || layout.is_begun();
    if has_cluster || (is_begun && layout.run().exists()) {
        stop(&layout, args.purge).await?;
    } else if !(is_begun && args.purge) {
        println!("no cluster in {}", layout.dir().display());
        return Ok(());
    }
    if args.purge {
        if let Some(file) = shared::file_of(&layout) {
            let removed = shared::remove(&file, &layout.kubeconfig());
            removed.unwrap_or_else(|error| {
                eprintln!("note: kubectl still knows the cluster: {error:#}")
            });
        }
        remove(&layout)?;
        println!("Nothing of the cluster is left.");
    } else {
        println!(
            "Data is kept in {}; `kontiki up` brings it back.",
            layout.dir().display()
        );
    }
    Ok(())
}

/// Removes the cluster's directory. Configuration files are removed first: if a purge is interrupted, the next one has no nodes
/// to clean up. Keys are removed last, because the directory is recognized as that of a cluster by them.
fn remove(layout: &Layout) -> Result<()> {
    let first = [
        layout.configs(),
        layout.run(),
        layout.data(""),
        layout.logs(),
    ];
    let all = first.iter().map(PathBuf::as_path).chain([layout.dir()]);
    for folder in all.filter(|folder| folder.exists()) {
        std::fs::remove_dir_all(folder)
            .with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    Ok(())
}

/// Ends all processes of a local cluster and what its nodes run.
pub async fn stop(layout: &Layout, purge: bool) -> Result<()> {
    Process::find_unnoted(layout)?;
    let mut steps = Steps::default();
    let processes = Process::all(layout);
    let (agents, servers): (Vec<_>, Vec<_>) = processes
        .iter()
        .partition(|process| process.name.starts_with("node-"));
    steps.begin("agents");
    for agent in &agents {
        agent.stop().await?;
    }
    steps.end(&format!("{} ended", agents.len()));
    steps.begin("containers");
    // Without a container engine, containers remain, but the control plane is stopped anyway.
    let cleaned = clean_nodes(layout, purge);
    steps.end(if cleaned.is_ok() {
        "removed"
    } else {
        "some are left"
    });
    steps.begin("control plane");
    for server in &servers {
        server.stop().await?;
    }
    steps.end(&format!("{} replicas ended", servers.len()));
    cleaned.context(
        "containers or networks are left: mend what follows, then run `kontiki down` again",
    )
}

/// Runs each node's own cleanup: its containers, links and rules. One that fails keeps no other from it.
fn clean_nodes(layout: &Layout, purge: bool) -> Result<()> {
    let mut configs: Vec<PathBuf> = std::fs::read_dir(layout.configs())
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.starts_with("node-") && name.ends_with(".toml")
        })
        .collect();
    configs.sort();
    let cleaned = configs.iter().map(|config| clean_node(config, purge));
    let failures: Vec<String> = cleaned
        .filter_map(|cleaned| Some(format!("{:#}", cleaned.err()?)))
        .collect();
    if !failures.is_empty() {
        bail!("{}", failures.join("; "));
    }
    Ok(())
}

fn clean_node(config: &Path, purge: bool) -> Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["agent", "--cleanup", "--config"]).arg(config);
    if purge {
        command.arg("--purge");
    }
    let output = command.output()?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr);
        // What it logged stands before it.
        let why = text
            .trim_end()
            .lines()
            .last()
            .unwrap_or("it does not say why");
        let why = why.trim_start_matches("kontiki: ");
        bail!("{}: {why}", config.display());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_directory_that_is_no_clusters_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let other = dir.path().join("run/other.pid");
        std::fs::create_dir(dir.path().join("run")).unwrap();
        std::fs::write(&other, "1").unwrap();
        let args = Args {
            data_dir: Some(dir.path().to_owned()),
            purge: true,
        };
        run(args).await.unwrap();
        assert!(other.exists());
    }
}
