//! `kontiki compose pull`: fetches images with `docker pull`, which has the user's credentials, and
//! copies them to the nodes.
//!
//! A workload whose image has changed is annotated with the new id. The next `up` copies that
//! annotation into the pod template, which replaces the containers.

use std::collections::BTreeSet;
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_actions::undo::marks::PULLED_IMAGE;
use kontiki_apimachinery::meta::annotation;
use kontiki_client::api::ApiClient;
use kontiki_client::json::text;
use kontiki_cluster_images::ClusterImage;
use kontiki_io::output;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::cluster::{Cluster, Existing};
use crate::fields::set_annotation;
use crate::images::Provider;
use crate::load::Loaded;
use crate::project::Project;
use crate::workload::Workload;

/// Annotation of workloads whose image was pulled, but has not reached all nodes.
const INCOMPLETE_PULL: &str = "kontiki.io/incomplete-pull";

#[derive(Debug, clap::Args)]
pub struct PullArgs {
    /// Services whose images to pull [default: all]
    pub services: Vec<String>,
    /// Also pull the images of the services that the named ones depend on
    #[arg(long)]
    include_deps: bool,
    /// Skip images that can be built
    #[arg(long)]
    ignore_buildable: bool,
    /// Succeed even if some images cannot be pulled, or copied to the nodes
    #[arg(long)]
    ignore_pull_failures: bool,
    /// Pull policy for all services [default: each service's `pull_policy`, or always]
    #[arg(long, value_parser = ["missing", "always"])]
    policy: Option<String>,
    /// Do not print the progress
    #[arg(short, long)]
    quiet: bool,
}

pub async fn run(
    cluster: &Cluster,
    api: &ApiClient,
    mut loaded: Loaded,
    args: &PullArgs,
) -> Result<()> {
    loaded.select(&args.services, args.include_deps);
    let provider = Provider::new(cluster, api).await;
    provider.engine()?;
    let mut seen = BTreeSet::new();
    let mut failed = BTreeSet::new();
    for (_, service) in loaded.services() {
        let Some(image) = service["image"].as_str() else {
            continue;
        };
        let before = provider.find(image).await?.map(|it| it.id);
        // With the policy `missing`, an image that this machine has is not pulled. It is still
        // copied, because the nodes may lack it.
        let needs_copy = should_pull(service, false, args) && ClusterImage::parse(image).is_none();
        let needs_pull = should_pull(service, before.is_some(), args);
        if !needs_copy || !seen.insert((image, needs_pull)) {
            continue;
        }
        if needs_pull && let Err(error) = provider.pull(image, args.quiet).await {
            output::warn(&format!("{error:#}"));
            failed.insert(image);
            continue;
        }
        match deliver(&provider, service, needs_pull).await {
            Ok(None) => {}
            Ok(Some(id)) => {
                let annotations = json!({PULLED_IMAGE: id, INCOMPLETE_PULL: null});
                let is_selected = |it: &Workload| is_outdated(&it.metadata, before.as_deref(), &id);
                annotate_users(cluster, image, is_selected, &annotations).await?;
            }
            Err(error) => {
                output::warn(&format!("{error:#}"));
                failed.insert(image);
                let annotations = json!({INCOMPLETE_PULL: "true"});
                annotate_users(cluster, image, |_| true, &annotations).await?;
            }
        }
    }
    if !failed.is_empty() && !args.ignore_pull_failures {
        bail!("failed to pull {}", Vec::from_iter(failed).join(", "));
    }
    Ok(())
}

/// Uploads the image of a service if `up` would upload it, and otherwise copies it to the nodes.
/// Returns the ID of the image if it was copied.
async fn deliver(
    provider: &Provider<'_>,
    service: &Value,
    is_pulled: bool,
) -> Result<Option<String>> {
    let name = text(&service["image"]);
    let image = provider.find(name).await?;
    let image = image.with_context(|| format!("the Docker Engine has no image {name}"))?;
    provider.check_platform(name, &image).await?;
    let keeps_name = service["pull_policy"] == "always"
        || service["build"].is_null() && (is_pulled || image.is_from_registry);
    if !keeps_name && provider.upload(name, &image).await?.is_some() {
        return Ok(None);
    }
    ensure!(
        provider.may_copy().await?,
        "cannot copy {name} to the nodes, because you have no access to nodes. Use `kontiki \
         compose up --pull always`."
    );
    provider.copy(name).await?;
    Ok(Some(image.id))
}

fn should_pull(service: &Value, is_present: bool, args: &PullArgs) -> bool {
    let name = text(&service["image"]).rsplit('/').next().unwrap_or_default();
    let is_latest = name.ends_with(":latest") || !name.contains(':');
    match args.policy.as_deref().unwrap_or(text(&service["pull_policy"])) {
        _ if args.ignore_buildable && !service["build"].is_null() => false,
        "never" | "build" => false,
        "missing" => !is_present || is_latest,
        _ => true,
    }
}

