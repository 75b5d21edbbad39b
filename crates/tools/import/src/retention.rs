//! Gives the new volume of a claim the reclaim policy `Retain` if the old volume had that policy.
//!
//! A provisioner takes the policy from the StorageClass, and a claim cannot ask for another policy.
//! So the import changes the volume after the claim is bound. With most classes, a claim is only
//! bound once a pod mounts the claim.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use futures::{StreamExt as _, stream};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_client::json::text;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::api::{Api, CONCURRENT_READS};
use crate::apply::{FIELD_MANAGER, Outcome};
use crate::findings::{Findings, Topic};
use crate::object::{Key, Object, POD, STORAGE_CLASS, VOLUME, escape};
use crate::plan::Item;
use crate::record::{Action, Conflict};
use crate::target::Target;
use crate::view::View;

const RETAIN: &str = "Retain";
/// How long an import waits for all claims together to be bound.
const BIND_TIMEOUT: Duration = Duration::from_secs(60);
/// The minimum time to poll a claim. It allows one request even if the deadline is close.
const MIN_POLL_TIME: Duration = Duration::from_secs(5);

/// A claim whose volume in the target cluster (the cluster that is imported into) does not have the
/// policy `Retain` yet.
pub struct Retention<'a> {
    pub claim: &'a Object,
    /// Whether this import can set the policy. It can if it creates the claim, or if the claim is
    /// already bound in the target.
    pub is_due: bool,
    /// Whether a pod mounts the claim in the old cluster. If so, a pod will probably mount the
    /// claim in the target too, which gets the claim bound.
    is_mounted: bool,
}

/// Finds the claims whose volumes need the policy `Retain`. Also reports the classes that retain
/// volumes in the old cluster, but delete them in the target.
pub fn plan<'a>(
    source: &'a [Object],
    items: &[Item<'a>],
    target: &Target,
    findings: &mut Findings,
) -> Vec<Retention<'a>> {
    let retained: BTreeSet<&Key> =
        source.iter().filter(|it| retains(it)).map(|it| &it.key).collect();
    let classes = items.iter().filter(|it| it.source.kind() == STORAGE_CLASS && it.action.writes());
    let classes: BTreeMap<&Key, &Object> = classes.map(|it| (&it.source.key, it.source)).collect();
    let retains_here =
        |key: &Key| classes.get(key).copied().or(target.objects.get(key)).is_some_and(retains);
    let mounted = mounted_claims(source);
    let mut retentions = Vec::new();
    for item in items {
        let (View::Claim(claim), key) = (item.source.view(), &item.source.key) else { continue };
        let Some(spec) = &claim.spec else { continue };
        // A volume that the user created is imported too, and its copy always has the policy
        // `Retain`.
        let has_copied_volume = item.desired["spec"]["volumeName"].is_string();
        if has_copied_volume || item.action == Action::Keep(Conflict::NotImported) {
            continue;
        }
        let class = Key::new(STORAGE_CLASS, "", spec.storage_class_name.or_empty());
        if retained.contains(&class) && !retains_here(&class) {
            findings.add(
                Topic::Volume,
                &class,
                "The class has the reclaim policy Retain in the old cluster, but not in this \
                 cluster. If you create a claim of this class later and delete it, its volume is \
                 deleted too.",
                "Replace the class in this cluster with one that has `reclaimPolicy: Retain`.",
            );
        }
        let bound = item.existing.and_then(|it| volume_name(&it.json));
        let is_retained_here = match bound {
            Some(volume) => retains_here(&Key::new(VOLUME, "", volume)),
            None => retains_here(&class),
        };
        let old_volume = Key::new(VOLUME, "", spec.volume_name.or_empty());
        if is_retained_here || !retained.contains(&old_volume) {
            continue;
        }
        let is_mounted = mounted.contains(&(key.namespace.as_str(), key.name.as_str()));
        let is_due = bound.is_some() || item.existing.is_none();
        retentions.push(Retention { claim: item.source, is_due, is_mounted });
        findings.add(
            Topic::Volume,
            key,
            "The claim's volume has the reclaim policy Retain, but its class in this cluster does \
             not. The import sets the policy on the new volume once the claim is bound.",
            "If no pod mounts the claim during the import, import again after a pod has mounted \
             it. Until then, deleting the claim deletes its data.",
        );
    }
    retentions
}

/// Whether the object is a volume or a class with the policy `Retain`.
fn retains(object: &Object) -> bool {
    let policy = match object.view() {
        View::Volume(volume) => {
            volume.spec.as_ref().and_then(|it| it.persistent_volume_reclaim_policy.as_deref())
        }
        View::StorageClass(class) => class.reclaim_policy.as_deref(),
        _ => None,
    };
    policy == Some(RETAIN)
}

/// The namespaces and names of the claims that unfinished pods mount.
fn mounted_claims(objects: &[Object]) -> BTreeSet<(&str, &str)> {
    let mut claims = BTreeSet::new();
    for pod in objects.iter().filter(|it| it.kind() == POD && !it.is_finished()) {
        let volumes = pod.pod_spec().into_iter().flat_map(|it| it.volumes.or_empty());
        let names = volumes.filter_map(|it| it.persistent_volume_claim.as_ref());
        claims.extend(names.map(|it| (pod.key.namespace.as_str(), it.claim_name.as_str())));
    }
    claims
}

fn volume_name(claim: &Value) -> Option<&str> {
    Some(text(&claim["spec"]["volumeName"])).filter(|it| !it.is_empty())
}

/// Sets the policy of the volumes, and adds a warning for each claim that has no volume yet.
pub async fn run(api: &Api, retentions: &[Retention<'_>], outcome: &mut Outcome) {
    // After a failure, the workloads that would bind the claims may be missing, so do not wait.
    let timeout = if outcome.failures.is_empty() { BIND_TIMEOUT } else { Duration::ZERO };
    let deadline = Instant::now() + timeout;
    let mut results = stream::iter(retentions)
        .map(|it| async move { (&it.claim.key, retain(api, it, deadline).await) })
        .buffered(CONCURRENT_READS);
    while let Some((key, result)) = results.next().await {
        match result {
            Ok(true) => {}
            Ok(false) => {
                let warning = "the claim has no volume yet, so the reclaim policy Retain could \
                    not be set. Import again once the claim is bound.";
                outcome.warnings.entry(warning.to_owned()).or_default().insert(key.to_string());
            }
            Err(error) => {
                let message =
                    format!("cannot set the reclaim policy of the claim's volume: {error:#}");
                outcome.failures.push((key.clone(), message));
            }
        }
    }
}

/// Sets the policy of a claim's volume. Returns `false` if the claim has no volume yet.
async fn retain(api: &Api, retention: &Retention<'_>, deadline: Instant) -> Result<bool> {
    let path = retention.claim.path();
    let Some(mut claim) = api.get(&path).await? else { return Ok(false) };
    let time_left = deadline.saturating_duration_since(Instant::now());
    if volume_name(&claim).is_none() && retention.is_mounted && !time_left.is_zero() {
        let limit = time_left.max(MIN_POLL_TIME);
        claim = api.poll(&path, limit, |it| volume_name(it).is_some()).await?;
    }
    let Some(volume) = volume_name(&claim) else { return Ok(false) };
    let path = format!("/api/v1/persistentvolumes/{}{FIELD_MANAGER}", escape(volume));
    let patch = json!({"spec": {"persistentVolumeReclaimPolicy": RETAIN}});
    api.send("PATCH", &path, Some(&patch)).await?.check()?;
    Ok(true)
}
