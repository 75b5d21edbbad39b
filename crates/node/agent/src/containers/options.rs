//! Applies a pod's Docker options (see [`kontiki_pod_options`]) to the pod's containers, files and
//! volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod, Probe};
use kontiki_agent_core::pod::downward_api::PodAddresses;
use kontiki_agent_core::pod::options::{Error, ParsedOptions};
use kontiki_agent_core::pod::{PodExt as _, is_read_only_volume};
use kontiki_agent_volumes::VolumeManager;
use kontiki_agent_volumes::fill::{STAGES, run};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_pod_options::{ContainerOptions, HOST_GATEWAY, ULIMITS, is_device_path};
use kontiki_runtime::{ContainerSpec, Device, Fill, Image, Runtime, labels, node_container};

/// The pod uid in the labels of the container that populates a volume. That container belongs to no
/// pod worker.
pub const FILL_POD_UID: &str = "fill";

/// The name under which the node reserves a pod's address for the pod that will replace it. The
/// name contains the namespace, so that no pod can claim an address from another namespace. Returns
/// `None` for a pod that is never replaced because it has no controller, such as the pod of a
/// one-off command.
pub fn address_owner(pod: &Pod, options: &ParsedOptions) -> Option<String> {
    let service = options.service()?;
    let has_controller = pod.metadata.owner_references.iter().flatten().next().is_some();
    (has_controller && !pod.on_host_network()).then(|| format!("{}/{service}", pod.namespace()))
}

/// Returns the image with its user replaced by the option `user`. The security context is applied
/// afterwards, so `runAsUser` and `runAsNonRoot` take precedence over the option.
pub fn with_user(image: &Image, options: &ContainerOptions) -> Image {
    Image { user: options.user.clone().unwrap_or_else(|| image.user.clone()), ..image.clone() }
}

/// Adds the options to a container spec to which the security settings have already been applied.
pub fn apply(
    spec: &mut ContainerSpec,
    pod: &Pod,
    pod_options: &ParsedOptions,
    container: &Container,
    image: &Image,
    options: ContainerOptions,
) -> Result<(), Error> {
    let is_refused = |name: &&String| !ULIMITS.contains(&name.as_str());
    if let Some(name) = options.ulimits.keys().find(is_refused) {
        return Err(Error::Ulimit(name.clone()));
    }
    spec.user = spec.user.take().or(options.user);
    spec.groups.extend(options.groups);
    spec.init = options.init;
    spec.stop_signal = options.stop_signal;
    spec.ulimits = options.ulimits;
    if options.no_entrypoint {
        spec.entrypoint.get_or_insert_default();
    }
    if pod_options.pod().is_some() {
        let check = options.health_check.inherit(&image.health_check);
        let probe = check.probe(|word| word.replace('$', "$$"));
        // The label is set even if it is empty, to hide any label that the container would inherit
        // from its image.
        let probe = probe.map(|it| it.to_string()).unwrap_or_default();
        spec.labels.insert(labels::HEALTH_CHECK.to_owned(), probe);
    }
    for device in options.devices {
        let host = pod
            .volume(&device.volume)
            .and_then(|it| it.host_path.as_ref())
            .filter(|host| is_device_path(&host.path));
        let mut mounts = container.volume_mounts.iter().flatten();
        let mount = mounts
            .find(|it| it.name == device.volume && it.mount_path == device.target)
            .filter(|it| it.sub_path.is_none() && it.sub_path_expr.is_none());
        let (host, mount) = host.zip(mount).ok_or(Error::Device(device.volume))?;
        spec.devices.push(Device {
            source: node_container::host_path(&host.path).display().to_string(),
            target: device.target,
            read_only: device.read_only || mount.read_only == Some(true),
        });
    }
    Ok(())
}

/// The readiness probe that comes from the health check of a container's image. The probe is stored
/// in a label, so that it survives a restart of the agent and a change of the image's tag.
pub fn image_probe(
    options: &ParsedOptions,
    container_labels: &BTreeMap<String, String>,
) -> Option<Probe> {
    match (options.pod(), container_labels.get(labels::HEALTH_CHECK)) {
        (Some(_), Some(label)) => serde_json::from_str(label).ok(),
        _ => None,
    }
}

