//! The containers, networks, volumes and images that a local cluster needs for itself if its nodes
//! run in containers.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use bollard::errors::Error as Bollard;
use bollard::models::{
    ContainerCreateBody, HostConfig, HostConfigCgroupnsModeEnum, HostConfigLogConfig, Mount,
    MountType, NetworkCreateRequest, PortBinding, VolumeCreateRequest,
};
use bollard::query_parameters::{
    CreateContainerOptions, CreateImageOptions, RemoveVolumeOptions, UploadToContainerOptions,
};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use kontiki_base::limits::CONTAINER_LOG_BYTES;

use super::{CALL_TIMEOUT, Docker, PULL_TIMEOUT, STREAM_TIMEOUT};
use crate::{Archive, Error, Result};

/// The capabilities that an agent needs beyond Docker's defaults: for mounts and namespaces,
/// networks, and the processes and files of other users. `privileged` would ask for every
/// capability, which an engine that itself runs in a container may not have.
const AGENT_CAPABILITIES: [&str; 4] = ["SYS_ADMIN", "NET_ADMIN", "SYS_PTRACE", "DAC_READ_SEARCH"];
const UNCONFINED: [&str; 3] = ["seccomp=unconfined", "apparmor=unconfined", "label=disable"];

/// A container that belongs to no pod.
#[derive(Debug, Clone, Default)]
pub struct SystemContainer {
    pub name: String,
    pub image: String,
    pub command: Vec<String>,
    pub env: Vec<String>,
    pub labels: HashMap<String, String>,
    /// The name of a network, `container:NAME` or `none`.
    pub network: String,
    pub sysctls: HashMap<String, String>,
    /// Further entries of `/etc/hosts`, as `NAME:ADDRESS`.
    pub extra_hosts: Vec<String>,
    pub mounts: Vec<SystemMount>,
    /// Whether the container sees the machine's processes and cgroups, with the rights of an agent.
    pub is_agent: bool,
    /// A TCP port that the engine opens at 127.0.0.1 of the user's machine.
    pub published_port: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SystemMount {
    /// The name of a volume, or an absolute path.
    pub source: String,
    pub target: String,
}

/// What the engine reports about an existing container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SystemDetails {
    pub image_id: String,
    pub env: Vec<String>,
    /// Their sources are paths of the engine.
    pub mounts: Vec<SystemMount>,
    pub is_on_host_network: bool,
    /// How long `docker stop` waits; `None` for the engine's default.
    pub stop_timeout: Option<Duration>,
}

impl SystemContainer {
    fn body(&self) -> ContainerCreateBody {
        let mount = |it: &SystemMount| Mount {
            typ: Some(if it.source.starts_with('/') { MountType::BIND } else { MountType::VOLUME }),
            source: Some(it.source.clone()),
            target: Some(it.target.clone()),
            ..Mount::default()
        };
        let published = self.published_port.map(|port| {
            let binding = PortBinding {
                host_ip: Some(Ipv4Addr::LOCALHOST.to_string()),
                host_port: Some(port.to_string()),
            };
            (format!("{port}/tcp"), Some(vec![binding]))
        });
        let mut host_config = HostConfig {
            network_mode: Some(self.network.clone()),
            sysctls: Some(self.sysctls.clone()),
            extra_hosts: Some(self.extra_hosts.clone()),
            mounts: Some(self.mounts.iter().map(mount).collect()),
            port_bindings: Some(published.iter().cloned().collect()),
            // Without these values, the engine's configuration would decide.
            init: Some(false),
            userns_mode: Some("host".into()),
            log_config: Some(HostConfigLogConfig {
                typ: Some("json-file".into()),
                config: Some([("max-size".into(), CONTAINER_LOG_BYTES.to_string())].into()),
            }),
            ..HostConfig::default()
        };
        if self.is_agent {
            host_config.pid_mode = Some("host".into());
            host_config.cgroupns_mode = Some(HostConfigCgroupnsModeEnum::HOST);
            host_config.cap_add = Some(AGENT_CAPABILITIES.map(String::from).into());
            host_config.security_opt = Some(UNCONFINED.map(String::from).into());
        }
        ContainerCreateBody {
            image: Some(self.image.clone()),
            entrypoint: Some(self.command.clone()),
            env: Some(self.env.clone()),
            labels: Some(self.labels.clone()),
            exposed_ports: published.map(|(port, _)| vec![port]),
            host_config: Some(host_config),
            ..ContainerCreateBody::default()
        }
    }
}

impl Docker {
    pub async fn create_system(&self, container: &SystemContainer) -> Result<()> {
        let options = CreateContainerOptions {
            name: Some(container.name.clone()),
            ..CreateContainerOptions::default()
        };
        let client = self.client(CALL_TIMEOUT).await?;
        client.create_container(Some(options), container.body()).await?;
        Ok(())
    }

    /// Unpacks a tar archive into a directory of a container, which need not run.
    pub async fn upload(&self, container: &str, dir: &str, archive: Bytes) -> Result<()> {
        let options = UploadToContainerOptions {
            path: dir.to_owned(),
            ..UploadToContainerOptions::default()
        };
        let client = self.client(CALL_TIMEOUT).await?;
        let body = bollard::body_full(archive);
        Ok(client.upload_to_container(container, Some(options), body).await?)
    }

