//! Quota resource names, and the API resources whose objects count against them.

use std::collections::BTreeSet;

use kontiki_apimachinery::pod::resources::is_hugepages;
use kontiki_base::resources::{
    CONFIG_MAPS, PERSISTENT_VOLUME_CLAIMS, PODS, REPLICATION_CONTROLLERS, RESOURCE_CLAIMS,
    RESOURCE_QUOTAS, ResourceId, SECRETS, SERVICES,
};

/// The quota resources of pods, except for huge pages and extended resources.
pub(super) const POD_RESOURCES: [&str; 11] = [
    "count/pods",
    "pods",
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
];
const SERVICE_RESOURCES: [&str; 4] =
    ["count/services", "services", "services.nodeports", "services.loadbalancers"];
const CLAIM_RESOURCES: [&str; 3] =
    ["count/persistentvolumeclaims", "persistentvolumeclaims", "requests.storage"];
/// The infix between a storage class name and a quota resource.
pub(super) const STORAGE_CLASS: &str = ".storageclass.storage.k8s.io/";
/// The suffix that turns the name of a DeviceClass into the quota resource for its devices.
pub(super) const DEVICE_CLASS: &str = ".deviceclass.resource.k8s.io/devices";
/// Resources whose count had a name of its own before `count/` was introduced.
const ALIASED: [&ResourceId; 4] = [REPLICATION_CONTROLLERS, RESOURCE_QUOTAS, SECRETS, CONFIG_MAPS];

/// The quota resource for the number of a resource's objects.
pub(super) fn count_of(resource: &ResourceId) -> String {
    format!("count/{resource}")
}

/// The legacy name for the same count, if there is one.
pub(super) fn alias_of(resource: &ResourceId) -> Option<&str> {
    ALIASED.contains(&resource).then_some(resource)
}

/// The subset of `names` that objects of `resource` count against.
pub fn matching_names<'a>(
    resource: &ResourceId,
    names: impl Iterator<Item = &'a str>,
) -> BTreeSet<&'a str> {
    names.filter(|name| matches(resource, name)).collect()
}

fn matches(resource: &ResourceId, name: &str) -> bool {
    match resource {
        PODS => {
            POD_RESOURCES.contains(&name)
                || is_hugepages(without_requests_prefix(name))
                || is_extended_resource(name)
        }
        SERVICES => SERVICE_RESOURCES.contains(&name),
        PERSISTENT_VOLUME_CLAIMS => {
            let class_resource = name.split_once(STORAGE_CLASS).map(|(_, rest)| rest);
            CLAIM_RESOURCES.contains(&name)
                || matches!(class_resource, Some("persistentvolumeclaims" | "requests.storage"))
        }
        RESOURCE_CLAIMS if name.ends_with(DEVICE_CLASS) => true,
        other => name.strip_prefix("count/") == Some(other) || alias_of(other) == Some(name),
    }
}

fn without_requests_prefix(name: &str) -> &str {
    name.strip_prefix("requests.").unwrap_or(name)
}

/// Extended resources can only be limited as `requests.<name>`.
fn is_extended_resource(name: &str) -> bool {
    let extended = name.strip_prefix("requests.").unwrap_or_default();
    extended.contains('/') && !extended.contains("kubernetes.io/")
}

/// The API resources whose objects count against any of `names`.
pub fn counted_resources<'a>(names: impl Iterator<Item = &'a str>) -> BTreeSet<ResourceId> {
    const TYPED: [&ResourceId; 4] = [PODS, SERVICES, PERSISTENT_VOLUME_CLAIMS, RESOURCE_CLAIMS];
    let resource = |name: &str| {
        let named =
            TYPED.into_iter().chain(ALIASED).find(|resource| matches(resource, name)).cloned();
        named.or_else(|| name.strip_prefix("count/").map(ResourceId::new))
    };
    names.filter_map(resource).collect()
}
