//! Provides the images of containers: pull policy, credentials, back-off, and a single download per
//! missing image.

pub mod archives;
pub mod cluster;
mod credentials;
pub mod gc;
mod inventory;
mod loaded;
mod pulled;
pub mod registries;
mod slots;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::events::EventRecorder;
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_apimachinery::messages::PULL_FAILED;
use kontiki_apimachinery::pod::image::Reference;
use kontiki_runtime::{Credentials, Error as RuntimeError, Image, Runtime};
use parking_lot::Mutex;
use tokio::time::Instant;

pub use self::credentials::machine::CredentialSources;
use self::credentials::machine::MachineCredentials;
pub use self::credentials::provider::config::{CredentialProvider, Error as ProviderConfigError};
use self::credentials::{PullSecret, RegistryAuth};
use crate::pulled::PullRecords;

const INITIAL_BACKOFF_MS: u64 = 10_000;
const MAX_BACKOFF_MS: u64 = 300_000;
/// During a pull back-off, the agent checks at this interval whether the image has been built or
/// loaded locally.
const RECHECK_MS: u64 = 10_000;

/// Pulls images, and decides which pods may use them.
pub struct ImageManager {
    pub node: Arc<NodeInfo>,
    pub runtime: Arc<dyn Runtime>,
    pub cache: Arc<ObjectCache>,
    pub events: Arc<EventRecorder>,
    credential_sources: CredentialSources,
    pulls: PullTracker,
    pulled: PullRecords,
    loaded: loaded::LoadRecords,
    cluster: cluster::State,
}

impl ImageManager {
    /// Creates the manager. It keeps the records of pulled and loaded images in `records_dir`. If
    /// that is `None`, every pod may use every image.
    pub fn new(
        node: Arc<NodeInfo>,
        runtime: Arc<dyn Runtime>,
        cache: Arc<ObjectCache>,
        events: Arc<EventRecorder>,
        credential_sources: CredentialSources,
        replica: Arc<dyn cluster::Replica>,
        records_dir: Option<&Path>,
    ) -> Self {
        let pulls = PullTracker::default();
        let pulled = PullRecords::new(records_dir);
        let loaded = loaded::LoadRecords::new(records_dir);
        let cluster = cluster::State::new(&node, records_dir, replica);
        Self { node, runtime, cache, events, credential_sources, pulls, pulled, loaded, cluster }
    }

    /// Forgets the failed pulls of a pod that has been removed.
    pub fn forget_pod(&self, pod_uid: &str) {
        self.pulls.forget(pod_uid);
    }

