//! Chooses and checks the container runtime of an installed node.

use std::path::Path;

use anyhow::{Context as _, Result};
use kontiki_config::{AgentConfig, RuntimeKind};
use kontiki_containerd::{Archive, Containerd};
use kontiki_io::files::DEFAULT_DOCKER_HOST;
use kontiki_local_engine::{containerd, docker};

use crate::machine::has_program;

/// Sets the key `runtime`. A node that has none yet gets Docker if the machine has it.
pub fn choose(config: &mut AgentConfig) -> Result<()> {
    let mut kind = config.runtime_kind()?;
    let is_open = config.runtime.is_none() && RuntimeKind::recorded(&config.data_dir)?.is_none();
    if is_open && !has_docker(&config.docker_host) && Archive::find()?.is_some() {
        kind = RuntimeKind::Builtin;
    }
    config.runtime = kind.to_key();
    Ok(())
}

/// An engine that is only stopped counts too, and so does one that the user has named.
fn has_docker(host: &str) -> bool {
    host != DEFAULT_DOCKER_HOST
        || Path::new(host.trim_start_matches("unix://")).exists()
        || has_program("dockerd")
}

/// Fails if the node cannot use this runtime. Changes nothing.
pub async fn check(config: &AgentConfig, kind: &RuntimeKind) -> Result<()> {
    match kind {
        RuntimeKind::Docker => docker::check(&config.docker_host).await,
        RuntimeKind::Socket(path) => containerd::check(path).await,
        RuntimeKind::Builtin => {
            let manifest = match (Archive::find()?, Containerd::find(&config.data_dir)?) {
                (Some(archive), _) => Some(archive.manifest()?),
                (None, unpacked) => unpacked.and_then(|it| it.current_manifest().ok()),
            };
            manifest.map(drop).ok_or(kontiki_containerd::Error::NoArchive.into())
        }
    }
}

/// Unpacks an archive that only this command's environment names, because the service does not
/// have that environment.
pub fn provide(config: &AgentConfig) -> Result<()> {
    if config.runtime_kind()? == RuntimeKind::Builtin
        && let Some(archive) = Archive::find()?.filter(|it| !it.is_appended())
    {
        Containerd::create(&config.data_dir)?.select(&archive)?;
    }
    Ok(())
}

/// Removes the node's built-in containerd with its images, if it has one.
pub async fn remove_builtin(config: &AgentConfig) -> Result<()> {
    if let Some(containerd) = Containerd::find(&config.data_dir)? {
        containerd.purge().await.context("failed to remove the built-in containerd")?;
    }
    Ok(())
}

/// Prints how pods can survive a restart of Docker Engine, unless they do.
pub async fn advise(config: &AgentConfig) {
    if config.runtime.is_none()
        && docker::has_live_restore(&config.docker_host).await == Some(false)
    {
        println!("A restart of Docker Engine restarts all pods. To keep them running:");
        println!("  {}", docker::LIVE_RESTORE_ADVICE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_runtime_is_stated_unless_it_is_docker() {
        let dir = tempfile::tempdir().unwrap();
        let key = |given: Option<&str>| {
            let runtime = given.map(String::from);
            let data_dir = dir.path().to_owned();
            let mut config = AgentConfig { runtime, data_dir, ..AgentConfig::default() };
            choose(&mut config).map(|()| config.runtime)
        };
        assert_eq!(key(Some("docker")).unwrap(), None);
        RuntimeKind::Docker.record(dir.path()).unwrap();
        assert_eq!(key(None).unwrap(), None);
        assert!(key(Some("builtin")).is_err());
        RuntimeKind::Builtin.record(dir.path()).unwrap();
        assert_eq!(key(None).unwrap().as_deref(), Some("builtin"));
    }
}
