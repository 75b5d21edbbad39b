//! Fills a directory from an image, as Docker fills a new volume.
//!
//! The engine does the copying: it is asked for a container, which is never started, with a volume
//! that is a bind mount of the directory. So owners, modes and links are exactly as under Docker,
//! with any storage driver. The engine follows symbolic links in the directory as root, so no pod
//! may be able to change the directory.

use std::collections::HashMap;

use bollard::models::{
    ContainerCreateBody, HostConfig, Mount, MountType, MountVolumeOptions,
    MountVolumeOptionsDriverConfig,
};
use bollard::query_parameters::CreateContainerOptions;

use super::{Docker, PULL_TIMEOUT};
use crate::{Fill, Result, Runtime as _};

impl Docker {
    pub(super) async fn fill_inner(&self, fill: &Fill) -> Result<()> {
        // An agent that was killed may have left the container behind.
        self.remove(&fill.container).await?;
        let options = CreateContainerOptions {
            name: Some(fill.container.clone()),
            ..CreateContainerOptions::default()
        };
        let client = self.client(PULL_TIMEOUT).await?;
        let created = client.create_container(Some(options), body(fill)).await?;
        // This removes the volume too, but not the directory behind it.
        self.remove(&created.id).await
    }
}

fn body(fill: &Fill) -> ContainerCreateBody {
    let options = [("type", "none"), ("o", "bind"), ("device", &fill.directory)];
    let options = options.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let mount = Mount {
        typ: Some(MountType::VOLUME),
        target: Some(fill.path.clone()),
        volume_options: Some(MountVolumeOptions {
            driver_config: Some(MountVolumeOptionsDriverConfig {
                name: Some("local".into()),
                options: Some(HashMap::from(options)),
            }),
            ..MountVolumeOptions::default()
        }),
        ..Mount::default()
    };
    ContainerCreateBody {
        image: Some(fill.image.clone()),
        // The engine refuses a container without a command.
        entrypoint: Some(vec!["never-started".into()]),
        labels: Some(fill.labels.clone().into_iter().collect()),
        host_config: Some(HostConfig {
            network_mode: Some("none".into()),
            userns_mode: Some("host".into()),
            mounts: Some(vec![mount]),
            ..HostConfig::default()
        }),
        ..ContainerCreateBody::default()
    }
}
