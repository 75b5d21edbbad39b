//! Creates an anonymous volume for each `VOLUME` of an image that the Compose file does not mount,
//! as Docker does.
//!
//! Two kinds of containers have no such volume. The containers of a service with several replicas
//! cannot each have a claim, and containers that an earlier version of Kontiki created never got a
//! claim. Replacing such a container would lose its files, so `up` refuses to replace it while it
//! has files in a `VOLUME` path.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use k8s_openapi::api::apps::v1::DeploymentStrategy;
use k8s_openapi::api::core::v1::{Container, Volume, VolumeMount};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::pod::HasPhase as _;
use kontiki_apimachinery::volumes::clean_path;
use kontiki_client::api::ApiClient;
use kontiki_client::exec::{self, Output, Protocol};
use kontiki_client::typed::{self, running};
use kontiki_io::output;
use kontiki_local_engine::images;
use kontiki_pod_options::POD_ANNOTATION;
use kontiki_runtime::docker::Docker;
use kontiki_runtime::{Capabilities, Runtime as _};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::probe::{self, Answer};
use super::{Request, Storage, anonymous};
use crate::apply::plan::has_changed;
use crate::cluster::{Cluster, Existing, Replica};
use crate::fields::{push_unique, set_annotation};
use crate::names::{EPHEMERAL, PUBLISHED, is_same};
use crate::progress::has_run;
use crate::project::Project;
use crate::service::Service;
use crate::shared::claim_source;
use crate::workload::{Kind, Record, Workload};

/// The annotation of a workload that records the [`ImageVolumes`] of its containers.
const ANNOTATION: &str = "kontiki.io/compose-image-volumes";
/// Images declare these paths as volumes for temporary files. `up` neither interrupts a service nor
/// refuses an update in order to keep such files.
const TEMPORARY: [&str; 5] = ["/run", "/tmp", "/var/cache", "/var/run", "/var/tmp"];
const CONCURRENT_PROBES: usize = 8;
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ImageVolumes {
    /// The image that declares the paths. Empty if the current image could not be inspected, and
    /// the paths come from an earlier image.
    pub image: String,
    pub paths: BTreeSet<String>,
}

/// The volumes of each container's image, by the name of the container.
pub(super) type ByContainer = BTreeMap<String, ImageVolumes>;

pub async fn prepare(
    cluster: &Cluster,
    api: &ApiClient,
    project: &mut Project,
    request: &Request<'_>,
) -> Result<()> {
    let recorded = recorded(&cluster.existing);
    let engine = images::engine().await.ok();
    let finder = Finder { cluster, engine: engine.as_ref(), project, recorded: &recorded };
    let containers = project.services.iter().flat_map(|service| {
        service.workload.containers().iter().map(move |container| (service, container))
    });
    let found: ByContainer = stream::iter(containers)
        .map(|(service, container)| finder.find(service, container, request.timeout))
        .buffered(CONCURRENT_PROBES)
        .try_collect()
        .await?;
    let mut refusals = Vec::new();
    for (idx, service) in project.services.iter().enumerate().filter(|it| !request.renews(it.1)) {
        for container in service.workload.containers() {
            // A workload that an earlier version created lacks the annotation. Assume that its
            // image has the same volumes as the new image.
            let current = recorded.get(&container.name).filter(|it| !it.image.is_empty());
            let paths = &current.unwrap_or(&found[&container.name]).paths;
            let checked = check_replicas(cluster, api, service, container, paths).await;
            refusals.extend(checked.err().map(|refusal| (idx, refusal)));
        }
    }
    mount(project, &cluster.existing, &found)?;
    for (idx, refusal) in refusals {
        if project.services[idx].is_recreated
            || has_changed(cluster, project, &project.services[idx]).await?
        {
            return Err(refusal);
        }
    }
    Ok(())
}

