//! Finds stale pods after a failed release has been rolled back. A pod is stale if it started with
//! a ConfigMap or Secret of the failed release. Such a pod already has the restored pod template,
//! so no controller replaces it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use anyhow::Result;
use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::time;
use kontiki_client::json::{items, text};
use kontiki_client::objects::ObjectClient;
use kontiki_client::typed::{container_statuses, running, unix_ms};
use serde_json::Value;

use super::rollout::Rollout;
use super::watch::Subject;
use crate::undo::Changed;
use crate::undo::marks::payload;
use crate::workload::configuration_of;

/// The period in which each restored ConfigMap or Secret had the content of the failed release. The
/// key is the kind and the name.
type Periods<'a> = BTreeMap<(&'a str, &'a str), RangeInclusive<u64>>;

/// Returns the workloads that have stale pods. Call this after the configuration has been restored.
pub(super) async fn find(objects: &ObjectClient, changes: &[Changed]) -> Result<Vec<Subject>> {
    let mut by_namespace = BTreeMap::<&str, Periods<'_>>::new();
    for change in changes.iter().filter(|it| matches!(it.kind(), "ConfigMap" | "Secret")) {
        if let (Some(original), Some(last)) = (change.original(), change.last())
            && payload(original) != payload(last)
            && let Some(current) = objects.get(&change.path).await?
            && payload(&current) == payload(original)
        {
            let meta = Meta::new(original);
            let periods = by_namespace.entry(meta.namespace()).or_default();
            periods.insert((change.kind(), meta.name()), written_ms(last)..=written_ms(&current));
        }
    }
    let mut subjects = Vec::new();
    for (namespace, periods) in &by_namespace {
        for plural in ["deployments", "statefulsets", "daemonsets"] {
            let collection = format!("/apis/apps/v1/namespaces/{namespace}/{plural}");
            let mut names = Vec::new();
            objects.list(&collection, |it| names.push(Meta::new(it).name().to_owned())).await?;
            for path in names.iter().map(|name| format!("{collection}/{name}")) {
                let Some(rollout) = Rollout::read(objects, &path).await? else { continue };
                let stale = rollout.pods.iter().filter(|it| is_stale(it, periods));
                let stale_pods =
                    BTreeSet::from_iter(stale.map(|it| it.metadata.uid.or_empty().to_owned()));
                if !stale_pods.is_empty() {
                    subjects.push(Subject { stale_pods, ..Subject::new(path, &rollout.object) });
                }
            }
        }
    }
    Ok(subjects)
}

/// The time of an object's last write, by the server's clock.
fn written_ms(object: &Value) -> u64 {
    let entries = items(&object["metadata"]["managedFields"]).iter();
    entries.filter_map(|it| time::parse(text(&it["time"]))).max().unwrap_or(0)
}

fn is_stale(pod: &Pod, periods: &Periods<'_>) -> bool {
    let runs = container_statuses(pod).iter().filter_map(running);
    let starts = runs.map(|it| &it.started_at).chain([&pod.metadata.creation_timestamp]);
    let starts_ms = Vec::from_iter(starts.filter_map(|it| unix_ms(it.as_ref())));
    let spec = serde_json::json!(pod.spec);
    configuration_of(&spec)
        .iter()
        .filter_map(|(kind, name)| periods.get(&(*kind, name.as_str())))
        .any(|period| starts_ms.iter().any(|it| period.contains(it)))
}

#[cfg(test)]
mod tests {
    use kontiki_client::typed::Decode as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_pod_that_started_with_the_new_configuration_is_stale() {
        let periods = Periods::from([(("Secret", "db"), 10_000..=20_000)]);
        for (secret, started_ms, expected) in [
            ("db", 9_000, false),
            ("db", 15_000, true),
            ("db", 21_000, false),
            ("a", 15_000, false),
        ] {
            let state = json!({"running": {"startedAt": time::rfc3339(started_ms)}});
            let pod = json!({"spec": {"containers": [{"envFrom": [{"secretRef": {"name": secret}}]}]},
                "status": {"containerStatuses": [{"state": state}]}});
            assert_eq!(is_stale(&Pod::decode(&pod).unwrap(), &periods), expected, "{pod}");
        }
    }
}
