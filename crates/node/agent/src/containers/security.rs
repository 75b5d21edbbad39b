//! The security settings of a container: users, groups, capabilities, seccomp, AppArmor, SELinux.

use std::path::{Component, Path};

use k8s_openapi::api::core::v1::{
    Container, Pod, PodSecurityContext, SELinuxOptions, SeccompProfile, SecurityContext,
};
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::pod::{PodExt as _, log_name};
use kontiki_runtime::{ContainerSpec, Image, Namespace, Seccomp};

use super::{Error, capabilities};

const PROFILES: &str = "seccomp";

pub fn apply(
    spec: &mut ContainerSpec,
    node: &NodeInfo,
    pod: &Pod,
    container: &Container,
    image: &Image,
) -> Result<(), Error> {
    let own = container.security_context.clone().unwrap_or_default();
    let pod_level = pod.spec().security_context.clone().unwrap_or_default();
    spec.user = user(pod, &own, &pod_level, image, &container.name)?;
    let groups = pod_level.supplemental_groups.iter().flatten().chain(&pod_level.fs_group);
    spec.groups = groups.map(ToString::to_string).collect();
    spec.strict_groups = has_strict_groups(pod);
    spec.privileged = own.privileged == Some(true);
    (spec.cap_add, spec.cap_drop) = capabilities::resolve(container);
    spec.read_only_root = own.read_only_root_filesystem == Some(true);
    spec.no_new_privileges = own.allow_privilege_escalation == Some(false);
    spec.unmasked_proc = own.proc_mount.as_deref() == Some("Unmasked");
    // Neither seccomp nor SELinux confines a privileged container.
    if spec.privileged {
        spec.seccomp = Seccomp::Unconfined;
    } else {
        spec.seccomp = seccomp(node, own.seccomp_profile.or(pod_level.seccomp_profile))?;
        let options = own.se_linux_options.or(pod_level.se_linux_options);
        spec.selinux = selinux_label(options.as_ref());
    }
    spec.apparmor = match own.app_armor_profile.or(pod_level.app_armor_profile) {
        Some(profile) if profile.type_ == "Localhost" => {
            localhost_apparmor(profile.localhost_profile.unwrap_or_default())?
        }
        Some(profile) if profile.type_ == "Unconfined" => "unconfined".into(),
        _ => String::new(),
    };
    Ok(())
}

/// Rejects a `Localhost` profile that would turn AppArmor off. Pod Security allows any such
/// profile, but the engine passes its name to the kernel, for which `unconfined` means no profile,
/// even within a namespace or a stack of profiles.
fn localhost_apparmor(name: String) -> Result<String, Error> {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !matches!(c, '-' | '_' | '.');
    if name.split(is_separator).any(|part| part == "unconfined") {
        return Err(Error::UnconfinedAppArmor(name));
    }
    Ok(name)
}

/// The parts of an SELinux label that options set.
pub fn selinux_label(options: Option<&SELinuxOptions>) -> Vec<String> {
    let Some(options) = options else {
        return Vec::new();
    };
    let parts = [
        ("user", &options.user),
        ("role", &options.role),
        ("type", &options.type_),
        ("level", &options.level),
    ];
    let given = parts.into_iter().filter_map(|(name, value)| {
        let value = value.as_deref().filter(|value| !value.is_empty())?;
        Some(format!("{name}:{value}"))
    });
    given.collect()
}

/// Whether a container has an SELinux label that its volumes need. The engine gives none to a
/// privileged container, nor by default to one in the host's process or IPC namespace.
pub fn is_labelled(spec: &ContainerSpec) -> bool {
    let shares_host = spec.pid == Namespace::Host || spec.ipc == Namespace::Host;
    !spec.privileged && (!shares_host || !spec.selinux.is_empty())
}

pub fn has_privileged_container(pod: &Pod) -> bool {
    let spec = pod.spec();
    let lasting = pod.init_containers().iter().chain(&spec.containers);
    let ephemeral = spec.ephemeral_containers.iter().flatten();
    lasting
        .map(|it| &it.security_context)
        .chain(ephemeral.map(|it| &it.security_context))
        .flatten()
        .any(|context| context.privileged == Some(true))
}

pub fn has_strict_groups(pod: &Pod) -> bool {
    let context = pod.spec().security_context.as_ref();
    context.and_then(|it| it.supplemental_groups_policy.as_deref()) == Some("Strict")
}

pub fn needs_apparmor(pod: &Pod) -> bool {
    let pod_level =
        pod.spec().security_context.as_ref().and_then(|context| context.app_armor_profile.as_ref());
    pod.init_containers().iter().chain(&pod.spec().containers).any(|container| {
        let own = container
            .security_context
            .as_ref()
            .and_then(|context| context.app_armor_profile.as_ref());
        own.or(pod_level).is_some_and(|it| it.type_ != "Unconfined")
    })
}