/// Returns a warning for each ulimit that the node grants at a lower value than the container asks
/// for.
pub fn capped_ulimits(spec: &ContainerSpec, granted: &BTreeMap<String, (i64, i64)>) -> Vec<String> {
    let messages = spec.ulimits.iter().filter_map(|(name, wanted)| {
        let (_, limit) = granted.get(name).filter(|granted| *granted != wanted)?;
        let wanted = match wanted.1 {
            -1 => "unlimited".to_owned(),
            number => number.to_string(),
        };
        Some(format!(
            "the ulimit {name} is {limit} instead of {wanted}, because a higher limit needs the \
             capability SYS_RESOURCE on this node"
        ))
    });
    messages.collect()
}

/// Returns a warning for each `VOLUME` of the image at which nothing is mounted. Only pods with
/// options get these warnings, because their authors expect the files to be kept, as under Docker.
pub fn unmounted_volume_warnings(
    options: &ParsedOptions,
    container: &Container,
    image: &Image,
) -> Vec<String> {
    if image.volumes.is_empty() || options.pod().is_none() {
        return Vec::new();
    }
    let mounts = container.volume_mounts.iter().flatten();
    let mounted: BTreeSet<&Path> = mounts.map(|it| Path::new(&it.mount_path)).collect();
    let is_unmounted = |path: &&String| !mounted.contains(Path::new(path));
    let message = |path| {
        format!(
            "the image declares {path} as a VOLUME, but nothing is mounted there. The files in it \
             are lost when the container is replaced, for example by an update. To keep the files, \
             add that path to `volumes`."
        )
    };
    image.volumes.iter().filter(is_unmounted).map(message).collect()
}

/// The lines that the options add to the pod's `/etc/hosts`.
pub fn hosts(options: &ParsedOptions, addresses: &PodAddresses, host_gateway: IpAddr) -> String {
    let Some(options) = options.pod() else {
        return String::new();
    };
    let mut text = String::new();
    for name in &options.own_names {
        text.extend(addresses.pod_ips().map(|ip| format!("{ip}\t{name}\n")));
    }
    let gateway = host_gateway.to_string();
    for (name, address) in &options.hosts {
        let address = if address == HOST_GATEWAY { &gateway } else { address };
        text.push_str(&format!("{address}\t{name}\n"));
    }
    text
}

/// The volumes of a container that are to be populated from its image.
pub fn volumes_to_populate(
    volumes: &VolumeManager,
    pod: &Pod,
    options: &ParsedOptions,
    container: &Container,
    image: &Image,
) -> Vec<Fill> {
    let node = &volumes.node;
    let options = options.container(&container.name);
    let paths: BTreeSet<String> = options.into_iter().flat_map(|it| it.fill).collect();
    let mounts =
        container.volume_mounts.iter().flatten().filter(|mount| paths.contains(&mount.mount_path));
    let fills = mounts.filter_map(|mount| {
        let volume = pod.volume(&mount.name)?;
        // Docker also populates a volume that is mounted read-only. Here, read-only hostPath and
        // NFS volumes are not populated, because policies rely on `readOnly` to protect such shared
        // files.
        let is_shared = volume.host_path.is_some() || volume.nfs.is_some();
        let is_protected =
            is_read_only_volume(volume) || is_shared && mount.read_only == Some(true);
        let is_whole = mount.sub_path.is_none() && mount.sub_path_expr.is_none();
        // A container inherits the labels of its image, so Kontiki's labels must be overridden
        // here. Otherwise an image could make this container pose as part of another pod, or choose
        // the directory that is deleted with the container.
        let own = [(labels::POD_UID, FILL_POD_UID), (labels::CONTAINER, labels::PAUSE)];
        let own = own.map(|(key, value)| (key, value.to_owned()));
        let labels = node.label_selector().into_iter().chain(own);
        (is_whole && !is_protected).then(|| Fill {
            container: format!("kontiki_fill_{}_{}", node.cluster_id, node.name),
            labels: labels.map(|(key, value)| (key.into(), value)).collect(),
            image: image.id.clone(),
            path: mount.mount_path.clone(),
            directory: volumes.source(pod, volume).display().to_string(),
        })
    });
    fills.collect()
}

