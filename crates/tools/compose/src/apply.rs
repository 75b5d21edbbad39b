//! Creates, updates and removes the objects of a Compose project. Services are applied one at a
//! time, and each waits for the conditions in its `depends_on`.

mod addresses;
mod migrations;
pub(crate) mod nodes;
mod ownership;
pub(crate) mod plan;
mod remove;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, bail};
use k8s_openapi::api::core::v1::Pod;
use kontiki_actions::undo::marks::{FILE_VERSIONS, LONG_RUNNING, content_version};
use kontiki_apimachinery::meta::Meta;
use kontiki_client::typed::Decode as _;
use kontiki_io::output::{self, Progress};
use serde_json::{Value, json};

pub(crate) use self::migrations::wait_for_migrations;
pub(crate) use self::remove::removed_by_down;
pub(crate) use self::remove::{STOP_MARGIN, claim_names, delete, delete_all};
use crate::cluster::Cluster;
use crate::fields::set_annotation;
use crate::lifecycle::{Request, Target};
use crate::names::{MANAGED_BY, PART_OF, hash, kind_of, label_of, name_of};
use crate::progress::{start, wait};
use crate::project::Project;
use crate::service::{Condition, Service};
use crate::workload::{Kind, Workload, retry_in_place};
use crate::{published, security};

/// A pod annotation that gets a new value to force new pods when nothing else has changed.
const RESTARTED: &str = "kontiki.io/compose-restarted";
/// A workload annotation with a hash of the fields whose change needs new pods. For a Job these are
/// the whole spec, and for other workloads the pod template.
pub(crate) const SPEC_HASH: &str = "kontiki.io/compose-hash";

pub struct UpOptions {
    /// Whether to wait until every service is healthy or has completed.
    pub wait: bool,
    /// Whether services that are no longer in the file keep running.
    pub keep_orphans: bool,
    /// The limit for each wait.
    pub timeout: Duration,
}

/// Makes the cluster run the project as it is now.
pub async fn up(cluster: &Cluster, project: &mut Project, options: &UpOptions) -> Result<()> {
    published::prepare(cluster, project).await?;
    write(cluster, project, options).await?.wait(cluster, project, options).await
}

/// A project whose objects have all been written.
pub(crate) struct Written {
    has_nodes: bool,
    /// The pods that each service had before.
    earlier_pods: Vec<Vec<Pod>>,
}

/// Writes the objects of a project that [`published::prepare`] has completed.
pub(crate) async fn write(
    cluster: &Cluster,
    project: &Project,
    options: &UpOptions,
) -> Result<Written> {
    check_sources(cluster, project).await?;
    let nodes = nodes::check(cluster, project).await?;
    let nodes::Nodes { exist: has_nodes, have_lifecycle, .. } = nodes;
    // Most outdated objects are removed first, because they may hold ports and volumes.
    let still_serving = remove::outdated(cluster, project, options.keep_orphans).await?;
    let mut versions = BTreeMap::new();
    // Service objects are created before workloads, so that every name resolves when a container
    // starts.
    let services = project.services.iter().flat_map(|it| &it.services);
    let services: Vec<Value> = services.map(|it| json!(it)).collect();
    for object in project.shared.iter().chain(&services) {
        let applied = apply(cluster, object, options).await?;
        crate::domains::maintenance::inherit(cluster, &applied).await?;
        let version = content_version(&applied).to_owned();
        versions.insert((kind_of(object), name_of(object)), version);
    }
    let mut progress = Progress::default();
    // The pods of each service before the apply, and the services that get new pods.
    let mut earlier_pods = Vec::new();
    let mut replaced = BTreeSet::new();
    for service in &project.services {
        progress.begin(&service.name);
        for dependency in &service.after {
            let other = project.services.iter().find(|it| it.runs(&dependency.service));
            let can_wait = has_nodes || dependency.condition != Condition::Started;
            if !can_wait {
                continue;
            }
            let Some(other) = other else {
                continue;
            };
            let other = (other.name.as_str(), &other.workload);
            match wait(cluster, &mut progress, other, dependency.condition, options.timeout).await {
                Err(error) if !dependency.is_required => progress.note(&format!("{error:#}")),
                waited => waited?,
            }
        }
        let workload = adapt(service, &versions, &nodes)?;
        let pods = cluster.pods(&workload).await?;
        let follows = have_lifecycle && !service.record.restarts_with.is_disjoint(&replaced);
        let request = if follows { Request::Restart { grace_s: None } } else { Request::Start };
        let rolls = follows && !nodes.are_one_docker_host && has_rolling_updates(&workload);
        let recreate = service.is_recreated || rolls;
        if apply_workload(cluster, workload, &pods, request, recreate, options).await? {
            replaced.extend(service.record.services.values().cloned());
        }
        earlier_pods.push(pods);
        progress.end("applied");
    }
    if !still_serving.is_empty() && has_nodes {
        for service in project.services.iter().filter(|it| has_rolling_updates(&it.workload)) {
            progress.begin(&service.name);
            let own = (service.name.as_str(), &service.workload);
            wait(cluster, &mut progress, own, Condition::Healthy, options.timeout).await?;
            progress.end("is ready");
        }
    }
    for round in &still_serving {
        delete_all(cluster, round).await?;
    }
    Ok(Written { has_nodes, earlier_pods })
}

