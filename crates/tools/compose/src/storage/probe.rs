//! Asks a node for the `VOLUME`s of an image that this machine does not have. This creates a
//! short-lived pod with a special annotation. The node pulls the image with the service's
//! credentials, and reports the paths instead of running the image.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::pod::HasPhase as _;
use kontiki_client::json::items;
use kontiki_client::pod_problems::why_unscheduled;
use kontiki_client::typed::{self, Decode as _, container_statuses, waiting};
use kontiki_io::output;
use kontiki_pod_options::{DESCRIBE_IMAGE_ANNOTATION, IMAGE_DESCRIBED};
use serde_json::json;

use crate::cluster::Cluster;
use crate::fields::labels;
use crate::names::{ONE_OFF, PART_OF};
use crate::progress::POLL_INTERVAL;
use crate::workload::Workload;

/// How many polls may find the pod unschedulable. The first such poll is not a failure, because the
/// nodes of a new cluster take a moment to become ready.
const MAX_UNSCHEDULED_POLLS: usize = 50;
/// A command that does not exist. A node that ignores the annotation fails to start it, so the
/// image never runs.
const NO_COMMAND: &str = "/proc/kontiki-agent/describe-image";

#[derive(Debug, PartialEq, Eq)]
pub enum Answer {
    Volumes(Vec<String>),
    /// No node can tell, for this reason.
    Unknown(String),
}

/// Fails if the node cannot pull the image.
pub async fn ask(
    cluster: &Cluster,
    workload: &Workload,
    container: &Container,
    timeout: Duration,
) -> Result<Answer> {
    if cluster.nodes().await?.is_some_and(|list| items(&list["items"]).is_empty()) {
        return Ok(Answer::Unknown("the cluster has no nodes".to_owned()));
    }
    let pods = format!("/api/v1/namespaces/{}/pods", cluster.namespace);
    let pod = json!(to_pod(workload, container, timeout));
    let created = match cluster.objects.send("POST", &pods, Some(&pod)).await?.json() {
        Ok(created) => Pod::decode(&created)?,
        Err(error) => return Ok(Answer::Unknown(format!("{error:#}"))),
    };
    let path = format!("{pods}/{}", typed::name_of(&created));
    let answer = tokio::time::timeout(timeout, wait(cluster, &path)).await;
    let deleted =
        cluster.objects.send("DELETE", &format!("{path}?gracePeriodSeconds=0"), None).await;
    if let Err(error) = deleted.and_then(|it| it.check()) {
        output::warn(&format!("cannot delete the pod {}: {error:#}", typed::name_of(&created)));
    }
    let image = container.image.or_empty();
    answer
        .with_context(|| format!("the pull took longer than {} s", timeout.as_secs()))
        .flatten()
        .with_context(|| format!("a node failed to pull the image {image}"))
}

async fn wait(cluster: &Cluster, path: &str) -> Result<Answer> {
    let mut n_unscheduled = 0;
    loop {
        let pod = Pod::decode(
            &cluster
                .objects
                .get(path)
                .await?
                .context("the pod that inspects the image was deleted")?,
        )?;
        if let Some(answer) = answer_in(&pod)? {
            return Ok(answer);
        }
        if let Some(why) = why_unscheduled(&pod) {
            n_unscheduled += 1;
            if n_unscheduled >= MAX_UNSCHEDULED_POLLS {
                return Ok(Answer::Unknown(format!(
                    "no node can run the pod that inspects the image: {why}"
                )));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) fn answer_in(pod: &Pod) -> Result<Option<Answer>> {
    let state = container_statuses(pod).first().and_then(waiting);
    let (reason, message) =
        state.map_or(("", ""), |it| (it.reason.or_empty(), it.message.or_empty()));
    match reason {
        IMAGE_DESCRIBED => Ok(Some(Answer::Volumes(serde_json::from_str(message)?))),
        "ErrImagePull" | "ImagePullBackOff" | "ErrImageNeverPull" | "InvalidImageName" => {
            bail!("{message}")
        }
        "" | "ContainerCreating" if !pod.phase().is_terminal() => Ok(None),
        _ => Ok(Some(Answer::Unknown(
            "the node has an older agent or a kubelet. Run `kontiki upgrade`, or pull the image \
             with `docker pull`."
                .to_owned(),
        ))),
    }
}

/// The pod that inspects the image. It has the fields of the service's pod that policies and quotas
/// require, but no volumes or ports. It is labelled like the pods of `compose run`, so that `down`
/// deletes it if this process is killed first.
fn to_pod(workload: &Workload, container: &Container, timeout: Duration) -> Pod {
    let own = workload.pod_spec().cloned().unwrap_or_default();
    let mut resources = container.resources.clone();
    // Request no resources, because the service's current pod may already use all the free room.
    for request in resources.iter_mut().flat_map(|it| it.requests.iter_mut().flatten()) {
        *request.1 = Quantity("0".to_owned());
    }
    let container = Container {
        name: container.name.clone(),
        image: container.image.clone(),
        image_pull_policy: container.image_pull_policy.clone(),
        command: Some(vec![NO_COMMAND.to_owned()]),
        security_context: container.security_context.clone(),
        resources,
        ..Default::default()
    };
    let mut affinity = own.affinity;
    if let Some(affinity) = &mut affinity {
        (affinity.pod_affinity, affinity.pod_anti_affinity) = (None, None);
    }
    let spec = PodSpec {
        active_deadline_seconds: Some(
            i32::try_from(timeout.as_secs()).unwrap_or(i32::MAX).max(1).into(),
        ),
        affinity,
        automount_service_account_token: Some(false),
        containers: vec![container],
        enable_service_links: Some(false),
        restart_policy: Some("Never".to_owned()),
        security_context: own.security_context,
        ..Default::default()
    };
    let metadata = ObjectMeta {
        generate_name: Some("describe-image-".to_owned()),
        labels: Some(labels(&[(PART_OF, workload.label(PART_OF)), (ONE_OFF, "describe-image")])),
        annotations: Some(labels(&[(DESCRIBE_IMAGE_ANNOTATION, "true")])),
        ..Default::default()
    };
    Pod { metadata, spec: Some(spec), status: None }
}
