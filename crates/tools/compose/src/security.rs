//! Converts the keys that decide what a service may do: its user, capabilities, profiles, limits
//! and devices, and the namespaces that it shares with the node.

use anyhow::Result;
use k8s_openapi::api::core::v1::{
    AppArmorProfile, Capabilities, SeccompProfile, SecurityContext, Sysctl, VolumeMount,
};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::names::{is_sysctl, unix_id};
use kontiki_apimachinery::volumes::clean_path;
use kontiki_pod_options::{HostDevice, POD_ANNOTATION, ULIMITS, is_device_path};
use serde_json::json;

use crate::fields::{non_default, non_empty, push_unique, set_annotation};
use crate::mapping::Mapping;
use crate::pod::{Container, Pod};
use crate::shared::host_path_source;
use crate::workload::Workload;

/// The prefixes of the sysctls that every node allows.
const SAFE_SYSCTLS: [&str; 9] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// Linux's default limit of locked memory.
const MEMLOCK_BYTES: i64 = 8 << 20;

pub fn take(service: &mut Mapping<'_>, container: &mut Container, pod: &mut Pod) -> Result<()> {
    let is_privileged = service.flag("privileged")?;
    let mut context = SecurityContext {
        privileged: is_privileged.then_some(true),
        read_only_root_filesystem: service.flag("read_only")?.then_some(true),
        // Docker confines containers by default, and Kubernetes does not.
        seccomp_profile: (!is_privileged).then(|| seccomp_profile("RuntimeDefault")),
        capabilities: non_default(capabilities(service)?),
        ..Default::default()
    };
    profiles(service, &mut context)?;
    container.spec.security_context = Some(context);
    users(service, container, pod)?;
    ulimits(service, container)?;
    devices(service, container, pod)?;
    for (name, value) in service.pairs("sysctls")? {
        if !is_sysctl(&name) {
            service.note("sysctls", format!("{name:?} is not a valid name, and is not set"));
            continue;
        }
        if !SAFE_SYSCTLS.iter().any(|safe| name.starts_with(safe)) {
            let text = format!(
                "the service only starts on nodes that have {name} in `allowed-unsafe-sysctls`"
            );
            service.note("sysctls", text);
        }
        let context = pod.spec.security_context.get_or_insert_default();
        push_unique(&mut context.sysctls, Sysctl { name, value });
    }
    for (key, field) in [("pid", &mut pod.spec.host_pid), ("ipc", &mut pod.spec.host_ipc)] {
        match service.text(key)?.as_deref() {
            None | Some("" | "private" | "shareable") => {}
            Some("host") => *field = Some(true),
            Some(other) => {
                service.note(
                    key,
                    format!("{other} is ignored: the service has a namespace of its own"),
                );
            }
        }
    }
    Ok(())
}

fn numeric_id(text: &str) -> Option<i64> {
    text.parse().ok().filter(|id| unix_id(*id).is_empty())
}

/// Numbers go into security contexts. Names can only be looked up on the node, in the image.
fn users(service: &mut Mapping<'_>, container: &mut Container, pod: &mut Pod) -> Result<()> {
    if let Some(user) = service.text("user")? {
        let (uid, gid) = user.split_once(':').unwrap_or((&user, ""));
        if [uid, gid].iter().all(|id| id.is_empty() || numeric_id(id).is_some()) {
            let context = container.security_context();
            (context.run_as_user, context.run_as_group) = (numeric_id(uid), numeric_id(gid));
        } else {
            container.options.user = Some(user);
        }
    }
    let is_first = pod.spec.containers.is_empty();
    for group in service.strings("group_add")? {
        match numeric_id(&group) {
            Some(id) if is_first => {
                let context = pod.spec.security_context.get_or_insert_default();
                push_unique(&mut context.supplemental_groups, id);
            }
            _ => container.options.groups.push(group),
        }
    }
    Ok(())
}

/// Moves the numeric users of a workload from `runAsUser` to the pod option `user`, where user
/// names go too. With `runAsUser`, agents would refuse `exec --user` for any other user.
pub fn allow_other_users(workload: &mut Workload) -> Result<()> {
    let mut options = workload.pod_options()?;
    for container in &mut workload.pod_spec_mut().containers {
        let Some(context) = &mut container.security_context else { continue };
        let Some(uid) = context.run_as_user.take() else { continue };
        let group = context.run_as_group.take().map(|gid| format!(":{gid}")).unwrap_or_default();
        let options = options.containers.entry(container.name.clone()).or_default();
        options.user = Some(format!("{uid}{group}"));
    }
    set_annotation(workload.pod_metadata_mut(), POD_ANNOTATION, &json!(options).to_string());
    Ok(())
}

fn capabilities(service: &mut Mapping<'_>) -> Result<Capabilities> {
    let mut take = |key: &str| -> Result<Vec<String>> {
        let names = service.strings(key)?.into_iter().map(|name| name.to_ascii_uppercase());
        Ok(names.map(|name| name.trim_start_matches("CAP_").to_owned()).collect())
    };
    let added = take("cap_add")?;
    let mut dropped = take("cap_drop")?;
    // If a capability is in both lists, Docker adds it, but Kubernetes would drop it.
    dropped.retain(|name| !added.contains(name));
    Ok(Capabilities { add: non_empty(added), drop: non_empty(dropped) })
}