/// Populates the volumes that are empty. The work continues if the caller stops waiting, so that no
/// container is left behind.
pub fn populate_volumes(
    runtime: Arc<dyn Runtime>,
    data_dir: &Path,
    fills: Vec<Fill>,
) -> impl Future<Output = io::Result<()>> + use<> {
    let stages = data_dir.join(STAGES);
    let task = spawn(TaskKind::PodWorker, async move {
        for fill in fills {
            run(&*runtime, &stages, fill).await?;
        }
        io::Result::Ok(())
    });
    async move { task.await.map_err(io::Error::other)? }
}

#[cfg(test)]
mod tests {
    use kontiki_pod_options::POD_ANNOTATION;
    use serde_json::{Value, json};

    use super::*;
    use crate::containers::security;
    use crate::testing::default_node_info;

    fn pod(options: &Value, context: &Value) -> Pod {
        let pod = json!({
            "metadata": {"annotations": {POD_ANNOTATION: options.to_string()}},
            "spec": {
                "containers": [{"name": "c", "securityContext": context, "volumeMounts": [
                    {"name": "tun", "mountPath": "/dev/a"},
                    {"name": "tun", "mountPath": "/dev/ro", "readOnly": true},
                    {"name": "tun", "mountPath": "/dev/part", "subPath": "part"},
                    {"name": "logs", "mountPath": "/dev/logs"},
                ]}],
                "volumes": [
                    {"name": "tun", "hostPath": {"path": "/dev/net/tun"}},
                    {"name": "unmounted", "hostPath": {"path": "/dev/null"}},
                    {"name": "logs", "hostPath": {"path": "/dev/../var/log"}},
                    {"name": "tmp", "emptyDir": {}},
                ],
            },
        });
        serde_json::from_value(pod).unwrap()
    }

    fn spec(options: Value, context: Value) -> Result<ContainerSpec, crate::containers::Error> {
        let pod = pod(&json!({"containers": {"c": options}}), &context);
        let container = &pod.spec().containers[0];
        let parsed = ParsedOptions::parse(&pod);
        let options = parsed.container(&container.name)?;
        let mut spec = ContainerSpec::default();
        let image = with_user(&Image::default(), &options);
        security::apply(&mut spec, &default_node_info(), &pod, container, &image)?;
        apply(&mut spec, &pod, &parsed, container, &image, options)?;
        Ok(spec)
    }

    #[test]
    fn options_grant_nothing_beyond_the_pods_spec() {
        let user = |name: &str, context| spec(json!({"user": name}), context).map(|it| it.user);
        assert_eq!(user("www:www", json!({})).unwrap().unwrap(), "www:www");
        assert_eq!(user("root", json!({"runAsUser": 7})).unwrap().unwrap(), "7");
        for name in ["root", "0", "0:7", "", "4294967296"] {
            assert!(user(name, json!({"runAsNonRoot": true})).is_err(), "{name}");
        }
        let device = |volume: &str| json!({"devices": [{"volume": volume, "target": "/dev/a"}]});
        let devices = spec(device("tun"), json!({})).unwrap().devices;
        assert_eq!(devices[0].source, "/dev/net/tun");
        let real_time = json!({"ulimits": {"rtprio": [99, 99]}});
        for refused in [device("tmp"), real_time, json!({"later": true})] {
            assert!(spec(refused.clone(), json!({})).is_err(), "{refused}");
        }
    }

    #[test]
    fn a_device_needs_a_mount_and_gets_no_more_than_that() {
        let is_read_only = |volume: &str, target: &str| {
            let options = json!({"devices": [{"volume": volume, "target": target}]});
            spec(options, json!({})).ok().map(|it| it.devices[0].read_only)
        };
        assert_eq!(is_read_only("tun", "/dev/a"), Some(false));
        assert_eq!(is_read_only("tun", "/dev/ro"), Some(true));
        assert_eq!(is_read_only("tun", "/dev/part"), None);
        assert_eq!(is_read_only("unmounted", "/dev/a"), None);
        assert_eq!(is_read_only("logs", "/dev/logs"), None);
    }