impl Written {
    /// Waits until the services have started, or with `options.wait` until they are healthy.
    pub async fn wait(
        self,
        cluster: &Cluster,
        project: &Project,
        options: &UpOptions,
    ) -> Result<()> {
        let mut progress = Progress::default();
        if options.wait {
            for service in &project.services {
                progress.begin(&service.name);
                let (condition, outcome) = if service.is_awaited {
                    (Condition::Completed, "completed")
                } else {
                    (Condition::Healthy, "is ready")
                };
                let own = (service.name.as_str(), &service.workload);
                wait(cluster, &mut progress, own, condition, options.timeout).await?;
                progress.end(outcome);
            }
        }
        // Without nodes, no container starts.
        if !self.has_nodes {
            return Ok(());
        }
        for (service, before) in project.services.iter().zip(self.earlier_pods) {
            let own = (service.name.as_str(), &service.workload);
            for line in start(cluster, own, options.timeout).await? {
                output::warn(&line);
            }
            let after = cluster.pods(&service.workload).await?;
            // The proxy follows the pods of a service with a domain. A new address of such a
            // service only matters if another service depends on it.
            let mut dependencies = project.services.iter().flat_map(|it| &it.after);
            if (service.domain.is_none() || dependencies.any(|it| service.runs(&it.service)))
                && !service.workload.is_scheduled()
                && let Some(line) = addresses::describe_change(&service.name, &before, &after)
            {
                output::warn(&line);
            }
            published::report(cluster, service).await?;
        }
        Ok(())
    }
}

/// Whether new pods can replace those of a workload without an interruption.
pub(crate) fn has_rolling_updates(workload: &Workload) -> bool {
    workload.strategy() == Some("RollingUpdate")
}

/// Returns the workload of a service, adapted to this cluster. `versions` has the content version
/// of each ConfigMap and Secret, by kind and name.
fn adapt(
    service: &Service,
    versions: &BTreeMap<(&str, &str), String>,
    nodes: &nodes::Nodes,
) -> Result<Workload> {
    let converted = &service.workload;
    let mut workload = converted.clone();
    let files = ["ConfigMap", "Secret"]
        .into_iter()
        .flat_map(|kind| converted.mounted(kind).into_iter().map(move |name| (kind, name)));
    let files: Vec<&str> = files.filter_map(|key| Some(versions.get(&key)?.as_str())).collect();
    if !files.is_empty() {
        set_annotation(workload.pod_metadata_mut(), FILE_VERSIONS, &files.join(","));
    }
    if workload.is_job() && !service.is_awaited {
        set_annotation(&mut workload.metadata, LONG_RUNNING, "true");
    }
    if nodes.have_lifecycle {
        retry_in_place(&mut workload);
    }
    // Only a local cluster drops `runAsUser`. Larger clusters may have policies that rely on that
    // field, or stock kubelets that ignore its replacement.
    if nodes.are_one_docker_host {
        security::allow_other_users(&mut workload)?;
    }
    Ok(workload)
}

