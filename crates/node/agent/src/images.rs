//! Provides the images of containers: pull policy, credentials, back-off, and a single pull per image at a time.

pub mod credentials;
pub mod garbage;
pub mod pulled;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod};
use kontiki_apimachinery::pod::image::Reference;
use kontiki_runtime::{Error as RuntimeError, Image, Runtime};
use parking_lot::Mutex;

use self::credentials::{Identity, PullSecret};
use crate::node::Node;
use crate::pod::PodExt as _;

/// First wait after a failed pull.
const FIRST_MS: u64 = 10_000;
/// Longest wait between pulls.
const CAP_MS: u64 = 300_000;
/// The interval at which the agent checks whether somebody has built or loaded a missing image, while pulls have to wait.
const LOOK_MS: u64 = 10_000;

/// Why a container has no image yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoImage {
    /// Reason of the waiting state.
    pub reason: &'static str,
    /// Its message.
    pub message: String,
    /// When to try again, in Unix milliseconds. `None` if only a change of the pod can help.
    pub retry_ms: Option<u64>,
}

/// Failed pulls by pod uid and image, and pulls under way.
#[derive(Default)]
pub struct Pulls {
    failed: Mutex<BTreeMap<(String, String), Failure>>,
    running: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

#[derive(Clone)]
struct Failure {
    delay_ms: u64,
    at_ms: u64,
    why: String,
}

impl Failure {
    fn retry_ms(&self) -> u64 {
        self.at_ms + self.delay_ms
    }
}

impl Pulls {
    /// Forgets a pod's failures.
    pub fn forget(&self, pod_uid: &str) {
        self.failed.lock().retain(|(uid, _), _| uid != pod_uid);
    }

    /// Records a failure. Each one doubles the time until the next attempt.
    fn failed(&self, pod_uid: &str, reference: &str, now_ms: u64, why: &str) {
        let mut failed = self.failed.lock();
        let key = (pod_uid.to_owned(), reference.to_owned());
        let last = failed.get(&key);
        let delay_ms = last.map_or(FIRST_MS, |last| (last.delay_ms * 2).min(CAP_MS));
        let failure = Failure {
            delay_ms,
            at_ms: now_ms,
            why: why.to_owned(),
        };
        failed.insert(key, failure);
    }

    /// The last failure, if it is too early for another attempt.
    fn back_off(&self, pod_uid: &str, reference: &str, now_ms: u64) -> Option<Failure> {
        let key = (pod_uid.to_owned(), reference.to_owned());
        let failure = self.failed.lock().get(&key).cloned();
        failure.filter(|failure| now_ms < failure.retry_ms())
    }

    fn succeeded(&self, pod_uid: &str, reference: &str) {
        let key = (pod_uid.to_owned(), reference.to_owned());
        self.failed.lock().remove(&key);
    }

