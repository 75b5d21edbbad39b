//! Prepares a one-off container on a cluster of servers, where `run` is not a release. Nothing here
//! writes to the cluster.
//!
//! A deployed service lends its pod template, and the Compose files are not needed. Any other
//! service comes from the files, with the cluster's values and a deployed image.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use k8s_openapi::api::core::v1::Container;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_client::typed::{self, service_type};
use serde_json::{Value, json};

use super::attachments::Attachments;
use super::{RunArgs, Task, deployed, is_policy};
use crate::cluster::{Cluster, Existing, is_named};
use crate::command::print_notes;
use crate::fields::label;
use crate::images::name_in_file;
use crate::load::tracker::Purpose;
use crate::load::{Input, Loaded, NoFile};
use crate::mapping::Warnings;
use crate::names::{self, NAME, label_of};
use crate::project::Project;
use crate::published;
use crate::secrets::{self, Resolved};
use crate::service::{Service, is_headless};
use crate::storage::site::Site;
use crate::storage::{self, CLAIM};
use crate::workload::{Record, Workload};

pub(super) async fn prepare(cluster: &mut Cluster, input: &Input, args: &RunArgs) -> Result<Task> {
    for (is_given, flag) in [
        (args.images.builds(), "--build"),
        (args.images.always_pulls(), "--pull always"),
        (args.remove_orphans, "--remove-orphans"),
    ] {
        ensure!(
            !is_given,
            "{flag} cannot be used on a cluster of servers, because `run` uses the deployed \
             release there. Run `kontiki compose up {flag}` first."
        );
    }
    cluster.existing.site = Site::of(cluster).await?;
    let cluster = &*cluster;
    let existing = &cluster.existing;
    let blank = blank_project(cluster, args)?;
    let mut attachments = Attachments::new();
    let mut project = match find(existing, args.service()) {
        Some(found) => from_deployed(cluster, input, &blank, found, args, &mut attachments).await?,
        None => from_file(cluster, input, args, &mut attachments).await?,
    };
    args.images.leave_pulls_to_nodes(&mut project);
    let name = args.service();
    let mut service = project.services.pop().with_context(|| format!("{name} has no container"))?;
    for claim in service.workload.mounted(CLAIM) {
        let is_external = project.external.contains(&(CLAIM, claim.to_owned()));
        let path = format!("/api/v1/namespaces/{}/persistentvolumeclaims", cluster.namespace);
        ensure!(
            cluster.objects.get(&format!("{path}/{claim}")).await?.is_some(),
            "the volume {claim} does not exist, and `run` creates no volume on a cluster of \
             servers. {}",
            if is_external { "Create it first." } else { "Deploy a service that mounts it first." }
        );
    }
    let warnings = Warnings::default();
    let variables = args.overrides.variables(&blank.variables, &warnings)?;
    print_notes(warnings);
    attachments.hide_variables(&mut service.workload, variables);
    let is_isolated = existing.own.iter().any(is_policy);
    Ok(Task { service, is_isolated, attachments: attachments.into_objects() })
}

/// Converts the one-off container without the variables of the flags, which go into a Secret.
fn convert(cluster: &Cluster, loaded: &Loaded, args: &RunArgs) -> Result<Project> {
    super::convert(cluster, args, |warnings| {
        args.overrides.apply(loaded, args.service(), args.command(), warnings)
    })
}

/// The deployed workload and container of a service.
fn find<'a>(existing: &'a Existing, service: &str) -> Option<(&'a Workload, &'a Container)> {
    existing.workloads.iter().find_map(|workload| {
        let services = Record::of(workload).services;
        let (container, _) = services.iter().find(|(_, name)| is_named(name, service))?;
        Some((workload, workload.containers().iter().find(|it| it.name == *container)?))
    })
}

/// A project in which the service has no keys, so that its conversion shows only the effect of the
/// flags.
fn blank_project(cluster: &Cluster, args: &RunArgs) -> Result<Loaded> {
    let existing = &cluster.existing;
    let mut document = json!({"services": {args.service(): {"image": "deployed"}}, "volumes": {}});
    for key in args.overrides.volume_sources() {
        if existing.has(CLAIM, &names::name(&format!("{}-{key}", existing.label))) {
            document["volumes"][key] = json!({});
        }
    }
    Input::of_document(&cluster.project, &document).load(None, &Warnings::default())
}

async fn from_deployed(
    cluster: &Cluster,
    input: &Input,
    blank: &Loaded,
    (workload, container): (&Workload, &Container),
    args: &RunArgs,
    attachments: &mut Attachments,
) -> Result<Project> {
    let existing = &cluster.existing;
    let name = args.service();
    let mut services = existing.services.iter();
    let publishes = services.any(|it| {
        label(&it.metadata, NAME) == workload.label(NAME)
            && matches!(service_type(it), "LoadBalancer" | "NodePort")
    });
    ensure!(
        !(publishes && args.overrides.service_ports),
        "--service-ports cannot be used, because the deployed service {name} holds these ports. \
         Choose other ports with --publish."
    );
    let mut project = convert(cluster, blank, args)?;
    published::prepare(cluster, &mut project).await?;
    storage::pins::prepare(cluster, &mut project).await?;
    let has_entrypoint = has_entrypoint(cluster, input, workload, container, args).await?;
    for service in &mut project.services {
        attachments.copy_files(&mut service.workload, &project.shared);
        let mut one_off = deployed::isolate(workload, &container.name, name, existing)?;
        deployed::apply_flags(&mut one_off, &service.workload, args, has_entrypoint)?;
        *service.workload.pod_metadata_mut() = one_off.pod_metadata_mut().clone();
        *service.workload.pod_spec_mut() = one_off.pod_spec_mut().clone();
    }
    if workload.containers().first().is_some_and(|it| it.name != container.name) && !args.quiet {
        eprintln!(
            "note: a one-off container is on the networks of {}, but does not share localhost \
             with that service",
            workload.name()
        );
    }
    Ok(project)
}

