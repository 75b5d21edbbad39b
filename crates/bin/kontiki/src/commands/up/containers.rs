//! Decides whether the nodes of a local cluster run in containers, and which directories of this
//! machine they get.

pub mod restore;
pub mod supervisor;

use std::path::{Component, Path};

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_containerd::Archive;
use kontiki_local::clusters;
use kontiki_local::containers::{image, own};
use kontiki_local::layout::Layout;
use kontiki_local::settings::{ContainerSettings, Folder, Settings};
use kontiki_local_engine::{docker, location};

#[derive(Debug, Default, clap::Args)]
pub struct ContainerArgs {
    /// Run the nodes in containers. This is automatic for users other than root, and for a Docker
    /// Engine on another machine. It cannot be changed later
    #[arg(long)]
    containers: bool,
    /// Offer a directory to pods as the hostPath PATH, which defaults to the directory's own path.
    /// The flag is repeatable, and implies --containers. The cluster remembers the directories
    /// until the flag is given again. `none` removes them
    #[arg(long = "mount", value_name = "FOLDER[:PATH]")]
    mounts: Vec<String>,
}

impl ContainerArgs {
    /// The settings if the nodes are to run in containers. Fails if this machine cannot run the
    /// nodes.
    pub async fn choose(
        &self,
        layout: &Layout,
        has_nodes: bool,
    ) -> Result<Option<ContainerSettings>> {
        let old: Option<Settings> = match layout.has_cluster() {
            Ok(false) => None,
            found => found.and_then(|_| kontiki_config::load(&layout.settings()).map(Some))?,
        };
        let is_in_image = own::is_in_release_image();
        let is_first_node = has_nodes && old.as_ref().is_none_or(|it| it.nodes == 0);
        let needs_containers = is_in_image
            || !nix::unistd::geteuid().is_root()
            || (is_first_node && location::is_separate(&docker::host()).await);
        let chosen = self
            .settings(old.as_ref(), has_nodes, needs_containers)
            .with_context(|| format!("cannot start the cluster in {}", layout.dir().display()))?;
        if !has_nodes {
            return Ok(chosen);
        }
        let advice = "cannot start nodes (--nodes 0 starts only the control plane)";
        let Some(mut containers) = chosen else {
            kontiki_node::check_root().context(advice)?;
            docker::check(&docker::host()).await?;
            return Ok(None);
        };
        let host = &containers.docker_host;
        let cert_dir = containers.docker_cert_dir.as_deref();
        let engine = docker::connect(host, cert_dir).await.context(if is_in_image {
            "cannot start nodes without a Docker Engine. Add `-v \
             /var/run/docker.sock:/var/run/docker.sock` to `docker run`. Cause"
        } else {
            advice
        })?;
        let own_container = own::find(&engine).await?;
        containers.publishes_ports =
            is_in_image && own_container.as_ref().is_none_or(|it| !it.is_on_host_network);
        image::find_nft().context(advice)?;
        check_folders(layout, &containers.mounts)?;
        if let Some(own_container) = &own_container {
            for folder in &containers.mounts {
                own::engine_path(&own_container.mounts, Path::new(&folder.source))
                    .context("pods cannot use the directory of --mount")?;
            }
        }
        restore::wait_for_restore(layout).await;
        Ok(Some(containers))
    }

    /// Fails if this machine cannot run nodes with the built-in runtime, which are never in
    /// containers.
    pub fn check_for_builtin(&self, layout: &Layout, has_nodes: bool) -> Result<()> {
        ensure!(
            !self.containers && self.folders()?.is_none_or(|folders| folders.is_empty()),
            "--containers and --mount need Docker. With the built-in runtime, pods can use any \
             path of this machine without these flags."
        );
        if has_nodes {
            kontiki_node::check_root().context("cannot start nodes with the built-in runtime")?;
            image::find_nft()?;
            // The nodes of an existing cluster keep the programs that they have unpacked.
            if !layout.has_cluster()? && Archive::find()?.is_none() {
                return Err(kontiki_containerd::Error::NoArchive.into());
            }
        }
        Ok(())
    }

    fn settings(
        &self,
        old: Option<&Settings>,
        has_nodes: bool,
        needs_containers: bool,
    ) -> Result<Option<ContainerSettings>> {
        let mounts = self.folders()?;
        let is_asked_for = self.containers || mounts.as_ref().is_some_and(|it| !it.is_empty());
        let mut settings = match old.and_then(|old| old.containers.clone()) {
            Some(settings) => settings,
            // Existing nodes stay outside of containers, because their data cannot move into a
            // Docker volume.
            None if old.is_some_and(|old| old.nodes > 0) => {
                ensure!(
                    !is_asked_for,
                    "its nodes do not run in containers, so their pods can already use any path of \
                     this machine. Leave out --containers and --mount, or create another cluster \
                     with --name."
                );
                return Ok(None);
            }
            None if is_asked_for || (has_nodes && needs_containers) => {
                let docker_host = docker::host();
                let docker_cert_dir = docker::cert_dir(&docker_host);
                ContainerSettings { docker_host, docker_cert_dir, ..ContainerSettings::default() }
            }
            None => return Ok(None),
        };
        settings.mounts = mounts.unwrap_or(settings.mounts);
        Ok(Some(settings))
    }

