//! Gives services the variables and labels that they take from files, or from the environment of
//! the command.

use std::path::Path;

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value};

use super::dotenv::{self, Format};
use super::reader::Reader;
use super::tracker::Place;
use super::{Variables, marks, tree};

/// The key that holds the content of a secret or config from a variable until the last step. It is
/// an extension, so that the schema accepts it.
const PENDING_CONTENT: &str = "x-#content";

/// Resolves what an included project takes from its own variables: `environment: [NAME]`, secrets
/// and configs.
pub fn pass_on(document: &mut Value, variables: &Variables, reader: &Reader<'_>) -> Result<()> {
    for (service, keys) in entries(document, "services") {
        reader.enter(marks::place(&["services", service, "environment"], ""));
        let environment = keys.get_mut("environment").and_then(Value::as_array_mut);
        for entry in environment.into_iter().flatten() {
            let name = tree::text(entry);
            if !name.contains('=')
                && let Some(value) = reader.variable(&[variables], name, false)?
            {
                reader.spend(0, value.len())?;
                *entry = format!("{name}={value}").into();
            }
        }
    }
    for section in ["secrets", "configs"] {
        reader.enter(Place::Key { service: None, key: section.to_owned(), can_hide: true });
        for (_, source) in entries(document, section) {
            if let Some(name) = source["environment"].as_str()
                && source.get(PENDING_CONTENT).is_none_or(|_| variables.contains_key(name))
                && let Some(value) = reader.variable(&[variables], name, false)?
            {
                reader.spend(0, value.len())?;
                source[PENDING_CONTENT] = value.into();
            }
        }
    }
    Ok(())
}

fn entries<'a>(
    document: &'a mut Value,
    section: &str,
) -> impl Iterator<Item = (&'a str, &'a mut Value)> + use<'a> {
    let entries = document.get_mut(section).and_then(Value::as_object_mut).into_iter().flatten();
    entries.map(|(name, entry)| (name.as_str(), entry))
}

/// Resolves variables without a value, `env_file` and `label_file` in a converted document.
pub fn resolve(document: &mut Value, variables: &Variables, reader: &Reader<'_>) -> Result<()> {
    for pattern in ["secrets.*", "configs.*"] {
        tree::update(document, pattern, |source| {
            if let Some(content) = tree::take(source, PENDING_CONTENT) {
                source["content"] = content;
            }
        });
    }
    for (name, service) in entries(document, "services") {
        resolve_service(name, service, variables, reader)
            .with_context(|| tree::join("services", name))?;
    }
    Ok(())
}

fn resolve_service(
    name: &str,
    service: &mut Value,
    variables: &Variables,
    reader: &Reader<'_>,
) -> Result<()> {
    if let Some(build) = service.get_mut("build") {
        reader.enter(marks::place(&["services", name, "build"], ""));
        let mut args = take_resolved(build, "args", variables, reader)?;
        args.retain(|_, value| !value.is_null());
        put(build, "args", Variables::new(), args);
    }
    reader.enter(marks::place(&["services", name, "environment"], ""));
    let own = take_resolved(service, "environment", variables, reader)?;
    let files = tree::take(service, "env_file").unwrap_or_default();
    let found = read_env_files(&files, &own, variables, reader).context("env_file")?;
    put(service, "environment", found, own);

    let mut found = Variables::new();
    for path in tree::texts(&tree::take(service, "label_file").unwrap_or_default()) {
        let earlier = reader.copy(&found)?;
        let path = Path::new(path);
        reader
            .untracked(|| dotenv::read(path, Format::Compose, &[&earlier], &mut found, reader))
            .context("label_file")?;
    }
    let own = tree::into_fields(tree::take(service, "labels").unwrap_or_default());
    put(service, "labels", found, own);
    Ok(())
}

/// Takes a mapping of variables, in which those without a value get the project's, if it has one.
fn take_resolved(
    parent: &mut Value,
    key: &str,
    variables: &Variables,
    reader: &Reader<'_>,
) -> Result<Map<String, Value>> {
    let mut own = tree::into_fields(tree::take(parent, key).unwrap_or_default());
    for (name, value) in own.iter_mut().filter(|(_, value)| value.is_null()) {
        if let Some(found) = reader.variable(&[variables], name, false)? {
            reader.spend(0, found.len())?;
            *value = found.into();
        }
    }
    Ok(own)
}

/// Sets a key to the entries `from_files`, overridden by the Compose file's `own`, unless both are
/// empty.
fn put(parent: &mut Value, key: &str, from_files: Variables, own: Map<String, Value>) {
    let all: Map<String, Value> =
        from_files.into_iter().map(|(name, value)| (name, value.into())).chain(own).collect();
    if !all.is_empty() {
        parent[key] = Value::Object(all);
    }
}

/// Reads a service's env files, which can refer to the project's variables, to the service's, and
/// to earlier lines.
fn read_env_files(
    files: &Value,
    own: &Map<String, Value>,
    variables: &Variables,
    reader: &Reader<'_>,
) -> Result<Variables> {
    let own: Variables = own
        .iter()
        .filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())))
        .collect();
    let mut found = Variables::new();
    for file in tree::items(files) {
        let path = Path::new(tree::text(&file["path"]));
        let is_required = file["required"] != false;
        let format = match tree::text(&file["format"]) {
            "" | ".env" => Format::Compose,
            "raw" => Format::Raw,
            _ if !is_required && !path.exists() => continue,
            other => bail!("unknown format {other:?}. Write raw, or leave out `format`."),
        };
        dotenv::read_env_file(path, format, is_required, &[variables, &own], &mut found, reader)?;
    }
    Ok(found)
}
