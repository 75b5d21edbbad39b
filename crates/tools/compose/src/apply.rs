//! Starts, restarts and removes a project: service by service, waiting for the conditions of
//! `depends_on` in between.

mod nodes;
mod remove;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use k8s_openapi::api::core::v1::{self, ContainerPort};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::Meta;
use kontiki_client::json::{items, text, true_condition};
use kontiki_client::typed::Decode as _;
use kontiki_io::output::{self, Progress};
use serde_json::{Value, json};

pub use self::remove::down;
use crate::cluster::{Cluster, is_named};
use crate::names::{MANAGED_BY, PART_OF, hash, label_of, name_of};
use crate::progress::{POLL_INTERVAL, start, wait};
use crate::project::Project;
use crate::ps;
use crate::service::{Condition, Service};
use crate::workload::{Record, mounted};

/// Annotation of pods with the versions of their configs and secrets. A mounted file never changes,
/// so a new version needs new pods.
const FILE_VERSIONS: &str = "kontiki.io/compose-files";
/// Annotation of pods that changes with each restart.
const RESTARTED: &str = "kontiki.io/compose-restarted";
/// Annotation of a Job with a hash of its spec.
const SPEC_HASH: &str = "kontiki.io/compose-hash";
/// The number of attempts to read a Service's address, which it gets shortly after its creation.
const ADDRESS_POLLS: usize = 25;

pub struct UpOptions {
    /// Whether to wait until every service is healthy or has completed.
    pub wait: bool,
    /// Whether unchanged services get new containers too.
    pub recreate: bool,
    /// Whether services that are no longer in the file keep running.
    pub keep_orphans: bool,
    /// The limit for each wait.
    pub timeout: Duration,
}

/// Makes the cluster run the project as it is now.
pub async fn up(cluster: &Cluster, project: &Project, options: &UpOptions) -> Result<()> {
    check_sources(cluster, project).await?;
    let has_nodes = nodes::check(cluster, project).await?;
    // Outdated objects are removed first, because they may hold ports and volumes.
    remove::outdated(cluster, project, options.keep_orphans).await?;
    let mut versions = BTreeMap::new();
    // Services are created before workloads, so that every name resolves when a container starts.
    let services = project.services.iter().flat_map(|it| &it.services);
    for object in project.shared.iter().chain(services) {
        let applied = apply(cluster, object, options).await?;
        let version = Meta::new(&applied).resource_version().to_owned();
        versions.insert((text(&object["kind"]), name_of(object)), version);
    }
    let mut progress = Progress::default();
    for service in &project.services {
        progress.begin(&service.name);
        for dependency in &service.after {
            let other = project.services.iter().find(|it| it.runs(&dependency.service));
            let can_wait = has_nodes || dependency.condition != Condition::Started;
            let Some(other) = other.filter(|_| can_wait) else {
                continue;
            };
            let other = (other.name.as_str(), &other.workload);
            match wait(cluster, &mut progress, other, dependency.condition, options.timeout).await {
                Err(error) if !dependency.is_required => progress.note(&format!("{error:#}")),
                waited => waited?,
            }
        }
        let mut workload = service.workload.clone();
        let files = ["ConfigMap", "Secret"].into_iter().flat_map(|kind| {
            mounted(&service.workload, kind).into_iter().map(move |name| (kind, name))
        });
        let files: Vec<&str> = files.filter_map(|key| Some(versions.get(&key)?.as_str())).collect();
        if !files.is_empty() {
            workload["spec"]["template"]["metadata"]["annotations"][FILE_VERSIONS] =
                files.join(",").into();
        }
        apply(cluster, &workload, options).await?;
        progress.end("applied");
    }
    for service in project.services.iter().filter(|_| options.wait) {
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
    for service in project.services.iter().filter(|_| has_nodes) {
        let own = (service.name.as_str(), &service.workload);
        for line in start(cluster, own, options.timeout).await? {
            output::warn(&line);
        }
        report_ports(cluster, service).await?;
    }
    Ok(())
}

/// Fails before anything is changed if a volume, config or secret cannot be provided.
async fn check_sources(cluster: &Cluster, project: &Project) -> Result<()> {
    if let Some(reason) = project.missing.first() {
        bail!("{reason}");
    }
    for (kind, name) in &project.external {
        let object = json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}});
        let is_used =
            project.services.iter().any(|it| mounted(&it.workload, kind).contains(name.as_str()));
        if is_used && cluster.objects.get(&cluster.path(&object)?).await?.is_none() {
            let namespace = &cluster.namespace;
            bail!(
                "the external {kind} {name} does not exist in namespace {namespace}; create it, or remove `external`"
            );
        }
    }
    Ok(())
}

