//! The annotations, labels, reasons and DNS names under which pod options appear.
//!
//! The names contain "compose", because `kontiki compose` uses the options to run Compose projects.
//! They cannot change, because stored objects contain them and processes of other versions read
//! them. Other code refers to these constants, so it need not know about Compose.

/// The annotation of a pod that holds its [`PodOptions`](crate::PodOptions).
pub const POD_ANNOTATION: &str = "kontiki.io/compose-options";

/// The annotation of a headless Service that holds its [`Networks`](crate::Networks).
pub const NETWORKS_ANNOTATION: &str = "kontiki.io/compose-networks";

/// The annotation of a pod that holds its [`Lifecycles`](crate::Lifecycles). Its value changes
/// while the pod runs. It is separate from [`POD_ANNOTATION`], where an unknown field is an error,
/// so that agents without [`LIFECYCLE_FEATURE`] still run the pod.
pub const LIFECYCLE_ANNOTATION: &str = "kontiki.io/compose-lifecycle";

/// An entry in a Node's `declaredFeatures`. It says that the agent follows lifecycles, and keeps
/// the address of a service for its next pod.
pub const LIFECYCLE_FEATURE: &str = "KontikiComposeLifecycle";

/// The prefix of the label that a pod has for each of its networks. The NetworkPolicy of a network
/// selects the pods with its label, and admits them to each other.
pub const NETWORK_LABEL_PREFIX: &str = "compose-network.kontiki.io/";

/// The reason of an event in which a node reports that a container differs from what Compose would
/// run. These events cover the differences that only the node can detect.
pub const DIFFERENCE: &str = "ComposeDifference";

/// The annotation of a pod whose containers never start. The node only pulls their images, and
/// reports [`IMAGE_DESCRIBED`].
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
