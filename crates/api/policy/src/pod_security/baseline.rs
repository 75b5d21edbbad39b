//! The checks of level `baseline`, in the order of their ids.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{HTTPGetAction, PodSpec, SELinuxOptions, TCPSocketAction};

use super::visit::{
    ContainerView, container_names_where, containers, describe_containers, describe_offenders,
    plural, quoted, quoted_set, violation,
};
use super::{Check, PodView, Violation};

pub(super) const CHECKS: &[Check] = &[
    check("appArmorProfile", &[(0, app_armor)]),
    check("capabilities_baseline", &[(0, capabilities)]),
    check("hostNamespaces", &[(0, host_namespaces)]),
    check("hostPathVolumes", &[(0, host_paths)]),
    check("hostPorts", &[(0, host_ports)]),
    check("hostProbesAndHostLifecycle", &[(34, hosts)]),
    check("privileged", &[(0, privileged)]),
    check("procMount", &[(0, proc_mount), (35, proc_mount_35)]),
    check(
        "seLinuxOptions",
        &[(0, |pod| selinux(pod, &SELINUX_TYPES[..4])), (31, |pod| selinux(pod, &SELINUX_TYPES))],
    ),
    check("seccompProfile_baseline", &[(0, seccomp_annotations), (19, seccomp)]),
    check(
        "sysctls",
        &[
            (0, |pod| sysctls(pod, &SYSCTLS[..5])),
            (27, |pod| sysctls(pod, &SYSCTLS[..6])),
            (29, |pod| sysctls(pod, &SYSCTLS[..10])),
            (32, |pod| sysctls(pod, &SYSCTLS[..12])),
            (37, |pod| sysctls(pod, &SYSCTLS)),
        ],
    ),
    check("windowsHostProcess", &[(0, host_process)]),
];

const fn check(id: &'static str, versions: &'static [(u32, super::CheckFn)]) -> Check {
    Check { id, versions, overrides: &[] }
}

type CheckResult = Option<Violation>;

const APP_ARMOR_ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";

fn app_armor(pod: &PodView<'_>) -> CheckResult {
    let is_bad = |kind: &str| !matches!(kind, "RuntimeDefault" | "Localhost");
    let mut forbidden = BTreeSet::new();
    let security = pod.spec.security_context.as_ref();
    let pod_level = security
        .and_then(|security| security.app_armor_profile.as_ref())
        .filter(|profile| is_bad(&profile.type_));
    forbidden.extend(pod_level.map(|profile| profile.type_.clone()));
    let profile = |container: &ContainerView<'_>| {
        let profile = container.security?.app_armor_profile.as_ref()?;
        is_bad(&profile.type_).then(|| profile.type_.clone())
    };
    forbidden.extend(containers(pod.spec).filter_map(|container| profile(&container)));
    let names = container_names_where(pod.spec, |container| profile(container).is_some());
    let is_allowed = |value: &str| {
        value.is_empty() || value == "runtime/default" || value.starts_with("localhost/")
    };
    let annotations: Vec<String> = pod
        .annotations
        .iter()
        .filter(|(key, value)| key.starts_with(APP_ARMOR_ANNOTATION) && !is_allowed(value))
        .map(|(key, value)| format!("{key}={value:?}"))
        .collect();
    let mut offenders: Vec<String> =
        describe_offenders(pod_level.is_some(), &names).into_iter().collect();
    if !annotations.is_empty() {
        offenders.push(plural(annotations.len(), "annotation", "annotations").to_owned());
    }
    if offenders.is_empty() {
        return None;
    }
    let values: Vec<&str> = forbidden.iter().chain(&annotations).map(String::as_str).collect();
    let reason = plural(values.len(), "forbidden AppArmor profile", "forbidden AppArmor profiles");
    let offenders = offenders.join(" and ");
    let values = quoted(values);
    let detail = format!("{offenders} must not set AppArmor profile type to {values}");
    violation(reason, detail)
}

const DEFAULT_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

fn capabilities(pod: &PodView<'_>) -> CheckResult {
    let added = |container: &ContainerView<'_>| -> Vec<String> {
        let capabilities = container.security.and_then(|context| context.capabilities.as_ref());
        capabilities
            .and_then(|capabilities| capabilities.add.as_ref())
            .into_iter()
            .flatten()
            .filter(|name| !DEFAULT_CAPABILITIES.contains(&name.as_str()))
            .cloned()
            .collect()
    };
    let forbidden: BTreeSet<String> =
        containers(pod.spec).flat_map(|container| added(&container)).collect();
    let names = container_names_where(pod.spec, |container| !added(container).is_empty());
    if names.is_empty() {
        return None;
    }
    let offenders = describe_containers(&names);
    let forbidden = quoted_set(&forbidden);
    violation(
        "non-default capabilities",
        format!("{offenders} must not include {forbidden} in securityContext.capabilities.add"),
    )
}

