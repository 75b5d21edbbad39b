//! The Secret with all values of a project. No container reads it. It outlasts `down`, because a
//! database in a named volume still needs its password.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::meta::Meta;
use kontiki_client::typed::Decode as _;
use kontiki_io::output::single_line;
use serde_json::{Value, json};

use crate::cluster::Existing;
use crate::fields::set_annotation;
use crate::load::Variables;
use crate::load::stored::{Entry, Source, Stored};
use crate::load::tracker::{AMBIENT, Place, Usage};
use crate::names::{Names, kind_of, name_of, unique_name};
use crate::shared::MAX_FILE_BYTES;

/// The annotation that identifies the Secret.
const STORE: &str = "kontiki.io/compose-variables";
const KEY: &str = "variables.json";

pub fn is_store(object: &Value) -> bool {
    kind_of(object) == "Secret" && Meta::new(object).annotation(STORE).is_some()
}

pub(super) fn read(existing: &Existing) -> Result<Stored> {
    let Some(object) = existing.own.iter().find(|it| is_store(it)) else {
        return Ok(Stored::default());
    };
    let mut data = Secret::decode(object)?.data.unwrap_or_default();
    // The parser's message is left out, because it may quote a value.
    let stored = data.remove(KEY).and_then(|it| serde_json::from_slice(&it.0).ok());
    stored.with_context(|| {
        let name = name_of(object);
        format!(
            "cannot read the project's variables: the Secret {name} is damaged. Restore it with \
             `kontiki undo secret/{name}`."
        )
    })
}

/// The metadata of a Secret of the project. It is the same from every checkout, because any change
/// to a Secret replaces the containers that use it.
pub(super) fn metadata(name: &str, project: &str, existing: &Existing) -> ObjectMeta {
    let label = existing.label.clone();
    Names { project: project.to_owned(), label, services: BTreeMap::new(), existing }.metadata(name)
}

pub(super) fn object(stored: &Stored, project: &str, existing: &Existing) -> Result<Value> {
    let content = serde_json::to_vec(stored)?;
    ensure!(
        content.len() as u64 <= MAX_FILE_BYTES,
        "the project's variables take more than 1 MiB, which is the limit of a Secret. Move large \
         values into files under `secrets`, or remove unused ones with `kontiki compose secret \
         unset`."
    );
    let name = unique_name(&format!("{}/variables", existing.label));
    let mut metadata = metadata(&name, project, existing);
    set_annotation(&mut metadata, STORE, "true");
    let data = Some([(KEY.to_owned(), ByteString(content))].into());
    Ok(json!(Secret { metadata, data, ..Default::default() }))
}

/// The values to store after a load. `local` are the project's variables on this machine. Values
/// that the files no longer use stay, because another branch or an earlier commit may need them.
pub(super) fn updated(before: &Stored, usage: &Usage, local: &Variables) -> Stored {
    let mut after = before.clone();
    after.files.extend(usage.files.clone());
    after.commands.clone_from(&usage.commands);
    after.needs_up.clear();
    for (name, uses) in &usage.uses {
        if uses.iter().any(|it| matches!(it.place, Place::Key { can_hide: false, .. })) {
            after.needs_up.insert(name.clone());
        }
        let earlier = before.variables.get(name).map(|it| it.source);
        let is_kept = usage.kept.contains(name) && local.get(name).is_none_or(String::is_empty);
        if earlier == Some(Source::Set) || is_kept {
            continue;
        }
        let line = usage.project_lines.as_ref().and_then(|it| it.get(name));
        if let Some(value) = local.get(name) {
            let is_from_file = line.is_some() || earlier == Some(Source::File);
            let source = if is_from_file { Source::File } else { Source::Shell };
            let entry = Entry { value: value.clone(), source, template: line.cloned().flatten() };
            after.variables.insert(name.clone(), entry);
        } else if earlier == Some(Source::Shell) {
            after.variables.remove(name);
        }
    }
    after
}

/// Names a variable, or a line of an env file, for the user.
pub(super) fn title(file: Option<&str>, name: &str) -> String {
    single_line(&file.map_or_else(|| name.to_owned(), |file| format!("{name} in {file}")))
}

/// Tells the user, by name, which values change and which do not come from this machine.
pub(super) fn notes(
    before: &Stored,
    after: &Stored,
    usage: &Usage,
    local: &Variables,
) -> Vec<String> {
    let mut changed = Vec::new();
    let mut kept = Vec::new();
    let mut overridden = Vec::new();
    let is_deployed = *before != Stored::default();
    for name in usage.uses.keys().filter(|it| !AMBIENT.contains(&it.as_str())) {
        let old = before.variables.get(name);
        let new = after.variables.get(name);
        let own = local.get(name).filter(|it| !it.is_empty());
        let title = title(None, name);
        match new {
            Some(new) if new.source == Source::Set => {
                overridden.extend(own.is_some_and(|it| *it != new.value).then_some(title));
            }
            Some(new) if own.is_none() && !new.value.is_empty() => kept.push(title),
            _ if is_deployed && value_of(old) != value_of(new) => changed.push(title),
            _ => {}
        }
    }
    for (file, lines) in &usage.files {
        let Some(earlier) = before.files.get(file) else { continue };
        let names = lines.iter().filter(|(name, it)| value_of(earlier.get(*name)) != it.value);
        changed.extend(names.map(|(name, _)| title(Some(file), name)));
    }
    let line_title = |(file, name): &(String, String)| title(Some(file), name);
    kept.extend(usage.kept_lines.iter().map(line_title));
    overridden.extend(usage.overridden_lines.iter().map(line_title));

    let mut notes = Vec::new();
    if !changed.is_empty() {
        notes.push(format!("these values change: {}", changed.join(", ")));
    }
    if !kept.is_empty() {
        notes.push(format!(
            "these values are missing or empty here, so the cluster's values stay: {}. To remove \
             one, run `kontiki compose secret unset NAME`.",
            kept.join(", ")
        ));
    }
    if !overridden.is_empty() {
        notes.push(format!(
            "these values were set with `kontiki compose secret set`, so your own are ignored: \
             {}. To use your own again, run `kontiki compose secret unset --keep NAME`.",
            overridden.join(", ")
        ));
    }
    notes
}

fn value_of(entry: Option<&Entry>) -> &str {
    entry.map_or("", |it| &it.value)
}
