//! Translates our description of a container into Docker's.

use std::collections::HashMap;

use bollard::models::{
    ContainerCreateBody, ContainerUpdateBody, DeviceMapping, DeviceRequest, HealthConfig,
    HostConfig, HostConfigCgroupnsModeEnum, HostConfigLogConfig, Mount as DockerMount,
    MountBindOptions, MountBindOptionsPropagationEnum, MountType, ResourcesUlimits,
};
use kontiki_base::limits::CONTAINER_LOG_BYTES;

use crate::Capabilities;
use crate::defaults::Defaults;
use crate::masked_paths::masked_paths;
use crate::types::{
    ContainerResources, ContainerSpec, Device, Mount, Namespace, RecursiveReadOnly, Seccomp,
};

const CPU_PERIOD_US: i64 = 100_000;
const SHM_BYTES: i64 = 64 << 20;

pub fn body(spec: &ContainerSpec, defaults: &Defaults) -> ContainerCreateBody {
    let mut host_config = host_config(spec);
    apply_defaults(defaults, &mut host_config);
    host_config.init = Some(spec.init);
    for (name, (soft, hard)) in crate::ulimits::granted(spec, defaults.open_files) {
        let limits = host_config.ulimits.get_or_insert_default();
        limits.retain(|limit| limit.name.as_ref() != Some(&name));
        limits.push(ResourcesUlimits { name: Some(name), soft: Some(soft), hard: Some(hard) });
    }
    if defaults.has_selinux {
        relabel(spec, &mut host_config);
    }
    ContainerCreateBody {
        hostname: spec.hostname.clone(),
        user: spec.user.clone(),
        tty: Some(spec.tty),
        open_stdin: Some(spec.stdin),
        stdin_once: Some(spec.stdin_once),
        env: Some(spec.env.clone()),
        entrypoint: spec.entrypoint.clone(),
        cmd: spec.cmd.clone(),
        image: Some(spec.image.clone()),
        working_dir: spec.working_dir.clone(),
        stop_signal: spec.stop_signal.clone(),
        labels: Some(to_map(&spec.labels)),
        // The agent executes probes, so the health check of the image is disabled.
        healthcheck: Some(HealthConfig {
            test: Some(vec!["NONE".into()]),
            ..HealthConfig::default()
        }),
        host_config: Some(host_config),
        ..ContainerCreateBody::default()
    }
}

fn apply_defaults(defaults: &Defaults, config: &mut HostConfig) {
    // The container's users are the machine's (`hostUsers`).
    config.userns_mode = Some("host".into());
    config.shm_size = Some(SHM_BYTES);
    // As with containerd, only unprivileged containers get a cgroup namespace, and only with
    // cgroup v2.
    config.cgroupns_mode = Some(if defaults.has_cgroup_v2 && config.privileged != Some(true) {
        HostConfigCgroupnsModeEnum::PRIVATE
    } else {
        HostConfigCgroupnsModeEnum::HOST
    });
    let limit = i64::try_from(defaults.open_files).ok().filter(|it| *it > 0);
    config.ulimits = limit.map(|limit| {
        vec![ResourcesUlimits { name: Some("nofile".into()), soft: Some(limit), hard: Some(limit) }]
    });
}

fn host_config(spec: &ContainerSpec) -> HostConfig {
    // Without a value, the engine's configuration would decide.
    let mut security = vec![format!("no-new-privileges={}", spec.no_new_privileges)];
    security.extend(spec.selinux.iter().map(|part| format!("label={part}")));
    match &spec.seccomp {
        Seccomp::Default => {}
        Seccomp::Unconfined => security.push("seccomp=unconfined".to_owned()),
        Seccomp::Profile(json) => security.push(format!("seccomp={json}")),
    }
    if !spec.apparmor.is_empty() {
        security.push(format!("apparmor={}", spec.apparmor));
    }
    HostConfig {
        network_mode: Some(match &spec.network {
            Namespace::Private => "none".into(),
            Namespace::Host => crate::node_container::host_network_mode(),
            other => mode(other),
        }),
        ipc_mode: Some(match &spec.ipc {
            Namespace::Private => "shareable".into(),
            other => mode(other),
        }),
        pid_mode: Some(match &spec.pid {
            Namespace::Private => String::new(),
            other => mode(other),
        }),
        uts_mode: (spec.network == Namespace::Host).then(|| "host".into()),
        cpu_shares: spec.resources.cpu_shares,
        cpu_period: spec.resources.cpu_quota_us.map(|_| CPU_PERIOD_US),
        cpu_quota: spec.resources.cpu_quota_us,
        memory: spec.resources.effective(Capabilities::DOCKER).memory_bytes,
        memory_swap: spec.resources.effective(Capabilities::DOCKER).memory_bytes,
        oom_score_adj: Some(spec.oom_score_adj),
        privileged: Some(spec.privileged),
        // Older engines mask less by default.
        masked_paths: (!spec.privileged).then(masked_paths),
        cap_add: Some(spec.cap_add.clone()),
        cap_drop: Some(spec.cap_drop.clone()),
        group_add: Some(spec.groups.clone()),
        readonly_rootfs: Some(spec.read_only_root),
        security_opt: Some(security),
        sysctls: (!spec.sysctls.is_empty()).then(|| to_map(&spec.sysctls)),
        mounts: Some(mounts(spec)),
        devices: Some(spec.devices.iter().map(device).collect()),
        runtime: Some(spec.runtime.clone()).filter(|name| !name.is_empty()),
        device_requests: cdi_devices(&spec.cdi_devices),
        annotations: (!spec.annotations.is_empty()).then(|| to_map(&spec.annotations)),
        cgroup_parent: Some(spec.cgroup_parent.clone()).filter(|name| !name.is_empty()),
        log_config: Some(HostConfigLogConfig {
            typ: Some("json-file".into()),
            config: Some(HashMap::from([
                ("max-size".into(), CONTAINER_LOG_BYTES.to_string()),
                ("max-file".into(), "2".into()),
                ("compress".into(), "false".into()),
            ])),
        }),
        ..HostConfig::default()
    }
}

