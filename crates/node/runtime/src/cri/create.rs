//! Translates our description of a container into CRI's, and creates it.

use std::sync::Arc;

use serde::Deserialize;

use super::config_messages::{
    CdiDevice, ContainerConfig, ContainerMetadata, Device, ImageSpec, KeyValue,
    LinuxContainerConfig, LinuxContainerResources, NamespaceMode, NamespaceOption,
};
use super::messages::{
    CREATE_CONTAINER, CreateContainerRequest, IMAGE_STATUS, Id, ImageStatusRequest,
    ImageStatusResponse,
};
use super::mounts::INIT_PATH;
use super::records::{self, ContainerRecord, Identity};
use super::sandboxes::Sandbox;
use super::seccomp::ProfileFile;
use super::{CALL_TIMEOUT, Cri, containers, name_conflict};
use crate::{ContainerResources, ContainerSpec, Error, Namespace, Result, labels, ulimits};

const CPU_PERIOD_US: i64 = 100_000;

/// The settings of an image that CRI cannot override in every way, or does not report.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ImageDefaults {
    #[serde(skip)]
    id: String,
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    stop_signal: Option<String>,
}

impl Cri {
    pub(super) async fn create_inner(&self, spec: &ContainerSpec) -> Result<String> {
        if spec.sandbox.is_empty() {
            return Err(Error::Refused("containerd only runs containers in a sandbox".into()));
        }
        // Fetch the sandbox's status, because the cached sandbox lacks the pod's annotations.
        let status = self.sandbox_status(&spec.sandbox).await?;
        let mut sandbox = Sandbox::of(&status);
        self.check(spec, &sandbox).await?;
        // An ephemeral container can be the first privileged one of its pod.
        sandbox.record.privileged |= spec.privileged;
        if !spec.cgroup_parent.is_empty() {
            sandbox.record.cgroup_parent.clone_from(&spec.cgroup_parent);
        }
        let image = self.image_defaults(&spec.image).await?;
        self.refuse_checkpoint(&image.id).await?;
        let record = record(spec, &image, self.open_files().await)?;
        let seccomp = ProfileFile::write(&self.config.state_dir, spec)?;
        let mut security = self.security_context(spec, &image.id, seccomp.as_ref()).await?;
        security.namespace_options = Some(namespaces(spec, &sandbox)?);
        let mut config = config(spec, &image, &record)?;
        config.mounts = self.mounts(spec, &sandbox).await?;
        config.linux = Some(LinuxContainerConfig {
            resources: Some(LinuxContainerResources {
                oom_score_adj: spec.oom_score_adj,
                ..resources(spec.resources)
            }),
            security_context: Some(security),
        });
        let request = CreateContainerRequest {
            sandbox_config: Some(self.sandbox_config(
                &sandbox,
                &status.labels,
                status.annotations,
            )?),
            pod_sandbox_id: status.id,
            config: Some(config),
        };
        let Id { id } =
            self.unary(CREATE_CONTAINER, request, CALL_TIMEOUT).await.map_err(name_conflict)?;
        // Look for orphans only after the container has been created. Until we hold the name, the
        // container of another unfinished call would look like an orphan.
        if let Err(error) = self.remove_orphans(&spec.labels).await {
            return self.remove_inner(&id).await.and(Err(error));
        }
        self.unstarted.insert(&id, record);
        Ok(id)
    }

    /// Refuses settings that containerd would ignore.
    async fn check(&self, spec: &ContainerSpec, sandbox: &Sandbox) -> Result<()> {
        self.check_selinux(&spec.selinux).await?;
        let reason = if !spec.runtime.is_empty() && spec.runtime != sandbox.handler {
            "a container must have the runtime handler of its sandbox"
        } else if spec.hostname.as_ref().is_some_and(|name| *name != sandbox.record.hostname) {
            "a container must have the host name of its sandbox"
        } else if !spec.images.is_empty() {
            "with containerd, image volumes must be mounted from the image's layers"
        } else if !spec.cdi_devices.is_empty() && !self.features().await?.config.enable_cdi {
            "CDI devices are disabled. Set enable_cdi = true in containerd's configuration."
        } else if spec.strict_groups && !self.features().await?.strict_groups {
            "supplementalGroupsPolicy: Strict needs containerd 2.0 or newer"
        } else {
            return Ok(());
        };
        Err(Error::Refused(reason.into()))
    }