/// Applies a workload whose current pods are `pods`. If the pods are not replaced, sends them
/// `request` to start or restart their containers. Returns whether the workload has changed.
async fn apply_workload(
    cluster: &Cluster,
    mut workload: Workload,
    pods: &[Pod],
    request: Request,
    recreate: bool,
    options: &UpOptions,
) -> Result<bool> {
    let hash = spec_hash(&workload);
    let stored = cluster.get_workload(&workload).await?;
    let is_changed = stored
        .as_ref()
        .is_some_and(|it| recreate || it.annotation(SPEC_HASH) != Some(hash.as_str()));
    set_annotation(&mut workload.metadata, SPEC_HASH, &hash);
    let kept = stored.filter(|it| !is_changed && !it.is_finished());
    match &kept {
        Some(stored) => addresses::keep_preferred_nodes(&mut workload, stored),
        None => addresses::prefer_nodes(&mut workload, pods),
    }
    let written = Workload::decode(&write_workload(cluster, &workload, recreate, options).await?)?;
    // The hash is unchanged if another client has edited the stored template, but the apply then
    // still replaces the pods.
    let has_drifted = kept.as_ref().is_some_and(|it| it.template() != written.template());
    if kept.is_some() && !has_drifted {
        Target::new(&workload).run(cluster, request, options.timeout).await?;
    }
    Ok(is_changed || has_drifted)
}

/// The value of [`SPEC_HASH`].
pub(crate) fn spec_hash(workload: &Workload) -> String {
    if let Some(hash) = crate::secrets::spec_hash(workload) {
        return hash;
    }
    // A `Value` has sorted keys, so the hash does not depend on the order of the types' fields.
    let hashed = match &workload.kind {
        Kind::Job(spec, _) => json!(spec),
        _ => json!(workload.template()),
    };
    format!("{:016x}", hash(&hashed.to_string()))
}

/// Fails before anything is changed if a volume, config or secret cannot be provided.
async fn check_sources(cluster: &Cluster, project: &Project) -> Result<()> {
    project.check_missing()?;
    crate::schedule::check_access(cluster, project).await?;
    for (kind, name) in &project.external {
        let object = json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}});
        let is_used =
            project.services.iter().any(|it| it.workload.mounted(kind).contains(name.as_str()));
        if is_used && cluster.objects.get(&cluster.path(&object)?).await?.is_none() {
            let namespace = &cluster.namespace;
            bail!(
                "the external {kind} {name} does not exist in namespace {namespace}. Create it, \
                 or remove `external`."
            );
        }
    }
    Ok(())
}

/// Reads the stored version of an object. Fails if the stored object does not belong to the
/// project.
async fn get_own(cluster: &Cluster, object: &Value) -> Result<Option<Value>> {
    let path = cluster.path(object)?;
    let Some(found) = cluster.objects.get(&path).await? else {
        return Ok(None);
    };
    if [PART_OF, MANAGED_BY].iter().any(|it| label_of(&found, it) != label_of(object, it)) {
        bail!(
            "{path} already exists and does not belong to this project. Delete it, or choose \
             another --namespace."
        );
    }
    Ok(Some(found))
}

/// Applies an object that is not a workload.
pub(crate) async fn apply(cluster: &Cluster, object: &Value, options: &UpOptions) -> Result<Value> {
    match get_own(cluster, object).await? {
        Some(found) if Meta::new(&found).is_deleting() => {
            replace(cluster, object, options.timeout).await?;
        }
        Some(found) => ownership::take_back(cluster, found).await?,
        None => {}
    }
    cluster.objects.apply(object, &cluster.namespace).await
}