fn host_namespaces(pod: &PodView<'_>) -> CheckResult {
    let shared: Vec<&str> = [
        (pod.spec.host_network, "hostNetwork=true"),
        (pod.spec.host_pid, "hostPID=true"),
        (pod.spec.host_ipc, "hostIPC=true"),
    ]
    .into_iter()
    .filter(|(shared, _)| *shared == Some(true))
    .map(|(_, details)| details)
    .collect();
    if shared.is_empty() {
        return None;
    }
    violation("host namespaces", shared.join(", "))
}

fn host_paths(pod: &PodView<'_>) -> CheckResult {
    let names: Vec<&str> = pod
        .spec
        .volumes
        .iter()
        .flatten()
        .filter(|volume| volume.host_path.is_some())
        .map(|volume| volume.name.as_str())
        .collect();
    if names.is_empty() {
        return None;
    }
    let noun = plural(names.len(), "volume", "volumes");
    violation("hostPath volumes", format!("{noun} {}", quoted(names)))
}

fn host_ports(pod: &PodView<'_>) -> CheckResult {
    let ports = |container: &ContainerView<'_>| -> Vec<String> {
        container
            .ports
            .iter()
            .filter_map(|port| port.host_port)
            .filter(|port| *port != 0)
            .map(|port| port.to_string())
            .collect()
    };
    let forbidden: BTreeSet<String> =
        containers(pod.spec).flat_map(|container| ports(&container)).collect();
    let names = container_names_where(pod.spec, |container| !ports(container).is_empty());
    if names.is_empty() {
        return None;
    }
    let uses = plural(names.len(), "uses", "use");
    let noun = plural(forbidden.len(), "hostPort", "hostPorts");
    let ports: Vec<String> = forbidden.into_iter().collect();
    let offenders = describe_containers(&names);
    let detail = format!("{offenders} {uses} {noun} {}", ports.join(", "));
    violation("hostPort", detail)
}

fn hosts(pod: &PodView<'_>) -> CheckResult {
    let named = |http: Option<&HTTPGetAction>, tcp: Option<&TCPSocketAction>| {
        let http = http.and_then(|action| action.host.clone());
        let tcp = tcp.and_then(|action| action.host.clone());
        [http, tcp]
    };
    let hosts = |container: &ContainerView<'_>| -> Vec<String> {
        let probes = container
            .probes
            .iter()
            .flatten()
            .flat_map(|handler| named(handler.http_get.as_ref(), handler.tcp_socket.as_ref()));
        let handlers = container
            .lifecycle
            .into_iter()
            .flat_map(|lifecycle| [lifecycle.post_start.as_ref(), lifecycle.pre_stop.as_ref()])
            .flatten()
            .flat_map(|handler| named(handler.http_get.as_ref(), handler.tcp_socket.as_ref()));
        probes.chain(handlers).flatten().filter(|host| !host.is_empty()).collect()
    };
    let forbidden: BTreeSet<String> =
        containers(pod.spec).flat_map(|container| hosts(&container)).collect();
    let names: BTreeSet<&str> =
        container_names_where(pod.spec, |container| !hosts(container).is_empty())
            .into_iter()
            .collect();
    if names.is_empty() {
        return None;
    }
    let names: Vec<&str> = names.into_iter().collect();
    let uses = plural(names.len(), "uses", "use");
    let noun = plural(forbidden.len(), "probe or lifecycle host", "probe or lifecycle hosts");
    let offenders = describe_containers(&names);
    let forbidden = quoted_set(&forbidden);
    let detail = format!("{offenders} {uses} {noun} {forbidden}");
    violation("probe or lifecycle host", detail)
}

fn privileged(pod: &PodView<'_>) -> CheckResult {
    let names = container_names_where(pod.spec, |container| {
        container.security.and_then(|context| context.privileged) == Some(true)
    });
    if names.is_empty() {
        return None;
    }
    let offenders = describe_containers(&names);
    let detail = format!("{offenders} must not set securityContext.privileged=true");
    violation("privileged", detail)
}

pub(super) fn proc_mount(pod: &PodView<'_>) -> CheckResult {
    let mount = |container: &ContainerView<'_>| {
        let mount = container.security?.proc_mount.clone()?;
        (mount != "Default").then_some(mount)
    };
    let forbidden: BTreeSet<String> =
        containers(pod.spec).filter_map(|container| mount(&container)).collect();
    let names = container_names_where(pod.spec, |container| mount(container).is_some());
    if names.is_empty() {
        return None;
    }
    let offenders = describe_containers(&names);
    let forbidden = quoted_set(&forbidden);
    let detail = format!("{offenders} must not set securityContext.procMount to {forbidden}");
    violation("procMount", detail)
}

fn proc_mount_35(pod: &PodView<'_>) -> CheckResult {
    if has_user_namespace(pod.spec) {
        return None;
    }
    proc_mount(pod)
}

/// Whether the pod runs in its own user namespace.
pub(super) fn has_user_namespace(spec: &PodSpec) -> bool {
    spec.host_users == Some(false)
}

const SELINUX_TYPES: [&str; 5] =
    ["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"];