/// Like [`prepare`] for a dry run. Uses only the recorded paths, because asking a node would create
/// a pod.
pub fn preview(project: &mut Project, existing: &Existing) -> Result<()> {
    let mut found = recorded(existing);
    for container in project.services.iter().flat_map(|it| it.workload.containers()) {
        found.entry(container.name.clone()).or_default();
    }
    mount(project, existing, &found)
}

fn recorded(existing: &Existing) -> ByContainer {
    let texts = existing.workloads.iter().filter_map(|it| it.annotation(ANNOTATION));
    // An unreadable record is ignored, so its image is inspected again.
    texts.flat_map(|text| serde_json::from_str::<ByContainer>(text).unwrap_or_default()).collect()
}

struct Finder<'a> {
    cluster: &'a Cluster,
    engine: Option<&'a Docker>,
    project: &'a Project,
    recorded: &'a ByContainer,
}

impl Finder<'_> {
    /// Finds the `VOLUME`s of a container's image. Asks the local engine first, then the workload's
    /// annotation, and then a node.
    async fn find(
        &self,
        service: &Service,
        container: &Container,
        timeout: Duration,
    ) -> Result<(String, ImageVolumes)> {
        let name = container.name.clone();
        let image = container.image.or_empty().to_owned();
        let earlier = self.recorded.get(&name).cloned().unwrap_or_default();
        let is_recorded = earlier.image == image;
        let local = match self.engine {
            // If the engine fails, a node can still answer.
            Some(engine) => engine.image(&self.project.storage.images[&name]).await.ok().flatten(),
            None => None,
        };
        let is_built = service.builds.iter().any(|it| it.is_of(&service.record.services[&name]));
        let paths = match local {
            // Keep the recorded paths too, because the nodes may have pulled another version of the
            // image than this machine.
            Some(local) if is_recorded && !is_built => {
                local.volumes.into_iter().chain(earlier.paths).collect()
            }
            Some(local) => local.volumes,
            None if is_recorded => return Ok((name, earlier)),
            None => match probe::ask(self.cluster, &service.workload, container, timeout).await? {
                Answer::Volumes(paths) => paths,
                Answer::Unknown(reason) => {
                    output::warn(&format!(
                        "cannot find out whether {image} has a VOLUME, so only the paths in \
                         `volumes` keep their files: {reason}"
                    ));
                    return Ok((name, ImageVolumes { image: String::new(), ..earlier }));
                }
            },
        };
        Ok((name, ImageVolumes { image, paths: paths.iter().map(|it| clean_path(it)).collect() }))
    }
}

fn is_temporary(path: &str) -> bool {
    TEMPORARY.iter().any(|it| Path::new(path).starts_with(it))
}

fn mount_at<'a>(container: &'a Container, path: &str) -> Option<&'a VolumeMount> {
    container.volume_mounts.or_empty().iter().find(|it| it.mount_path == path)
}

fn is_single(workload: &Workload) -> bool {
    match &workload.kind {
        Kind::Deployment(spec, _) => spec.replicas.unwrap_or(1) <= 1,
        Kind::Job(..) | Kind::CronJob(..) => {
            workload.job_spec().and_then(|it| it.parallelism).unwrap_or(1) <= 1
        }
        Kind::DaemonSet(..) => false,
    }
}