    /// Waits until a container has ended, and returns its exit code.
    pub async fn wait(&self, container: &str) -> Result<i64> {
        let client = self.client(STREAM_TIMEOUT).await?;
        match client.wait_container(container, None).boxed().next().await {
            Some(Ok(ended)) => Ok(ended.status_code),
            Some(Err(Bollard::DockerContainerWaitError { code, .. })) => Ok(code),
            Some(Err(error)) => Err(error.into()),
            None => Err(Error::Unreachable("the engine closed the connection".into())),
        }
    }

    /// The address of a container in its network; `None` unless it runs.
    pub async fn address(&self, container: &str) -> Result<Option<Ipv4Addr>> {
        let client = self.client(CALL_TIMEOUT).await?;
        let found = if_found(client.inspect_container(container, None).await)?;
        let mut networks =
            found.and_then(|it| it.network_settings?.networks).unwrap_or_default().into_values();
        Ok(networks.find_map(|it| it.ip_address?.parse().ok()))
    }

    /// `None` if the engine has no such container.
    pub async fn details(&self, container: &str) -> Result<Option<SystemDetails>> {
        let client = self.client(CALL_TIMEOUT).await?;
        let Some(found) = if_found(client.inspect_container(container, None).await)? else {
            return Ok(None);
        };
        let mounts = found.mounts.into_iter().flatten().map(|it| SystemMount {
            source: it.source.unwrap_or_default(),
            target: it.destination.unwrap_or_default(),
        });
        let config = found.config.unwrap_or_default();
        let network = found.host_config.and_then(|it| it.network_mode);
        // With a negative timeout, the engine waits without a limit.
        let timeout =
            |seconds: i64| u64::try_from(seconds).map_or(STREAM_TIMEOUT, Duration::from_secs);
        Ok(Some(SystemDetails {
            image_id: found.image.unwrap_or_default(),
            env: config.env.unwrap_or_default(),
            mounts: mounts.collect(),
            is_on_host_network: network.as_deref() == Some("host"),
            stop_timeout: config.stop_timeout.map(timeout),
        }))
    }

    /// Makes an image of a tar archive of its files.
    pub async fn import(&self, repository: &str, tag: &str, files: Archive) -> Result<()> {
        let options = CreateImageOptions {
            from_src: Some("-".into()),
            repo: Some(repository.to_owned()),
            tag: Some(tag.to_owned()),
            ..CreateImageOptions::default()
        };
        let client = self.client(PULL_TIMEOUT).await?;
        let body = bollard::body_try_stream(files);
        let progress = client.create_image(Some(options), Some(body), None);
        Ok(progress.try_for_each(|_| std::future::ready(Ok(()))).await?)
    }

    /// Creates a bridge network unless it exists.
    pub async fn ensure_network(&self, name: &str, labels: HashMap<String, String>) -> Result<()> {
        let client = self.client(CALL_TIMEOUT).await?;
        // Older engines would create a second network of the same name.
        if if_found(client.inspect_network(name, None).await)?.is_none() {
            let request = NetworkCreateRequest {
                name: name.to_owned(),
                labels: Some(labels),
                ..NetworkCreateRequest::default()
            };
            client.create_network(request).await?;
        }
        Ok(())
    }

    /// An absent network is not an error.
    pub async fn remove_network(&self, name: &str) -> Result<()> {
        let client = self.client(CALL_TIMEOUT).await?;
        if_found(client.remove_network(name).await).map(drop)
    }

    /// Creates a volume unless it exists, and returns its directory in the engine's file system.
    pub async fn ensure_volume(
        &self,
        name: &str,
        labels: HashMap<String, String>,
    ) -> Result<String> {
        let request = VolumeCreateRequest {
            name: Some(name.to_owned()),
            labels: Some(labels),
            ..VolumeCreateRequest::default()
        };
        let client = self.client(CALL_TIMEOUT).await?;
        Ok(client.create_volume(request).await?.mountpoint)
    }

    pub async fn has_volume(&self, name: &str) -> Result<bool> {
        let client = self.client(CALL_TIMEOUT).await?;
        Ok(if_found(client.inspect_volume(name).await)?.is_some())
    }

    /// An absent volume is not an error.
    pub async fn remove_volume(&self, name: &str) -> Result<()> {
        // Deleting many files takes long.
        let client = self.client(PULL_TIMEOUT).await?;
        if_found(client.remove_volume(name, None::<RemoveVolumeOptions>).await).map(drop)
    }
}

fn if_found<T>(result: std::result::Result<T, Bollard>) -> Result<Option<T>> {
    match result.map_err(Error::from) {
        Ok(found) => Ok(Some(found)),
        Err(Error::NotFound(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn published_port_is_only_open_at_localhost_and_only_agents_get_rights() {
        let mut container =
            SystemContainer { published_port: Some(80), ..SystemContainer::default() };
        let config = container.body().host_config.unwrap();
        let bindings = config.port_bindings.unwrap().remove("80/tcp").flatten();
        assert_eq!(bindings.unwrap()[0].host_ip.as_deref(), Some("127.0.0.1"));
        assert_eq!((config.cap_add, config.pid_mode), (None, None));
        container.is_agent = true;
        let config = container.body().host_config.unwrap();
        assert_eq!(config.pid_mode.as_deref(), Some("host"));
    }
}
