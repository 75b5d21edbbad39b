//! Records which Compose files a service or a volume came from. Two projects in directories with
//! the same name get the same project name, and must not remove each other's services and volumes.
//!
//! Services from other Compose files are called "foreign" here.
//!
//! The origin is stored in an annotation of the workload, and not of its pods, so running `up` from
//! another checkout does not replace any container.

use std::collections::BTreeSet;
use std::path::Path;

use kontiki_apimachinery::meta::Meta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::apply::claim_names;
use crate::cluster::{Cluster, Existing};
use crate::fields::set_annotation;
use crate::git::git;
use crate::load::{DEFAULT_FILES, Loaded};
use crate::names::{NAME, distinct, kind_of, label_of, name_of};
use crate::project::Project;
use crate::storage::anonymous::is_anonymous;
use crate::storage::{CLAIM, pins};
use crate::workload::{Record, Workload};

/// The annotation that holds an [`Origin`]. It is set on workloads, claims, and the ConfigMaps that
/// record paths on nodes.
const ORIGIN: &str = "kontiki.io/compose-origin";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Origin {
    /// The absolute paths of the Compose files.
    files: BTreeSet<String>,
    /// The same files, each as the address of its Git repository and its path in the repository.
    /// Empty if they are not in a repository with a remote.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    in_repository: BTreeSet<String>,
}

impl Origin {
    async fn of(loaded: &Loaded) -> Self {
        let checkout = checkout(&loaded.folder).await;
        let mut origin = Self::default();
        for file in &loaded.files {
            // Standard input has the name `-`, and so gets the path `DIRECTORY/-`.
            let file = loaded.folder.join(file);
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            // All default file names count as the same, so that renaming `docker-compose.yml` to
            // `compose.yaml` does not change the origin.
            let name = if DEFAULT_FILES.contains(&&*name) { DEFAULT_FILES[0] } else { &name };
            let folder = file.parent().unwrap_or(&file);
            let file = folder.canonicalize().unwrap_or_else(|_| folder.to_owned()).join(name);
            if let Some((address, root)) = &checkout
                && let Ok(path) = file.strip_prefix(root)
            {
                origin.in_repository.insert(format!("{address}/{}", path.display()));
            }
            origin.files.insert(file.display().to_string());
        }
        origin
    }

    /// Reads the origin of a workload; `None` if an earlier version created the workload.
    fn recorded(workload: &Workload) -> Option<Self> {
        serde_json::from_str(workload.annotation(ORIGIN)?).ok()
    }

    /// Whether two origins have a file in common. If both are in Git repositories, the paths in the
    /// repositories are compared. Absolute paths are less reliable, because CI jobs check out
    /// different repositories at the same path.
    fn overlaps(&self, other: &Self) -> bool {
        if self.in_repository.is_empty() || other.in_repository.is_empty() {
            !self.files.is_disjoint(&other.files)
        } else {
            !self.in_repository.is_disjoint(&other.in_repository)
        }
    }

    /// Returns the labels of the existing services that came from other Compose files. `own` has
    /// the labels of the services that these files define.
    ///
    /// Services that an earlier version of Kontiki created have no recorded origin. If this
    /// origin's files define at least one such service, none of these services is foreign.
    fn foreign(&self, existing: &Existing, own: &BTreeSet<String>) -> BTreeSet<String> {
        let (defined, others): (Vec<&Workload>, Vec<&Workload>) =
            existing.workloads.iter().partition(|it| own.contains(it.label(NAME)));
        let has_unrecorded = defined.iter().any(|it| Self::recorded(it).is_none());
        let is_ours =
            |it: &Workload| Self::recorded(it).map_or(has_unrecorded, |it| it.overlaps(self));
        others.into_iter().filter(|it| !is_ours(it)).map(|it| it.label(NAME).to_owned()).collect()
    }
}