/// Like [`apply`], for a workload. Also handles the changes that the server would refuse as an
/// update: a changed Job, and a switch to the strategy `Recreate`.
async fn write_workload(
    cluster: &Cluster,
    workload: &Workload,
    recreate: bool,
    options: &UpOptions,
) -> Result<Value> {
    let objects = &cluster.objects;
    let object = workload.to_json();
    let Some(stored) = get_own(cluster, &object).await? else {
        return objects.apply(&object, &cluster.namespace).await;
    };
    let found = Workload::decode(&stored)?;
    let is_deleted = found.metadata.deletion_timestamp.is_some();
    if is_deleted || workload.is_job() && (recreate || must_run_again(&found, workload)) {
        replace(cluster, &object, options.timeout).await?;
        return objects.apply(&object, &cluster.namespace).await;
    }
    ownership::take_back(cluster, stored).await?;
    if workload.strategy() == Some("Recreate") && found.strategy() != Some("Recreate") {
        // Server-side apply would leave the defaults of `rollingUpdate`, which this type forbids.
        let patch = json!({"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null}}});
        objects.send("PATCH", &cluster.path(&object)?, Some(&patch)).await?.check()?;
    }
    let applied = objects.apply(&object, &cluster.namespace).await?;
    if recreate && found.template() == Workload::decode(&applied)?.template() {
        roll(cluster, &applied).await?;
    }
    Ok(applied)
}

/// Whether a Job has to be replaced. There are two reasons:
///
/// - The Job has finished, and `up` starts exited containers again, as Compose does.
/// - The template has changed, and the template of a Job is immutable.
fn must_run_again(found: &Workload, job: &Workload) -> bool {
    found.annotation(SPEC_HASH) != job.annotation(SPEC_HASH) || found.is_finished()
}

/// Deletes an object that is about to be created again.
async fn replace(cluster: &Cluster, object: &Value, timeout: Duration) -> Result<()> {
    remove::delete(cluster, object).await?;
    if !remove::is_gone_within(cluster, object, timeout).await? {
        bail!("{} was not deleted within {} s", cluster.path(object)?, timeout.as_secs());
    }
    Ok(())
}

/// Makes a Deployment or DaemonSet replace its pods.
async fn roll(cluster: &Cluster, workload: &Value) -> Result<()> {
    let generation = Meta::new(workload).generation().to_string();
    let patch =
        json!({"spec": {"template": {"metadata": {"annotations": {RESTARTED: generation}}}}});
    let path = cluster.path(workload)?;
    cluster.objects.send("PATCH", &path, Some(&patch)).await?.check()
}

/// Replaces the pods of a stored workload. A Job is deleted and created again. The new Job is made
/// from the stored JSON, so that it keeps the fields that this version does not know.
pub(crate) async fn replace_pods(
    cluster: &Cluster,
    workload: &Value,
    timeout: Duration,
) -> Result<()> {
    let decoded = Workload::decode(workload)?;
    if !decoded.is_job() {
        return roll(cluster, workload).await;
    }
    let mut job = job_to_repeat(workload);
    if let Some(terms) = addresses::node_preferences(&cluster.pods(&decoded).await?) {
        let affinity = &mut job["spec"]["template"]["spec"]["affinity"]["nodeAffinity"];
        affinity["preferredDuringSchedulingIgnoredDuringExecution"] = json!(terms);
    }
    replace(cluster, workload, timeout).await?;
    cluster.objects.apply(&job, &cluster.namespace).await.map(drop)
}

/// A stored Job without what the server has generated for it.
fn job_to_repeat(job: &Value) -> Value {
    let metadata = &job["metadata"];
    let mut spec = job["spec"].clone();
    if let Some(fields) = spec.as_object_mut() {
        fields.remove("selector");
    }
    if let Some(labels) = spec["template"]["metadata"]["labels"].as_object_mut() {
        labels.retain(|key, _| !key.ends_with("controller-uid") && !key.ends_with("job-name"));
    }
    json!({"apiVersion": "batch/v1", "kind": "Job", "spec": spec,
        "metadata": {"name": metadata["name"], "labels": metadata["labels"], "annotations": metadata["annotations"]}})
}