fn selinux(pod: &PodView<'_>, allowed: &[&str]) -> CheckResult {
    let bad_type = |options: &SELinuxOptions| {
        let kind = options.type_.clone().unwrap_or_default();
        (!allowed.contains(&kind.as_str())).then_some(kind)
    };
    let is_set = |field: &Option<String>| field.as_deref().is_some_and(|text| !text.is_empty());
    let is_bad = |options: &SELinuxOptions| {
        bad_type(options).is_some() || is_set(&options.user) || is_set(&options.role)
    };
    let security = pod.spec.security_context.as_ref();
    let pod_level = security.and_then(|security| security.se_linux_options.as_ref());
    let container_level =
        |container: &ContainerView<'_>| container.security?.se_linux_options.clone();
    let names = container_names_where(pod.spec, |container| {
        container_level(container).is_some_and(|options| is_bad(&options))
    });
    let offenders = describe_offenders(pod_level.is_some_and(is_bad), &names)?;
    let all: Vec<SELinuxOptions> = containers(pod.spec)
        .filter_map(|container| container_level(&container))
        .chain(pod_level.cloned())
        .collect();
    let types: BTreeSet<String> = all.iter().filter_map(bad_type).collect();
    let mut details = Vec::new();
    if !types.is_empty() {
        let noun = plural(types.len(), "type", "types");
        details.push(format!("{noun} {}", quoted_set(&types)));
    }
    if all.iter().any(|options| is_set(&options.user)) {
        details.push("user may not be set".to_owned());
    }
    if all.iter().any(|options| is_set(&options.role)) {
        details.push("role may not be set".to_owned());
    }
    let details = details.join("; ");
    let detail = format!("{offenders} set forbidden securityContext.seLinuxOptions: {details}");
    violation("seLinuxOptions", detail)
}

const SECCOMP_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";

fn seccomp_annotations(pod: &PodView<'_>) -> CheckResult {
    let is_allowed = |value: &str| {
        matches!(value, "runtime/default" | "docker/default") || value.starts_with("localhost/")
    };
    let keys =
        containers(pod.spec).map(|container| format!("{SECCOMP_CONTAINER}{}", container.name));
    let forbidden: BTreeSet<String> = std::iter::once(SECCOMP_POD.to_owned())
        .chain(keys)
        .filter_map(|key| {
            let value = pod.annotations.get(&key)?;
            (!is_allowed(value)).then(|| format!("{key}={value:?}"))
        })
        .collect();
    if forbidden.is_empty() {
        return None;
    }
    let noun = plural(forbidden.len(), "annotation", "annotations");
    let forbidden: Vec<String> = forbidden.into_iter().collect();
    let detail = format!("forbidden {noun} {}", forbidden.join(", "));
    violation("seccompProfile", detail)
}

pub(super) fn is_allowed_seccomp_type(kind: &str) -> bool {
    matches!(kind, "RuntimeDefault" | "Localhost")
}

pub(super) fn seccomp(pod: &PodView<'_>) -> CheckResult {
    let security = pod.spec.security_context.as_ref();
    let pod_level = security
        .and_then(|security| security.seccomp_profile.as_ref())
        .filter(|profile| !is_allowed_seccomp_type(&profile.type_));
    let container_level = |container: &ContainerView<'_>| {
        let profile = container.security?.seccomp_profile.as_ref()?;
        (!is_allowed_seccomp_type(&profile.type_)).then(|| profile.type_.clone())
    };
    let names = container_names_where(pod.spec, |container| container_level(container).is_some());
    let offenders = describe_offenders(pod_level.is_some(), &names)?;
    let mut forbidden: BTreeSet<String> =
        containers(pod.spec).filter_map(|container| container_level(&container)).collect();
    forbidden.extend(pod_level.map(|profile| profile.type_.clone()));
    let forbidden = quoted_set(&forbidden);
    violation(
        "seccompProfile",
        format!("{offenders} must not set securityContext.seccompProfile.type to {forbidden}"),
    )
}

/// The safe sysctls, in the order in which Kubernetes versions added them.
const SYSCTLS: [&str; 14] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.ping_group_range",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_wmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_notsent_lowat",
];

fn sysctls(pod: &PodView<'_>, allowed: &[&str]) -> CheckResult {
    let security = pod.spec.security_context.as_ref();
    let set = security
        .and_then(|security| security.sysctls.as_ref())
        .into_iter()
        .flatten()
        .map(|sysctl| sysctl.name.as_str());
    let forbidden: Vec<&str> = set.filter(|name| !allowed.contains(name)).collect();
    if forbidden.is_empty() {
        return None;
    }
    violation("forbidden sysctls", forbidden.join(", "))
}

fn host_process(pod: &PodView<'_>) -> CheckResult {
    let security = pod.spec.security_context.as_ref();
    let pod_level = security
        .and_then(|security| security.windows_options.as_ref())
        .is_some_and(|windows| windows.host_process == Some(true));
    let names = container_names_where(pod.spec, |container| {
        let windows = container.security.and_then(|context| context.windows_options.as_ref());
        windows.is_some_and(|windows| windows.host_process == Some(true))
    });
    let offenders = describe_offenders(pod_level, &names)?;
    violation(
        "hostProcess",
        format!("{offenders} must not set securityContext.windowsOptions.hostProcess=true"),
    )
}