fn seccomp_profile(type_: &str) -> SeccompProfile {
    SeccompProfile { type_: type_.to_owned(), localhost_profile: None }
}

fn app_armor_profile(type_: &str, name: Option<&str>) -> AppArmorProfile {
    AppArmorProfile { type_: type_.to_owned(), localhost_profile: name.map(str::to_owned) }
}

fn profiles(service: &mut Mapping<'_>, context: &mut SecurityContext) -> Result<()> {
    for option in service.strings("security_opt")? {
        let parts = option.split_once([':', '=']).unwrap_or((&option, "true"));
        let label = parts.1.split_once(':');
        match (parts, label) {
            (("no-new-privileges", "false"), _) => {}
            (("no-new-privileges", _), _) if context.privileged == Some(true) => {
                service.note(
                    "security_opt",
                    "no-new-privileges is ignored: the processes of a \
                    privileged container can gain privileges",
                );
            }
            (("no-new-privileges", _), _) => context.allow_privilege_escalation = Some(false),
            (("seccomp", "unconfined"), _) => {
                context.seccomp_profile = Some(seccomp_profile("Unconfined"));
            }
            (("apparmor", "unconfined"), _) => {
                context.app_armor_profile = Some(app_armor_profile("Unconfined", None));
            }
            (("apparmor", "docker-default") | ("seccomp", "builtin"), _) => {}
            (("apparmor", profile), _) => {
                context.app_armor_profile = Some(app_armor_profile("Localhost", Some(profile)));
            }
            (("label", "disable"), _) => {
                context.se_linux_options.get_or_insert_default().type_ = Some("spc_t".to_owned());
            }
            (("label", _), Some((field @ ("user" | "role" | "type" | "level"), value))) => {
                let options = context.se_linux_options.get_or_insert_default();
                let field = match field {
                    "user" => &mut options.user,
                    "role" => &mut options.role,
                    "type" => &mut options.type_,
                    _ => &mut options.level,
                };
                *field = Some(value.to_owned());
            }
            _ => service
                .note("security_opt", format!("{option} is ignored: Docker's default applies")),
        }
    }
    Ok(())
}

fn ulimits(service: &mut Mapping<'_>, container: &mut Container) -> Result<()> {
    let all = service.take("ulimits").unwrap_or_default();
    for (name, limit) in all.as_object().into_iter().flatten() {
        if ULIMITS.contains(&name.as_str()) {
            let part = |part: &str| limit.as_i64().or(limit[part].as_i64()).unwrap_or(0);
            let limits = (part("soft"), part("hard"));
            container.options.ulimits.insert(name.clone(), limits);
            if name == "memlock" && !(0..=MEMLOCK_BYTES).contains(&limits.1) {
                allow_locking(service, container);
            }
        } else {
            service.note(
                "ulimits",
                format!("{name} is ignored: the limit of the node's Docker Engine applies"),
            );
        }
    }
    Ok(())
}

/// Nodes only raise `memlock` for a container with this capability, which Pod Security can see.
fn allow_locking(service: &mut Mapping<'_>, container: &mut Container) {
    if container.is_privileged() {
        return;
    }
    let capabilities = container.security_context().capabilities.get_or_insert_default();
    let is_listed = |list: &[String]| list.iter().any(|it| it == "IPC_LOCK");
    if is_listed(capabilities.add.or_empty()) {
        return;
    }
    if is_listed(capabilities.drop.or_empty()) {
        service.note(
            "ulimits",
            "without the capability IPC_LOCK, memlock is capped at the node's limit",
        );
        return;
    }
    push_unique(&mut capabilities.add, "IPC_LOCK".to_owned());
    service.note(
        "ulimits",
        "memlock adds the capability IPC_LOCK, which the Pod Security levels \
        baseline and restricted forbid",
    );
}

fn devices(service: &mut Mapping<'_>, container: &mut Container, pod: &mut Pod) -> Result<()> {
    for mut device in service.mappings("devices")? {
        let source = device.text("source")?.unwrap_or_default();
        if !is_device_path(&source) {
            service.note(
                "devices",
                format!(
                    "{source} is ignored: the container only gets devices \
                that are named by their path in /dev"
                ),
            );
            continue;
        }
        let permissions = device.text("permissions")?;
        let read_only = permissions.is_some_and(|it| !it.contains('w'));
        let volume = pod.add_volume(host_path_source(&source, None));
        let target = clean_path(&device.text("target")?.unwrap_or(source));
        // Nodes only grant a device that the container mounts. Of two at one path, the first stays.
        if container.options.devices.iter().all(|it| it.target != target) {
            let mount = VolumeMount {
                name: volume.clone(),
                mount_path: target.clone(),
                read_only: read_only.then_some(true),
                ..Default::default()
            };
            push_unique(&mut container.spec.volume_mounts, mount);
            container.options.devices.push(HostDevice { volume, target, read_only });
        }
        pod.is_exclusive = true;
        device.finish();
    }
    Ok(())
}
