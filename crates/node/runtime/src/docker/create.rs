//! Translates our description of a container into Docker's.

use std::collections::HashMap;

use bollard::models::{
    ContainerCreateBody, ContainerUpdateBody, DeviceMapping, DeviceRequest, HealthConfig,
    HostConfig, HostConfigCgroupnsModeEnum, HostConfigLogConfig, Mount as DockerMount,
    MountBindOptions, MountBindOptionsPropagationEnum, MountImageOptions, MountType,
};
use kontiki_base::limits::CONTAINER_LOG_BYTES;

use crate::types::{
    ContainerSpec, Device, ImageMount, Mount, Namespace, Recursion, Seccomp, Share,
};

const CPU_PERIOD_US: i64 = 100_000;

/// The create body.
pub fn body(spec: &ContainerSpec) -> ContainerCreateBody {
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
        labels: Some(to_map(&spec.labels)),
        // The agent executes probes, so the health check of the image is disabled.
        healthcheck: Some(HealthConfig {
            test: Some(vec!["NONE".into()]),
            ..HealthConfig::default()
        }),
        host_config: Some(host_config(spec)),
        ..ContainerCreateBody::default()
    }
}

fn host_config(spec: &ContainerSpec) -> HostConfig {
    let mut security = Vec::new();
    if spec.no_new_privileges {
        security.push("no-new-privileges".to_owned());
    }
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
        cpu_shares: spec.share.cpu_shares,
        cpu_period: spec.share.cpu_quota_us.map(|_| CPU_PERIOD_US),
        cpu_quota: spec.share.cpu_quota_us,
        memory: spec.share.memory_bytes,
        memory_swap: spec.share.memory_bytes,
        oom_score_adj: Some(spec.oom_score_adj),
        privileged: Some(spec.privileged),
        // With version 2 of control groups engines would hide the machine's from these too.
        cgroupns_mode: spec.privileged.then_some(HostConfigCgroupnsModeEnum::HOST),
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
        log_config: Some(HostConfigLogConfig {
            typ: Some("json-file".into()),
            config: Some(HashMap::from([
                ("max-size".into(), CONTAINER_LOG_BYTES.to_string()),
                ("max-file".into(), "2".into()),
            ])),
        }),
        ..HostConfig::default()
    }
}

/// What changes with another share. Docker leaves what is absent as it is. That a container is to have all processor time
/// can be said; all memory cannot, and no resize takes such a limit away.
pub fn update(share: Share) -> ContainerUpdateBody {
    ContainerUpdateBody {
        cpu_shares: share.cpu_shares,
        cpu_period: Some(CPU_PERIOD_US),
        cpu_quota: Some(share.cpu_quota_us.unwrap_or(-1)),
        memory: share.memory_bytes,
        memory_swap: share.memory_bytes,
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
    let images = spec.images.iter().enumerate();
    let images = images.map(|(idx, image)| image_mount(idx, image));
    spec.mounts.iter().map(mount).chain(images).collect()
}

/// Docker 28 takes each name of an image once in a container. All beginnings of an id are names of it: each mount has one of
/// another length.
fn image_mount(idx: usize, mount: &ImageMount) -> DockerMount {
    /// Digits that tell an image from others, come what may.
    const ENOUGH: usize = 32;
    let id = mount.image.trim_start_matches("sha256:");
    let length = id.len().saturating_sub(idx).max(ENOUGH);
    DockerMount {
        typ: Some(MountType::IMAGE),
        source: Some(id.get(..length).unwrap_or(id).to_owned()),
        target: Some(mount.target.clone()),
        image_options: (!mount.sub_path.is_empty()).then(|| MountImageOptions {
            subpath: Some(mount.sub_path.clone()),
        }),
        ..DockerMount::default()
    }
}

fn mount(mount: &Mount) -> DockerMount {
    let propagation = match mount.propagation {
        "rslave" => Some(MountBindOptionsPropagationEnum::RSLAVE),
        "rshared" => Some(MountBindOptionsPropagationEnum::RSHARED),
        _ => None,
    };
    let is_to_be =
        |recursion: Recursion| (mount.read_only && mount.recursion == recursion).then_some(true);
    DockerMount {
        typ: Some(MountType::BIND),
        source: Some(mount.source.clone()),
        target: Some(mount.target.clone()),
        read_only: Some(mount.read_only),
        bind_options: Some(MountBindOptions {
            propagation,
            // Without either, Docker 25 and newer ones refuse writes below too if they can.
            read_only_non_recursive: is_to_be(Recursion::Disabled),
            read_only_force_recursive: is_to_be(Recursion::Enabled),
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
    map.iter()
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_that_is_mounted_twice_has_two_names() {
        let image = |sub_path: &str| ImageMount {
            image: format!("sha256:{}", "0123456789abcdef".repeat(4)),
            sub_path: sub_path.into(),
            target: format!("/{sub_path}"),
        };
        let spec = ContainerSpec {
            images: vec![image(""), image("etc")],
            ..ContainerSpec::default()
        };
        let mounts = mounts(&spec);
        let sources: Vec<&str> = mounts.iter().flat_map(|it| it.source.as_deref()).collect();
        assert_ne!(sources[0], sources[1]);
        assert!(spec.images[0].image.ends_with(sources[0]) && sources[0].starts_with(sources[1]));
        let within = |it: &DockerMount| it.image_options.clone()?.subpath;
        let within: Vec<_> = mounts.iter().map(within).collect();
        assert_eq!(within, [None, Some("etc".to_owned())]);
    }

    #[test]
    fn what_is_mounted_below_is_as_told() {
        let options = |read_only: bool, recursion: Recursion| {
            let made = mount(&Mount {
                source: "/a".into(),
                target: "/b".into(),
                read_only,
                recursion,
                propagation: "",
            });
            let options = made.bind_options.unwrap();
            (
                options.read_only_non_recursive,
                options.read_only_force_recursive,
            )
        };
        assert_eq!(options(false, Recursion::Disabled), (None, None));
        assert_eq!(options(true, Recursion::Disabled), (Some(true), None));
        assert_eq!(options(true, Recursion::IfPossible), (None, None));
        assert_eq!(options(true, Recursion::Enabled), (None, Some(true)));
    }

    #[test]
    fn another_share_says_nothing_of_memory_that_has_no_limit() {
        let share = Share {
            cpu_shares: Some(512),
            ..Share::default()
        };
        let changed = update(share);
        assert_eq!(
            (changed.cpu_shares, changed.cpu_quota),
            (Some(512), Some(-1))
        );
        assert_eq!((changed.memory, changed.memory_swap), (None, None));
        let limited = update(Share {
            memory_bytes: Some(64 << 20),
            ..share
        });
        assert_eq!(limited.memory, limited.memory_swap);
        assert_eq!(limited.memory, Some(64 << 20));
    }
}