    /// Returns the image of a container, pulling it as its pull policy requires.
    pub async fn ensure(&self, pod: &Pod, container: &Container) -> Result<Image, ImageError> {
        let reference = container.image.as_deref().unwrap_or_default();
        let Some(parts) = Reference::parse(reference) else {
            let message = format!(
                "Failed to apply default image tag \"{reference}\": couldn't parse image name \
                 \"{reference}\": {}",
                why_invalid(reference)
            );
            self.events.warning(pod, Some(&container.name), "InspectFailed", &message);
            self.events.warning(pod, Some(&container.name), "Failed", "Error: InvalidImageName");
            return Err(ImageError { reason: "InvalidImageName", message, retry_ms: None });
        };
        let request = ImageRequest { images: self, pod, container, reference, parts };
        request.check_namespace()?;
        // A pod may arrive together with the settings that its image needs.
        registries::apply(self).await;
        let local = self.find(reference).await.map_err(|error| ImageError {
            reason: "ImageInspectError",
            message: error.to_string(),
            retry_ms: Some(self.node.monotonic_ms() + 1000),
        })?;
        if let Some(image) = &local {
            self.pulled.used(&self.node, reference, image);
        }
        let may_use = |image: &Image| {
            let (auths, _) = credentials::from_pull_secrets(&self.cache, pod, &request.parts);
            request.may_use(image, &auths)
        };
        match (request.policy(), local) {
            ("IfNotPresent" | "Never", Some(image)) if may_use(&image) => {
                let message = format!(
                    "Container image \"{reference}\" already present on machine and can be accessed by the pod"
                );
                request.normal("Pulled", &message);
                Ok(image)
            }
            ("Never", local) => {
                let cause = match local {
                    Some(_) => {
                        "is present with pull policy of Never but does not have the proper credentials to \
                     access the image"
                    }
                    None => "is not present with pull policy of Never",
                };
                let message = format!("Container image \"{reference}\" {cause}");
                request.warning("ErrImageNeverPull", &message);
                request.warning("Failed", "Error: ErrImageNeverPull");
                let retry_ms = Some(self.node.monotonic_ms() + INITIAL_BACKOFF_MS);
                Err(ImageError { reason: "ErrImageNeverPull", message, retry_ms })
            }
            (_, local) => request.pull_or_use(local).await,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageError {
    pub reason: &'static str,
    pub message: String,
    /// When to try again, on the monotonic clock. `None` if only a change of the pod can help.
    pub retry_ms: Option<u64>,
}

/// Failed pulls by pod uid and image, and pulls in progress.
#[derive(Default)]
pub(crate) struct PullTracker {
    failed: Mutex<BTreeMap<(String, String), Failure>>,
    running: Mutex<BTreeMap<String, PullLock>>,
    slots: slots::PullSlots,
    machine_credentials: MachineCredentials,
    registries: tokio::sync::Mutex<registries::State>,
}

/// The lock that is held while a missing image is pulled. The lock passes the error of a stalled
/// pull to the waiting pods. Otherwise each of them would wait for its own timeout, one after the
/// other.
type PullLock = Arc<tokio::sync::Mutex<Option<PullError>>>;

#[derive(Debug, Clone, thiserror::Error)]
#[error("{cause}{notes}")]
struct PullError {
    cause: RuntimeError,
    /// Errors from the machine's credential sources, each preceded by a semicolon.
    notes: String,
}

impl PullError {
    fn is_stall(&self) -> bool {
        matches!(self.cause, RuntimeError::Stalled(_))
    }
}

impl From<RuntimeError> for PullError {
    fn from(cause: RuntimeError) -> Self {
        let notes = String::new();
        Self { cause, notes }
    }
}

#[derive(Clone)]
struct Failure {
    delay_ms: u64,
    at_ms: u64,
    reason: String,
}

impl Failure {
    fn retry_ms(&self) -> u64 {
        self.at_ms + self.delay_ms
    }
}

impl PullTracker {
    pub fn forget(&self, pod_uid: &str) {
        self.failed.lock().retain(|(uid, _), _| uid != pod_uid);
    }

    /// Records a failure. Each one doubles the time until the next attempt.
    fn failed(&self, pod_uid: &str, reference: &str, now_ms: u64, reason: &str) {
        let mut failed = self.failed.lock();
        let key = (pod_uid.to_owned(), reference.to_owned());
        let last = failed.get(&key);
        let delay_ms =
            last.map_or(INITIAL_BACKOFF_MS, |last| (last.delay_ms * 2).min(MAX_BACKOFF_MS));
        let failure = Failure { delay_ms, at_ms: now_ms, reason: reason.to_owned() };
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

    /// The lock of an image. Unused locks are removed.
    fn pull_lock(&self, reference: &str) -> PullLock {
        let mut running = self.running.lock();
        running.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(running.entry(reference.to_owned()).or_default())
    }
}

struct ImageRequest<'a> {
    images: &'a ImageManager,
    pod: &'a Pod,
    container: &'a Container,
    reference: &'a str,
    parts: Reference<'a>,
}

impl ImageRequest<'_> {
    /// The effective pull policy. The name of a cluster image contains the hash of its content, so
    /// `Always` is treated as `IfNotPresent`.
    fn policy(&self) -> &str {
        match self.container.image_pull_policy.as_deref() {
            Some("Always") if self.images.cluster_image(self.reference).is_some() => "IfNotPresent",
            policy => policy.unwrap_or("IfNotPresent"),
        }
    }

    /// Whether the pod may use a local image without asking its registry.
    fn may_use(&self, image: &Image, auths: &[RegistryAuth]) -> bool {
        self.images.cluster_image(self.reference).is_some()
            || self.images.pulled.may_use(self.reference, image, auths)
    }

    fn normal(&self, reason: &str, message: &str) {
        let events = &self.images.events;
        let container = Some(&*self.container.name);
        events.normal(self.pod, container, reason, message);
    }

    fn warning(&self, reason: &str, message: &str) {
        let events = &self.images.events;
        let container = Some(&*self.container.name);
        events.warning(self.pod, container, reason, message);
    }

    /// Pulls the image, and falls back to a preloaded image if the pull fails. The fallback is
    /// needed because a locally built or loaded image may be in no registry, but has the pull
    /// policy `Always` by default if it has no tag.
    async fn pull_or_use(&self, local: Option<Image>) -> Result<Image, ImageError> {
        let images = self.images;
        let pod = self.pod;
        let reference = self.reference;
        let is_here = local.is_some();
        let preloaded = local.filter(|it| images.pulled.is_preloaded(reference, it));
        let now_ms = images.node.monotonic_ms();
        if let Some(failure) = images.pulls.back_off(pod.uid(), reference, now_ms) {
            let preloaded = self.use_preloaded(preloaded, &failure.reason);
            return preloaded.ok_or_else(|| self.backing_off(&failure));
        }
        match self.pull(is_here).await {
            Ok(image) => Ok(image),
            Err(error) => {
                // containerd's errors name the image themselves.
                let reason = match error.to_string() {
                    text if text.starts_with("failed to pull") => text,
                    text => format!("failed to pull image \"{reference}\": {text}"),
                };
                if preloaded.is_some() && error.is_stall() {
                    // The pod's next containers and restarts should not wait for the registry
                    // again.
                    let now_ms = images.node.monotonic_ms();
                    images.pulls.failed(pod.uid(), reference, now_ms, &reason);
                }
                self.use_preloaded(preloaded, &reason).ok_or_else(|| self.failed(&error, reason))
            }
        }
    }

    fn use_preloaded(&self, preloaded: Option<Image>, reason: &str) -> Option<Image> {
        let preloaded = preloaded?;
        let reference = self.reference;
        let message =
            format!("Container image \"{reference}\" already present on machine; {reason}");
        self.normal("Pulled", &message);
        Some(preloaded)
    }

    async fn pull(&self, is_here: bool) -> Result<Image, PullError> {
        let images = self.images;
        let reference = self.reference;
        self.normal("Pulling", &format!("Pulling image \"{reference}\""));
        let (auths, missing) = credentials::from_pull_secrets(&images.cache, self.pod, &self.parts);
        let requested = Instant::now();
        // If the image is already on the node, the pull only checks it with the registry, so the
        // pod does not queue behind another pod's download.
        let pulled =
            if is_here { self.pull_now(&auths).await } else { self.pull_in_turn(&auths).await };
        if pulled.is_err() && !missing.is_empty() {
            let message = format!(
                "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
                missing.join(", ")
            );
            let reason = "FailedToRetrieveImagePullSecret";
            images.events.warning(self.pod, None, reason, &message);
        }
        let (image, took) = pulled?;
        images.pulls.succeeded(self.pod.uid(), reference);
        let message = format!(
            "Successfully pulled image \"{reference}\" in {} ({} including waiting). Image size: {} bytes.",
            duration(took),
            duration(requested.elapsed()),
            image.size_bytes
        );
        self.normal("Pulled", &message);
        Ok(image)
    }

    /// Pulls a missing image, one pod at a time. Unless its policy is `Always`, a pod that had to
    /// wait uses the result of the previous pull if its own credentials allow that. Also returns
    /// the duration of the pull.
    async fn pull_in_turn(&self, auths: &[RegistryAuth]) -> Result<(Image, Duration), PullError> {
        let images = self.images;
        let reference = self.reference;
        let lock = images.pulls.pull_lock(reference);
        let download_slots = images.runtime.download_slots().await?;
        // Get the slot before the lock, because pods of other namespaces may wait for the lock.
        let slot =
            images.pulls.slots.acquire(self.pod.namespace(), reference, download_slots).await;
        let mut stall = lock.lock().await;
        if let Some(error) = &*stall {
            return Err(error.clone());
        }
        if let Some(image) = images.find(reference).await? {
            drop((stall, slot));
            if self.policy() != "Always" && self.may_use(&image, auths) {
                return Ok((image, Duration::ZERO));
            }
            return self.pull_now(auths).await;
        }
        let pulled = self.pull_now(auths).await;
        if let Err(error) = &pulled
            && error.is_stall()
        {
            *stall = Some(error.clone());
            // Pods that come later get a new lock, and try again.
            images.pulls.running.lock().remove(reference);
        }
        pulled
    }

    async fn pull_now(&self, auths: &[RegistryAuth]) -> Result<(Image, Duration), PullError> {
        let images = self.images;
        let started = Instant::now();
        if let Some(image) = images.cluster_image(self.reference) {
            return Ok((images.pull_from_cluster(&image).await?, started.elapsed()));
        }
        let (image, by) = self.pull_with_any(auths).await?;
        (images.pulled).pulled(&images.node, self.reference, &image, by);
        Ok((image, started.elapsed()))
    }

    /// Tries the pod's credentials in turn, then the cluster's and the machine's, or pulls
    /// anonymously if there are none. Also returns the pod's secret that worked. The machine's
    /// credentials come last, because getting them may mean running a program that calls a cloud's
    /// API.
    async fn pull_with_any<'s>(
        &self,
        auths: &'s [RegistryAuth],
    ) -> Result<(Image, Option<&'s PullSecret>), PullError> {
        let images = self.images;
        let reference = self.reference;
        let mut refusal = None;
        let of_pod = auths.iter().map(|auth| (auth.credentials.clone(), Some(&auth.secret)));
        let of_cluster = credentials::of_cluster(&images.cache, &self.parts.repository());
        let known: Vec<_> = of_pod.chain(of_cluster.into_iter().map(|it| (it, None))).collect();
        for (credentials, secret) in known {
            match images.runtime.pull(reference, Some(&credentials)).await {
                Ok(image) => return Ok((image, secret)),
                Err(error @ RuntimeError::Stalled(_)) => return Err(error.into()),
                Err(error) => refusal = Some(error),
            }
        }
        let (of_machine, notes) = self.machine_credentials().await;
        for credentials in &of_machine {
            match images.runtime.pull(reference, Some(credentials)).await {
                Ok(image) => return Ok((image, None)),
                Err(error @ RuntimeError::Stalled(_)) => return Err(error.into()),
                Err(error) => refusal = Some(error),
            }
        }
        let pulled = match refusal {
            Some(error) => Err(error),
            None => images.runtime.pull(reference, None).await,
        };
        let image = pulled.map_err(|cause| PullError { cause, notes })?;
        Ok((image, None))
    }

    /// The machine's credentials for the image, and `PullError::notes`.
    async fn machine_credentials(&self) -> (Vec<Credentials>, String) {
        let images = self.images;
        let repository = self.parts.repository();
        let machine = &images.pulls.machine_credentials;
        let sources = &images.credential_sources;
        let (found, errors) = machine.find(sources, &repository).await;
        let mut notes = String::new();
        for error in errors {
            let message = error.to_string();
            self.warning("FailedToRetrieveImagePullCredentials", &message);
            notes.extend(["; ", &message]);
        }
        (found, notes)
    }

    /// Reports a failed pull, and delays the next one.
    fn failed(&self, error: &PullError, cause: String) -> ImageError {
        let images = self.images;
        let reference = self.reference;
        let message = format!("{PULL_FAILED} \"{reference}\": {error}");
        self.warning("Failed", &message);
        self.warning("Failed", "Error: ErrImagePull");
        let uid = self.pod.uid();
        let now_ms = images.node.monotonic_ms();
        images.pulls.failed(uid, reference, now_ms, &cause);
        ImageError {
            reason: "ErrImagePull",
            message: cause,
            // Retry soon, so that the status changes to `ImagePullBackOff` as with a kubelet.
            retry_ms: Some(now_ms + 1000),
        }
    }

    fn backing_off(&self, failure: &Failure) -> ImageError {
        let message = format!("Back-off pulling image \"{}\"", self.reference);
        self.normal("BackOff", &message);
        self.warning("Failed", "Error: ImagePullBackOff");
        let recheck_ms = self.images.node.monotonic_ms() + RECHECK_MS;
        ImageError {
            reason: "ImagePullBackOff",
            message: format!("{message}: ErrImagePull: {}", failure.reason),
            retry_ms: Some(failure.retry_ms().min(recheck_ms)),
        }
    }
}

/// Why a reference does not parse, in the words of `distribution/reference`.
fn why_invalid(reference: &str) -> String {
    let is_registry = |first: &str| {
        first == "localhost" || first.contains(['.', ':']) || first.contains(char::is_uppercase)
    };
    let (folder, rest) = match reference.split_once('/') {
        None => ("library/", reference),
        Some(("docker.io" | "index.docker.io", rest)) if !rest.contains('/') => ("library/", rest),
        Some((first, rest)) if is_registry(first) => ("", rest),
        Some(_) => ("", reference),
    };
    let path = rest.split_once(':').map_or(rest, |(path, _)| path);
    if path.contains(char::is_uppercase) {
        format!("invalid reference format: repository name ({folder}{path}) must be lowercase")
    } else {
        "invalid reference format".to_owned()
    }
}

/// Formats a short duration as Go does.
fn duration(duration: Duration) -> String {
    let ms = duration.as_millis();
    match ms {
        0..1000 => format!("{ms}ms"),
        _ => format!("{}s", ms as f64 / 1000.0),
    }
}