/// Applies an object, unless one with the same name exists that does not belong to the project.
async fn apply(cluster: &Cluster, object: &Value, options: &UpOptions) -> Result<Value> {
    let (objects, path) = (&cluster.objects, cluster.path(object)?);
    let mut object = object.clone();
    if object["kind"] == "Job" {
        let hash = format!("{:016x}", hash(&object["spec"].to_string()));
        object["metadata"]["annotations"][SPEC_HASH] = hash.into();
    }
    let Some(found) = objects.get(&path).await? else {
        return objects.apply(&object, &cluster.namespace).await;
    };
    if [PART_OF, MANAGED_BY].iter().any(|it| label_of(&found, it) != label_of(&object, it)) {
        bail!(
            "{path} already exists and does not belong to this project; delete it, or choose another --namespace"
        );
    }
    let is_deleted = Meta::new(&found).is_deleting();
    if is_deleted
        || object["kind"] == "Job" && (options.recreate || must_run_again(&found, &object))
    {
        replace(cluster, &found, options.timeout).await?;
        return objects.apply(&object, &cluster.namespace).await;
    }
    let strategy = |it: &Value| it["spec"]["strategy"]["type"].clone();
    if strategy(&object) == "Recreate" && strategy(&found) != "Recreate" {
        // Server-side apply would leave the defaults of `rollingUpdate`, which this type forbids.
        let patch = json!({"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null}}});
        objects.send("PATCH", &path, Some(&patch)).await?.check()?;
    }
    let applied = objects.apply(&object, &cluster.namespace).await?;
    let template = |it: &Value| it["spec"]["template"].clone();
    if options.recreate && !template(&found).is_null() && template(&found) == template(&applied) {
        roll(cluster, &applied).await?;
    }
    Ok(applied)
}

/// Whether a Job has to be replaced: it has finished, and `up` restarts exited containers as
/// Compose does, or its template, which is immutable, has changed.
fn must_run_again(found: &Value, job: &Value) -> bool {
    let hash = |it: &Value| it["metadata"]["annotations"][SPEC_HASH].clone();
    hash(found) != hash(job)
        || ["Complete", "Failed"].iter().any(|it| true_condition(found, it).is_some())
}

/// Deletes an object that is about to be created again.
async fn replace(cluster: &Cluster, object: &Value, timeout: Duration) -> Result<()> {
    remove::delete(cluster, object).await?;
    if !remove::is_gone_within(cluster, object, timeout).await? {
        bail!("{} was not deleted within {} s", cluster.path(object)?, timeout.as_secs());
    }
    Ok(())
}

/// Has a Deployment or DaemonSet replace its pods.
async fn roll(cluster: &Cluster, workload: &Value) -> Result<()> {
    let generation = workload["metadata"]["generation"].to_string();
    let patch =
        json!({"spec": {"template": {"metadata": {"annotations": {RESTARTED: generation}}}}});
    let path = cluster.path(workload)?;
    cluster.objects.send("PATCH", &path, Some(&patch)).await?.check()
}

/// Prints where a service is published. Fails if it did not get its ports.
async fn report_ports(cluster: &Cluster, service: &Service) -> Result<()> {
    let mut found: Vec<v1::Service> = Vec::new();
    for object in service.services.iter().filter(|it| it["spec"]["ports"].is_array()) {
        found.extend(published(cluster, &service.name, object).await?);
    }
    let declared = items(&service.workload["spec"]["template"]["spec"]["containers"][0]["ports"])
        .iter()
        .map(ContainerPort::decode)
        .collect::<Result<Vec<_>>>()?;
    let ports = ps::ports(&declared, &found);
    if !ports.is_empty() {
        println!("{} is published at {}", service.name, ps::summary(&ports));
    }
    Ok(())
}

/// Waits until the ports of a Service are open, and returns the Service.
async fn published(cluster: &Cluster, name: &str, object: &Value) -> Result<Option<v1::Service>> {
    let (objects, path) = (&cluster.objects, cluster.path(object)?);
    let ports = items(&object["spec"]["ports"])
        .iter()
        .map(|it| it["port"].to_string())
        .collect::<Vec<_>>()
        .join(", ");
    let mut found = v1::Service::default();
    for _ in 0..ADDRESS_POLLS {
        let stored = objects.get(&path).await?;
        found = stored.as_ref().map(v1::Service::decode).transpose()?.unwrap_or_default();
        if ps::is_open(&found) {
            return Ok(Some(found));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let namespace = &cluster.namespace;
    if let Some(event) = cluster.warnings(found.metadata.uid.or_empty()).await.last() {
        // Its NodePorts would stay open.
        remove::delete(cluster, object).await?;
        bail!(
            "{name} runs, but its ports ({ports}) are not published: {}",
            event.message.or_empty()
        );
    }
    output::warn(&format!(
        "the ports of {name} ({ports}) are not published yet: see `kubectl describe service -n {namespace} {}`",
        name_of(object)
    ));
    Ok(None)
}

/// Gives services new containers, or all services if none is named. With `with_dependents`,
/// services whose `depends_on` has `restart: true` are restarted too.
pub async fn restart(
    cluster: &Cluster,
    services: &[String],
    with_dependents: bool,
    timeout: Duration,
) -> Result<()> {
    cluster.check_services(services)?;
    let mut workloads: Vec<_> =
        cluster.existing.workloads().map(|it| (Record::of(it), it)).collect();
    if workloads.is_empty() {
        bail!("project {} is not running in namespace {}", cluster.project, cluster.namespace);
    }
    workloads.sort_by_key(|(record, _)| record.depth);
    let mut restarted: Vec<String> = Vec::new();
    let mut progress = Progress::default();
    for (record, workload) in workloads {
        let is_named =
            record.services.values().any(|own| services.iter().any(|it| is_named(own, it)));
        let follows =
            with_dependents && restarted.iter().any(|it| record.restarts_with.contains(it));
        if !(services.is_empty() || is_named || follows) {
            continue;
        }
        let names: Vec<String> = record.services.into_values().collect();
        let name = names.join(" ");
        progress.begin(&name);
        if workload["kind"] == "Job" {
            replace(cluster, workload, timeout).await?;
            cluster.objects.apply(&job_to_repeat(workload), &cluster.namespace).await?;
        } else {
            roll(cluster, workload).await?;
        }
        wait(cluster, &mut progress, (&name, workload), Condition::Started, timeout).await?;
        progress.end("restarted");
        restarted.extend(names);
    }
    Ok(())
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
