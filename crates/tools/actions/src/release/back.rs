//! Goes back to an earlier release of a project. That is a new release, which takes back what each
//! later release has changed. Fields that no release has touched stay as they are, such as those
//! that a controller fills in.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use kontiki_apimachinery::meta::Meta;
use kontiki_base::status::Reason;
use kontiki_client::error::reason_of;
use kontiki_client::json::text;
use kontiki_client::objects::ObjectClient;
use kontiki_releases::{Collection, Commit, Outcome};
use serde_json::Value;

use super::contents::{Contents, Entry, configuration};
use super::jobs::wait_for_job;
use super::recording::Scope;
use super::records::Project;
use super::{Release, Report};
use crate::undo::marks::{LONG_RUNNING, keep_maintenance, lost_image, project_of};
use crate::undo::{Changed, holds_data, take_back_change, title_of};
use crate::workload::is_workload;

/// The role `edit` may write the namespaced resources of these groups, except [`NOT_EDITABLE`].
const EDITABLE_GROUPS: [&str; 6] =
    ["", "apps", "autoscaling", "batch", "networking.k8s.io", "policy"];
const NOT_EDITABLE: [&str; 3] = ["endpoints", "limitranges", "resourcequotas"];

/// The changes that bring a project back to an earlier release.
pub struct WayBack {
    number: u64,
    commit: Option<Commit>,
    /// Each object as it is now (`before`) and as it is going to be (`after`).
    pub entries: Vec<Entry>,
    /// The objects that another user has recorded, and that the role `edit` could not have written.
    /// A record is only as trustworthy as its author, so the user has to confirm these.
    pub privileged: Vec<String>,
    /// The later releases whose objects the cluster does not have.
    pub unknown_releases: Vec<u64>,
}

/// What is known about one object.
#[derive(Default)]
struct Versions {
    /// The object as the wanted release had it.
    wanted: Option<Value>,
    /// The object before and after each later release, oldest first. `after` is `None` for a
    /// release whose end was not recorded.
    later: Vec<(Option<Value>, Option<Option<Value>>)>,
    is_from_other_user: bool,
}

impl WayBack {
    /// Plans the way back to release `number`. 0 stands for the state before the first release.
    pub async fn plan(objects: &ObjectClient, project: &Project, number: u64) -> Result<Self> {
        let mut releases = project.releases(objects).await?;
        releases.reverse();
        let wanted = releases.iter().find(|it| it.number == number.max(1));
        let wanted = wanted.with_context(|| {
            format!("project {} has no release {number}. See `kontiki releases`.", project.name)
        })?;
        if number > 0 && wanted.outcome == Outcome::RolledBack {
            bail!("release {number} was rolled back, so there is nothing of it to go back to");
        }
        if !wanted.has_contents {
            bail!(
                "the cluster does not have the objects of release {}. It keeps those of the last \
                 ten releases. Deploy that version from its source instead.",
                wanted.number
            );
        }

        let mut by_path: BTreeMap<String, Versions> = BTreeMap::new();
        let mut unknown_releases = Vec::new();
        let is_relevant = |it: &&kontiki_releases::Release| {
            it.number == wanted.number || it.number > number && it.outcome.took_effect()
        };
        for release in releases.iter().filter(is_relevant) {
            let (contents, is_own) = match project.contents(objects, release.number).await {
                Err(it) if reason_of(&it) == Reason::NotFound && release != wanted => {
                    unknown_releases.push(release.number);
                    continue;
                }
                read => read?,
            };
            add_versions(&mut by_path, contents, release.number == number, is_own);
        }

        let mut entries = Vec::new();
        let mut privileged = Vec::new();
        for (path, versions) in by_path {
            let now = objects.get(&path).await?.filter(|it| !Meta::new(it).is_deleting());
            let is_from_other_user = versions.is_from_other_user;
            let after = target(versions, now.as_ref());
            if let Some(image) =
                after.as_ref().zip(now.as_ref()).and_then(|(a, b)| lost_image(a, b))
            {
                bail!(
                    "cannot go back to release {number}: the tag {image} now points to a newer \
                     image. Build or pull the old version again, and deploy it."
                );
            }
            let entry = Entry { path, before: now, after };
            if is_from_other_user && entry.is_change() && !is_editable(&entry.path, project) {
                privileged.push(title_of(&entry.path));
            }
            entries.push(entry);
        }
        keep_maintenance_switches(&mut entries);
        if entries.iter().all(|it| it.after.as_ref().is_none_or(holds_data)) {
            bail!("release 1 is the project's first, so there is nothing to go back to");
        }
        let commit = if number == 0 { None } else { wanted.commit.clone() };
        Ok(Self { number, commit, entries, privileged, unknown_releases })
    }
}

