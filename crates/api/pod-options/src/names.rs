//! The names of the annotations, labels, reasons and DNS subdomain that pod options use. Pod
//! options are Docker settings for which the Kubernetes API has no field.
//!
//! The names contain "compose", because `kontiki compose` uses the options to run Compose projects.
//! They cannot change, because stored objects contain them and processes of other versions read
//! them. Other code refers to these constants, so it need not know about Compose.

/// The pod annotation that holds the [`PodOptions`](crate::PodOptions).
pub const POD_ANNOTATION: &str = "kontiki.io/compose-options";

/// The annotation on a headless Service that holds the Service's [`Networks`](crate::Networks).
pub const NETWORKS_ANNOTATION: &str = "kontiki.io/compose-networks";

/// The pod annotation that holds the [`Lifecycles`](crate::Lifecycles), which say when each
/// container runs. The value changes while the pod runs.
///
/// Lifecycles are not part of [`POD_ANNOTATION`], because an unknown field there is an error. An
/// agent without [`LIFECYCLE_FEATURE`] would then refuse to run the pod.
pub const LIFECYCLE_ANNOTATION: &str = "kontiki.io/compose-lifecycle";

/// An entry in a Node's `declaredFeatures`. It says that the agent obeys [`LIFECYCLE_ANNOTATION`],
/// and that the agent keeps the IP address of a Compose service for the service's next pod.
pub const LIFECYCLE_FEATURE: &str = "KontikiComposeLifecycle";

/// A pod has one label with this prefix for each Compose network that it belongs to. The
/// NetworkPolicy of a network selects the pods with that network's label, and allows traffic
/// between them.
pub const NETWORK_LABEL_PREFIX: &str = "compose-network.kontiki.io/";

/// The reason of an event in which a node reports that a container differs from what Compose would
/// run. These events cover the differences that only the node can detect.
pub const DIFFERENCE: &str = "ComposeDifference";

/// Marks a pod that exists only to inspect images. The node pulls the images, never starts the
/// containers, and reports [`IMAGE_DESCRIBED`].
pub const DESCRIBE_IMAGE_ANNOTATION: &str = "kontiki.io/compose-describe-image";

/// The waiting reason of a container in a pod with [`DESCRIBE_IMAGE_ANNOTATION`]. The message is a
/// JSON array with the paths of the image's `VOLUME`s.
pub const IMAGE_DESCRIBED: &str = "ImageDescribed";

/// The subdomain of the cluster's domain in which DNS serves the names of
/// [`Networks`](crate::Networks).
pub const ALIAS_SUBDOMAIN: &str = "compose";

/// The first word of an [`exec::Request`](crate::exec::Request).
pub const EXEC_PROGRAM: &str = "/proc/kontiki-agent/compose";

/// The message with which an agent refuses an [`exec::Request`](crate::exec::Request) if the
/// container's pod has no options.
pub const EXEC_REFUSAL: &str = "the container does not belong to a Compose project";
