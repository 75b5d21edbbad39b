//! Removes a whole project, or the objects that are no longer in the Compose file.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use kontiki_actions::release::late_deletion_rank;
use kontiki_io::output;
use serde_json::Value;

use super::migrations;
use crate::cluster::{Cluster, Existing, is_written_by_kontiki};
use crate::load::Loaded;
use crate::names::{NAME, is_same, is_workload, kind_of, label_of, name, name_of, unique_name};
use crate::origin;
use crate::progress::POLL_INTERVAL;
use crate::project::Project;
use crate::storage::anonymous::is_anonymous;
use crate::storage::{CLAIM, pins};
use crate::workload::{Record, Workload};

/// How long to wait for pods to disappear after their grace period. The wait needs a limit, because
/// the pods of a node that is down never disappear.
pub const STOP_MARGIN: Duration = Duration::from_secs(30);

/// The objects that `down` deletes. Volumes that `file` marks as external stay, even if the project
/// has created them.
pub fn removed_by_down<'a>(
    cluster: &'a Cluster,
    with_volumes: bool,
    file: Option<&Loaded>,
) -> Vec<&'a Value> {
    let volumes = file.map_or(&Value::Null, |file| &file.volumes);
    let external = external_claims(volumes, &cluster.existing.label);
    let is_kept = |it: &Value| {
        (kind_of(it) == CLAIM || pins::is_record(it) || crate::secrets::is_store(it))
            && !is_anonymous(it)
            && (!with_volumes || external.contains(name_of(it)))
    };
    cluster.existing.own.iter().filter(|it| !is_kept(it)).collect()
}

/// The claim names of a file's external `volumes`, including the names that they had before they
/// became external.
fn external_claims(volumes: &Value, label: &str) -> BTreeSet<String> {
    let mut claims = BTreeSet::new();
    for (key, volume) in volumes.as_object().into_iter().flatten() {
        if volume["external"] == true || volume["external"] == "true" {
            claims.extend(claim_names(key, volume, label));
        }
    }
    claims
}

/// The names that the claim of an entry of `volumes` can have.
pub fn claim_names(key: &str, volume: &Value, label: &str) -> [String; 3] {
    let given = volume["name"].as_str().unwrap_or(key);
    [name(given), name(&format!("{label}-{key}")), unique_name(&format!("{label}/{key}"))]
}

/// Deletes the objects that the Compose file no longer defines. Volumes stay, and so do services
/// that came from other Compose files.
///
/// A service that can overlap with its successor is not deleted yet. Its objects are returned, in
/// the rounds in which the caller deletes them once the new services are ready.
pub async fn outdated<'a>(
    cluster: &'a Cluster,
    project: &Project,
    keep_orphans: bool,
) -> Result<Vec<Vec<&'a Value>>> {
    if !keep_orphans {
        origin::report(&cluster.existing, &project.storage.foreign);
    }
    let (claims, others): (Vec<_>, Vec<_>) =
        find_outdated(&cluster.existing, project, keep_orphans)
            .into_iter()
            .partition(|it| kind_of(it) == CLAIM);
    for claim in claims {
        let name = name_of(claim);
        let namespace = &cluster.namespace;
        eprintln!(
            "note: no service uses the volume {name}. To delete it with its data, run `kubectl \
             delete pvc -n {namespace} {name}`."
        );
    }
    let mut rounds: BTreeMap<Option<u8>, Vec<&Value>> = BTreeMap::new();
    for object in &others {
        rounds.entry(late_deletion_rank(object, &others)).or_default().push(object);
    }
    delete_all(cluster, &rounds.remove(&None).unwrap_or_default()).await?;
    Ok(rounds.into_values().collect())
}

pub fn find_outdated<'a>(
    existing: &'a Existing,
    project: &Project,
    keep_orphans: bool,
) -> Vec<&'a Value> {
    let wanted: Vec<Value> = project.objects().collect();
    let is_wanted = |object: &Value| wanted.iter().any(|it| is_same(it, object));
    let foreign = &project.storage.foreign;
    let is_left_alone = |label: &str| {
        let is_applied = project.services.iter().any(|it| it.record.services.contains_key(label));
        !label.is_empty()
            && !is_applied
            && (keep_orphans || project.untouched.contains(label) || foreign.contains(label))
    };
    let remaining = existing.workloads.iter().filter(|it| is_left_alone(it.label(NAME)));
    let workloads: Vec<&Workload> =
        remaining.chain(project.services.iter().map(|it| &it.workload)).collect();
    let is_needed = |object: &Value| {
        let needs = |it: &&Workload| {
            it.mounted(kind_of(object)).contains(name_of(object))
                || foreign.contains(it.label(NAME)) && it.may_need(object)
        };
        pins::is_record(object)
            || crate::secrets::is_store(object)
            || label_of(object, NAME).is_empty() && workloads.iter().any(needs)
    };
    let is_outdated =
        |it: &&Value| !is_wanted(it) && !is_left_alone(label_of(it, NAME)) && !is_needed(it);
    existing.own.iter().filter(is_outdated).filter(|it| is_written_by_kontiki(it)).collect()
}