impl Entry {
    /// Whether the object's configuration differs before and after.
    pub fn is_change(&self) -> bool {
        self.before.as_ref().map(configuration) != self.after.as_ref().map(configuration)
    }
}

fn add_versions(
    by_path: &mut BTreeMap<String, Versions>,
    contents: Contents,
    is_wanted: bool,
    is_own: bool,
) {
    for Entry { path, before, after } in contents.entries {
        let is_new = !by_path.contains_key(&path);
        let versions = by_path.entry(path).or_default();
        versions.is_from_other_user |= !is_own;
        if is_wanted {
            versions.wanted = after;
            continue;
        }
        // The wanted release did not have this object, so it was as the next release found it.
        if is_new {
            versions.wanted.clone_from(&before);
        }
        versions.later.push((before, contents.is_complete.then_some(after)));
    }
}

/// What an object should be after going back. `None` if it should not exist.
fn target(versions: Versions, now: Option<&Value>) -> Option<Value> {
    let Versions { wanted, later, .. } = versions;
    // Data is never rolled back.
    if now.or(wanted.as_ref()).is_some_and(holds_data) {
        return now.cloned().or(wanted);
    }
    let wanted = wanted?;
    if wanted["kind"] == "Job" {
        let is_same = now.is_some_and(|it| configuration(it) == configuration(&wanted));
        let is_service = Meta::new(&wanted).annotation(LONG_RUNNING).is_some();
        // A migration is not run again. A later one is deleted, so that nothing can repeat it.
        return if is_same { now.cloned() } else { is_service.then_some(wanted) };
    }
    let Some(now) = now else { return Some(wanted) };
    // The pods of a Compose project refer to these objects by the version of their content, which
    // only the whole object of that time has.
    if matches!(text(&now["kind"]), "ConfigMap" | "Secret") && project_of(now).is_some() {
        return Some(wanted);
    }

    let mut restored = now.clone();
    for (before, after) in later.iter().rev() {
        let after = after.as_ref().map_or(Some(now), Option::as_ref).unwrap_or(now);
        take_back_change(&mut restored, before.as_ref().unwrap_or(&wanted), after);
    }
    let mut pinned = Vec::new();
    // The pods are those of the release, even if somebody has edited their template by hand.
    if is_workload(now) {
        pinned.push(("/spec/template", &wanted));
    }
    // These fields cannot be changed, and differ if the object was created again in between.
    pinned.extend(["/spec/clusterIP", "/spec/clusterIPs"].map(|it| (it, now)));
    for (pointer, source) in pinned {
        if let (Some(field), Some(value)) = (restored.pointer_mut(pointer), source.pointer(pointer))
        {
            field.clone_from(value);
        }
    }
    Some(restored)
}

/// The Ingress of a service that gets its old name back inherits the switch of its successor.
fn keep_maintenance_switches(entries: &mut [Entry]) {
    let present = entries.iter().filter_map(|it| it.before.clone());
    let ingresses = Vec::from_iter(present.filter(|it| it["kind"] == "Ingress"));
    let host = |ingress: &Value| ingress["spec"]["rules"][0]["host"].clone();
    for Entry { before, after, .. } in entries {
        let Some(after) = after else { continue };
        let successor = ingresses.iter().find(|it| host(it) == host(after));
        keep_maintenance(after, before.as_ref().or(successor));
    }
}

fn is_editable(path: &str, project: &Project) -> bool {
    Collection::of(path).is_some_and(|it| {
        it.namespace == project.namespace
            && EDITABLE_GROUPS.contains(&it.group.as_str())
            && !NOT_EDITABLE.contains(&it.resource.as_str())
    })
}

