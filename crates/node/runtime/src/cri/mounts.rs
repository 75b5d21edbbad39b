//! The mounts of a container, including that of the init program.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use kontiki_io::atomic_file::{self, Durability, Mode};

use super::config_messages::{Mount, MountPropagation};
use super::create::has_init;
use super::sandboxes::Sandbox;
use super::{Cri, file_error};
use crate::{ContainerSpec, Error, RecursiveReadOnly, Result};

/// The init program's path in containers.
pub(super) const INIT_PATH: &str = "/.kontiki-init";
const INIT: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/init"));

impl Cri {
    pub(super) async fn mounts(
        &self,
        spec: &ContainerSpec,
        sandbox: &Sandbox,
    ) -> Result<Vec<Mount>> {
        let can_recurse = spec.mounts.iter().any(wants_recursion)
            && self.features().await?.recursive_read_only().contains(&sandbox.handler);
        let mut mounts = Vec::new();
        for wanted in &spec.mounts {
            // containerd would create a directory in place of a missing source.
            let source = Path::new(&wanted.source);
            if !source.try_exists().map_err(|error| file_error(source, &error))? {
                let source = &wanted.source;
                return Err(Error::Refused(format!("bind source path does not exist: {source}")));
            }
            let selinux_relabel = spec.relabel.contains(&wanted.target);
            mounts.push(Mount { selinux_relabel, ..mount(wanted, can_recurse)? });
        }
        if has_init(spec) {
            let write = async || write_init(&self.config.state_dir);
            mounts.push(Mount {
                container_path: INIT_PATH.into(),
                host_path: self.init_program.get_or_try_init(write).await?.display().to_string(),
                readonly: true,
                ..Mount::default()
            });
        }
        if let Some(users) = &sandbox.namespaces.userns_options {
            for mount in &mut mounts {
                mount.uid_mappings.clone_from(&users.uids);
                mount.gid_mappings.clone_from(&users.gids);
            }
        }
        Ok(mounts)
    }
}

fn wants_recursion(mount: &crate::Mount) -> bool {
    mount.read_only && mount.recursion != RecursiveReadOnly::Disabled
}

fn mount(wanted: &crate::Mount, can_recurse: bool) -> Result<Mount> {
    let propagation = match wanted.propagation {
        "rslave" => MountPropagation::HostToContainer,
        "rshared" => MountPropagation::Bidirectional,
        _ => MountPropagation::Private,
    };
    let can_recurse = can_recurse && propagation == MountPropagation::Private;
    if wanted.read_only && wanted.recursion == RecursiveReadOnly::Enabled && !can_recurse {
        return Err(Error::Refused(format!(
            "{} cannot be recursively read-only. That needs containerd 2.0 or newer, Linux 5.12 or \
             newer, and a mount without propagation.",
            wanted.target
        )));
    }
    Ok(Mount {
        container_path: wanted.target.clone(),
        host_path: wanted.source.clone(),
        readonly: wanted.read_only,
        propagation: propagation.into(),
        recursive_read_only: can_recurse && wants_recursion(wanted),
        ..Mount::default()
    })
}

/// Replaces the file, so that running containers keep the program of an earlier release.
fn write_init(state_dir: &Path) -> Result<PathBuf> {
    let path = state_dir.join("init");
    let new = state_dir.join("init.new");
    fs::create_dir_all(state_dir)
        .and_then(|()| {
            atomic_file::replace(&path, &new, Mode::Exact(0o755), Durability::Unsynced, |file| {
                file.write_all(INIT)
            })
        })
        .map_err(|error| file_error(&path, &error))?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn required_recursion_is_refused_where_it_would_be_ignored() {
        let recurses = |recursion, can_recurse| {
            let source = "/a".into();
            let target = "/b".into();
            let wanted =
                crate::Mount { source, target, read_only: true, recursion, propagation: "" };
            mount(&wanted, can_recurse).ok().map(|it| it.recursive_read_only)
        };
        assert_eq!(recurses(RecursiveReadOnly::Enabled, false), None);
        assert_eq!(recurses(RecursiveReadOnly::IfPossible, false), Some(false));
        assert_eq!(recurses(RecursiveReadOnly::IfPossible, true), Some(true));
        assert_eq!(recurses(RecursiveReadOnly::Disabled, true), Some(false));
    }
}