/// Deletes workloads in the reverse order of their dependencies, and then the other objects.
pub async fn delete_all(cluster: &Cluster, objects: &[&Value]) -> Result<()> {
    let mut rounds: BTreeMap<Option<usize>, Vec<&Value>> = BTreeMap::new();
    for object in objects {
        let depth = cluster.existing.as_workload(object).map(|it| Record::of(it).depth);
        rounds.entry(depth).or_default().push(object);
    }
    for round in rounds.values().rev() {
        for object in round {
            migrations::warn_if_running(cluster, object).await?;
            delete(cluster, object).await?;
            let plural = cluster.objects.resource_of(object)?.plural;
            println!("  {plural}/{} deleted", name_of(object));
        }
        for object in round {
            let Some(workload) = cluster.existing.as_workload(object) else { continue };
            let timeout = Duration::from_secs(workload.grace_seconds()) + STOP_MARGIN;
            if !is_gone_within(cluster, object, timeout).await? {
                output::warn(&format!(
                    "the pods of {} have not stopped yet. Their node may be down.",
                    workload.name()
                ));
            }
        }
    }
    Ok(())
}

/// Starts the deletion of an object. A workload stays until its pods are gone.
pub async fn delete(cluster: &Cluster, object: &Value) -> Result<()> {
    let policy = if is_workload(object) { "Foreground" } else { "Background" };
    let path = format!("{}?propagationPolicy={policy}", cluster.path(object)?);
    let response = cluster.objects.send("DELETE", &path, None).await?;
    if response.code == 404 { Ok(()) } else { response.check() }
}

pub async fn is_gone_within(cluster: &Cluster, object: &Value, timeout: Duration) -> Result<bool> {
    let path = cluster.path(object)?;
    let gone = async {
        while cluster.objects.get(&path).await?.is_some() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(true)
    };
    tokio::time::timeout(timeout, gone).await.unwrap_or(Ok(false))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::converted;

    #[test]
    fn volumes_that_have_become_external_are_kept() {
        let volumes = serde_json::json!({
            "own": {"name": "shop_own"},
            "data": {"name": "data", "external": true},
            "db": {"name": "Old_DB", "external": true},
        });
        let kept = external_claims(&volumes, "shop");
        for claim in ["data", "shop-data", "old-db"] {
            assert!(kept.contains(claim), "{claim}");
        }
        assert!(!kept.contains("shop-own"));
    }

    #[test]
    fn objects_with_copied_labels_are_not_deleted() {
        let (project, _) = converted("services: {web: {image: a}}");
        let web = project.services[0].workload.to_json();
        let written_by = |manager: &str, name: &str, mut object: Value| {
            object["metadata"]["name"] = name.into();
            object["metadata"]["managedFields"] = serde_json::json!([{"manager": manager}]);
            object
        };
        let service = serde_json::json!({"apiVersion": "v1", "kind": "Service",
            "metadata": {"labels": web["metadata"]["labels"]}});
        let objects = vec![
            written_by("kubectl-expose", "web-http", service.clone()),
            written_by("kubectl-create", "canary", web.clone()),
            written_by("kontiki", "old", service),
        ];
        let existing = Existing::new("shop", "shop", objects).unwrap();
        let outdated = find_outdated(&existing, &project, false);
        assert_eq!(Vec::from_iter(outdated.into_iter().map(name_of)), ["old"]);
        assert!(!existing.has("Service", "web-http"), "`down` would delete the user's Service");
    }

    #[test]
    fn only_what_has_left_the_file_is_outdated() {
        let before = converted(
            "services:
  site: {image: a, ports: ['80:80'], secrets: [old], volumes: ['data:/data']}
  once: {image: a}
  old: {image: a}
  tool: {image: a, secrets: [tool]}
secrets: {old: {environment: HOME}, tool: {environment: HOME}}
volumes: {data: {}}",
        );
        let own = Existing::new("shop", "shop", before.0.objects().collect()).unwrap();
        let (mut after, _) = converted(
            "services: {site: {image: a}, once: {image: a, restart: 'no'}, tool: {image: a, profiles: [tools]}}",
        );
        let outdated = |after: &Project, keep_orphans| {
            let mut found: Vec<_> = find_outdated(&own, after, keep_orphans)
                .into_iter()
                .map(|it| format!("{}/{}", kind_of(it), name_of(it)))
                .collect();
            found.sort();
            found.join(" ")
        };
        assert_eq!(
            outdated(&after, false),
            "Deployment/old Deployment/once PersistentVolumeClaim/shop-data Secret/shop-old Service/old Service/site-published"
        );
        assert_eq!(
            outdated(&after, true),
            "Deployment/once PersistentVolumeClaim/shop-data Secret/shop-old Service/site-published"
        );
        after.storage.foreign.insert("old".to_owned());
        assert_eq!(outdated(&after, false), outdated(&after, true));
    }
}
