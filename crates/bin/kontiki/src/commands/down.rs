//! `kontiki stop` (or `down`) stops a local cluster. `kontiki delete` (or `down --purge`) also
//! deletes its data.

mod stop;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_install::uninstall::refuse_mounts;
use kontiki_io::output;
use kontiki_local::layout::Layout;
use kontiki_local::settings::Settings;
use kontiki_local::{clusters, kubeconfigs};

pub use self::stop::{Cleanup, DEFAULT_TIMEOUT_S, remove_containers, stop, stop_all};
use super::local::{ClusterArgs, check_owner};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Also delete all data and keys, and the images that the nodes themselves run from. `kontiki
    /// delete` always does this
    #[arg(long)]
    purge: bool,
    /// Kill the pods, without hooks and grace periods. Pressing Ctrl-C does the same
    #[arg(long, conflicts_with = "timeout")]
    now: bool,
    /// Seconds after which pods are killed even if their grace periods are longer
    #[arg(long, value_name = "SECONDS", default_value_t = DEFAULT_TIMEOUT_S)]
    timeout: u64,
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
    // Other programs also have files called `cluster.toml`, so make sure that this directory is
    // Kontiki's. It is if the settings can be parsed, or if it has an admin token. The token
    // identifies a cluster whose settings are damaged.
    if has_cluster && !layout.admin_token().exists() {
        kontiki_config::load::<Settings>(&layout.settings())
            .with_context(|| format!("no cluster in {}", layout.dir().display()))?;
    }
    // An interrupted start or purge may have left keys and other files, but no settings.
    let has_cluster_files = has_cluster || layout.has_cluster_files();
    if has_cluster || (has_cluster_files && layout.run().exists()) {
        check_choice(&args, &layout)?;
        let verb = if args.purge { "Deleting" } else { "Stopping" };
        println!("{verb} {}.", clusters::describe(&layout));
        let timeout = Duration::from_secs(if args.now { 0 } else { args.timeout });
        stop(&layout, args.purge, timeout).await?;
    } else if !(has_cluster_files && args.purge) {
        println!("no cluster in {}", layout.dir().display());
        if kubeconfigs::was_started_with_sudo(&layout) {
            println!("You started the cluster with sudo, so run this with sudo too.");
        } else if args.cluster.data_dir.is_none() && !clusters::all().is_empty() {
            println!("`kontiki list` shows the other clusters. Select one with --name.");
        }
        return Ok(());
    }
    if args.purge {
        kubeconfigs::withdraw(&layout).unwrap_or_else(|error| {
            eprintln!("note: failed to remove the cluster from your kubeconfig: {error:#}")
        });
        remove(&layout)?;
        clusters::remove_empty_parent(&layout);
        println!("The cluster was deleted.");
    } else {
        println!(
            "The data is kept in {}. Run `kontiki start{}` to start the cluster again.",
            layout.dir().display(),
            clusters::flag(&layout)
        );
    }
    Ok(())
}

/// Guards against acting on the wrong cluster. Without a flag, this command acts on the default
/// cluster, while `kontiki status` and kubectl follow the current context. If these are different
/// clusters, a deletion is refused. A stop only prints a warning, because it can be undone.
fn check_choice(args: &Args, layout: &Layout) -> Result<()> {
    if args.cluster.is_explicit() {
        return Ok(());
    }
    let Some(context) = kubeconfigs::other_current_context(layout) else {
        return Ok(());
    };
    let command = if args.purge { "delete" } else { "stop" };
    let mut named = clusters::all().into_iter();
    let current = named.find(|it| {
        kubeconfigs::is_possible_context(it, &context)
            && kubeconfigs::other_current_context(it).is_none()
    });
    let for_current = match current {
        Some(it) => format!(
            "For the cluster of the current context, run `kontiki {command}{}`.",
            clusters::flag(&it)
        ),
        None => "For a local cluster in another directory, pass --data-dir.".to_owned(),
    };
    let difference =
        format!("the current context {context:?} is not {}", clusters::describe(layout));
    if args.purge {
        bail!(
            "{difference}, so nothing was deleted. To delete the default cluster, run `kontiki \
             delete --name default`. {for_current}"
        );
    }
    output::warn(&format!("{difference}, which this command stops. {for_current}"));
    Ok(())
}

/// Removes the cluster's directory, in an order that is safe to interrupt. Config files go first,
/// so that the next deletion does not try to clean up their nodes again. Keys go last, because they
/// identify the directory as that of a cluster.
fn remove(layout: &Layout) -> Result<()> {
    let first = [layout.configs(), layout.run(), layout.data(""), layout.logs()];
    let mut all = Vec::from(first);
    // A trailing slash would hide that the path is a link.
    let dir: PathBuf = layout.dir().components().collect();
    // If the directory is a symbolic link, its target belongs to the user and may hold other files.
    // Remove only the cluster's files from the target, and then the link.
    if dir.is_symlink() {
        all.extend([layout.kubeconfig(), layout.settings(), layout.admin_token(), layout.pki()]);
        all.insert(0, layout.config_file());
        let real: Vec<PathBuf> = all.iter().filter_map(|path| path.canonicalize().ok()).collect();
        refuse_mounts(&real)?;
    } else if let Ok(entries) = dir.canonicalize().and_then(std::fs::read_dir) {
        refuse_mounts(&entries.flatten().map(|entry| entry.path()).collect::<Vec<_>>())?;
    }
    all.push(dir);
    for path in all.iter().filter(|path| path.exists()) {
        let removed =
            if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) };
        removed.with_context(|| format!("cannot remove {}", path.display()))?;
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
                data_dir: Some(dir.path().to_owned()),
                ..ClusterArgs::default()
            },
            purge: true,
            now: false,
            timeout: DEFAULT_TIMEOUT_S,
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
        let link = dir.path().join("link");
        let target = dir.path().join("target");
        std::fs::create_dir_all(target.join("pki")).unwrap();
        for name in ["pki/ca.key", "admin-token", "cluster.toml", "kubeconfig", "other"] {
            std::fs::write(target.join(name), "").unwrap();
        }
        std::os::unix::fs::symlink(&target, &link).unwrap();
        remove(&Layout::new(&link)).unwrap();
        assert!(!link.is_symlink() && target.join("other").exists());
        assert_eq!(std::fs::read_dir(&target).unwrap().count(), 1);
    }
}