/// Fails if an existing container has files at one of `paths`, and no volume is mounted there.
async fn check_replicas(
    cluster: &Cluster,
    api: &ApiClient,
    service: &Service,
    container: &Container,
    paths: &BTreeSet<String>,
) -> Result<()> {
    let volumes = service.workload.pod_spec().map_or(&[][..], |it| it.volumes.or_empty());
    // An `emptyDir` comes from a tmpfs, or from an anonymous volume of a service with several
    // replicas. In both cases, the user accepts losing the files.
    let is_disposable = |path: &str| {
        let name = mount_at(container, path).map(|it| &it.name);
        is_temporary(path)
            || volumes.iter().any(|it| Some(&it.name) == name && it.empty_dir.is_some())
    };
    let paths: Vec<&String> = paths.iter().filter(|it| !is_disposable(it)).collect();
    if paths.is_empty() {
        return Ok(());
    }
    let name = &service.record.services[&container.name];
    for (pod, index) in cluster.pods(&service.workload).await?.into_iter().zip(1..) {
        let replica =
            Replica { service: name.clone(), index, container: container.name.clone(), pod };
        let (Some(spec), Some(status)) = (replica.spec(), replica.status()) else { continue };
        // Only Docker keeps the files of a container that does not run.
        let is_on_docker = status.container_id.or_empty().starts_with(Capabilities::DOCKER.name);
        if replica.pod.metadata.deletion_timestamp.is_some()
            || replica.pod.phase().is_terminal()
            || running(status).is_none() && !(is_on_docker && has_run(status))
        {
            continue;
        }
        for path in paths.iter().filter(|it| mount_at(spec, it).is_none()) {
            let listed = tokio::time::timeout(LIST_TIMEOUT, has_files(api, &replica, path)).await;
            let problem = match listed.context("the container did not respond").flatten() {
                Ok(false) => continue,
                Ok(true) => "has files".to_owned(),
                Err(error) => format!("cannot be inspected ({error:#}), and may have files"),
            };
            let afterwards = if is_single(&service.workload) {
                "From then on, the path is kept in a volume."
            } else {
                "A service with several replicas gets no automatic volume, so mount a named volume \
                 or a tmpfs there."
            };
            bail!(
                "{} {problem} in {path}. That path is a VOLUME of its image, and a new container \
                 would not get the files. Save them, for example with `kontiki compose cp \
                 {name}:{path} .` or a dump of the database. Then discard them with `kontiki \
                 compose up -V {name}`. {afterwards}",
                replica.name()
            );
        }
    }
    Ok(())
}

async fn has_files(api: &ApiClient, replica: &Replica, path: &str) -> Result<bool> {
    let options = exec::Options { protocol: Protocol::V4, stdin: false, tty: false };
    let mut stream =
        exec::connect(api, &replica.path("exec"), &["ls", "-A", path], options).await?;
    loop {
        match exec::receive(&mut stream).await? {
            Output::Stdout(_) => return Ok(true),
            Output::Stderr(_) | Output::Ping(_) => {}
            Output::Ended(status) => {
                ensure!(status.status.or_empty() == "Success", "{}", status.message.or_empty());
                return Ok(false);
            }
        }
    }
}

/// The paths that have a claim, by service.
type ClaimedPaths = BTreeMap<String, Vec<String>>;

fn claimed_paths(existing: &Existing) -> ClaimedPaths {
    let mut claimed = ClaimedPaths::new();
    let recorded = recorded(existing);
    for (container, service) in existing.workloads.iter().flat_map(|it| Record::of(it).services) {
        let paths = recorded.get(&container).into_iter().flat_map(|it| it.paths.iter().cloned());
        let has_claim = |path: &String| {
            existing.has(super::CLAIM, &anonymous::claim_name(existing, &service, path))
        };
        claimed.insert(service.clone(), paths.filter(has_claim).collect());
    }
    claimed
}

/// Gives the container at `index` the claims of the services in its `volumes_from`.
fn inherit(
    service: &mut Service,
    index: usize,
    storage: &Storage,
    claimed: &ClaimedPaths,
    existing: &Existing,
) -> Result<()> {
    let name = &service.record.services[&service.workload.containers()[index].name];
    for (other, is_read_only) in storage.volumes_from.get(name).into_iter().flatten() {
        for path in claimed.get(other).into_iter().flatten() {
            let claim = anonymous::claim_name(existing, other, path);
            add_mount(service, index, path, &claim, *is_read_only)?;
        }
    }
    Ok(())
}

/// Gives the container of `compose run` the claims of the services in its `volumes_from`.
/// `existing` must have been read after those services were started.
pub fn inherit_for_one_off(
    service: &mut Service,
    storage: &Storage,
    existing: &Existing,
) -> Result<()> {
    inherit(service, 0, storage, &claimed_paths(existing), existing)
}