    /// `None` without `--mount`.
    fn folders(&self) -> Result<Option<Vec<Folder>>> {
        if self.mounts.is_empty() {
            return Ok(None);
        }
        if self.mounts == ["none"] {
            return Ok(Some(Vec::new()));
        }
        let mut folders: Vec<Folder> = Vec::new();
        for text in &self.mounts {
            let folder = parse_folder(text).with_context(|| format!("invalid --mount {text:?}"))?;
            if folders.iter().any(|it| Path::new(&it.target) == Path::new(&folder.target)) {
                bail!("--mount names {} twice", folder.target);
            }
            folders.push(folder);
        }
        Ok(Some(folders))
    }
}

fn check_folders(layout: &Layout, folders: &[Folder]) -> Result<()> {
    let data_dir = layout.dir().canonicalize().ok();
    for Folder { source, .. } in folders {
        let path = Path::new(source);
        ensure!(
            path.exists(),
            "the mounted directory {source} no longer exists. Restore it, or run `kontiki start{} \
             --mount none`.",
            clusters::flag(layout)
        );
        ensure!(
            data_dir.as_ref().is_none_or(|dir| !path.starts_with(dir)),
            "the mounted directory {source} would be deleted with the cluster. Choose one outside \
             {}.",
            layout.dir().display()
        );
    }
    Ok(())
}

fn parse_folder(text: &str) -> Result<Folder> {
    let (source, target) = match text.rsplit_once(':') {
        Some((source, target)) if !Path::new(text).exists() => (source, Some(Path::new(target))),
        _ => (text, None),
    };
    let real =
        Path::new(source).canonicalize().with_context(|| format!("cannot find {source:?}"))?;
    let absolute = std::path::absolute(source)?;
    let is_plain = |path: &Path| path.components().all(|it| it != Component::ParentDir);
    let target = target.unwrap_or(if is_plain(&absolute) { &absolute } else { &real });
    ensure!(
        target.is_absolute() && is_plain(target) && target.parent().is_some(),
        "the path for pods must be absolute, must not contain `..`, and must not be /"
    );
    let utf8 = |path: &Path| path.to_str().map(String::from).context("the path is not UTF-8");
    Ok(Folder { source: utf8(&real)?, target: utf8(target)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(containers: bool, mounts: &[&str]) -> ContainerArgs {
        let mounts = mounts.iter().map(|it| (*it).to_owned()).collect();
        ContainerArgs { containers, mounts }
    }

    #[test]
    fn users_get_containers_and_a_cluster_keeps_its_kind_of_nodes() {
        let is_chosen = |args: ContainerArgs, old: Option<&Settings>, is_root: bool| {
            let chosen = args.settings(old, true, !is_root);
            chosen.ok().map(|it| it.is_some())
        };
        assert_eq!(is_chosen(args(false, &[]), None, false), Some(true));
        assert_eq!(is_chosen(args(false, &[]), None, true), Some(false));
        assert_eq!(is_chosen(args(true, &[]), None, true), Some(true));
        let mut old = Settings::choose("c".into(), 1, 1, 0).unwrap();
        assert_eq!(is_chosen(args(true, &[]), Some(&old), true), None);
        old.nodes = 0;
        assert_eq!(is_chosen(args(false, &[]), Some(&old), false), Some(true));

        let with = |mounts: &[&str], old: &Settings| {
            args(false, mounts).settings(Some(old), true, false).unwrap()
        };
        old.containers = with(&["/usr:/src"], &old);
        assert_eq!(with(&[], &old).unwrap().mounts[0].target, "/src");
        assert_eq!(with(&["none"], &old).unwrap().mounts, []);
    }

    #[test]
    fn unusable_mounts_are_refused() {
        assert_eq!(parse_folder("/usr").unwrap().target, "/usr");
        for mounts in [
            &["/nonexistent"][..],
            &["/usr:src"],
            &["/usr:/"],
            &["/usr:/a/../b"],
            &["/usr:/a:ro"],
            &["/usr:/a", "/etc:/a/"],
            &[""],
        ] {
            assert!(args(false, mounts).folders().is_err(), "{mounts:?}");
        }
    }

    #[test]
    fn folders_that_a_purge_would_delete_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(&dir.path().join("cluster"));
        let inside = layout.dir().join("site");
        std::fs::create_dir_all(&inside).unwrap();
        let is_allowed = |path: &Path| {
            let folder = parse_folder(path.to_str().unwrap()).unwrap();
            check_folders(&layout, &[folder]).is_ok()
        };
        assert!(is_allowed(dir.path()));
        assert!(!is_allowed(layout.dir()));
        assert!(!is_allowed(&inside));
    }
}