/// The request for an in-place resize. Docker keeps absent values as they are. A CPU limit can be
/// removed with -1; a memory limit cannot, but no resize removes one.
pub fn update(resources: ContainerResources) -> ContainerUpdateBody {
    let resources = resources.effective(Capabilities::DOCKER);
    ContainerUpdateBody {
        cpu_shares: resources.cpu_shares,
        cpu_period: Some(CPU_PERIOD_US),
        cpu_quota: Some(resources.cpu_quota_us.unwrap_or(-1)),
        memory: resources.memory_bytes,
        memory_swap: resources.memory_bytes,
        ..ContainerUpdateBody::default()
    }
}

fn mode(namespace: &Namespace) -> String {
    match namespace {
        Namespace::Private => "private".into(),
        Namespace::Host => "host".into(),
        Namespace::Of(id) => format!("container:{id}"),
    }
}

fn mounts(spec: &ContainerSpec) -> Vec<DockerMount> {
    let images = super::image_mounts::mounts(&spec.images);
    spec.mounts.iter().map(mount).chain(images).collect()
}

/// Has the engine give mounts the container's SELinux label. Only the older form of bind mounts can
/// ask for that.
fn relabel(spec: &ContainerSpec, config: &mut HostConfig) {
    let mut binds = Vec::new();
    for mount in &spec.mounts {
        if spec.relabel.contains(&mount.target)
            && let Some(bind) = labelled_bind(mount)
        {
            binds.push(bind);
            let mounts = config.mounts.get_or_insert_default();
            mounts.retain(|it| it.target.as_ref() != Some(&mount.target));
        }
    }
    config.binds = Some(binds);
}

/// `None` if the form `source:target:options` cannot express a mount.
fn labelled_bind(mount: &Mount) -> Option<String> {
    let Mount { source, target, .. } = mount;
    if source.contains(':') || target.contains(':') {
        return None;
    }
    // With this form, the engine makes submounts read-only if it can, which also satisfies
    // `RecursiveReadOnly::Enabled`.
    let access = if mount.read_only { "ro" } else { "rw" };
    let options = [access, "Z", mount.propagation].join(",");
    let options = options.trim_end_matches(',');
    Some(format!("{source}:{target}:{options}"))
}

fn mount(mount: &Mount) -> DockerMount {
    let propagation = match mount.propagation {
        "rslave" => Some(MountBindOptionsPropagationEnum::RSLAVE),
        "rshared" => Some(MountBindOptionsPropagationEnum::RSHARED),
        _ => None,
    };
    let is_mode = |recursion: RecursiveReadOnly| {
        (mount.read_only && mount.recursion == recursion).then_some(true)
    };
    DockerMount {
        typ: Some(MountType::BIND),
        source: Some(mount.source.clone()),
        target: Some(mount.target.clone()),
        read_only: Some(mount.read_only),
        bind_options: Some(MountBindOptions {
            propagation,
            // With neither option, Docker 25 and newer make submounts read-only if they can.
            read_only_non_recursive: is_mode(RecursiveReadOnly::Disabled),
            read_only_force_recursive: is_mode(RecursiveReadOnly::Enabled),
            ..MountBindOptions::default()
        }),
        ..DockerMount::default()
    }
}

fn device(device: &Device) -> DeviceMapping {
    let rights = if device.read_only { "rm" } else { "rwm" };
    DeviceMapping {
        path_on_host: Some(device.source.clone()),
        path_in_container: Some(device.target.clone()),
        cgroup_permissions: Some(rights.to_owned()),
    }
}