/// The address of the Git repository that contains a directory, and the root of its checkout.
async fn checkout(folder: &Path) -> Option<(String, String)> {
    let url = git(folder, &["config", "--get", "remote.origin.url"]).await?;
    let root = git(folder, &["rev-parse", "--show-toplevel"]).await?;
    Some((repository_address(url.trim_end()), root.trim_end().to_owned()))
}

/// The host and path of a Git remote, without credentials. The result is the same for its SSH and
/// HTTPS URLs.
fn repository_address(url: &str) -> String {
    let (has_scheme, rest) = url.split_once("://").map_or((false, url), |(_, rest)| (true, rest));
    let rest = rest.rsplit_once('@').map_or(rest, |(_, rest)| rest);
    let (host, path) = rest.split_once(if has_scheme { '/' } else { ':' }).unwrap_or(("", rest));
    let host = host.split(':').next().unwrap_or(host);
    let path = path.trim_matches('/');
    format!("{host}/{}", path.strip_suffix(".git").unwrap_or(path)).to_lowercase()
}

/// The labels of all services in the files.
fn labels(loaded: &Loaded) -> BTreeSet<String> {
    let names = loaded.services().map(|(name, _)| name).chain(loaded.disabled.keys());
    distinct(names, str::to_owned).into_values().collect()
}

/// Annotates the project's workloads and volumes, and finds the services of other files.
pub async fn record(project: &mut Project, existing: &Existing, loaded: &Loaded) {
    let origin = Origin::of(loaded).await;
    project.storage.foreign = origin.foreign(existing, &labels(loaded));
    let text = json!(origin).to_string();
    for service in &mut project.services {
        set_annotation(&mut service.workload.metadata, ORIGIN, &text);
    }
    for claim in project.shared.iter_mut().filter(|it| kind_of(it) == CLAIM) {
        claim["metadata"]["annotations"][ORIGIN] = json!(text);
    }
    set_annotation(&mut project.storage.metadata, ORIGIN, &text);
}

/// Tells the user about the services of other files.
pub fn report(existing: &Existing, foreign: &BTreeSet<String>) {
    report_with(existing, foreign, "Pass --remove-orphans to remove it");
}

/// Like [`report`]. `remedy` tells the user how to make the command apply to such a service.
fn report_with(existing: &Existing, foreign: &BTreeSet<String>, remedy: &str) {
    for workload in existing.workloads.iter().filter(|it| foreign.contains(it.label(NAME))) {
        let file = Origin::recorded(workload).and_then(|it| it.files.into_iter().next());
        eprintln!(
            "note: the service {} of this project is left alone, because it came from {}. \
             {remedy}, or give this project another name with -p.",
            workload.label(NAME),
            file.as_deref().unwrap_or("other files")
        );
    }
}

/// The services that a command applies to if the user names no service: all services of the
/// project, except those that came from other Compose files.
pub async fn own_services(existing: &Existing, loaded: &Loaded) -> Vec<String> {
    let foreign = Origin::of(loaded).await.foreign(existing, &labels(loaded));
    report_with(existing, &foreign, "Name the service to include it");
    let own = existing.workloads.iter().filter(|it| !foreign.contains(it.label(NAME)));
    own.flat_map(|it| Record::of(it).services.into_values()).collect()
}

/// Removes the services and volumes of other Compose files, and the objects that they need, from
/// `cluster.existing`. `down` then leaves them alone.
pub async fn spare_foreign(cluster: &mut Cluster, loaded: &Loaded, with_volumes: bool) {
    let existing = &mut cluster.existing;
    let origin = Origin::of(loaded).await;
    let foreign = origin.foreign(existing, &labels(loaded));
    report(existing, &foreign);
    let workloads =
        Vec::from_iter(existing.workloads.iter().filter(|it| foreign.contains(it.label(NAME))));
    existing.own.retain(|object| match label_of(object, NAME) {
        "" => !workloads.iter().any(|it| it.may_need(object)),
        label => !foreign.contains(label),
    });
    spare_foreign_volumes(existing, &origin, &loaded.volumes, with_volumes);
}

