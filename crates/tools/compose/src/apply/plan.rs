//! Predicts what [`up`](super::up) would change, from dry runs of its requests.
//!
//! `kontiki plan` cannot do this job, because it predicts client-side applies, and `up` uses
//! server-side apply.

use std::collections::BTreeMap;

use anyhow::Result;
use kontiki_actions::undo::marks::content_version;
use kontiki_client::diff::{Difference, between};
use kontiki_client::manifests::planned;
use kontiki_client::secrets;
use kontiki_client::typed::Decode as _;
use serde_json::{Value, json};

use super::{
    FILE_VERSIONS, SPEC_HASH, UpOptions, adapt, addresses, check_sources, get_own, must_run_again,
    nodes, remove, spec_hash,
};
use crate::cluster::Cluster;
use crate::fields::set_annotation;
use crate::names::{kind_of, name_of};
use crate::project::Project;
use crate::published;
use crate::service::Service;
use crate::workload::{Kind, RECORD, Workload};

/// A placeholder for the version of a changed config or secret, which is not known before the
/// change is applied.
const NEXT_VERSION: &str = "(next)";
/// The fields whose values a plan hides. Compose files pass passwords in them, and plans end up in
/// the logs of CI pipelines.
const HIDDEN_FIELDS: [&str; 3] = ["args", "command", "env"];

#[derive(Debug, PartialEq)]
pub enum Action {
    Create,
    Update,
    Unchanged,
    Delete,
    /// The server would reject the object, for this reason.
    Rejected(String),
}

/// What would happen to one object. A change never shows the content of a secret or config, the
/// value of an environment variable, or a command.
#[derive(Debug)]
pub struct Change {
    /// Such as `Deployment web`.
    pub title: String,
    pub action: Action,
    pub differences: Vec<Difference>,
    /// What would happen to the containers of a workload, if anything.
    pub effect: Option<&'static str>,
}

impl Change {
    pub fn new(object: &Value, action: Action) -> Self {
        let title = format!("{} {}", kind_of(object), name_of(object));
        Self { title, action, differences: Vec::new(), effect: None }
    }
}

/// Returns the changes that `up` would make. Runs the same initial checks as `up`, and fails if
/// they do.
pub async fn plan(
    cluster: &Cluster,
    project: &mut Project,
    options: &UpOptions,
) -> Result<Vec<Change>> {
    published::prepare(cluster, project).await?;
    let project = &*project;
    check_sources(cluster, project).await?;
    let nodes = nodes::check(cluster, project).await?;
    let outdated = remove::find_outdated(&cluster.existing, project, options.keep_orphans);
    let deleted = outdated.into_iter().filter(|it| kind_of(it) != "PersistentVolumeClaim");
    let mut changes: Vec<Change> = deleted.map(|it| Change::new(it, Action::Delete)).collect();
    let services = project.services.iter().flat_map(|it| &it.services);
    let services: Vec<Value> = services.map(|it| json!(it)).collect();
    let (shared, versions) = plan_objects(cluster, project.shared.iter().chain(&services)).await?;
    changes.extend(shared);
    for service in &project.services {
        let workload = adapt(service, &versions, &nodes)?;
        changes.push(plan_workload(cluster, workload, service.is_recreated).await?);
    }
    Ok(changes)
}

/// Whether a service has changed in a way that gives it new containers.
pub async fn has_changed(cluster: &Cluster, project: &Project, service: &Service) -> Result<bool> {
    let is_mounted = |it: &&Value| service.workload.mounted(kind_of(it)).contains(name_of(it));
    let (_, versions) = plan_objects(cluster, project.shared.iter().filter(is_mounted)).await?;
    let workload = adapt(service, &versions, &nodes::Nodes::read(cluster).await?)?;
    let stored = cluster.get_workload(&workload).await?;
    let hash = spec_hash(&workload);
    Ok(stored.is_none_or(|it| it.annotation(SPEC_HASH) != Some(hash.as_str())))
}

/// Plans objects that are not workloads. Also returns, by kind and name, the version that the
/// content of each object will have. Pods that mount an object are replaced when this version
/// changes.
async fn plan_objects<'a>(
    cluster: &Cluster,
    objects: impl Iterator<Item = &'a Value>,
) -> Result<(Vec<Change>, BTreeMap<(&'a str, &'a str), String>)> {
    let mut changes = Vec::new();
    let mut versions = BTreeMap::new();
    for object in objects {
        let stored = get_own(cluster, object).await?;
        let change = dry_run(cluster, object, stored.as_ref()).await?;
        let version = match &stored {
            Some(stored) if change.action == Action::Unchanged => content_version(stored),
            _ => NEXT_VERSION,
        };
        versions.insert((kind_of(object), name_of(object)), version.to_owned());
        changes.push(change);
    }
    Ok((changes, versions))
}