fn cdi_devices(names: &[String]) -> Option<Vec<DeviceRequest>> {
    let request = DeviceRequest {
        driver: Some("cdi".into()),
        device_ids: Some(names.to_vec()),
        ..DeviceRequest::default()
    };
    (!names.is_empty()).then(|| vec![request])
}

fn to_map(map: &std::collections::BTreeMap<String, String>) -> HashMap<String, String> {
    map.clone().into_iter().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn recursive_read_only_maps_to_bind_options() {
        let options = |read_only: bool, recursion: RecursiveReadOnly| {
            let made = mount(&Mount {
                source: "/a".into(),
                target: "/b".into(),
                read_only,
                recursion,
                propagation: "",
            });
            let options = made.bind_options.unwrap();
            (options.read_only_non_recursive, options.read_only_force_recursive)
        };
        assert_eq!(options(false, RecursiveReadOnly::Disabled), (None, None));
        assert_eq!(options(true, RecursiveReadOnly::Disabled), (Some(true), None));
        assert_eq!(options(true, RecursiveReadOnly::IfPossible), (None, None));
        assert_eq!(options(true, RecursiveReadOnly::Enabled), (None, Some(true)));
    }

    #[test]
    fn engine_configuration_does_not_decide() {
        let defaults = Defaults { open_files: 4096, has_cgroup_v2: true, ..Defaults::default() };
        let config = |privileged| {
            let spec = ContainerSpec { privileged, ..ContainerSpec::default() };
            json!(body(&spec, &defaults).host_config)
        };
        for (field, expected) in [
            ("Init", json!(false)),
            ("UsernsMode", json!("host")),
            ("CgroupnsMode", json!("private")),
            ("SecurityOpt", json!(["no-new-privileges=false"])),
            ("Ulimits", json!([{"Name": "nofile", "Soft": 4096, "Hard": 4096}])),
        ] {
            assert_eq!(config(false)[field], expected, "{field}");
        }
        assert_eq!(config(true)["CgroupnsMode"], "host");
    }

    #[test]
    fn mounts_are_relabelled_on_machines_with_selinux() {
        let mount = |target: &str, read_only, propagation| Mount {
            source: "/data".into(),
            target: target.into(),
            read_only,
            recursion: RecursiveReadOnly::Disabled,
            propagation,
        };
        let spec = ContainerSpec {
            selinux: vec!["level:s0:c1,c2".into()],
            mounts: vec![
                mount("/a", true, ""),
                mount("/b", false, "rslave"),
                mount("/c:d", false, ""),
                mount("/host", false, ""),
            ],
            relabel: ["/a", "/b", "/c:d"].map(String::from).into(),
            ..ContainerSpec::default()
        };
        let config = |has_selinux| {
            let defaults = Defaults { has_selinux, ..Defaults::default() };
            body(&spec, &defaults).host_config.unwrap()
        };
        let with = config(true);
        assert_eq!(with.security_opt.unwrap()[1], "label=level:s0:c1,c2");
        assert_eq!(with.binds.unwrap(), ["/data:/a:ro,Z", "/data:/b:rw,Z,rslave"]);
        let others = with.mounts.into_iter().flatten().flat_map(|it| it.target);
        assert_eq!(others.collect::<Vec<_>>(), ["/c:d", "/host"]);
        assert_eq!(config(false).mounts.unwrap().len(), 4);
    }

    #[test]
    fn small_memory_limit_is_raised_to_the_engines_minimum() {
        let mut spec = ContainerSpec::default();
        spec.resources.memory_bytes = Some(4 << 20);
        assert_eq!(host_config(&spec).memory, Some(6 << 20));
        assert_eq!(update(spec.resources).memory_swap, Some(6 << 20));
    }

    #[test]
    fn update_omits_an_absent_memory_limit() {
        let resources =
            ContainerResources { cpu_shares: Some(512), ..ContainerResources::default() };
        let changed = update(resources);
        assert_eq!(changed.cpu_shares, Some(512));
        assert_eq!(changed.cpu_quota, Some(-1));
        assert_eq!((changed.memory, changed.memory_swap), (None, None));
        let limited = update(ContainerResources { memory_bytes: Some(64 << 20), ..resources });
        assert_eq!(limited.memory, limited.memory_swap);
        assert_eq!(limited.memory, Some(64 << 20));
    }

    #[test]
    fn only_privileged_containers_can_read_interrupt_counters() {
        let masked = |privileged| {
            host_config(&ContainerSpec { privileged, ..ContainerSpec::default() }).masked_paths
        };
        assert!(masked(false).unwrap().iter().any(|path| path == "/proc/interrupts"));
        assert_eq!(masked(true), None);
    }
}