impl Release {
    /// Makes a release that goes back. Returns its number.
    pub async fn go_back(&self, way: WayBack, report: Report<'_>) -> Result<Option<u64>> {
        let mut changes = Vec::new();
        for entry in way.entries.iter().filter(|it| it.is_change()) {
            let Entry { path, before: now, after: wanted } = entry;
            let is_job = now.as_ref().is_some_and(|it| it["kind"] == "Job");
            if is_job && !wait_for_job(&self.objects, path, self.timeout, report).await? {
                let title = title_of(path);
                bail!(
                    "{title} is still running, so nothing was changed. Wait for it, or delete it."
                );
            }
            changes.extend(Changed::between(path, wanted.clone(), now.clone()));
        }
        let kept = way.entries.iter().filter_map(|it| it.after.clone());
        let scope = Scope {
            manifests: &Vec::from_iter(kept.filter(|it| is_workload(it) && it["kind"] != "Job")),
            other_paths: way.entries.iter().map(|it| it.path.clone()).collect(),
            commit: way.commit,
            restores: Some(way.number),
        };
        let objects = self.client().await?;
        let applying = async {
            let restored = self.write_back(&objects, &changes, report).await;
            if !restored.left.is_empty() {
                bail!("failed to restore {}", restored.left.join(", "));
            }
            Ok(restored.health?)
        };
        self.record(scope, applying, report).await
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn web(image: &str, replicas: u32, note: &str) -> Value {
        json!({"apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": "web", "uid": "a", "annotations": {"note": note}},
            "spec": {"replicas": replicas, "template": {"spec": {"containers": [{"image": image}]}}}})
    }

    fn versions(wanted: Option<Value>, later: &[(Option<Value>, Option<Value>)]) -> Versions {
        let later = later.iter().map(|(before, after)| (before.clone(), Some(after.clone())));
        Versions { wanted, later: later.collect(), is_from_other_user: false }
    }

    #[test]
    fn changes_of_later_releases_are_taken_back_and_others_stay() {
        let later = [
            (Some(web("by-hand", 2, "a")), Some(web("v2", 3, "a"))),
            (Some(web("v2", 3, "b")), Some(web("v3", 3, "b"))),
        ];
        let restored = target(versions(Some(web("v1", 2, "a")), &later), Some(&web("v3", 3, "c")));
        assert_eq!(restored, Some(web("v1", 2, "c")));
    }

    #[test]
    fn objects_come_and_go_but_data_stays_and_migrations_do_not_run() {
        let v1 = web("v1", 1, "");
        assert_eq!(target(versions(Some(v1.clone()), &[]), None), Some(v1.clone()));
        assert_eq!(target(versions(None, &[(None, Some(v1.clone()))]), Some(&v1)), None);

        let claim = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data"}});
        assert_eq!(target(versions(None, &[]), Some(&claim)), Some(claim));

        let job = |image: &str| json!({"kind": "Job", "metadata": {}, "spec": {"image": image}});
        assert_eq!(target(versions(Some(job("v1")), &[]), Some(&job("v2"))), None);
        assert_eq!(target(versions(Some(job("v1")), &[]), Some(&job("v1"))), Some(job("v1")));
    }

    #[test]
    fn going_back_neither_starts_nor_ends_maintenance() {
        let ingress = |host: &str, is_on: bool| {
            let labels = json!({"app.kubernetes.io/managed-by": "kontiki-compose",
                "app.kubernetes.io/part-of": "shop"});
            let annotations =
                if is_on { json!({"kontiki.io/maintenance": "true"}) } else { json!({}) };
            Some(
                json!({"kind": "Ingress", "metadata": {"labels": labels, "annotations": annotations},
                "spec": {"rules": [{"host": host}]}}),
            )
        };
        let mut entries = [
            (ingress("kept", false), ingress("kept", true)),
            (ingress("renamed", true), None),
            (None, ingress("renamed", false)),
        ]
        .map(|(before, after)| Entry { path: String::new(), before, after });
        keep_maintenance_switches(&mut entries);
        assert_eq!(
            entries.map(|it| it.after),
            [ingress("kept", false), None, ingress("renamed", true)]
        );
    }

    #[test]
    fn only_what_an_editor_could_write_needs_no_confirmation() {
        let project = Project::new("shop", "shop");
        assert!(is_editable("/apis/apps/v1/namespaces/shop/deployments/web", &project));
        for path in [
            "/apis/apps/v1/namespaces/other/deployments/web",
            "/apis/rbac.authorization.k8s.io/v1/namespaces/shop/rolebindings/admin",
            "/api/v1/namespaces/shop/resourcequotas/limits",
            "/api/v1/namespaces/shop",
        ] {
            assert!(!is_editable(path, &project), "{path}");
        }
    }
}
