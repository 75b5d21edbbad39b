//! Sets or removes values without the Compose files, and gives new containers to the services whose
//! Secrets change as a result.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_actions::undo::marks::{
    FILE_VERSIONS, LONG_RUNNING, RESTORED_VERSION, ROLLED_BACK_TO, content_version,
};
use kontiki_apimachinery::meta::annotation;
use kontiki_client::typed::Decode as _;
use kontiki_io::output::{Progress, single_line};
use serde_json::{Value, json};

use super::pods::{SECRETS, with_versions};
use super::recipe::{Recipe, ValueId, reevaluate};
use super::store::{self, title};
use crate::apply::{self, SPEC_HASH, UpOptions};
use crate::cluster::{Cluster, Existing};
use crate::load::stored::{DEFAULT_ENV_FILE, Entries, Entry, Source, Stored, values};
use crate::load::{Variables, marks, split_command};
use crate::names::{is_same, kind_of, name_of};
use crate::progress;
use crate::service::Condition;
use crate::workload::{Record, Workload};

/// The longest chain of lines in env files, each of which refers to the one before, that follows a
/// change.
const MAX_CHAIN: usize = 16;

pub struct Change {
    pub operation: Operation,
    /// Restricts the change to one env file, by its key.
    pub file: Option<String>,
    /// The limit for each wait.
    pub timeout: Duration,
}

pub enum Operation {
    Set(Variables),
    Unset(Vec<String>),
    /// Keeps these values, but lets the next `up` replace them.
    Unpin(Vec<String>),
}

/// What a change writes.
pub(super) struct Plan {
    pub store: Value,
    /// The Secrets that use the values, whether or not their content changes.
    pub secrets: Vec<Value>,
    /// The names of the values that do not reach all of their places before the next `up`.
    pub pending: Vec<String>,
}

/// Makes a change, and waits until the services that it affects are healthy. All writes go through
/// `cluster.objects`. The next `up` completes a change that was interrupted.
pub async fn apply(cluster: &Cluster, change: &Change) -> Result<()> {
    let plan = plan(&cluster.existing, &cluster.project, change)?;
    let options = UpOptions { wait: true, keep_orphans: true, timeout: change.timeout };
    apply::apply(cluster, &plan.store, &options).await?;
    let mut written = Vec::new();
    for secret in &plan.secrets {
        let mut stored = cluster.existing.own.iter().filter(|it| is_same(it, secret));
        written.push(match stored.find(|it| it["data"] == secret["data"]) {
            Some(unchanged) => unchanged.clone(),
            None => apply::apply(cluster, secret, &options).await?,
        });
    }
    let mut workloads = Vec::from_iter(&cluster.existing.workloads);
    workloads.retain(|it| written.iter().any(|secret| uses(it, secret)));
    workloads.sort_by_key(|it| Record::of(it).depth);
    let mut progress = Progress::default();
    for workload in workloads {
        let versions = versions(workload, &written, &cluster.existing);
        roll(cluster, workload, &versions, &mut progress, change.timeout).await?;
    }
    if !plan.pending.is_empty() {
        eprintln!(
            "note: these values only take full effect at the next `kontiki compose up`: {}",
            single_line(&plan.pending.join(", "))
        );
    }
    Ok(())
}

pub(super) fn uses(workload: &Workload, secret: &Value) -> bool {
    workload.annotation(SECRETS).unwrap_or("").split(',').any(|it| it == name_of(secret))
}

/// The [`FILE_VERSIONS`] that `up` would give to the pods of a workload.
fn versions(workload: &Workload, written: &[Value], existing: &Existing) -> String {
    let mut versions = Vec::new();
    for kind in ["ConfigMap", "Secret"] {
        for name in workload.mounted(kind) {
            let mut objects = written.iter().chain(&existing.own);
            let object = objects.find(|it| kind_of(it) == kind && name_of(it) == name);
            versions.extend(object.map(content_version));
        }
    }
    versions.join(",")
}

async fn roll(
    cluster: &Cluster,
    workload: &Workload,
    versions: &str,
    progress: &mut Progress,
    timeout: Duration,
) -> Result<()> {
    let pod = workload.template().metadata.as_ref();
    // A Job such as a migration must not run again or be interrupted. It gets the new values when
    // it next starts.
    let is_task = workload.is_finished() || workload.annotation(LONG_RUNNING).is_none();
    if pod.and_then(|it| annotation(it, FILE_VERSIONS)) == Some(versions)
        || workload.is_job() && is_task
    {
        return Ok(());
    }
    let name = Vec::from_iter(Record::of(workload).services.into_values()).join(" ");
    progress.begin(&name);
    let hash = with_versions(workload.annotation(SPEC_HASH).unwrap_or(""), versions);
    let path = cluster.path(&workload.to_json())?;
    let template = json!({"template": {"metadata": {"annotations": {FILE_VERSIONS: versions}}}});
    let is_scheduled = workload.kind_name() == "CronJob";
    if workload.is_job() {
        let job = cluster.objects.get(&path).await?;
        let mut job = job.with_context(|| format!("{name} was deleted"))?;
        job["metadata"]["annotations"][SPEC_HASH] = hash.into();
        job["spec"]["template"]["metadata"]["annotations"][FILE_VERSIONS] = versions.into();
        apply::replace_pods(cluster, &job, timeout).await?;
    } else {
        let spec = if is_scheduled { json!({"jobTemplate": {"spec": template}}) } else { template };
        let patch = json!({"metadata": {"annotations": {SPEC_HASH: hash}}, "spec": spec});
        cluster.objects.send("PATCH", &path, Some(&patch)).await?.check()?;
    }
    if is_scheduled {
        progress.end("gets the new values at its next run");
        return Ok(());
    }
    progress::wait(cluster, progress, (&name, workload), Condition::Healthy, timeout).await?;
    progress.end("has new containers");
    Ok(())
}