    /// The lock that is held while an image is pulled. Unused locks are removed.
    fn turn(&self, reference: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut running = self.running.lock();
        running.retain(|_, turn| Arc::strong_count(turn) > 1);
        Arc::clone(running.entry(reference.to_owned()).or_default())
    }
}

/// The image of a container, by its pull policy.
pub async fn ensure(node: &Node, pod: &Pod, container: &Container) -> Result<Image, NoImage> {
    let reference = container.image.as_deref().unwrap_or_default();
    let Some(parts) = Reference::parse(reference) else {
        let message = format!(
            "Failed to apply default image tag \"{reference}\": couldn't parse image name \
             \"{reference}\": invalid reference format"
        );
        node.events
            .warning(pod, Some(&container.name), "InspectFailed", &message);
        return Err(NoImage {
            reason: "InvalidImageName",
            message,
            retry_ms: None,
        });
    };
    let wanted = Wanted {
        node,
        pod,
        container,
        reference,
        parts,
    };
    let policy = container
        .image_pull_policy
        .as_deref()
        .unwrap_or("IfNotPresent");
    let local = node
        .runtime
        .image(reference)
        .await
        .map_err(|error| unreachable(node, &error))?;
    if let Some(image) = &local {
        node.pulled.used(node, reference, image);
    }
    let may_use = |image: &Image| {
        let (identities, _) = credentials::of(node, pod, &wanted.parts);
        node.pulled.admits(node, reference, image, &identities)
    };
    match (policy, local) {
        ("IfNotPresent" | "Never", Some(image)) if may_use(&image) => {
            let message = format!(
                "Container image \"{reference}\" already present on machine and can be accessed by the pod"
            );
            wanted.normal("Pulled", &message);
            Ok(image)
        }
        ("Never", local) => {
            let why = match local {
                Some(_) => {
                    "is present with pull policy of Never but does not have the proper credentials to \
                     access the image"
                }
                None => "is not present with pull policy of Never",
            };
            let message = format!("Container image \"{reference}\" {why}");
            wanted.warning("ErrImageNeverPull", &message);
            let retry_ms = Some(node.now_ms() + FIRST_MS);
            Err(NoImage {
                reason: "ErrImageNeverPull",
                message,
                retry_ms,
            })
        }
        (_, local) => {
            let own = local.filter(|image| node.pulled.is_preloaded(node, reference, image));
            wanted.pull_or_use(own).await
        }
    }
}

/// A container whose image is to be provided.
struct Wanted<'a> {
    node: &'a Node,
    pod: &'a Pod,
    container: &'a Container,
    /// The image, as the container names it.
    reference: &'a str,
    parts: Reference<'a>,
}

impl Wanted<'_> {
    fn normal(&self, reason: &str, message: &str) {
        let container = Some(self.container.name.as_str());
        self.node
            .events
            .normal(self.pod, container, reason, message);
    }

    fn warning(&self, reason: &str, message: &str) {
        let container = Some(self.container.name.as_str());
        self.node
            .events
            .warning(self.pod, container, reason, message);
    }

    /// Pulls the image. If that is not possible now, an image that the machine's users have built or loaded themselves (`own`)
    /// is used, because it may not be in any registry, and images without a tag have the pull policy `Always` by default.
    async fn pull_or_use(&self, own: Option<Image>) -> Result<Image, NoImage> {
        let Wanted {
            node,
            pod,
            reference,
            ..
        } = self;
        if let Some(failure) = node.pulls.back_off(pod.uid(), reference, node.now_ms()) {
            let own = self.use_own(own, &failure.why);
            return own.ok_or_else(|| self.backing_off(&failure));
        }
        match self.pull().await {
            Ok(image) => Ok(image),
            Err(error) => {
                let why = format!("failed to pull image \"{reference}\": {error}");
                let own = self.use_own(own, &why);
                own.ok_or_else(|| self.failed(&error, why))
            }
        }
    }

    fn use_own(&self, own: Option<Image>, why: &str) -> Option<Image> {
        let own = own?;
        let reference = self.reference;
        let message = format!("Container image \"{reference}\" already present on machine; {why}");
        self.normal("Pulled", &message);
        Some(own)
    }

    /// Pulls the image now.
    async fn pull(&self) -> Result<Image, RuntimeError> {
        let (node, reference) = (self.node, self.reference);
        self.normal("Pulling", &format!("Pulling image \"{reference}\""));
        let (identities, missing) = credentials::of(node, self.pod, &self.parts);
        if !missing.is_empty() {
            let message = format!(
                "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
                missing.join(", ")
            );
            let reason = "FailedToRetrieveImagePullSecret";
            node.events.warning(self.pod, None, reason, &message);
        }
        let asked_ms = node.now_ms();
        let is_any_good = self.container.image_pull_policy.as_deref() != Some("Always");
        let (image, took_ms) = pull_alone(node, reference, &identities, is_any_good).await?;
        node.pulls.succeeded(self.pod.uid(), reference);
        let all_ms = node.now_ms().saturating_sub(asked_ms);
        let message = format!(
            "Successfully pulled image \"{reference}\" in {} ({} including waiting). Image size: {} bytes.",
            duration(took_ms),
            duration(all_ms),
            image.size_bytes
        );
        self.normal("Pulled", &message);
        Ok(image)
    }

    /// Reports a failed pull, and delays the next one.
    fn failed(&self, error: &RuntimeError, why: String) -> NoImage {
        let (node, reference) = (self.node, self.reference);
        let said = format!("Failed to pull image \"{reference}\": {error}");
        self.warning("Failed", &said);
        self.warning("Failed", "Error: ErrImagePull");
        let now_ms = node.now_ms();
        node.pulls.failed(self.pod.uid(), reference, now_ms, &why);
        NoImage {
            reason: "ErrImagePull",
            message: why,
            // Soon, so that the status changes to `ImagePullBackOff` like a kubelet's.
            retry_ms: Some(now_ms + 1000),
        }
    }

    fn backing_off(&self, failure: &Failure) -> NoImage {
        let message = format!("Back-off pulling image \"{}\"", self.reference);
        self.normal("BackOff", &message);
        let look_ms = self.node.now_ms() + LOOK_MS;
        NoImage {
            reason: "ImagePullBackOff",
            message: format!("{message}: ErrImagePull: {}", failure.why),
            retry_ms: Some(failure.retry_ms().min(look_ms)),
        }
    }
}

