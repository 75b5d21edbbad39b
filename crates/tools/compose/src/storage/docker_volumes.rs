//! Migrates the volumes that Docker Compose created for the project on this machine. `up` warns
//! that their files are not in the cluster, and `up --copy-volumes` copies the files into the
//! claims.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail, ensure};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::annotation;
use kontiki_apimachinery::pod::HasPhase as _;
use kontiki_client::api::ApiClient;
use kontiki_client::typed::{self, Decode as _};
use kontiki_import::claims::{ClaimWriter, DEFAULT_HELPER_IMAGE, HELPER_LABEL};
use kontiki_io::output;
use kontiki_local_engine::images;
use kontiki_runtime::docker::{Docker, VolumeMount, VolumeSummary};
use serde_json::json;

use super::{CLAIM, StorageArgs, anonymous};
use crate::cluster::Cluster;
use crate::names::{ONE_OFF, PART_OF, kind_of, name_of};
use crate::project::Project;
use crate::service::Service;
use crate::shared;

/// Labels of Docker Compose's volumes and containers.
const PROJECT_LABEL: &str = "com.docker.compose.project";
const VOLUME_LABEL: &str = "com.docker.compose.volume";
const SERVICE_LABEL: &str = "com.docker.compose.service";
const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";

/// The annotation of a claim that says whether the copy into it has started or is complete.
const COPY: &str = "kontiki.io/compose-copy";
const STARTED: &str = "started";
const COMPLETE: &str = "complete";

/// A Docker volume, and the claim that takes its place.
pub(super) struct Successor<'a> {
    pub volume: String,
    pub claim: String,
    /// The first service that mounts the claim.
    service: &'a Service,
}

pub async fn prepare(
    cluster: &Cluster,
    api: &ApiClient,
    project: &Project,
    args: &StorageArgs,
) -> Result<()> {
    if args.copy_volumes {
        let engine = images::engine().await?;
        return Copier { cluster, api, project, args, engine }.run().await;
    }
    let claims =
        BTreeSet::from_iter(project.services.iter().flat_map(|it| it.workload.mounted(CLAIM)));
    let mut unused = BTreeSet::new();
    for name in claims {
        let claim = get_claim(cluster, name).await?.unwrap_or_default();
        ensure!(
            annotation(&claim.metadata, COPY) != Some(STARTED),
            "the copy into the volume {name} is incomplete. Run `up --copy-volumes` again, or \
             delete the volume with `kubectl delete pvc -n {} {name}`.",
            cluster.namespace
        );
        if claim.status.is_none_or(|it| it.phase.or_empty() == "Pending") {
            unused.insert(name);
        }
    }
    if unused.is_empty() || args.renew_anon_volumes {
        return Ok(());
    }
    // A machine without Docker has no volumes.
    let Ok(engine) = images::engine().await else { return Ok(()) };
    match list(&engine, &cluster.project, project).await {
        Ok(found) => {
            let namespace = &cluster.namespace;
            let label = &cluster.existing.label;
            for Successor { volume, claim, .. } in found {
                if unused.contains(claim.as_str()) {
                    // The suggested commands also delete the pods of `compose run`, because they
                    // keep a claim in use even after they have exited.
                    output::warn(&format!(
                        "the volume {claim} starts without the files of the Docker volume \
                         {volume}. To get them, run `kontiki compose rm --stop`, `kubectl delete \
                         pod -n {namespace} -l {PART_OF}={label},{ONE_OFF}`, `kubectl delete pvc \
                         -n {namespace} {claim}` and `kontiki compose up --copy-volumes`."
                    ));
                }
            }
        }
        Err(error) => output::warn(&format!("{error:#}")),
    }
    Ok(())
}

fn claim_path(cluster: &Cluster, name: &str) -> String {
    format!("/api/v1/namespaces/{}/persistentvolumeclaims/{name}", cluster.namespace)
}

async fn get_claim(cluster: &Cluster, name: &str) -> Result<Option<PersistentVolumeClaim>> {
    let found = cluster.objects.get(&claim_path(cluster, name)).await?;
    found.as_ref().map(PersistentVolumeClaim::decode).transpose()
}

