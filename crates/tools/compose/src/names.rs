//! Names of objects, and the labels and annotations that tie them to a project.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::meta::Meta;
use kontiki_client::json::text;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::cluster::Existing;
use crate::fields::labels;
use crate::workload::Workload;

/// Label of the service that an object is part of.
pub const NAME: &str = "app.kubernetes.io/name";
/// Label of the project that an object is part of.
pub const PART_OF: &str = "app.kubernetes.io/part-of";
/// Label of the tool that created an object. Charts and operators set [`PART_OF`] too, so an object
/// only belongs to a project if it has both labels.
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// The value of [`MANAGED_BY`] for Compose projects.
pub const MANAGER: &str = "kontiki-compose";
/// Label of the pod that `compose run` creates, and of the objects for its ports. The value is the
/// name of the pod.
pub const ONE_OFF: &str = "kontiki.io/compose-one-off";
/// Annotation with the project's name as Compose spells it. Objects of earlier versions lack it.
pub const PROJECT: &str = "kontiki.io/compose-project";

/// The name suffixes of the Services for published ports. [`PUBLISHED`] is for ports with a fixed
/// number, and [`EPHEMERAL`] for ports that get any free number.
pub const PUBLISHED: &str = "-published";
pub const EPHEMERAL: &str = "-ephemeral";
const MAX_LABEL_BYTES: usize = 63;

/// Converts text to a DNS label: at most 63 lower-case letters, digits and dashes.
pub fn name(text: &str) -> String {
    let lower = text.to_ascii_lowercase();
    let dashed: String =
        lower.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    let cut: String = dashed.trim_matches('-').chars().take(MAX_LABEL_BYTES).collect();
    cut.trim_end_matches('-').to_owned()
}

/// A hash that must never change between versions, because the names of stored objects contain it.
pub fn hash(text: &str) -> u64 {
    let digest = Sha256::digest(text);
    digest.iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Like [`name`], but appends a hash, so that different texts get different names. Leaves room for
/// a suffix such as [`PUBLISHED`].
pub fn unique_name(text: &str) -> String {
    let start: String = name(text).chars().take(44).collect();
    name(&format!("{start}-{:08x}", hash(text) >> 32))
}

/// Maps each key to a distinct DNS label. If two keys collide, as `a-b` and `a_b` do, the key that
/// is already a DNS label keeps its name.
pub fn distinct<'a>(
    keys: impl IntoIterator<Item = &'a String>,
    text_of: impl Fn(&str) -> String,
) -> BTreeMap<String, String> {
    let mut keys: Vec<&String> = keys.into_iter().collect();
    keys.sort_by_key(|key| (name(key) != **key, *key));
    let mut taken = BTreeSet::from([String::new()]);
    let named = keys.into_iter().map(|key| {
        let text = text_of(key);
        let plain = Some(name(&text)).filter(|plain| taken.insert(plain.clone()));
        (key.clone(), plain.unwrap_or_else(|| unique_name(&text)))
    });
    named.collect()
}

pub fn kind_of(object: &Value) -> &str {
    text(&object["kind"])
}

pub fn name_of(object: &Value) -> &str {
    Meta::new(object).name()
}

pub fn label_of<'a>(object: &'a Value, label: &str) -> &'a str {
    Meta::new(object).labels().find(|(key, _)| *key == label).map_or("", |(_, value)| value)
}

/// Whether two objects have the same kind and name.
pub fn is_same(left: &Value, right: &Value) -> bool {
    kind_of(left) == kind_of(right) && name_of(left) == name_of(right)
}

pub fn is_workload(object: &Value) -> bool {
    matches!(kind_of(object), "Deployment" | "DaemonSet" | "Job" | "CronJob")
}

/// The names of a project.
pub struct Names<'a> {
    /// As Compose spells it.
    pub project: String,
    /// The value of [`PART_OF`].
    pub label: String,
    /// The value of [`NAME`] for each service, which is also the name of its container.
    pub services: BTreeMap<String, String>,
    pub existing: &'a Existing,
}

impl Names<'_> {
    pub fn metadata(&self, name: &str) -> ObjectMeta {
        ObjectMeta {
            name: Some(name.to_owned()),
            labels: Some(labels(&[(PART_OF, &self.label), (MANAGED_BY, MANAGER)])),
            annotations: Some([(PROJECT.to_owned(), self.project.clone())].into()),
            ..Default::default()
        }
    }

    /// The name of a service's workload and headless Service. It is the first of these that is
    /// valid and free in the namespace: the name of the existing workload, the name of the service,
    /// that name with the project as a prefix, and a name with a hash.
    pub fn workload(&self, service: &str) -> String {
        let label = &self.services[service];
        let is_usable = |name: &str| {
            let is_free =
                |suffix: &str| !self.existing.foreign.contains(&format!("{name}{suffix}"));
            name.starts_with(|c: char| c.is_ascii_lowercase())
                && name.len() + PUBLISHED.len() <= MAX_LABEL_BYTES
                && ["", PUBLISHED, EPHEMERAL].into_iter().all(is_free)
        };
        let is_of_other_service = |name: &str| {
            let stem = name.strip_suffix(PUBLISHED).or(name.strip_suffix(EPHEMERAL));
            let mut others = self.services.values().filter(|other| *other != label);
            others.any(|other| other == name || Some(other.as_str()) == stem)
        };
        let current = self.existing.workloads.iter().filter(|it| it.label(NAME) == label);
        let prefixed = name(&format!("{}-{label}", self.label));
        let mut candidates = current.map(Workload::name).chain([label.as_str(), &prefixed]);
        match candidates.find(|name| is_usable(name) && !is_of_other_service(name)) {
            Some(name) => name.to_owned(),
            None => unique_name(&format!("svc-{}-{label}", self.label)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_distinct_dns_labels() {
        assert_eq!(name("My_App.web-"), "my-app-web");
        let keys = ["a_b", "a-b", "_"].map(String::from);
        let names = distinct(&keys, str::to_owned);
        assert_eq!(names["a-b"], "a-b");
        assert!(names["a_b"].starts_with("a-b-") && !names["_"].is_empty());
        // The start of SHA-256's well-known digest of "abc".
        assert_eq!(unique_name("abc"), "abc-ba7816bf");
    }
}
