//! The security context of a container. Unlike Docker, CRI confines nothing unless it is told to.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::PathBuf;

use super::Cri;
use super::config_messages::{
    Capability, Int64Value, LinuxContainerSecurityContext, ProfileType, SeLinuxOption,
    SecurityProfile, SupplementalGroupsPolicy,
};
use super::seccomp::ProfileFile;
use crate::masked_paths::masked_paths;
use crate::{ContainerSpec, Error, Result, Seccomp};

/// The capabilities that Docker and containerd give by default.
pub(super) const DEFAULT_CAPABILITIES: [&str; 14] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "NET_RAW",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
pub(super) const READ_ONLY_PATHS: [&str; 5] =
    ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];
/// How much of an image's `/etc/group` is read.
const MAX_GROUP_FILE_BYTES: u64 = 4 << 20;

impl Cri {
    /// Everything but the namespaces.
    pub(super) async fn security_context(
        &self,
        spec: &ContainerSpec,
        image_id: &str,
        seccomp: Option<&ProfileFile>,
    ) -> Result<LinuxContainerSecurityContext> {
        let names = |all: &[String]| all.iter().map(|it| capability(it).to_owned()).collect();
        let mut context = LinuxContainerSecurityContext {
            capabilities: Some(Capability {
                add_capabilities: names(&spec.cap_add),
                drop_capabilities: names(&spec.cap_drop),
            }),
            privileged: spec.privileged,
            selinux_options: selinux(&spec.selinux)?,
            readonly_rootfs: spec.read_only_root,
            supplemental_groups: self.group_ids(&spec.groups, image_id).await?,
            no_new_privs: spec.no_new_privileges,
            seccomp: Some(match seccomp {
                Some(file) => profile(ProfileType::Localhost, &file.path().display().to_string()),
                None if spec.seccomp == Seccomp::Unconfined => profile(ProfileType::Unconfined, ""),
                None => profile(ProfileType::RuntimeDefault, ""),
            }),
            apparmor: match spec.apparmor.as_str() {
                // Asking for the default profile would be an error on machines without AppArmor.
                "" => None,
                "unconfined" => Some(profile(ProfileType::Unconfined, "")),
                name => Some(profile(ProfileType::Localhost, name)),
            },
            ..LinuxContainerSecurityContext::default()
        };
        if !spec.privileged && !spec.unmasked_proc {
            context.masked_paths = masked_paths();
            context.readonly_paths = READ_ONLY_PATHS.map(String::from).into();
        }
        if spec.strict_groups {
            context.set_supplemental_groups_policy(SupplementalGroupsPolicy::Strict);
        }
        if let Some(user) = &spec.user {
            set_user(&mut context, user);
        }
        Ok(context)
    }

    /// Refuses a label that the machine would enforce but containerd would not set.
    pub(super) async fn check_selinux(&self, label: &[String]) -> Result<()> {
        if self.defaults.has_selinux
            && !label.is_empty()
            && !self.features().await?.config.enable_selinux
        {
            return Err(Error::Refused(
                "SELinux labels are disabled. Set enable_selinux = true in containerd's \
                 configuration."
                    .into(),
            ));
        }
        Ok(())
    }

    /// CRI only takes numbers, so names are looked up in the image.
    async fn group_ids(&self, groups: &[String], image_id: &str) -> Result<Vec<i64>> {
        let mut file = String::new();
        if groups.iter().any(|group| group.parse::<u32>().is_err()) {
            let layers = self.layers_inner(image_id).await?.unwrap_or_default();
            file = group_file(&layers).unwrap_or_default();
        }
        let id = |group: &String| {
            let id = group.parse().ok().or_else(|| find_group(&file, group));
            id.map(i64::from).ok_or_else(|| {
                Error::Refused(format!("unable to find group {group:?} in the image's /etc/group"))
            })
        };
        groups.iter().map(id).collect()
    }
}

/// The name of a capability as CRI takes it.
pub(super) fn capability(name: &str) -> &str {
    name.strip_prefix("CAP_").unwrap_or(name)
}

pub(super) fn profile(kind: ProfileType, name: &str) -> SecurityProfile {
    SecurityProfile { profile_type: kind.into(), localhost_ref: name.into() }
}

pub(super) fn selinux(parts: &[String]) -> Result<Option<SeLinuxOption>> {
    let mut label = SeLinuxOption::default();
    for part in parts {
        match part.split_once(':') {
            Some(("user", value)) => label.user = value.into(),
            Some(("role", value)) => label.role = value.into(),
            Some(("type", value)) => label.kind = value.into(),
            Some(("level", value)) => label.level = value.into(),
            _ => {
                return Err(Error::Refused(format!(
                    "{part:?} is not a valid part of an SELinux label"
                )));
            }
        }
    }
    Ok((!parts.is_empty()).then_some(label))
}

/// Sets `user[:group]`, where each part is a number or a name.
fn set_user(context: &mut LinuxContainerSecurityContext, text: &str) {
    let number = |text: &str| text.parse().ok().map(|value| Int64Value { value });
    let (user, group) = text.split_once(':').unwrap_or((text, ""));
    let user = if user.is_empty() && !group.is_empty() { "0" } else { user };
    context.run_as_group = number(group);
    if context.run_as_group.is_none() && !group.is_empty() {
        // CRI has no field for a group's name, but containerd parses the user name like an image's
        // USER, which may include a group.
        context.run_as_username = format!("{user}:{group}");
    } else if let Some(id) = number(user) {
        context.run_as_user = Some(id);
    } else {
        context.run_as_username = user.into();
    }
}

/// The topmost `/etc/group` of an image. Links are not followed, since they would lead to the
/// machine's files.
fn group_file(layers: &[PathBuf]) -> Option<String> {
    let (path, found) = layers.iter().find_map(|layer| {
        fs::symlink_metadata(layer.join("etc")).ok().filter(fs::Metadata::is_dir)?;
        let path = layer.join("etc/group");
        fs::symlink_metadata(&path).ok().map(|found| (path, found))
    })?;
    let mut bytes = Vec::new();
    if found.is_file() {
        File::open(path).ok()?.take(MAX_GROUP_FILE_BYTES).read_to_end(&mut bytes).ok()?;
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

fn find_group(file: &str, name: &str) -> Option<u32> {
    file.trim_start_matches('\u{feff}').lines().find_map(|line| {
        let mut fields = line.trim().split(':');
        fields.next().filter(|it| *it == name)?;
        fields.nth(1)?.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_file_is_the_topmost_one_and_never_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let [empty, link, file] = ["empty", "link", "file"].map(|name| dir.path().join(name));
        for layer in [&empty, &link, &file] {
            fs::create_dir_all(layer.join("etc")).unwrap();
        }
        fs::write(file.join("etc/group"), "audio:x:29:\r\nvideo:x:44:a,b\r\n").unwrap();
        std::os::unix::fs::symlink(file.join("etc/group"), link.join("etc/group")).unwrap();
        let video = |layers: &[PathBuf]| find_group(&group_file(layers)?, "video");
        assert_eq!(video(&[empty, file.clone()]), Some(44));
        assert_eq!(video(&[link, file]), None);
    }

    #[test]
    fn selinux_level_keeps_its_colons() {
        let label = selinux(&["level:s0:c1,c2".into(), "type:spc_t".into()]).unwrap().unwrap();
        assert_eq!((label.level.as_str(), label.kind.as_str()), ("s0:c1,c2", "spc_t"));
        assert!(selinux(&["disable".into()]).is_err());
    }
}
