//! Claims and their volumes (upstream's `persistentvolume` controller), in two control loops: `claims` finds or provisions a
//! volume for each claim, and `volumes` maintains the phase of a volume and reclaims it after its claim is deleted.
//! `kontiki_kinds::volumes` decides which volume fits, `local_path` is the built-in provisioner, and `csi` makes the calls of
//! drivers without sidecar containers.
//!
//! A binding is written on both sides in one transaction, so that no half of it is ever seen; upstream has to finish
//! halves. A claim that waits for its first consumer is bound when the scheduler has noted the node on it.

mod claims;
mod csi;
mod local_path;
mod refusals;
mod volumes;

pub use claims::ClaimBinder;
pub use local_path::class as local_path_class;
use serde_json::{Value, json};
pub use volumes::{VolumePhases, is_left_to_driver};

/// The annotation of bindings that the controller has created itself, and may therefore undo.
const BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// The annotation of a claim that has been bound. If its volume is missing, it is lost.
const COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// Annotation of a volume with the provisioner that made it.
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
fn annotation<'a>(
    annotations: Option<&'a std::collections::BTreeMap<String, String>>,
    name: &str,
) -> Option<&'a str> {
    annotations?.get(name).map(String::as_str)
}

fn annotate(object: &mut Value, name: &str) {
    object["metadata"]["annotations"][name] = json!("yes");
}
