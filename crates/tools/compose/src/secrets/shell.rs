//! Checks that an image has a shell, if a health check or hook only needs one to read its hidden
//! words. Without a shell, the new containers would never become healthy.

use std::time::Duration;

use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::Container;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_client::api::ApiClient;
use kontiki_client::exec::Forbidden;
use kontiki_client::typed::running;

use super::hide::PREFIX;
use crate::cluster::{Cluster, Replica};
use crate::exec;
use crate::images::name_in_file;
use crate::project::Project;
use crate::service::Service;

const SHELL: &str = "/bin/sh";
const TIMEOUT: Duration = Duration::from_secs(10);
const REMEDY: &str = "If the image has no shell, let the program read the value from its \
    environment, or write the value into the Compose file.";

fn needs_shell(container: &Container) -> bool {
    let hooks = container.lifecycle.iter().flat_map(|it| it.post_start.iter().chain(&it.pre_stop));
    let probes = container.readiness_probe.iter().map(|it| &it.exec);
    let actions = hooks.map(|it| &it.exec).chain(probes).flatten();
    let mut words = actions.flat_map(|it| it.command.or_empty());
    words.any(|it| it.contains("exec ") && it.contains(PREFIX))
}

pub(super) async fn check(cluster: &Cluster, api: &ApiClient, project: &Project) -> Result<()> {
    for service in &project.services {
        for container in service.workload.containers().iter().filter(|it| needs_shell(it)) {
            let mut deployed = cluster.existing.workloads.iter().flat_map(|it| it.containers());
            if deployed.any(|it| it.name == container.name && needs_shell(it)) {
                continue;
            }
            let need = format!(
                "services.{}: a health check or hook uses a variable, and needs {SHELL} to read \
                 it from a Secret",
                service.record.services[&container.name]
            );
            match has_shell(cluster, api, service, container).await? {
                Some(has_shell) => ensure!(has_shell, "{need}, which the image lacks. {REMEDY}"),
                None => eprintln!("note: {need}. {REMEDY}"),
            }
        }
    }
    Ok(())
}

/// Tries the shell in a running container of the same image; `None` if that is not possible.
async fn has_shell(
    cluster: &Cluster,
    api: &ApiClient,
    service: &Service,
    container: &Container,
) -> Result<Option<bool>> {
    let replicas = cluster.pods(&service.workload).await?.into_iter().map(|pod| Replica {
        service: service.name.clone(),
        index: 1,
        container: container.name.clone(),
        pod,
    });
    let mut running = replicas.filter(|it| it.status().and_then(running).is_some());
    let Some(replica) = running.find(|replica| {
        let image = replica.spec().map(|it| name_in_file(&replica.pod.metadata, it));
        image == container.image
    }) else {
        return Ok(None);
    };
    let command = [SHELL, "-c", ":"].map(String::from);
    let path = replica.path("exec");
    Ok(match tokio::time::timeout(TIMEOUT, exec::capture(api, &path, &command, &[])).await {
        Ok(Ok((code, _))) => Some(code == 0),
        // containerd has no exit code for a program that does not exist, only a message.
        Ok(Err(error)) if !error.is::<Forbidden>() && format!("{error:#}").contains(SHELL) => {
            Some(false)
        }
        Ok(Err(_)) | Err(_) => None,
    })
}