/// The command `docker pull` or `docker push`.
pub(crate) fn docker(verb: &str, is_quiet: bool) -> Command {
    let mut command = Command::new("docker");
    command.arg(verb).stdout(if is_quiet { Stdio::null() } else { Stdio::inherit() });
    command
}

pub(crate) async fn push_to_registry(image: &str, is_quiet: bool) -> Result<()> {
    let status = docker("push", is_quiet).args(["--", image]).status().await;
    ensure!(status.context("failed to run docker")?.success(), "docker push {image} failed");
    Ok(())
}

/// Whether a workload runs an image other than `id`. The annotations of the workload decide.
/// Without them, the workload is assumed to run `before`, the local image before the pull. That is
/// less reliable, because `docker pull` or an earlier `pull` may have updated the local image.
pub(crate) fn is_outdated(workload: &ObjectMeta, before: Option<&str>, id: &str) -> bool {
    annotation(workload, INCOMPLETE_PULL).is_some()
        || annotation(workload, PULLED_IMAGE).or(before) != Some(id)
}

/// Patches the annotations of the selected workloads that use an image.
async fn annotate_users(
    cluster: &Cluster,
    image: &str,
    is_selected: impl Fn(&Workload) -> bool,
    annotations: &Value,
) -> Result<()> {
    let patch = json!({"metadata": {"annotations": annotations}});
    for workload in &cluster.existing.workloads {
        let has_image = workload.containers().iter().any(|it| it.image.as_deref() == Some(image));
        if has_image && is_selected(workload) {
            let path = cluster.path(&workload.to_json())?;
            cluster.objects.send("PATCH", &path, Some(&patch)).await?.check()?;
        }
    }
    Ok(())
}

/// Copies the ID of the last pulled image from each stored workload into the converted workload and
/// its pod template, so that a newly pulled image replaces the pods.
pub(crate) fn annotate(project: &mut Project, existing: &Existing) {
    for workload in project.services.iter_mut().map(|it| &mut it.workload) {
        let found = existing.workloads.iter().find(|it| it.name() == workload.name());
        if let Some(id) = found.and_then(|it| it.annotation(PULLED_IMAGE)) {
            set_pulled(workload, id);
        }
    }
}

/// Makes a workload replace its pods, unless they were started for the image with this id.
pub(crate) fn set_pulled(workload: &mut Workload, id: &str) {
    set_annotation(&mut workload.metadata, PULLED_IMAGE, id);
    set_annotation(workload.pod_metadata_mut(), PULLED_IMAGE, id);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tests::parse_flags;
    use crate::tests::converted;

    #[test]
    fn policies_decide_about_images_that_are_present() {
        let cases: [(Value, &[&str], bool); 7] = [
            (json!({"image": "a:1"}), &[], true),
            (json!({"image": "a:1"}), &["--policy=missing"], false),
            (json!({"image": "host:5000/a", "pull_policy": "missing"}), &[], true),
            (json!({"image": "a", "pull_policy": "never"}), &[], false),
            (json!({"image": "a", "pull_policy": "never"}), &["--policy=always"], true),
            (json!({"image": "a", "build": {}}), &[], true),
            (json!({"image": "a", "build": {}}), &["--ignore-buildable"], false),
        ];
        for (service, flags, expected) in cases {
            assert_eq!(should_pull(&service, true, &parse_flags(flags)), expected, "{service}");
        }
    }

    fn annotated(key: &str, value: &str) -> ObjectMeta {
        let mut metadata = ObjectMeta::default();
        set_annotation(&mut metadata, key, value);
        metadata
    }

    #[test]
    fn the_last_pull_counts_more_than_the_local_image() {
        let pulled = annotated(PULLED_IMAGE, "old");
        assert!(is_outdated(&pulled, Some("new"), "new"));
        assert!(!is_outdated(&pulled, None, "old"));
        assert!(is_outdated(&ObjectMeta::default(), Some("old"), "new"));
        assert!(!is_outdated(&ObjectMeta::default(), Some("new"), "new"));
    }

    #[test]
    fn pull_after_a_failed_copy_replaces_containers() {
        let workload = annotated(INCOMPLETE_PULL, "true");
        assert!(is_outdated(&workload, Some("new"), "new"));
    }

    #[test]
    fn only_the_workload_with_a_new_image_gets_new_pods() {
        let (mut project, _) = converted("services: {a: {image: a}, b: {image: b}}");
        let before: Vec<Value> = project.services.iter().map(|it| it.workload.to_json()).collect();
        let mut stored = before.clone();
        stored[0]["metadata"]["annotations"][PULLED_IMAGE] = "sha256:1".into();
        annotate(&mut project, &Existing::new("shop", "shop", stored).unwrap());
        assert_ne!(project.services[0].workload.to_json()["spec"], before[0]["spec"]);
        assert_eq!(project.services[1].workload.to_json(), before[1]);
    }
}
