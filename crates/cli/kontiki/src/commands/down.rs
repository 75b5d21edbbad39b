//! `kontiki down`: stops the local cluster, and deletes it with `--purge`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use kontiki_client::kubeconfig::shared;
use kontiki_io::files;
use kontiki_io::output::Progress;
use kontiki_local::layout::Layout;
use kontiki_local::process::Process;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Directory of the cluster [default: ~/.kontiki]
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Also delete all data and keys, and the nodes' pause image
    #[arg(long)]
    purge: bool,
}

pub async fn run(args: Args) -> Result<()> {
    let layout = Layout::new(&args.data_dir.unwrap_or_else(files::default_data_dir));
    let has_cluster = layout.has_cluster()?;
    // An interrupted start or purge may have left keys and other files, but no settings.
    let has_cluster_files = has_cluster || layout.has_cluster_files();
    if has_cluster || (has_cluster_files && layout.run().exists()) {
        stop(&layout, args.purge).await?;
    } else if !(has_cluster_files && args.purge) {
        println!("no cluster in {}", layout.dir().display());
        return Ok(());
    }
    if args.purge {
        if let Some(file) = layout.shared_kubeconfig() {
            let removed = shared::remove(&file, &layout.kubeconfig());
            removed.unwrap_or_else(|error| {
                eprintln!("note: failed to remove the cluster from ~/.kube/config: {error:#}")
            });
        }
        remove(&layout)?;
        println!("The cluster was deleted.");
    } else {
        println!(
            "The data is kept in {}. Run `kontiki up` to start the cluster again.",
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

/// Stops the agents, removes their containers and networks, and then stops the replicas.
pub async fn stop(layout: &Layout, purge: bool) -> Result<()> {
    Process::adopt_orphans(layout)?;
    let mut progress = Progress::default();
    let processes = Process::all(layout);
    let (agents, servers): (Vec<_>, Vec<_>) = processes
        .iter()
        .partition(|process| process.name.starts_with("node-"));
    progress.begin("agents");
    for agent in &agents {
        agent.stop().await?;
    }
    progress.end(&format!("{} stopped", agents.len()));
    progress.begin("containers");
    // Without a container engine, containers remain, but the control plane is stopped anyway.
    let cleaned = clean_nodes(layout, purge);
    let outcome = cleaned.as_ref().map_or("some remain", |()| "removed");
    progress.end(outcome);
    progress.begin("control plane");
    for server in &servers {
        server.stop().await?;
    }
    progress.end(&format!("{} replicas stopped", servers.len()));
    cleaned.context(
        "some containers or networks remain; fix the following and run `kontiki down` again",
    )
}

/// Runs `agent --cleanup` for every node, even if it fails for some.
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
        // The error is the last line, after the log.
        let reason = text.trim_end().lines().last().unwrap_or("no error message");
        let reason = reason.trim_start_matches("kontiki: ");
        bail!("{}: {reason}", config.display());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn purge_leaves_a_foreign_directory_alone() {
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
