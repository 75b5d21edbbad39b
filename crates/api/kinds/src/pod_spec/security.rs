//! Validation of security contexts, of pods and of containers.

use k8s_openapi::api::core::v1::{
    AppArmorProfile, PodSecurityContext, PodSpec, SeccompProfile, SecurityContext,
};
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::names;

use super::os;

const PROFILE_TYPES: &[&str] = &["Localhost", "RuntimeDefault", "Unconfined"];
/// The sysctls of the IPC namespace, besides `fs.mqueue.*`.
const IPC_SYSCTLS: &[&str] = &[
    "kernel.msg",
    "kernel.msgmax",
    "kernel.msgmnb",
    "kernel.msgmni",
    "kernel.sem",
    "kernel.shm",
    "kernel.shm_rmid_forced",
    "kernel.shmall",
    "kernel.shmmax",
    "kernel.shmmni",
];

pub fn validate_pod(
    errors: &mut Errors,
    path: &Path<'_>,
    context: &PodSecurityContext,
    spec: &PodSpec,
) {
    for (name, id) in [
        ("fsGroup", context.fs_group),
        ("runAsUser", context.run_as_user),
        ("runAsGroup", context.run_as_group),
    ] {
        validate_unix_id(errors, path.child(name), id);
    }
    let groups_path = path.child("supplementalGroups");
    for (i, id) in context.supplemental_groups.or_empty().iter().enumerate() {
        validate_unix_id(errors, groups_path.index(i), Some(*id));
    }
    validate_sysctls(errors, &path.child("sysctls"), context, spec);
    for (name, value, supported) in [
        ("fsGroupChangePolicy", &context.fs_group_change_policy, &["Always", "OnRootMismatch"][..]),
        ("supplementalGroupsPolicy", &context.supplemental_groups_policy, &["Merge", "Strict"]),
        ("seLinuxChangePolicy", &context.se_linux_change_policy, &["MountOption", "Recursive"]),
    ] {
        errors.one_of_if_set(path.child(name), value.as_deref(), supported);
    }
    validate_seccomp(errors, path, context.seccomp_profile.as_ref());
    validate_app_armor(errors, path, context.app_armor_profile.as_ref());
    if let Some(options) = &context.windows_options {
        os::validate_windows_options(errors, &path.child("windowsOptions"), options);
    }
}

pub fn validate_container(
    errors: &mut Errors,
    path: &Path<'_>,
    context: &SecurityContext,
    host_users: bool,
) {
    validate_unix_id(errors, path.child("runAsUser"), context.run_as_user);
    validate_unix_id(errors, path.child("runAsGroup"), context.run_as_group);
    if let Some(mount) = context.proc_mount.as_deref() {
        let path = path.child("procMount");
        errors.one_of_if_set(path, Some(mount), &["Default", "Unmasked"]);
        if host_users && mount == "Unmasked" {
            errors.invalid(path, mount, "`hostUsers` must be false to use `Unmasked`");
        }
    }
    if context.allow_privilege_escalation == Some(false) {
        let reject = |errors: &mut Errors, conflict: &str| {
            let detail = format!("cannot set `allowPrivilegeEscalation` to false and {conflict}");
            errors.invalid(*path, to_value(context), detail);
        };
        if context.privileged == Some(true) {
            reject(errors, "`privileged` to true");
        }
        let added = context.capabilities.as_ref().map_or(&[][..], |caps| caps.add.or_empty());
        if added.iter().any(|name| name == "CAP_SYS_ADMIN") {
            reject(errors, "`capabilities.Add` CAP_SYS_ADMIN");
        }
    }
    validate_seccomp(errors, path, context.seccomp_profile.as_ref());
    validate_app_armor(errors, path, context.app_armor_profile.as_ref());
    if let Some(options) = &context.windows_options {
        os::validate_windows_options(errors, &path.child("windowsOptions"), options);
    }
}

pub fn validate_unix_id(errors: &mut Errors, path: Path<'_>, id: Option<i64>) {
    let Some(id) = id else { return };
    for message in names::unix_id(id) {
        errors.invalid(path, id, message);
    }
}

fn validate_sysctls(
    errors: &mut Errors,
    path: &Path<'_>,
    context: &PodSecurityContext,
    spec: &PodSpec,
) {
    let mut seen = std::collections::BTreeSet::new();
    for (path, sysctl) in path.items(context.sysctls.or_empty()) {
        let name = sysctl.name.as_str();
        if name.is_empty() {
            errors.required(path.child("name"), "");
        } else if !names::is_sysctl(name) {
            let detail = "must have at most 253 characters and match regex \
                          ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$";
            errors.invalid(path.child("name"), name, detail);
        } else if !seen.insert(name) {
            errors.duplicate(path.child("name"), name);
        }
        let dotted = name.replace('/', ".");
        if spec.host_network.unwrap_or_default() && dotted.starts_with("net.") {
            let detail = "may not be specified when 'hostNetwork' is true";
            errors.invalid(path.child("name"), name, detail);
        }
        let is_ipc = IPC_SYSCTLS.contains(&dotted.as_str()) || dotted.starts_with("fs.mqueue.");
        if spec.host_ipc.unwrap_or_default() && is_ipc {
            let detail = "may not be specified when 'hostIPC' is true";
            errors.invalid(path.child("name"), name, detail);
        }
    }
}

fn validate_seccomp(errors: &mut Errors, parent: &Path<'_>, profile: Option<&SeccompProfile>) {
    let Some(profile) = profile else { return };
    let field_path = parent.child("seccompProfile");
    let profile_path = field_path.child("localhostProfile");
    match (profile.type_.as_str(), &profile.localhost_profile) {
        ("Localhost", None) => {
            errors.required(profile_path, "must be set when seccomp type is Localhost");
        }
        ("Localhost", Some(path)) => {
            names::validate_local_descending_path(errors, profile_path, path)
        }
        (kind, path) => {
            if kind.is_empty() {
                let detail = "type is required when seccompProfile is set";
                errors.required(field_path.child("type"), detail);
            } else {
                errors.one_of(field_path.child("type"), kind, PROFILE_TYPES);
            }
            if path.is_some() {
                let detail = "can only be set when seccomp type is Localhost";
                errors.invalid(profile_path, to_value(profile), detail);
            }
        }
    }
}

fn validate_app_armor(errors: &mut Errors, parent: &Path<'_>, profile: Option<&AppArmorProfile>) {
    let Some(profile) = profile else { return };
    let field_path = parent.child("appArmorProfile");
    let profile_path = field_path.child("localhostProfile");
    let path = profile.localhost_profile.as_deref();
    match profile.type_.as_str() {
        "" => {
            let detail = "type is required when appArmorProfile is set";
            errors.required(field_path.child("type"), detail);
        }
        "Localhost" => match path {
            None | Some("") => {
                errors.required(profile_path, "must be set when AppArmor type is Localhost");
            }
            Some(path) if path.trim() != path => {
                errors.invalid(profile_path, path, "must not be padded with whitespace");
            }
            Some(path) if path.len() > 4095 => errors.too_long(profile_path, 4095),
            Some(_) => {}
        },
        "RuntimeDefault" | "Unconfined" => {
            if let Some(path) = path {
                let detail = "can only be set when AppArmor type is Localhost";
                errors.invalid(profile_path, path, detail);
            }
        }
        kind => errors.not_supported(field_path.child("type"), kind, PROFILE_TYPES),
    }
}
