//! `kontiki down`: stops the local cluster, and deletes it with `--purge`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use kontiki_io::output::Progress;
use kontiki_local::containers::Containers;
use kontiki_local::layout::Layout;
use kontiki_local::process::{Process, RELAY};
use kontiki_local::settings::Settings;
use kontiki_local::{clusters, docker, kubeconfigs};

use super::local::{ClusterArgs, check_owner};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Also delete all data and keys, and the images of the nodes themselves
    #[arg(long)]
    purge: bool,
}

impl Args {
    pub fn purging(mut self) -> Self {
        self.purge = true;
        self
    }
}

pub async fn run(args: Args) -> Result<()> {
    let layout = args.cluster.layout()?;
    let has_cluster = layout.has_cluster()?;
    check_owner(&layout)?;
    // Other programs have a `cluster.toml` too. A cluster whose settings are damaged still has its token.
    if has_cluster && !layout.admin_token().exists() {
        kontiki_config::load::<Settings>(&layout.settings())
            .with_context(|| format!("no cluster in {}", layout.dir().display()))?;
    }
    // An interrupted start or purge may have left keys and other files, but no settings.
    let has_cluster_files = has_cluster || layout.has_cluster_files();
    if has_cluster || (has_cluster_files && layout.run().exists()) {
        stop(&layout, args.purge).await?;
    } else if !(has_cluster_files && args.purge) {
        println!("no cluster in {}", layout.dir().display());
        if kubeconfigs::was_started_with_sudo(&layout) {
            println!("You have started it with sudo, so run this with sudo too.");
        } else if args.cluster.data_dir.is_none() && !clusters::all().is_empty() {
            println!("`kontiki list` shows the others, which --name selects.");
        }
        return Ok(());
    }
    if args.purge {
        kubeconfigs::withdraw(&layout).unwrap_or_else(|error| {
            eprintln!("note: failed to remove the cluster from ~/.kube/config: {error:#}")
        });
        remove(&layout)?;
        clusters::remove_empty_parent(&layout);
        println!("The cluster was deleted.");
    } else {
        println!(
            "The data is kept in {}. Run `kontiki up{}` to start the cluster again.",
            layout.dir().display(),
            clusters::flag(&layout)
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
    let mut all = Vec::from(first);
    // A trailing slash would hide that the path is a link.
    let dir: PathBuf = layout.dir().components().collect();
    // Removing a link does not touch its target, which is the user's and may hold other files.
    if dir.is_symlink() {
        all.extend([
            layout.kubeconfig(),
            layout.settings(),
            layout.admin_token(),
            layout.pki(),
        ]);
    }
    all.push(dir);
    for path in all.iter().filter(|path| path.exists()) {
        let removed = if path.is_dir() {
            std::fs::remove_dir_all(path)
        } else {
            std::fs::remove_file(path)
        };
        removed.with_context(|| format!("cannot remove {}", path.display()))?;
    }
    Ok(())
}

/// Stops the agents, removes their containers and networks, and then stops the replicas.
pub async fn stop(layout: &Layout, purge: bool) -> Result<()> {
    Process::adopt_orphans(layout)?;
    let mut progress = Progress::default();
    progress.begin("agents");
    let n_agents = stop_all(layout, Process::is_node).await?;
    progress.end(&format!("{n_agents} stopped"));
    progress.begin("containers");
    // Without a container engine, containers remain, but the control plane is stopped anyway.
    let cleaned = remove_containers(layout, purge).await;
    let outcome = cleaned.as_ref().map_or("some remain", |()| "removed");
    progress.end(outcome);
    progress.begin("control plane");
    let n_servers = stop_all(layout, |_| true).await?;
    progress.end(&format!("{n_servers} replicas stopped"));
    cleaned.with_context(|| {
        let flag = clusters::flag(layout);
        format!("some containers or networks remain; fix the following and run `kontiki down{flag}` again")
    })
}

/// Stops the processes that `is_chosen` accepts, and returns their number.
pub async fn stop_all(layout: &Layout, is_chosen: impl Fn(&Process) -> bool) -> Result<usize> {
    let mut processes = Process::all(layout);
    processes.retain(is_chosen);
    for process in &processes {
        process.stop().await?;
    }
    Ok(processes.len())
}

/// Removes the pods and networks of the nodes, whose agents must have stopped, and the nodes' own containers.
pub async fn remove_containers(layout: &Layout, purge: bool) -> Result<()> {
    let settings: Option<Settings> = kontiki_config::load(&layout.settings()).ok();
    let containers = settings.as_ref().and_then(Containers::of);
    let Some(containers) = containers else {
        return clean_nodes(layout, &["agent"], purge);
    };
    Process::new(layout, RELAY).stop().await?;
    docker::check(containers.docker_host()).await?;
    if containers.has_data().await? {
        clean_nodes(layout, &["local", "node"], purge)?;
    }
    containers.remove(purge).await
}

/// Runs `SUBCOMMAND --cleanup` for every node, even if it fails for some.
fn clean_nodes(layout: &Layout, subcommand: &[&str], purge: bool) -> Result<()> {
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
    let cleaned = configs
        .iter()
        .map(|config| clean_node(config, subcommand, purge));
    let failures: Vec<String> = cleaned
        .filter_map(|cleaned| Some(format!("{:#}", cleaned.err()?)))
        .collect();
    if !failures.is_empty() {
        bail!("{}", failures.join("; "));
    }
    Ok(())
}

fn clean_node(config: &Path, subcommand: &[&str], purge: bool) -> Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command
        .args(subcommand)
        .args(["--cleanup", "--config"])
        .arg(config);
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
        let args = || Args {
            cluster: ClusterArgs {
                name: None,
                data_dir: Some(dir.path().to_owned()),
            },
            purge: true,
        };
        run(args()).await.unwrap();
        assert!(other.exists());
        std::fs::write(dir.path().join("cluster.toml"), "region = \"north\"\n").unwrap();
        assert!(run(args()).await.is_err());
        assert!(other.exists());
    }

    #[test]
    fn purge_removes_the_keys_behind_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let (link, target) = (dir.path().join("link"), dir.path().join("target"));
        std::fs::create_dir_all(target.join("pki")).unwrap();
        for name in [
            "pki/ca.key",
            "admin-token",
            "cluster.toml",
            "kubeconfig",
            "other",
        ] {
            std::fs::write(target.join(name), "").unwrap();
        }
        std::os::unix::fs::symlink(&target, &link).unwrap();
        remove(&Layout::new(&link)).unwrap();
        assert!(!link.is_symlink() && target.join("other").exists());
        assert_eq!(std::fs::read_dir(&target).unwrap().count(), 1);
    }
}