async fn list<'a>(engine: &Docker, name: &str, project: &'a Project) -> Result<Vec<Successor<'a>>> {
    let listed = tokio::try_join!(engine.volumes(), engine.volume_mounts());
    let (volumes, mounts) = listed.context("cannot list the volumes of the Docker Engine")?;
    Ok(successors(name, project, &volumes, &mounts))
}

/// Finds the Docker volume for each claim of the project. A named volume is found by its name or
/// labels, and an anonymous volume by the container that mounts it.
pub(super) fn successors<'a>(
    project_name: &str,
    project: &'a Project,
    volumes: &[VolumeSummary],
    mounts: &[VolumeMount],
) -> Vec<Successor<'a>> {
    let has = |labels: &BTreeMap<String, String>, key: &str, value: &str| {
        labels.get(key).is_some_and(|it| it.eq_ignore_ascii_case(value))
    };
    let named = |claim: &str| {
        let own = project.storage.named.get(claim)?;
        let is_labelled = |it: &&VolumeSummary| {
            has(&it.labels, PROJECT_LABEL, project_name) && has(&it.labels, VOLUME_LABEL, &own.key)
        };
        let by_name = volumes.iter().find(|it| it.name == own.docker_name);
        Some(&by_name.or_else(|| volumes.iter().find(is_labelled))?.name)
    };
    let anonymous = |claim: &str, service: &str, path: &str| {
        project.shared.iter().find(|it| name_of(it) == claim && anonymous::is_anonymous(it))?;
        let is_at_path = |it: &&VolumeMount| {
            it.target == path
                && has(&it.container_labels, PROJECT_LABEL, project_name)
                && has(&it.container_labels, SERVICE_LABEL, service)
                && !has(&it.container_labels, ONE_OFF_LABEL, "true")
        };
        Some(&mounts.iter().find(is_at_path)?.volume)
    };
    let mut found: Vec<Successor<'_>> = Vec::new();
    for service in &project.services {
        let sources = service.workload.pod_spec().map_or(&[][..], |it| it.volumes.or_empty());
        for container in service.workload.containers() {
            let name = &service.record.services[&container.name];
            for mount in container.volume_mounts.or_empty() {
                let source = sources.iter().find(|it| it.name == mount.name);
                if let Some(source) = source.and_then(|it| it.persistent_volume_claim.as_ref())
                    && let claim = &source.claim_name
                    && found.iter().all(|it| it.claim != *claim)
                    && let Some(volume) =
                        named(claim).or_else(|| anonymous(claim, name, &mount.mount_path))
                {
                    found.push(Successor { volume: volume.clone(), claim: claim.clone(), service });
                }
            }
        }
    }
    found
}

struct Copier<'a> {
    cluster: &'a Cluster,
    api: &'a ApiClient,
    project: &'a Project,
    args: &'a StorageArgs,
    engine: Docker,
}

