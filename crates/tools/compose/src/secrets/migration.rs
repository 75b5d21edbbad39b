//! Moves a project over that an earlier version deployed with its values in the pod templates.
//!
//! The cluster has no stored values for such a project, so it cannot supply those that this machine
//! lacks. `up` refuses if a missing value would change a deployed service.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::{self, Container};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_apimachinery::meta::Meta;
use kontiki_client::typed::{service_ports, service_type};
use kontiki_io::output::{self, single_line};
use serde_json::{Value, json};

use super::pods::SECRETS;
use crate::cluster::{Cluster, Existing};
use crate::domains;
use crate::fields::label;
use crate::images::name_in_file;
use crate::load::stored::file_key;
use crate::load::tracker::{Place, Usage, Use};
use crate::load::{Loaded, marks};
use crate::mapping::Warnings;
use crate::names::{NAME, PART_OF, is_same, kind_of, label_of, name_of};
use crate::project::Project;
use crate::service::Service;
use crate::storage::CLAIM;
use crate::workload::{Kind, Workload};

/// The deployed workload of a service, if an earlier version wrote it.
fn earlier<'a>(existing: &'a Existing, service: &Service) -> Option<&'a Workload> {
    let mut workloads = existing.workloads.iter().filter(|it| it.annotation(SECRETS).is_none());
    workloads.find(|it| it.label(NAME) == service.workload.label(NAME))
}

/// Fails if a value that this machine lacks would replace one that an earlier version deployed.
pub(super) fn check(
    existing: &Existing,
    loaded: &Loaded,
    marked: &Value,
    usage: &Usage,
) -> Result<()> {
    if existing.workloads.iter().all(|it| it.annotation(SECRETS).is_some()) {
        return Ok(());
    }
    let project = crate::convert(loaded.clone(), existing, &Warnings::default())?;
    let mut missing = BTreeSet::new();
    for service in &project.services {
        let Some(deployed) = earlier(existing, service) else { continue };
        for new in service.workload.containers() {
            let Some(old) = deployed.containers().iter().find(|it| it.name == new.name) else {
                continue;
            };
            let name = &service.record.services[&new.name];
            let comparison =
                Comparison { existing, project: &project, usage, service, deployed, new, old };
            missing.extend(comparison.lost_variables(&marked["services"][name], &loaded.folder));
            missing.extend(comparison.lost_in_other_keys(name));
        }
    }
    ensure!(
        missing.is_empty(),
        "these values are missing or empty here, and would change the deployed services: {}. An \
         earlier version of Kontiki deployed the project, so the cluster has not stored its \
         values yet. Run `up` once with the project's env files, or give each value to the \
         cluster with `kontiki compose secret set NAME`. See `kontiki help guides/secrets`.",
        single_line(&Vec::from_iter(missing).join(", "))
    );
    Ok(())
}

/// Compares a container of the converted project with the deployed one.
struct Comparison<'a> {
    existing: &'a Existing,
    project: &'a Project,
    usage: &'a Usage,
    service: &'a Service,
    deployed: &'a Workload,
    new: &'a Container,
    old: &'a Container,
}