/// Whether the service keeps the image's entry point or has one of its own, as opposed to an empty
/// `entrypoint`.
async fn has_entrypoint(
    cluster: &Cluster,
    input: &Input,
    workload: &Workload,
    container: &Container,
    args: &RunArgs,
) -> Result<bool> {
    if let Some(has_none) = secrets::has_no_entrypoint(workload, &container.name) {
        return Ok(!has_none);
    }
    let is_ambiguous = container.command.is_some() && container.args.is_none();
    if !is_ambiguous || args.command().is_empty() || args.overrides.entrypoint.is_some() {
        return Ok(true);
    }
    let loaded = secrets::load_names(cluster, input).await.context(
        "an earlier version deployed the service, so only the Compose file says whether it has an \
         entry point. Run the command in a checkout, or add --entrypoint",
    )?;
    let entrypoint = loaded.document["services"][args.service()]["entrypoint"].as_array();
    Ok(entrypoint.is_none_or(|words| words.iter().any(|it| it != "")))
}

async fn from_file(
    cluster: &Cluster,
    input: &Input,
    args: &RunArgs,
    attachments: &mut Attachments,
) -> Result<Project> {
    let existing = &cluster.existing;
    let name = args.service();
    let resolved = match Resolved::new(existing, input, Purpose::OneOff) {
        Err(error) if error.is::<NoFile>() => bail!(
            "project {} has no deployed service {name:?} in namespace {}. To run a service that \
             is only in the Compose file, run the command in a checkout.",
            cluster.project,
            cluster.namespace
        ),
        resolved => resolved?,
    };
    let mut project = convert(cluster, &resolved.loaded, args)?;
    resolved.attach(&mut project, existing);
    published::prepare(cluster, &mut project).await?;
    if resolved.loaded.document["services"][name]["deploy"]["mode"] == "global" {
        // A global service has data on each node, so the container needs no particular node.
        project.check_missing()?;
    } else {
        storage::pins::prepare(cluster, &mut project).await?;
    }
    // A config or secret that the release has stays as it is deployed.
    let mut files = std::mem::take(&mut project.shared);
    files.retain(|it| {
        !label_of(it, NAME).is_empty() || !existing.own.iter().any(|own| names::is_same(own, it))
    });
    for service in &mut project.services {
        use_deployed_image(service, &resolved.loaded, existing)?;
        storage::inherit_for_one_off(service, &project.storage, existing)?;
        attachments.copy_files(&mut service.workload, &files);
        // Nodes read from the headless Service which names the pod can resolve.
        for headless in service.services.iter().filter(|it| is_headless(it)) {
            if !existing.has("Service", typed::name_of(headless)) {
                attachments.copy_headless(&mut service.workload, headless)?;
            }
        }
        let absent = service.after.iter().filter(|it| find(existing, &it.service).is_none());
        let absent = Vec::from_iter(absent.map(|it| it.service.as_str()));
        if !absent.is_empty() && !args.no_deps && !args.quiet {
            eprintln!(
                "note: {name} depends on services that are not deployed, and `run` does not start \
                 them on a cluster of servers: {}",
                absent.join(", ")
            );
        }
    }
    Ok(project)
}

/// Gives a service that is not deployed the image of a deployed service with the same `image` or
/// the same `build`. Without such a service, the nodes pull the image.
fn use_deployed_image(service: &mut Service, loaded: &Loaded, existing: &Existing) -> Result<()> {
    let keys = &loaded.document["services"][&service.name];
    let build = &keys["build"];
    let is_same_build = |it: &(&String, &Value)| !build.is_null() && it.1["build"] == *build;
    let all = loaded.services().chain(&loaded.disabled);
    let siblings = BTreeSet::from_iter(all.filter(is_same_build).map(|it| it.0));
    let spec = service.workload.pod_spec_mut();
    let own = spec.containers.first_mut().context("the service has no container")?;
    let by_name = existing.workloads.iter().find_map(|workload| {
        let pod = workload.template().metadata.as_ref()?;
        let mut containers = workload.containers().iter();
        Some((workload, containers.find(|it| name_in_file(pod, it) == own.image.or_empty())?))
    });
    let found = by_name.or_else(|| siblings.iter().find_map(|it| find(existing, it)));
    let Some((workload, container)) = found else {
        ensure!(
            !keys["image"].is_null(),
            "the cluster has no image for {name}, and `run` builds nothing on a cluster of \
             servers. Give the service the same `build` as a deployed service, or an `image` \
             that the nodes can pull.",
            name = service.name
        );
        return Ok(());
    };
    own.image.clone_from(&container.image);
    own.image_pull_policy.clone_from(&container.image_pull_policy);
    // The selector has the architecture of an uploaded image.
    let selector = workload.pod_spec().and_then(|it| it.node_selector.clone());
    if let Some(selector) = selector {
        spec.node_selector.get_or_insert_default().extend(selector);
    }
    Ok(())
}