async fn plan_workload(
    cluster: &Cluster,
    mut workload: Workload,
    recreate: bool,
) -> Result<Change> {
    let hash = spec_hash(&workload);
    set_annotation(&mut workload.metadata, SPEC_HASH, &hash);
    let Some(object) = get_own(cluster, &workload.to_json()).await? else {
        return dry_run(cluster, &workload.to_json(), None).await;
    };
    let stored = Workload::decode(&object)?;
    // To run a Job again, `up` deletes and recreates it, which a dry run cannot predict.
    if workload.is_job() && (recreate || must_run_again(&stored, &workload)) {
        return Ok(Change { effect: Some("runs again"), ..Change::new(&object, Action::Update) });
    }
    addresses::keep_preferred_nodes(&mut workload, &stored);
    // `up` switches to `Recreate` with a separate request. Leave that switch out of the dry run,
    // and add it to the differences afterwards.
    let stops_rolling =
        workload.strategy() == Some("Recreate") && stored.strategy() != Some("Recreate");
    if let (true, Kind::Deployment(spec, _), Kind::Deployment(current, _)) =
        (stops_rolling, &mut workload.kind, &stored.kind)
    {
        spec.strategy.clone_from(&current.strategy);
    }
    let mut change = dry_run(cluster, &workload.to_json(), Some(&object)).await?;
    if stops_rolling {
        let old = Some(json!(stored.strategy()));
        let new = Some(json!("Recreate"));
        change.differences.push(Difference { path: "spec.strategy.type".to_owned(), old, new });
    }
    if recreate || stored.annotation(SPEC_HASH) != Some(hash.as_str()) {
        change.effect = Some(if workload.is_scheduled() {
            "changes from its next run"
        } else {
            "gets new containers"
        });
    }
    if change.action == Action::Unchanged && (stops_rolling || change.effect.is_some()) {
        change.action = Action::Update;
    }
    Ok(change)
}

async fn dry_run(cluster: &Cluster, object: &Value, stored: Option<&Value>) -> Result<Change> {
    let response = cluster.objects.apply_at(&cluster.path(object)?, object, "&dryRun=All").await?;
    let mut result = secrets::mask_error(response.json(), object);
    if let Some(stored) = stored {
        result = secrets::mask_error(result, stored);
    }
    Ok(match (result, stored) {
        (Err(error), _) if response.code >= 500 => return Err(error),
        (Err(error), _) => Change::new(object, Action::Rejected(format!("{error:#}"))),
        (Ok(_), None) => Change::new(object, Action::Create),
        (Ok(new), Some(stored)) => compare(stored, &new),
    })
}

/// The change between two versions of an object.
pub fn compare(stored: &Value, new: &Value) -> Change {
    let mut differences = between(&planned(stored), &planned(new));
    let action = if differences.is_empty() { Action::Unchanged } else { Action::Update };
    let is_internal = |it: &Difference| {
        [SPEC_HASH, FILE_VERSIONS, RECORD, crate::secrets::RECIPE]
            .iter()
            .any(|key| it.path.ends_with(&format!("[{key}]")))
    };
    differences.retain(|it| !is_internal(it));
    if secrets::is_secret(stored) {
        secrets::mask_differences(&mut differences);
    }
    let is_config = kind_of(stored) == "ConfigMap";
    for Difference { path, old, new } in &mut differences {
        let texts = Vec::from_iter(old.iter().chain(&*new).map(|it| match it {
            // Search strings without escaping them, because an annotation may hold JSON with a
            // hidden field.
            Value::String(text) => text.clone(),
            other => other.to_string(),
        }));
        let has_field = |field: &&str| {
            path.split(['.', '[']).any(|it| it == *field)
                || texts.iter().any(|it| it.contains(&format!("\"{field}\":")))
        };
        if is_config && !path.starts_with("metadata") || HIDDEN_FIELDS.iter().any(has_field) {
            *old = old.take().map(|_| "(before)".into());
            *new = new.take().map(|_| "(after)".into());
        }
    }
    Change { differences, ..Change::new(stored, action) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::converted;

    fn lines(old: &Value, new: &Value) -> Vec<String> {
        compare(old, new).differences.iter().map(Difference::to_string).collect()
    }

    #[test]
    fn plan_hides_secrets_and_variables() {
        let secret =
            |value: &str| json!({"apiVersion": "v1", "kind": "Secret", "data": {"content": value}});
        assert_eq!(lines(&secret("YQ=="), &secret("Yg==")), ["~ data.content: (before) → (after)"]);
        assert_eq!(compare(&secret("YQ=="), &secret("YQ==")).action, Action::Unchanged);

        let web = |services: &str| {
            converted(&format!("services: {{{services}}}")).0.services[0].workload.to_json()
        };
        let old = web("web: {image: 'a:1', environment: {KEY: canary}}");
        for new in [
            "web: {image: 'a:2', environment: {KEY: canary2}}",
            "web: {image: 'a:2'}",
            "web: {image: 'a:2'}, guest: {image: b, network_mode: 'service:web', environment: {A: canary}}",
        ] {
            let text = lines(&old, &web(new)).join("\n");
            assert!(text.contains("image: a:1 → a:2") && text.contains("].env"), "{text}");
            assert!(!text.contains("canary"), "{text}");
        }
    }

    #[test]
    fn plan_hides_commands_and_configs() {
        let objects = |keys: &str, password: &str| {
            let file = format!(
                "services: {{web: {{image: a, {keys}}}}}\nconfigs: {{app: {{content: PASSWORD}}}}"
            );
            Vec::from_iter(converted(&file.replace("PASSWORD", password)).0.objects())
        };
        for keys in [
            "command: [serve, PASSWORD]",
            "entrypoint: [serve, PASSWORD]",
            "healthcheck: {test: [CMD, ping, PASSWORD]}",
            "healthcheck: {test: 'ping PASSWORD'}",
            "configs: [app]",
        ] {
            let new = objects(keys, "canary2");
            for old in [objects(keys, "canary1"), objects("", "canary1")] {
                let pairs = new.iter().filter_map(|new| {
                    Some(lines(old.iter().find(|old| kind_of(old) == kind_of(new))?, new))
                });
                let text = Vec::from_iter(pairs.flatten()).join("\n");
                assert!(!text.is_empty() && !text.contains("canary"), "{keys}: {text}");
            }
        }
    }
}