    async fn image_defaults(&self, reference: &str) -> Result<Arc<ImageDefaults>> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Info {
            image_spec: Spec,
        }
        #[derive(Deserialize)]
        struct Spec {
            #[serde(default)]
            config: ImageDefaults,
        }
        if let Some(known) = self.image_defaults.get(reference) {
            return Ok(known);
        }
        let image = ImageSpec { image: reference.into(), ..ImageSpec::default() };
        let request = ImageStatusRequest { image: Some(image), verbose: true };
        let found: ImageStatusResponse = self.unary(IMAGE_STATUS, request, CALL_TIMEOUT).await?;
        let Id { id } =
            found.image.ok_or_else(|| Error::NotFound(format!("no such image: {reference}")))?;
        let info: Info = serde_json::from_str(found.info.get("info").map_or("", String::as_str))
            .map_err(|error| {
                Error::Refused(format!("failed to read the configuration of {reference}: {error}"))
            })?;
        let defaults = Arc::new(ImageDefaults { id, ..info.image_spec.config });
        self.image_defaults.insert(&defaults.id, defaults.clone());
        Ok(defaults)
    }
}

fn record(spec: &ContainerSpec, image: &ImageDefaults, open_files: u64) -> Result<ContainerRecord> {
    let mut signals = [&spec.stop_signal, &image.stop_signal].into_iter().flatten();
    let stop_signal = signals.find(|it| !it.is_empty()).map_or("SIGTERM", String::as_str);
    containers::signal_number(stop_signal)?;
    let mut ulimits = ulimits::granted(spec, open_files);
    if let Ok(limit @ 1..) = i64::try_from(open_files) {
        ulimits.entry("nofile".into()).or_insert((limit, limit));
    }
    Ok(ContainerRecord {
        name: spec.name.clone(),
        image: spec.image.clone(),
        image_id: image.id.clone(),
        stop_signal: stop_signal.to_owned(),
        ulimits,
        sysctls: spec.sysctls.clone(),
        oci_annotations: spec.annotations.clone(),
    })
}

fn config(
    spec: &ContainerSpec,
    image: &ImageDefaults,
    record: &ContainerRecord,
) -> Result<ContainerConfig> {
    let identity = Identity::of(&spec.labels)?;
    let (labels, mut annotations) = records::split_labels(&spec.labels);
    annotations.extend(spec.annotations.clone());
    records::write(record, &mut annotations);
    let variable = |text: &String| {
        let (key, value) = text.split_once('=').unwrap_or((text, ""));
        KeyValue { key: key.into(), value: value.into() }
    };
    let device = |device: &crate::Device| Device {
        container_path: device.target.clone(),
        host_path: device.source.clone(),
        permissions: if device.read_only { "rm" } else { "rwm" }.into(),
    };
    Ok(ContainerConfig {
        metadata: Some(ContainerMetadata {
            name: identity.container.into(),
            attempt: identity.attempt,
        }),
        image: Some(ImageSpec {
            image: image.id.clone(),
            user_specified_image: spec.labels.get(labels::IMAGE).unwrap_or(&spec.image).clone(),
        }),
        command: command(spec, image)?,
        working_dir: spec.working_dir.clone().unwrap_or_default(),
        envs: spec.env.iter().map(variable).collect(),
        devices: spec.devices.iter().map(device).collect(),
        cdi_devices: spec.cdi_devices.iter().map(|name| CdiDevice { name: name.clone() }).collect(),
        labels,
        annotations,
        log_path: identity.log_file(),
        stdin: spec.stdin,
        stdin_once: spec.stdin_once,
        tty: spec.tty,
        ..ContainerConfig::default()
    })
}