    #[test]
    fn the_images_health_check_is_a_probe_in_compose_pods_only() {
        let check = json!({"command": ["echo", "$(A)"], "intervalSeconds": 5, "retries": 7});
        let image =
            Image { health_check: serde_json::from_value(check).unwrap(), ..Image::default() };
        let labels = |pod: &Pod| {
            let mut spec = ContainerSpec::default();
            let container = &pod.spec().containers[0];
            let parsed = ParsedOptions::parse(pod);
            let options = parsed.container(&container.name).unwrap();
            apply(&mut spec, pod, &parsed, container, &image, options).unwrap();
            spec.labels
        };
        let with = |check| pod(&json!({"containers": {"c": {"healthCheck": check}}}), &json!({}));
        let mut changed = with(json!({"retries": 2}));
        let own = labels(&changed);
        assert_eq!(
            json!(image_probe(&ParsedOptions::parse(&changed), &own)),
            json!({"exec": {"command": ["echo", "$$(A)"]}, "failureThreshold": 2, "periodSeconds": 5, "timeoutSeconds": 30})
        );
        let disabled = with(json!({"command": []}));
        assert_eq!(image_probe(&ParsedOptions::parse(&disabled), &labels(&disabled)), None);
        changed.metadata.annotations = None;
        assert!(labels(&changed).is_empty());
        assert_eq!(image_probe(&ParsedOptions::parse(&changed), &own), None);
    }

    #[test]
    fn capped_limits_are_reported() {
        let limits = json!({"ulimits": {"core": [0, 0], "nofile": [10, -1]}});
        let spec = spec(limits, json!({})).unwrap();
        let mut granted = spec.ulimits.clone();
        granted.insert("nofile".into(), (10, 1000));
        let messages = capped_ulimits(&spec, &granted);
        assert_eq!(messages.len(), 1);
        assert!(messages[0].starts_with("the ulimit nofile is 1000 instead of unlimited"));
    }

    #[test]
    fn volumes_of_the_image_without_a_mount_are_reported() {
        let image =
            Image { volumes: vec!["/dev/logs/".into(), "/dev/logs/db".into()], ..Image::default() };
        let warnings = |pod: &Pod| {
            unmounted_volume_warnings(&ParsedOptions::parse(pod), &pod.spec().containers[0], &image)
        };
        let mut pod = pod(&json!({}), &json!({}));
        assert_eq!(warnings(&pod).len(), 1);
        assert!(warnings(&pod)[0].contains("/dev/logs/db"));
        pod.metadata.annotations = None;
        assert!(warnings(&pod).is_empty());
    }

    #[test]
    fn hosts_name_the_pod_and_the_host_gateway() {
        let addresses = PodAddresses {
            pod_ip: Some([10, 1, 1, 1].into()),
            pod_ipv6: None,
            host_ip: [192, 0, 2, 1].into(),
            host_ipv6: None,
        };
        let options =
            json!({"ownNames": ["my_db"], "hosts": [["host.docker.internal", HOST_GATEWAY]]});
        assert_eq!(
            hosts(
                &ParsedOptions::parse(&pod(&options, &json!({}))),
                &addresses,
                [172, 17, 0, 1].into()
            ),
            "10.1.1.1\tmy_db\n172.17.0.1\thost.docker.internal\n"
        );
        let invalid = pod(&json!({"ownNames": ["a\nb"]}), &json!({}));
        assert!(ParsedOptions::parse(&invalid).container("c").is_err());
    }

    #[test]
    fn container_that_fills_a_volume_takes_no_identity_from_its_image() {
        let dir = crate::testing::TempDir::new();
        let agent = crate::testing::agent_in(Some(dir.clone()));
        let pod = pod(&json!({"containers": {"c": {"fill": ["/dev/a"]}}}), &json!({}));
        let container = &pod.spec().containers[0];
        let options = ParsedOptions::parse(&pod);
        let fills = volumes_to_populate(
            &agent.workers.volumes,
            &pod,
            &options,
            container,
            &Image::default(),
        );
        assert_eq!(fills[0].labels[labels::POD_UID], FILL_POD_UID);
        assert_eq!(fills[0].labels[labels::CONTAINER], labels::PAUSE);
    }
}