/// Adds the claims and mounts for the selected services, and records what was `found`.
pub(super) fn mount(project: &mut Project, existing: &Existing, found: &ByContainer) -> Result<()> {
    // Services that are not selected keep their claims.
    let mut claimed = claimed_paths(existing);
    for service in &mut project.services {
        let mut record = ByContainer::new();
        for index in 0..service.workload.containers().len() {
            let container = service.workload.containers()[index].name.clone();
            let name = service.record.services[&container].clone();
            inherit(service, index, &project.storage, &claimed, existing)?;
            let rolls = service.workload.strategy() == Some("RollingUpdate");
            let mut own = Vec::new();
            for path in &found[&container].paths {
                let claim = anonymous::claim_name(existing, &name, path);
                if is_single(&service.workload)
                    && !(rolls && is_temporary(path))
                    && add_mount(service, index, path, &claim, false)?
                {
                    let object = json!(anonymous::claim(project.storage.metadata(&claim)));
                    if !project.shared.iter().any(|it| is_same(it, &object)) {
                        project.shared.push(object);
                    }
                    own.push(path.clone());
                }
            }
            if rolls && let Some(path) = own.first() {
                stop_first(service);
                eprintln!(
                    "note: {name} stops before its next container starts, regardless of \
                     `update_config` and `x-domain`. Both containers would write to {path}, which \
                     is a VOLUME of the image. If the service keeps no data there, add that path \
                     to `tmpfs`."
                );
            }
            claimed.insert(name, own);
            record.insert(container.clone(), found[&container].clone());
        }
        set_annotation(&mut service.workload.metadata, ANNOTATION, &json!(record).to_string());
    }
    Ok(())
}

/// Mounts a claim in the container at `index`. Returns `false` if the path has a mount already.
fn add_mount(
    service: &mut Service,
    index: usize,
    path: &str,
    claim: &str,
    is_read_only: bool,
) -> Result<bool> {
    let workload = &mut service.workload;
    if mount_at(&workload.containers()[index], path).is_some() {
        return Ok(false);
    }
    let mut options = workload.pod_options()?;
    let spec = workload.pod_spec_mut();
    let source = claim_source(claim);
    // The volume is not named after the claim, because `up -V` changes the claim afterwards.
    let is_same_claim = |it: &&Volume| it.persistent_volume_claim == source.persistent_volume_claim;
    let volumes = spec.volumes.or_empty();
    let name = match volumes.iter().find(is_same_claim) {
        Some(volume) => volume.name.clone(),
        None => format!("image-volume-{}", volumes.len()),
    };
    push_unique(&mut spec.volumes, Volume { name: name.clone(), ..source });
    let container = &mut spec.containers[index];
    let mount = VolumeMount {
        name,
        mount_path: path.to_owned(),
        read_only: is_read_only.then_some(true),
        ..Default::default()
    };
    push_unique(&mut container.volume_mounts, mount);
    options.containers.entry(container.name.clone()).or_default().fill.push(path.to_owned());
    set_annotation(workload.pod_metadata_mut(), POD_ANNOTATION, &json!(options).to_string());
    Ok(true)
}

/// Makes the old pod of a service stop before the new pod starts, as for a service that has a
/// volume in the Compose file. Also keeps the published ports open while the pod is unhealthy,
/// because no other pod can take its traffic.
fn stop_first(service: &mut Service) {
    if let Kind::Deployment(spec, _) = &mut service.workload.kind {
        let type_ = Some("Recreate".to_owned());
        spec.strategy = Some(DeploymentStrategy { type_, rolling_update: None });
    }
    for object in &mut service.services {
        if [PUBLISHED, EPHEMERAL].iter().any(|it| typed::name_of(object).ends_with(it)) {
            object.spec.get_or_insert_default().publish_not_ready_addresses = Some(true);
        }
    }
}