/// The whole command line, because CRI can neither remove an image's entry point nor put a program
/// in front of it.
fn command(spec: &ContainerSpec, image: &ImageDefaults) -> Result<Vec<String>> {
    let entrypoint = match spec.entrypoint.as_ref().or(image.entrypoint.as_ref()) {
        // Some builders write an empty word for no entry point.
        Some(words) if words != &[""] => words.as_slice(),
        _ => &[],
    };
    let replaces_entrypoint = spec.entrypoint.as_ref().is_some_and(|words| !words.is_empty());
    let arguments = match spec.cmd.as_deref() {
        None | Some([]) if !replaces_entrypoint => image.cmd.as_deref(),
        given => given,
    };
    let mut command = [entrypoint, arguments.unwrap_or_default()].concat();
    if command.is_empty() {
        return Err(Error::Refused("no command specified".into()));
    }
    if has_init(spec) {
        command.insert(0, INIT_PATH.into());
    }
    Ok(command)
}

/// As on Docker, only a container with a process namespace of its own gets an init process.
pub(super) fn has_init(spec: &ContainerSpec) -> bool {
    spec.init && spec.pid == Namespace::Private
}

/// Containers always get the network and IPC namespaces of their sandbox, whatever they ask for.
fn namespaces(spec: &ContainerSpec, sandbox: &Sandbox) -> Result<NamespaceOption> {
    let check = |kind: &str, wanted: &Namespace, mode: NamespaceMode| match wanted {
        Namespace::Host if mode == NamespaceMode::Node => Ok(()),
        Namespace::Of(id) if *id == spec.sandbox => Ok(()),
        _ => Err(Error::Refused(format!("a container must share its sandbox's {kind} namespace"))),
    };
    let mut options = sandbox.namespaces.clone();
    check("network", &spec.network, options.network())?;
    check("IPC", &spec.ipc, options.ipc())?;
    match &spec.pid {
        Namespace::Private => options.set_pid(NamespaceMode::Container),
        Namespace::Host => check("process", &spec.pid, options.pid())?,
        Namespace::Of(id) if *id == spec.sandbox => options.set_pid(NamespaceMode::Pod),
        Namespace::Of(id) => {
            options.set_pid(NamespaceMode::Target);
            options.target_id.clone_from(id);
        }
    }
    Ok(options)
}

/// Converts resources for CRI. containerd also applies the memory limit to swap.
pub(super) fn resources(resources: ContainerResources) -> LinuxContainerResources {
    LinuxContainerResources {
        cpu_period: resources.cpu_quota_us.map_or(0, |_| CPU_PERIOD_US),
        cpu_quota: resources.cpu_quota_us.unwrap_or(0),
        cpu_shares: resources.cpu_shares.unwrap_or(0),
        memory_limit_in_bytes: resources.memory_bytes.unwrap_or(0),
        oom_score_adj: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_overrides_the_image_as_on_docker() {
        let words = |text: &str| text.split_whitespace().map(String::from).collect();
        let entrypoint = Some(words("entry"));
        let cmd = Some(words("default"));
        let image = ImageDefaults { entrypoint, cmd, ..ImageDefaults::default() };
        for (entrypoint, cmd, init, expected) in [
            (None, None, false, "entry default"),
            (None, Some("a"), false, "entry a"),
            (Some("e"), None, false, "e"),
            (Some("e"), Some("a"), false, "e a"),
            (Some(""), None, false, "default"),
            (Some(""), Some("a"), false, "a"),
            (None, None, true, "/.kontiki-init entry default"),
        ] {
            let entrypoint = entrypoint.map(words);
            let cmd = cmd.map(words);
            let spec = ContainerSpec { entrypoint, cmd, init, ..ContainerSpec::default() };
            assert_eq!(command(&spec, &image).unwrap().join(" "), expected);
        }
        assert!(command(&ContainerSpec::default(), &ImageDefaults::default()).is_err());
    }
}