pub(super) fn plan(existing: &Existing, project: &str, change: &Change) -> Result<Plan> {
    let before = store::read(existing)?;
    let mut after = before.clone();
    let named = edit(&mut after, change)?;
    let touched = with_dependents(&after, named.clone());
    derive(&before, &mut after, &touched)?;
    for (_, name) in touched.iter().filter(|(file, _)| file.is_none()) {
        check_commands(&after, name)?;
    }
    let mut secrets = Vec::new();
    let mut recipes = Vec::new();
    for object in &existing.own {
        let Some(recipe) = Recipe::of(object)? else { continue };
        let keys = recipe.keys_using(&touched);
        if !keys.is_empty() && existing.workloads.iter().any(|it| uses(it, object)) {
            secrets.push(updated(object, &recipe, &keys, &before, &after)?);
            recipes.push(recipe);
        }
    }
    let is_pending = |name: &&String| {
        let ids = named.iter().filter(|it| it.1 == **name).cloned().collect();
        let ids = with_dependents(&after, ids);
        ids.iter().any(|(file, name)| file.is_none() && after.needs_up.contains(name))
            || recipes.iter().all(|it| it.keys_using(&ids).is_empty())
    };
    let names = BTreeSet::from_iter(named.iter().map(|(_, name)| name));
    let pending = names.into_iter().filter(is_pending).cloned().collect();
    Ok(Plan { store: store::object(&after, project, existing)?, secrets, pending })
}

/// Fails if the next `up` would change the value of a variable while it splits a command into
/// words, or could not split the command at all.
fn check_commands(stored: &Stored, name: &str) -> Result<()> {
    let variables = values(&stored.variables);
    let Some(value) = variables.get(name).filter(|it| !it.is_empty()) else { return Ok(()) };
    let placeholder = marks::mark(name);
    let harmless = Variables::from([(name.to_owned(), placeholder.clone())]);
    for command in stored.commands.iter().filter(|it| marks::variables(it).any(|it| it == name)) {
        let split = |sources: &[&Variables]| {
            Some(split_command(&marks::evaluate(command, sources).ok()?.0).ok()?.0)
        };
        let Some(mut expected) = split(&[&harmless, &variables]) else { continue };
        expected.iter_mut().for_each(|word| *word = word.replace(&placeholder, value));
        // A variable that stands for several words, such as a list of flags, is left to `up`.
        ensure!(
            split(&[&variables]).is_some_and(|it| it == expected || stored.needs_up.contains(name)),
            "the value of {} has a quote, a space or another character that is special in a \
             command, and the Compose file uses it in a command that is written as one string. \
             Choose another value, or write that command as a list and run `up` first.",
            title(None, name)
        );
    }
    Ok(())
}

/// A Secret as `up` would apply it, with new values for `keys`.
fn updated(
    object: &Value,
    recipe: &Recipe,
    keys: &BTreeSet<String>,
    before: &Stored,
    after: &Stored,
) -> Result<Value> {
    let Secret { metadata, data, .. } = Secret::decode(object)?;
    let mut data = data.unwrap_or_default();
    for key in keys {
        let failed = || format!("cannot update {key} in the Secret {}", name_of(object));
        match recipe.value(key, before, after).with_context(failed)? {
            Some(value) => data.insert(key.clone(), ByteString(value.into())),
            None => data.remove(key),
        };
    }
    let ObjectMeta { name, labels, mut annotations, .. } = metadata;
    if let Some(annotations) = &mut annotations {
        annotations.retain(|key, _| key != RESTORED_VERSION && key != ROLLED_BACK_TO);
    }
    let metadata = ObjectMeta { name, labels, annotations, ..Default::default() };
    let data = (!data.is_empty()).then_some(data);
    Ok(json!(Secret { metadata, data, ..Default::default() }))
}

/// The project's variables, and then the lines of each env file with the key of that file.
pub(super) fn sections(stored: &Stored) -> impl Iterator<Item = (Option<&String>, &Entries)> {
    let files = stored.files.iter().map(|(file, entries)| (Some(file), entries));
    [(None, &stored.variables)].into_iter().chain(files)
}

fn section_mut<'a>(stored: &'a mut Stored, file: Option<&String>) -> &'a mut Entries {
    match file {
        Some(file) => stored.files.entry(file.clone()).or_default(),
        None => &mut stored.variables,
    }
}