impl Copier<'_> {
    async fn run(&self) -> Result<()> {
        let cluster = self.cluster;
        let found = list(&self.engine, &cluster.project, self.project).await?;
        ensure!(
            !found.is_empty(),
            "--copy-volumes: the Docker Engine has no volume that belongs to these services of \
             the project {}. See `docker volume ls`.",
            cluster.project
        );
        // Claims whose services have the same placement constraints are copied by one pod. That
        // puts them on one node, which is needed if services share them.
        let mut groups: BTreeMap<String, Vec<Successor<'_>>> = BTreeMap::new();
        for successor in found {
            let claim = get_claim(cluster, &successor.claim).await?.unwrap_or_default();
            if annotation(&claim.metadata, COPY) == Some(COMPLETE) {
                eprintln!("note: the Docker volume {} has been copied already", successor.volume);
                continue;
            }
            self.require_no_writer(&successor.volume).await?;
            self.require_unused(&successor.claim).await?;
            let affinity =
                successor.service.workload.pod_spec().and_then(|it| it.affinity.as_ref());
            let constraints = json!(affinity.and_then(|it| it.node_affinity.as_ref()));
            groups.entry(constraints.to_string()).or_default().push(successor);
        }
        for group in groups.values() {
            for successor in group {
                self.create_claim(&successor.claim).await?;
            }
            let claims = Vec::from_iter(group.iter().map(|it| it.claim.as_str()));
            let writer = ClaimWriter::new(self.api.clone(), &cluster.namespace, &claims);
            let copied = self.copy_group(&writer, group).await;
            writer.remove().await;
            copied?;
        }
        Ok(())
    }

    async fn require_no_writer(&self, volume: &str) -> Result<()> {
        let mounts = self.engine.volume_mounts().await?;
        match mounts.iter().find(|it| it.volume == volume && it.is_running && it.is_writable) {
            Some(mount) => bail!(
                "the Docker volume {volume} is not copied while the container {} can write to it. \
                 Run `docker compose stop` first.",
                mount.container
            ),
            None => Ok(()),
        }
    }

    async fn require_unused(&self, claim: &str) -> Result<()> {
        let mut user = None;
        let path = format!("/api/v1/namespaces/{}/pods", self.cluster.namespace);
        let visit = |pod: Pod| {
            let volumes = pod.spec.iter().flat_map(|it| it.volumes.or_empty());
            let mut sources = volumes.filter_map(|it| it.persistent_volume_claim.as_ref());
            let is_helper = !crate::fields::label(&pod.metadata, HELPER_LABEL).is_empty();
            if sources.any(|it| it.claim_name == claim) && !is_helper && !pod.phase().is_terminal()
            {
                user = Some(typed::name_of(&pod).to_owned());
            }
        };
        self.api.list_as(&path, visit).await?;
        match user {
            Some(pod) => bail!(
                "nothing is copied into the volume {claim}, because the pod {pod} uses it. If the \
                 pod belongs to a service, first run `kontiki compose rm --stop`. If it is a \
                 one-off container, run `kubectl delete pod -n {} {pod}`.",
                self.cluster.namespace
            ),
            None => Ok(()),
        }
    }

    async fn create_claim(&self, name: &str) -> Result<()> {
        if get_claim(self.cluster, name).await?.is_some() {
            return Ok(());
        }
        let own = self.project.shared.iter().find(|it| kind_of(it) == CLAIM && name_of(it) == name);
        // An external volume gets no labels, so that `down -v` leaves it alone.
        let metadata = ObjectMeta { name: Some(name.to_owned()), ..Default::default() };
        let claim = own.cloned().unwrap_or_else(|| json!(shared::claim(metadata, None)));
        self.cluster.objects.apply(&claim, &self.cluster.namespace).await.map(drop)
    }

    async fn copy_group(&self, writer: &ClaimWriter, group: &[Successor<'_>]) -> Result<()> {
        let workload = &group[0].service.workload;
        let placement = workload.pod_spec();
        if let Some(image) = &self.args.helper_image {
            writer.start(image, placement).await?;
        } else {
            // Try the service's image first. The node needs it anyway, and may not be able to pull
            // another image.
            let own = workload.containers().first().map_or("", |it| it.image.or_empty());
            if let Err(error) = writer.start(own, placement).await {
                eprintln!("note: copying with {DEFAULT_HELPER_IMAGE} instead of {own}: {error:#}");
                writer.start(DEFAULT_HELPER_IMAGE, placement).await?;
            }
        }
        for (index, Successor { volume, claim, .. }) in group.iter().enumerate() {
            ensure!(
                !writer.has_files(index).await?,
                "the Docker volume {volume} is not copied, because {claim} has files already. If \
                 you do not need them, delete any one-off container that mounts it, and run \
                 `kubectl delete pvc -n {} {claim}`.",
                self.cluster.namespace
            );
        }
        for (index, Successor { volume, claim, .. }) in group.iter().enumerate() {
            self.set_state(claim, STARTED).await?;
            if writer.prepare(index).await? {
                println!("Copying the Docker volume {volume} to {claim}");
                let (reader, archive) = self.engine.read_volume(volume).await?;
                let written = writer.extract(index, archive).await;
                let closed = self.engine.close_volume(&reader).await;
                written.with_context(|| format!("failed to copy the Docker volume {volume}"))?;
                closed?;
                self.require_no_writer(volume).await?;
            }
            writer.commit(index).await?;
            self.set_state(claim, COMPLETE).await?;
        }
        Ok(())
    }

    async fn set_state(&self, claim: &str, state: &str) -> Result<()> {
        let patch = json!({"metadata": {"annotations": {COPY: state}}});
        let path = claim_path(self.cluster, claim);
        self.cluster.objects.send("PATCH", &path, Some(&patch)).await?.check()
    }
}