/// As Go writes short durations.
fn duration(ms: u64) -> String {
    match ms {
        0..1000 => format!("{ms}ms"),
        _ => format!("{}s", ms as f64 / 1000.0),
    }
}

/// Pulls an image, one pull per image at a time. If any version `is_any_good`, a pod that had to wait uses the image of the
/// pull before, provided that its own credentials are good for that. Also returns the duration of the pull in milliseconds.
async fn pull_alone(
    node: &Node,
    reference: &str,
    identities: &[Identity],
    is_any_good: bool,
) -> Result<(Image, u64), RuntimeError> {
    let turn = node.pulls.turn(reference);
    let _held = turn.lock().await;
    if is_any_good
        && let Some(image) = node.runtime.image(reference).await?
        && node.pulled.admits(node, reference, &image, identities)
    {
        return Ok((image, 0));
    }
    let started_ms = node.now_ms();
    let (image, by) = pull_as_any(node, reference, identities).await?;
    node.pulled.pulled(node, reference, &image, by);
    Ok((image, node.now_ms().saturating_sub(started_ms)))
}

/// Tries all credentials one after the other, or none if there are none. Also returns the secret that was good.
async fn pull_as_any<'a>(
    node: &Node,
    reference: &str,
    identities: &'a [Identity],
) -> Result<(Image, Option<&'a PullSecret>), RuntimeError> {
    let Some((last, others)) = identities.split_last() else {
        return Ok((node.runtime.pull(reference, None).await?, None));
    };
    let pull = |by: &'a Identity| async move {
        let image = node.runtime.pull(reference, Some(&by.credentials)).await?;
        Ok::<_, RuntimeError>((image, by.secret.as_ref()))
    };
    for identity in others {
        if let Ok(pulled) = pull(identity).await {
            return Ok(pulled);
        }
    }
    pull(last).await
}

fn unreachable(node: &Node, error: &RuntimeError) -> NoImage {
    let retry_ms = Some(node.now_ms() + 1000);
    NoImage {
        reason: "ImageInspectError",
        message: error.to_string(),
        retry_ms,
    }
}

/// Creates the pause image if the engine does not have it.
pub async fn ensure_pause(runtime: &dyn Runtime) -> Result<(), RuntimeError> {
    use kontiki_runtime::images::{PAUSE_IMAGE, build_pause, whole};
    if runtime.image(PAUSE_IMAGE).await?.is_none() {
        runtime.load(whole(build_pause())).await?;
    }
    Ok(())
}