/// The places in which the store has a name, within `only` if that names a file.
fn holders(stored: &Stored, name: &str, only: Option<&str>) -> BTreeSet<Option<String>> {
    let found = sections(stored).filter(|(file, entries)| {
        let file = file.map_or(DEFAULT_ENV_FILE, String::as_str);
        entries.contains_key(name) && only.is_none_or(|only| only == file)
    });
    found.map(|(file, _)| file.cloned()).collect()
}

/// Applies a change to the store, and returns the values that it has set or removed.
fn edit(stored: &mut Stored, change: &Change) -> Result<BTreeSet<ValueId>> {
    let only = change.file.as_deref();
    let mut named = BTreeSet::new();
    match &change.operation {
        Operation::Set(variables) => {
            for (name, value) in variables {
                for file in targets(stored, name, only)? {
                    let entry = Entry { value: value.clone(), source: Source::Set, template: None };
                    section_mut(stored, file.as_ref()).insert(name.clone(), entry);
                    named.insert((file, name.clone()));
                }
            }
        }
        Operation::Unset(names) | Operation::Unpin(names) => {
            for name in BTreeSet::from_iter(names) {
                let files = holders(stored, name, only);
                ensure!(
                    !files.is_empty(),
                    "the cluster has no value {}. See `kontiki compose secret list`.",
                    title(only, name)
                );
                for file in files {
                    let entries = section_mut(stored, file.as_ref());
                    if matches!(change.operation, Operation::Unset(_)) {
                        entries.remove(name);
                        named.insert((file, name.clone()));
                    } else {
                        entries.entry(name.clone()).and_modify(|it| it.source = Source::File);
                    }
                }
            }
        }
    }
    Ok(named)
}

/// The places to which `set` writes a name. A new name is treated like a new line of `.env`.
fn targets(stored: &Stored, name: &str, only: Option<&str>) -> Result<BTreeSet<Option<String>>> {
    if let Some(file) = only.filter(|it| *it != DEFAULT_ENV_FILE) {
        return Ok([Some(file.to_owned())].into());
    }
    let mut files = holders(stored, name, only);
    let current = sections(stored).filter_map(|(_, entries)| Some(&entries.get(name)?.value));
    ensure!(
        only.is_some() || BTreeSet::from_iter(current).len() <= 1,
        "{} has different values in several env files. Name the file to change with `--in FILE`. \
         See `kontiki compose secret list`.",
        title(None, name)
    );
    let default_file = Some(DEFAULT_ENV_FILE.to_owned());
    if files.is_empty() || files.contains(&None) || files.contains(&default_file) {
        files.insert(None);
        files.extend(stored.files.contains_key(DEFAULT_ENV_FILE).then_some(default_file));
    }
    Ok(files)
}

/// Adds the lines of env files that are built from any of these values.
pub(super) fn with_dependents(stored: &Stored, mut ids: BTreeSet<ValueId>) -> BTreeSet<ValueId> {
    for _ in 0..MAX_CHAIN {
        let n_earlier = ids.len();
        for (file, entries) in sections(stored) {
            for (name, entry) in entries {
                let is_among = |used: &str| {
                    let scopes = [None, file.cloned()];
                    scopes.into_iter().any(|scope| ids.contains(&(scope, used.to_owned())))
                };
                if entry.template.as_deref().is_some_and(|it| marks::variables(it).any(is_among)) {
                    ids.insert((file.cloned(), name.clone()));
                }
            }
        }
        if ids.len() == n_earlier {
            break;
        }
    }
    ids
}

/// Computes the lines among `ids` again that are built from other values.
fn derive(before: &Stored, after: &mut Stored, ids: &BTreeSet<ValueId>) -> Result<()> {
    // As in a load, the project's variables take precedence over the other lines of the file.
    let scope = |stored: &Stored, file: &Option<String>, name: &str| {
        let lines = file.as_ref().and_then(|it| stored.files.get(it));
        let mut own = lines.map_or_else(Variables::new, values);
        own.remove(name);
        own.extend(values(&stored.variables));
        own
    };
    for _ in 0..MAX_CHAIN {
        let earlier = after.clone();
        for (file, name) in ids {
            let Some(entry) = section_mut(after, file.as_ref()).get(name).cloned() else {
                continue;
            };
            let Some(template) = &entry.template else { continue };
            let mut old = sections(before).filter(|it| it.0 == file.as_ref());
            let old_value = old.find_map(|it| Some(&it.1.get(name)?.value));
            let old = scope(before, file, name);
            // The template did not produce the value if, for example, the shell has overridden it.
            if marks::evaluate(template, &[&old]).is_ok_and(|it| Some(&it.0) == old_value) {
                let value = reevaluate(template, &[&old], &[&scope(after, file, name)])
                    .with_context(|| format!("cannot update {}", title(file.as_deref(), name)))?;
                section_mut(after, file.as_ref()).insert(name.clone(), Entry { value, ..entry });
            }
        }
        if *after == earlier {
            break;
        }
    }
    Ok(())
}