/// Removes the volumes of other Compose files from `existing`. A volume can outlast its service, so
/// the volume's own origin is checked. A volume is never foreign if the current Compose file names
/// it or a service mounts it, even if the project's directory has moved.
fn spare_foreign_volumes(
    existing: &mut Existing,
    origin: &Origin,
    volumes: &Value,
    with_named: bool,
) {
    let volumes = volumes.as_object().into_iter().flatten();
    let named = Vec::from_iter(volumes.flat_map(|(key, it)| claim_names(key, it, &existing.label)));
    existing.own.retain(|object| {
        let kind = kind_of(object);
        let name = name_of(object);
        let is_at_risk =
            is_anonymous(object) || with_named && (kind == CLAIM || pins::is_record(object));
        let is_own = named.iter().any(|it| it == name)
            || existing.workloads.iter().any(|it| it.may_need(object));
        let recorded = Meta::new(object).annotation(ORIGIN);
        let recorded = recorded.and_then(|it| serde_json::from_str::<Origin>(it).ok());
        let Some(other) = recorded.filter(|it| is_at_risk && !is_own && !it.overlaps(origin))
        else {
            return true;
        };
        let file = other.files.first().map_or("other files", String::as_str);
        eprintln!(
            "note: the {kind} {name} stays, because it came from {file}. Pass --remove-orphans to \
             delete it."
        );
        false
    });
}

#[cfg(test)]
mod tests {
    use kontiki_client::typed::Decode as _;

    use super::*;

    fn origin(files: &[&str], in_repository: &[&str]) -> Origin {
        let set = |texts: &[&str]| texts.iter().map(|it| (*it).to_owned()).collect();
        Origin { files: set(files), in_repository: set(in_repository) }
    }

    fn foreign(running: &[(&str, Option<&Origin>)], now: &Origin, own: &str) -> Vec<String> {
        let mut existing = Existing::default();
        for (name, origin) in running {
            let object = json!({"kind": "Deployment", "metadata": {"labels": {NAME: name}}});
            let mut workload = Workload::decode(&object).unwrap();
            if let Some(origin) = origin {
                set_annotation(&mut workload.metadata, ORIGIN, &json!(origin).to_string());
            }
            existing.workloads.push(workload);
        }
        now.foreign(&existing, &[own.to_owned()].into()).into_iter().collect()
    }

    #[test]
    fn services_are_foreign_unless_they_came_from_one_of_the_files() {
        let wiki = origin(&["/ci/compose.yaml", "/ci/debug.yaml"], &["git/wiki/compose.yaml"]);
        let running = [("db", Some(&wiki)), ("wiki", Some(&wiki))];
        for (now, is_foreign) in [
            (origin(&["/ci/compose.yaml"], &[]), false),
            (origin(&["/home/compose.yaml"], &["git/wiki/compose.yaml"]), false),
            (origin(&["/ci/compose.yaml"], &["git/blog/compose.yaml"]), true),
            (origin(&["/blog/compose.yaml"], &[]), true),
        ] {
            assert_eq!(foreign(&running, &now, "db") == ["wiki"], is_foreign, "{now:?}");
        }
    }

    #[test]
    fn services_without_a_record_belong_to_the_file_that_has_one_of_them() {
        let running = [("old", None), ("web", None)];
        let now = origin(&["/a/compose.yaml"], &[]);
        assert!(foreign(&running, &now, "web").is_empty());
        assert_eq!(foreign(&running, &now, "blog"), ["old", "web"]);
    }

    #[test]
    fn a_repository_has_one_address_without_credentials() {
        for url in [
            "git@example.com:Team/shop.git",
            "ssh://git@example.com:2222/team/shop",
            "https://ci:to/ken@example.com/team/shop.git/",
        ] {
            assert_eq!(repository_address(url), "example.com/team/shop");
        }
    }
}
