//! Two private fields in a pod's header, which save the scheduler and the controllers from decoding
//! most pods. Field selectors cannot name them, and they are not part of the pod's JSON. Readers
//! decode a pod that lacks them.
//!
//! Bindings and status updates copy the header instead of building it again, also on replicas that
//! do not know these fields. So the fields only describe what those writes cannot change: the
//! owners, and the spec apart from `nodeName`.

use kontiki_apimachinery::json::lenient::items;
use kontiki_apimachinery::pod::constraint_fields::{CONTAINER_FIELDS, SPEC_FIELDS};
use kontiki_state::{Header, JsonMembers};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// If the digest ever covers more fields, it needs a new name, because stored pods keep their old
/// digests.
const CONSTRAINTS_DIGEST: &str = "~constraints";
const SOLE_CONTROLLER: &str = "~controller";

/// The length to which the SHA-256 is truncated. Users choose its input, so finding a collision
/// must be infeasible.
const DIGEST_BYTES: usize = 20;
/// Enough for the input of most digests, so that the buffer seldom grows.
const TYPICAL_INPUT_BYTES: usize = 1024;
/// Pods with more containers get no digest, because each container's status is searched for in the
/// spec.
const MAX_CONTAINERS: usize = 64;
/// Longer references to a controller are not copied into the header.
const MAX_REFERENCE_BYTES: usize = 512;

const CONTAINER_LISTS: [&str; 2] = ["containers", "initContainers"];
/// The kinds of volumes that the scheduler keeps track of.
const TRACKED_VOLUMES: [&str; 6] = [
    "awsElasticBlockStore",
    "ephemeral",
    "gcePersistentDisk",
    "iscsi",
    "persistentVolumeClaim",
    "rbd",
];

/// A digest of a pod's namespace, requests, ports and scheduling constraints.
///
/// A pod only has one if its spec has never changed, and if it has no scheduling gates,
/// ResourceClaims, PersistentVolumeClaims or inline disks.
pub fn constraints_digest(header: &Header) -> Option<&str> {
    header.field(CONSTRAINTS_DIGEST)
}

/// The reference from a pod to its controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ControllerRef<'a> {
    pub api_version: &'a str,
    pub kind: &'a str,
    pub name: &'a str,
    pub uid: &'a str,
}

/// The controller of a pod that has no other owner. `None` says nothing about the owners.
pub fn sole_controller(header: &Header) -> Option<ControllerRef<'_>> {
    let mut parts = header.field(SOLE_CONTROLLER)?.splitn(3, '\n');
    Some(ControllerRef {
        api_version: parts.next()?,
        kind: parts.next()?,
        name: parts.next()?,
        uid: header.owners.first()?,
    })
}

/// The private fields that apply to `pod`.
pub(crate) fn private_fields(pod: &Value) -> impl Iterator<Item = (&'static str, String)> {
    [(CONSTRAINTS_DIGEST, digest(pod)), (SOLE_CONTROLLER, controller(pod))]
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
}

/// Whether changing a pod's status from `old` to `new` invalidates its digest, if it has one.
pub(crate) fn outdates_digest(
    header: &Header,
    pod: &JsonMembers<'_>,
    old: &Value,
    new: &Value,
) -> bool {
    if constraints_digest(header).is_none() {
        return false;
    }
    // A node reports the requests once, so the spec is seldom decoded.
    let is_unchanged =
        !has_pending_resize(new) && reported_requests(old).eq(reported_requests(new));
    let is_confirmed = || pod.value("spec").is_ok_and(|spec| requests_match_spec(new, &spec));
    !(is_unchanged || is_confirmed())
}

fn controller(pod: &Value) -> Option<String> {
    let [owner] = items(&pod["metadata"]["ownerReferences"]) else {
        return None;
    };
    let text = |field: &str| owner[field].as_str().filter(|it| !it.contains('\n'));
    let reference = [text("apiVersion")?, text("kind")?, text("name")?].join("\n");
    (owner["controller"] == true && reference.len() <= MAX_REFERENCE_BYTES).then_some(reference)
}

