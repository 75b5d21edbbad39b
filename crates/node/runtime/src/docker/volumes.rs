//! Lists and reads Docker volumes, so that Kontiki's command line can copy them into a cluster.

use std::collections::BTreeMap;

use bollard::models::{
    ContainerCreateBody, ContainerSummaryStateEnum as State, HostConfig, Mount, MountType,
    MountVolumeOptions,
};
use bollard::query_parameters::{
    CreateContainerOptions, DownloadFromContainerOptions, ListContainersOptions,
    ListVolumesOptions, RemoveContainerOptions,
};
use futures::{StreamExt as _, TryStreamExt as _};

use super::{CALL_TIMEOUT, Docker, STREAM_TIMEOUT};
use crate::images::PAUSE_IMAGE;
use crate::{Archive, Result};

const MOUNT_PATH: &str = "/volume";

#[derive(Debug, Clone, Default)]
pub struct VolumeSummary {
    pub name: String,
    pub labels: BTreeMap<String, String>,
}

/// A container's mount of a volume.
#[derive(Debug, Clone, Default)]
pub struct VolumeMount {
    pub volume: String,
    pub target: String,
    pub is_writable: bool,
    /// The container's name.
    pub container: String,
    pub container_labels: BTreeMap<String, String>,
    /// Also true for a container that is paused, or about to restart.
    pub is_running: bool,
}

impl Docker {
    pub async fn volumes(&self) -> Result<Vec<VolumeSummary>> {
        let client = self.client(CALL_TIMEOUT).await?;
        let found = client.list_volumes(None::<ListVolumesOptions>).await?.volumes;
        let summaries = found
            .into_iter()
            .flatten()
            .map(|it| VolumeSummary { name: it.name, labels: it.labels.into_iter().collect() });
        Ok(summaries.collect())
    }

    /// The mounts of volumes in all containers, the newest container first.
    pub async fn volume_mounts(&self) -> Result<Vec<VolumeMount>> {
        let options = ListContainersOptions { all: true, ..ListContainersOptions::default() };
        let mut found = Vec::new();
        for container in self.client(CALL_TIMEOUT).await?.list_containers(Some(options)).await? {
            let name = container.names.iter().flatten().next().map_or("", String::as_str);
            for mount in container.mounts.into_iter().flatten() {
                let (Some(volume), Some(target)) = (mount.name, mount.destination) else {
                    continue;
                };
                found.push(VolumeMount {
                    volume,
                    target,
                    is_writable: mount.rw != Some(false),
                    container: name.trim_start_matches('/').to_owned(),
                    container_labels: container.labels.clone().into_iter().flatten().collect(),
                    is_running: matches!(
                        container.state,
                        Some(State::RUNNING | State::PAUSED | State::RESTARTING)
                    ),
                });
            }
        }
        Ok(found)
    }

    /// Reads a volume as a tar archive whose root is `.`. The engine can only read a volume through
    /// a container, so this creates a container that never starts. Pass the returned container id
    /// to [`Self::close_volume`].
    pub async fn read_volume(&self, name: &str) -> Result<(String, Archive)> {
        self.ensure_pause().await?;
        let mount = Mount {
            typ: Some(MountType::VOLUME),
            source: Some(name.to_owned()),
            target: Some(MOUNT_PATH.to_owned()),
            read_only: Some(true),
            volume_options: Some(MountVolumeOptions { no_copy: Some(true), ..Default::default() }),
            ..Mount::default()
        };
        let body = ContainerCreateBody {
            image: Some(PAUSE_IMAGE.to_owned()),
            entrypoint: Some(vec!["never-started".into()]),
            host_config: Some(HostConfig {
                network_mode: Some("none".into()),
                mounts: Some(vec![mount]),
                ..HostConfig::default()
            }),
            ..ContainerCreateBody::default()
        };
        let client = self.client(STREAM_TIMEOUT).await?;
        let id = client.create_container(None::<CreateContainerOptions>, body).await?.id;
        let options = DownloadFromContainerOptions { path: format!("{MOUNT_PATH}/.") };
        let archive = client.download_from_container(&id, Some(options));
        let archive = archive.map_err(std::io::Error::other).boxed();
        Ok((id, archive))
    }

    /// Removes the container that [`Self::read_volume`] has created. The volume is kept.
    pub async fn close_volume(&self, container: &str) -> Result<()> {
        let options = RemoveContainerOptions { force: true, v: false, link: false };
        Ok(self.client(CALL_TIMEOUT).await?.remove_container(container, Some(options)).await?)
    }
}