fn user(
    pod: &Pod,
    own: &SecurityContext,
    pod_level: &PodSecurityContext,
    image: &Image,
    name: &str,
) -> Result<Option<String>, Error> {
    let uid = own.run_as_user.or(pod_level.run_as_user);
    let gid = own.run_as_group.or(pod_level.run_as_group);
    let image_user = image.user.split(':').next().unwrap_or("");
    if own.run_as_non_root.or(pod_level.run_as_non_root) == Some(true) {
        let container = format!("(pod: \"{}\", container: {name})", log_name(pod));
        let is_number = image_user.bytes().all(|byte| byte.is_ascii_digit());
        match uid {
            Some(0) => return Err(Error::RootUser { container }),
            // An image without a user runs as root, and so does one with user `00`.
            None if image_user.bytes().all(|byte| byte == b'0') => {
                return Err(Error::RootImage { container });
            }
            // A name could map to root in the image's `/etc/passwd`.
            None if !is_number => {
                let user = image_user.to_owned();
                return Err(Error::NonNumericUser { user, container });
            }
            // The engine treats a number beyond 64 bits as a name. A smaller number that
            // `/etc/passwd` lists is truncated to 32 bits, so that 4294967296 means root.
            None if image_user.parse::<i32>().is_err() => {
                let user = image_user.to_owned();
                return Err(Error::InvalidUser { user, container });
            }
            _ => {}
        }
    }
    Ok(match (uid, gid) {
        (Some(uid), Some(gid)) => Some(format!("{uid}:{gid}")),
        (Some(uid), None) => Some(uid.to_string()),
        (None, Some(gid)) if !image_user.is_empty() => Some(format!("{image_user}:{gid}")),
        (None, Some(gid)) => Some(format!("0:{gid}")),
        (None, None) => None,
    })
}

/// Kubernetes defaults to unconfined. The runtime's default profile would block system calls that
/// images rely on.
fn seccomp(node: &NodeInfo, profile: Option<SeccompProfile>) -> Result<Seccomp, Error> {
    let Some(profile) = profile else {
        return Ok(Seccomp::Unconfined);
    };
    match profile.type_.as_str() {
        "RuntimeDefault" => Ok(Seccomp::Default),
        "Localhost" => {
            let name = profile.localhost_profile.unwrap_or_default();
            let is_within =
                Path::new(&name).components().all(|part| matches!(part, Component::Normal(_)));
            // Add-ons install their profiles where a kubelet reads them.
            let [own, shared] =
                [node.data_dir.as_path(), Path::new(kontiki_agent_volumes::csi::ROOT)]
                    .map(|dir| dir.join(PROFILES).join(&name));
            let path = if own.exists() { own } else { shared };
            let text = if is_within && !name.is_empty() {
                std::fs::read_to_string(&path)
            } else {
                Err(std::io::Error::other("the path must stay within the profile directory"))
            };
            text.map(Seccomp::Profile).map_err(|error| Error::Seccomp(path, error))
        }
        _ => Ok(Seccomp::Unconfined),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::default_node_info;

    #[test]
    fn container_options_replace_the_pods_unless_it_is_privileged() {
        let applied = |own: serde_json::Value| {
            let pod = json!({"metadata": {}, "spec": {
                "securityContext": {
                    "seLinuxOptions": {"level": "s0:c1,c2", "role": ""},
                    "seccompProfile": {"type": "RuntimeDefault"},
                },
                "containers": [{"name": "c", "securityContext": own}],
            }});
            let pod: Pod = serde_json::from_value(pod).unwrap();
            let node = default_node_info();
            let container = &pod.spec().containers[0];
            let mut spec = ContainerSpec::default();
            apply(&mut spec, &node, &pod, container, &Image::default()).unwrap();
            spec
        };
        let inherited = applied(json!({}));
        assert_eq!(inherited.selinux, ["level:s0:c1,c2"]);
        assert!(is_labelled(&inherited) && inherited.seccomp == Seccomp::Default);
        let own = applied(json!({"seLinuxOptions": {"type": "spc_t"}}));
        assert_eq!(own.selinux, ["type:spc_t"]);
        let privileged = applied(json!({"privileged": true}));
        assert!(privileged.selinux.is_empty() && !is_labelled(&privileged));
        assert_eq!(privileged.seccomp, Seccomp::Unconfined);
    }

    #[test]
    fn run_as_non_root_requires_a_numeric_non_root_user() {
        let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "p"}})).unwrap();
        let user = |own: serde_json::Value, image: &str| {
            let own = serde_json::from_value(own).unwrap();
            let image = Image { user: image.into(), ..Image::default() };
            let context = PodSecurityContext::default();
            user(&pod, &own, &context, &image, "c").map_err(|error| error.to_string())
        };
        let strict = || json!({"runAsNonRoot": true});
        assert!(user(strict(), "").unwrap_err().contains("will run as root"));
        assert!(user(strict(), "0:5").is_err());
        assert!(user(strict(), "00").is_err());
        assert!(user(strict(), "nginx").unwrap_err().contains("non-numeric"));
        for valid in ["101", "0101:0", "2147483647"] {
            assert_eq!(user(strict(), valid).unwrap(), None);
        }
        for invalid in ["2147483648", "4294967296", "4294967296:5", "99999999999999999999"] {
            assert!(user(strict(), invalid).unwrap_err().contains("invalid user"));
        }
        for zero in ["+0", "-0", " 0", ":5"] {
            assert!(user(strict(), zero).is_err(), "{zero}");
        }
        let as_root = json!({"runAsNonRoot": true, "runAsUser": 0});
        let error = user(as_root, "101").unwrap_err();
        assert!(error.contains("breaks non-root"));
        let group = json!({"runAsGroup": 7});
        assert_eq!(user(group.clone(), "nginx:nginx").unwrap().unwrap(), "nginx:7");
        assert_eq!(user(group, "").unwrap().unwrap(), "0:7");
    }

    #[test]
    fn localhost_profile_cannot_turn_apparmor_off() {
        for name in ["unconfined", ":ns:unconfined", "unconfined//&unconfined", "unconfined\0"] {
            assert!(localhost_apparmor(name.into()).is_err(), "{name}");
        }
        for name in ["k8s-nginx", "/usr/sbin/nginx", "almost-unconfined"] {
            assert_eq!(localhost_apparmor(name.into()).unwrap(), name);
        }
    }
}