impl Comparison<'_> {
    /// The uses of variables that may have had a value at the last `up`. If there is an env file, a
    /// default applies as it always has.
    fn doubtful(&self) -> impl Iterator<Item = (&String, &Use)> {
        let uses = self.usage.uses.iter();
        let uses = uses.flat_map(|(name, uses)| uses.iter().map(move |it| (name, it)));
        let has_env_file = self.usage.project_lines.is_some();
        uses.filter(move |(_, it)| it.is_missing && !(it.has_default && has_env_file))
    }

    /// The names of what is missing for the container's environment to keep its deployed values.
    fn lost_variables(&self, marked: &Value, folder: &Path) -> Vec<String> {
        let doubtful = BTreeSet::from_iter(self.doubtful().map(|(name, _)| name.as_str()));
        let files = items(&marked["env_file"]).iter();
        let files = Vec::from_iter(files.map(|it| file_key(folder, Path::new(text(&it["path"])))));
        let mut lost = Vec::new();
        for old in self.old.env.or_empty().iter().filter(|it| !it.value.or_empty().is_empty()) {
            let new = self.new.env.or_empty().iter().find(|it| it.name == old.name);
            let new = new.map(|it| it.value.or_empty());
            if new == old.value.as_deref() {
                continue;
            }
            let template = match marked["environment"].get(&old.name) {
                Some(Value::String(marked)) => marks::template(marked),
                Some(_) => format!("${{{}}}", old.name),
                None => {
                    let absent = files.iter().filter(|it| self.usage.absent_files.contains(*it));
                    lost.extend(absent.map(|file| format!("the file {file}")));
                    lost.extend((new == Some("") && !files.is_empty()).then(|| old.name.clone()));
                    let mut lines = files.iter().rev().filter_map(|it| self.usage.files.get(it));
                    let line = lines.find_map(|it| it.get(&old.name));
                    line.and_then(|it| it.template.clone()).unwrap_or_default()
                }
            };
            // A line of `.env` may be built from other variables.
            let lines = self.usage.project_lines.as_ref();
            let inner = marks::variables(&template).filter_map(|it| lines?.get(it)?.as_deref());
            let names = marks::variables(&template).chain(inner.flat_map(marks::variables));
            lost.extend(names.filter(|it| doubtful.contains(it)).map(str::to_owned));
        }
        lost
    }

    fn lost_in_other_keys(&self, name: &str) -> Vec<String> {
        let is_lost = |found: &Use| match &found.place {
            Place::Key { service, key, .. } if service.as_deref().is_none_or(|it| it == name) => {
                self.is_unchanged(key).map_or(!found.has_default, |is_unchanged| !is_unchanged)
            }
            _ => false,
        };
        self.doubtful().filter(|(_, it)| is_lost(it)).map(|(name, _)| name.clone()).collect()
    }

    /// Whether a key of the Compose file has its deployed effect; `None` if that is not known.
    fn is_unchanged(&self, key: &str) -> Option<bool> {
        let Self { existing, project, service, deployed, new, old, .. } = *self;
        let workload = &service.workload;
        let own = workload.label(NAME);
        Some(match key {
            // `lost_variables` compares these.
            "environment" | "env_file" => true,
            "image" => {
                let pod = deployed.template().metadata.as_ref()?;
                name_in_file(pod, old) == new.image.or_empty()
            }
            "command" | "entrypoint" => new.command == old.command && new.args == old.args,
            "healthcheck" | "post_start" | "pre_stop" => commands(new) == commands(old),
            "deploy" | "scale" => replicas(workload) == replicas(deployed),
            "labels" | "annotations" => {
                let old = deployed.template().metadata.as_ref()?.annotations.as_ref()?;
                let mut new = workload.template().metadata.as_ref()?.annotations.iter().flatten();
                new.all(|(key, value)| {
                    key.starts_with("kontiki.io/") || old.get(key).is_none_or(|it| it == value)
                })
            }
            "volumes" => {
                workload.mounted(CLAIM).is_subset(&deployed.mounted(CLAIM))
                    && workload.host_paths().eq(deployed.host_paths())
            }
            "ports" => published(&service.services, own) == published(&existing.services, own),
            domains::KEY => hosts(&project.shared, own) == hosts(&existing.own, own),
            "configs" | "secrets" => project.shared.iter().all(|new| {
                let mut old = existing.own.iter().filter(|it| is_same(it, new));
                old.all(|old| old["data"] == new["data"])
            }),
            _ => return None,
        })
    }
}

fn commands(container: &Container) -> Value {
    let container = json!(container);
    let hooks = &container["lifecycle"];
    json!(
        [&container["readinessProbe"], &hooks["postStart"], &hooks["preStop"]]
            .map(|it| &it["exec"])
    )
}

fn replicas(workload: &Workload) -> Option<i32> {
    let Kind::Deployment(spec, _) = &workload.kind else { return None };
    spec.replicas
}