fn digest(pod: &Value) -> Option<String> {
    let metadata = &pod["metadata"];
    let spec = &pod["spec"];
    // After a resize, the requests also depend on the status, which an older replica changes
    // without dropping the digest. The start of a deletion also counts as a generation.
    let unchanged = 1 + i64::from(!metadata["deletionTimestamp"].is_null());
    let has_changed = metadata["generation"].as_i64() > Some(unchanged);
    let is_tracked = |volume: &Value| {
        let mut sources = volume.as_object().into_iter().flatten();
        sources.any(|(name, source)| TRACKED_VOLUMES.contains(&name.as_str()) && !source.is_null())
    };
    let n_containers: usize = CONTAINER_LISTS.iter().map(|it| items(&spec[*it]).len()).sum();
    if has_changed
        || n_containers > MAX_CONTAINERS
        || !items(&spec["schedulingGates"]).is_empty()
        || !items(&spec["resourceClaims"]).is_empty()
        || items(&spec["volumes"]).iter().any(is_tracked)
        || !requests_match_spec(&pod["status"], spec)
    {
        return None;
    }
    // Objects have sorted keys, and the number of values in each array is fixed, so the input is
    // stable and unambiguous.
    let containers = CONTAINER_LISTS.map(|list| {
        items(&spec[list])
            .iter()
            .map(|container| CONTAINER_FIELDS.map(|field| &container[field]))
            .collect::<Vec<_>>()
    });
    let parts = (&metadata["namespace"], SPEC_FIELDS.map(|field| &spec[field]), containers);
    let mut input = Vec::with_capacity(TYPICAL_INPUT_BYTES);
    serde_json::to_writer(&mut input, &parts).ok()?;
    Sha256::digest(&input)
        .iter()
        .take(DIGEST_BYTES)
        .flat_map(|byte| [byte >> 4, byte & 0xf])
        .map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

/// Whether all requests that a status reports match the spec.
fn requests_match_spec(status: &Value, spec: &Value) -> bool {
    let is_requested = |(container, resource, amount): (&Value, &String, &Value)| {
        CONTAINER_LISTS
            .iter()
            .flat_map(|list| items(&spec[*list]))
            .find(|it| it["name"] == *container)
            .is_some_and(|it| it["resources"]["requests"][resource] == *amount)
    };
    !has_pending_resize(status) && reported_requests(status).all(is_requested)
}

fn has_pending_resize(status: &Value) -> bool {
    items(&status["conditions"]).iter().any(|condition| condition["type"] == "PodResizePending")
}

/// The actual and the allocated requests in a status, as (container name, resource, amount).
fn reported_requests(status: &Value) -> impl Iterator<Item = (&Value, &String, &Value)> {
    let regular = items(&status["containerStatuses"]).iter();
    let containers = regular.chain(items(&status["initContainerStatuses"]));
    containers.flat_map(|it| {
        [&it["resources"]["requests"], &it["allocatedResources"]]
            .into_iter()
            .filter_map(Value::as_object)
            .flatten()
            .map(move |(resource, amount)| (&it["name"], resource, amount))
    })
}

#[cfg(test)]
mod tests {
    use kontiki_kinds::core::pod;
    use serde_json::json;

    use super::*;
    use crate::header_of;

    fn web() -> Value {
        json!({
            "metadata": {"name": "web-1", "namespace": "default", "generation": 1, "ownerReferences": [
                {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "u", "controller": true}]},
            "spec": {"containers": [{"name": "c", "image": "a", "resources": {"requests": {"cpu": "1"}}}]},
        })
    }

    fn status(cpu: &str) -> Value {
        json!({"containerStatuses": [{"name": "c", "allocatedResources": {"cpu": cpu}}]})
    }

    fn digest_with(part: &str, field: &str, value: Value) -> Option<String> {
        let mut pod = web();
        pod[part][field] = value;
        constraints_digest(&header_of(&pod::KIND, &pod)).map(str::to_owned)
    }

    #[test]
    fn digest_follows_the_constraints_and_nothing_else() {
        let original = digest(&web());
        assert_eq!(original.as_ref().map(String::len), Some(2 * DIGEST_BYTES));
        for (part, field, value) in [
            ("metadata", "name", json!("web-2")),
            ("metadata", "labels", json!({"zone": "a"})),
            ("spec", "nodeName", json!("n1")),
            ("spec", "volumes", json!([{"name": "v", "emptyDir": {}}])),
            ("status", "containerStatuses", status("1")["containerStatuses"].take()),
        ] {
            assert_eq!(digest_with(part, field, value), original, "{field}");
        }
        let container = json!([{"name": "c", "ports": [{"containerPort": 80, "hostPort": 80}]}]);
        let changes = SPEC_FIELDS
            .map(|field| ("spec", field, json!(1)))
            .into_iter()
            .chain(CONTAINER_LISTS.map(|list| ("spec", list, container.clone())))
            .chain([("metadata", "namespace", json!("other"))]);
        for (part, field, value) in changes {
            let changed = digest_with(part, field, value);
            assert!(changed.is_some() && changed != original, "{field}");
        }
    }

    #[test]
    fn digest_is_the_one_that_stored_pods_have() {
        assert_eq!(digest(&web()).as_deref(), Some("b987ed34d59b999c5fff31e7a202545ff30ea14a"));
    }

    #[test]
    fn pods_that_a_digest_cannot_describe_have_none() {
        let claim = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
        for (part, field, value) in [
            ("metadata", "generation", json!(2)),
            ("spec", "schedulingGates", json!([{"name": "g"}])),
            ("spec", "resourceClaims", json!([{"name": "gpu"}])),
            ("spec", "volumes", claim),
            ("spec", "initContainers", vec![json!({}); MAX_CONTAINERS].into()),
            ("status", "conditions", json!([{"type": "PodResizePending"}])),
            ("status", "containerStatuses", status("2")["containerStatuses"].take()),
        ] {
            assert_eq!(digest_with(part, field, value), None, "{field}");
        }
    }

    #[test]
    fn terminating_pod_keeps_its_digest_unless_its_spec_has_changed() {
        let mut pod = web();
        pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        for (generation, expected) in [(2, digest(&web())), (3, None)] {
            pod["metadata"]["generation"] = json!(generation);
            assert_eq!(digest(&pod), expected);
        }
    }

    #[test]
    fn status_with_other_requests_outdates_the_digest() {
        let header = header_of(&pod::KIND, &web());
        let json = web().to_string();
        let members = JsonMembers::parse(json.as_bytes()).unwrap();
        let outdates = |old: Value, new: Value| outdates_digest(&header, &members, &old, &new);
        assert!(!outdates(Value::Null, status("1")));
        assert!(!outdates(status("1"), status("1")));
        assert!(outdates(status("1"), status("2")));
        let pending = json!({"conditions": [{"type": "PodResizePending"}]});
        assert!(outdates(Value::Null, pending));
    }

    #[test]
    fn controller_is_only_recorded_if_it_is_the_only_owner() {
        let mut pod = web();
        let expected =
            ControllerRef { api_version: "apps/v1", kind: "ReplicaSet", name: "web", uid: "u" };
        let header = header_of(&pod::KIND, &pod);
        assert_eq!(sole_controller(&header), Some(expected));
        let owner = pod["metadata"]["ownerReferences"][0].take();
        let other = json!({"apiVersion": "v1", "kind": "Secret", "name": "s", "uid": "s"});
        for owners in [json!([owner, other]), json!([other])] {
            pod["metadata"]["ownerReferences"] = owners;
            assert_eq!(sole_controller(&header_of(&pod::KIND, &pod)), None);
        }
    }

    #[test]
    fn selectors_cannot_name_the_private_fields() {
        assert!(!pod::KIND.can_select(CONSTRAINTS_DIGEST));
        assert!(!pod::KIND.can_select(SOLE_CONTROLLER));
    }
}