fn published(services: &[v1::Service], own: &str) -> BTreeSet<i32> {
    let services = services.iter().filter(|it| label(&it.metadata, NAME) == own);
    let services = services.filter(|it| service_type(it) == "LoadBalancer");
    services.flat_map(service_ports).map(|it| it.port).collect()
}

fn hosts<'a>(objects: &'a [Value], own: &str) -> BTreeSet<&'a str> {
    let ingresses =
        objects.iter().filter(|it| kind_of(it) == "Ingress" && label_of(it, NAME) == own);
    ingresses.flat_map(|it| items(&it["spec"]["rules"])).map(|it| text(&it["host"])).collect()
}

/// The Secrets that hold values for a service.
fn secrets_of(service: &Service) -> impl Iterator<Item = &str> {
    service.workload.annotation(SECRETS).unwrap_or("").split_terminator(',')
}

/// The services whose values this `up` moves into Secrets.
fn moving(existing: &Existing, project: &Project) -> Vec<String> {
    let moves = |it: &&Service| secrets_of(it).next().is_some() && earlier(existing, it).is_some();
    let services = project.services.iter().filter(moves);
    services.flat_map(|it| it.record.services.values().cloned()).collect()
}

pub(super) fn restart_note(existing: &Existing, project: &Project) -> Option<String> {
    let services = moving(existing, project);
    (!services.is_empty()).then(|| {
        format!(
            "these services get new containers once, because the values of their variables move \
             into Secrets: {}. Their volumes stay.",
            services.join(", ")
        )
    })
}

/// Runs after `up` has succeeded. Removes the plain values that can be removed, and tells the user
/// about the rest.
pub async fn finish(cluster: &Cluster, project: &Project) {
    if let Err(error) = remove_old_revisions(cluster, project).await {
        output::warn(&format!(
            "failed to delete the earlier revisions of the services, which may contain the values \
             of variables: {error:#}"
        ));
    }
    if !moving(&cluster.existing, project).is_empty() {
        output::warn(
            "the role `view` could read the values of this project's variables until now, and the \
             history shows them for seven more days. Change the passwords and keys among them. \
             See `kontiki help guides/secrets`.",
        );
    }
}

/// Deletes the unused ReplicaSets and ControllerRevisions from before the move. A rollout may still
/// be using one of them, so every `up` looks for them.
async fn remove_old_revisions(cluster: &Cluster, project: &Project) -> Result<()> {
    if project.services.iter().all(|it| secrets_of(it).next().is_none()) {
        return Ok(());
    }
    for resource in ["replicasets", "controllerrevisions"] {
        let collection = format!("/apis/apps/v1/namespaces/{}/{resource}", cluster.namespace);
        let path = format!("{collection}?labelSelector={PART_OF}%3D{}", cluster.existing.label);
        let response = cluster.objects.send("GET", &path, None).await?;
        // A user who may not list revisions is only told so when the values move.
        if response.code == 403 && moving(&cluster.existing, project).is_empty() {
            continue;
        }
        for revision in items(&response.json()?["items"]).iter().filter(|it| is_old(it, project)) {
            let path = format!("{collection}/{}", name_of(revision));
            let response = cluster.objects.send("DELETE", &path, None).await?;
            if response.code != 404 {
                response.check()?;
            }
        }
    }
    Ok(())
}

fn is_old(revision: &Value, project: &Project) -> bool {
    let owners = items(&revision["metadata"]["ownerReferences"]);
    let is_owner = |service: &&Service| {
        let workload = &service.workload;
        owners.iter().any(|it| it["kind"] == workload.kind_name() && it["name"] == workload.name())
    };
    let Some(service) = project.services.iter().find(is_owner) else { return false };
    let content = json!([revision["spec"], revision["data"]]).to_string();
    revision["spec"]["replicas"].as_i64().unwrap_or(0) == 0
        && Meta::new(revision).annotation(SECRETS).is_none()
        && secrets_of(service).any(|secret| !content.contains(secret))
}
