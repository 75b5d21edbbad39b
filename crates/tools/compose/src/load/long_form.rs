//! Rewrites the short forms of a document as long ones. Malformed values are left for the schema to
//! refuse.

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Map, Value, json};

use super::reader::Reader;
use super::{scalar, short_syntax, tree};

/// The lists of which a single entry may be written without the list.
const LISTS: [&str; 8] = [
    "services.*.build.no_cache_filter",
    "services.*.develop.watch.*.ignore",
    "services.*.develop.watch.*.include",
    "services.*.dns",
    "services.*.dns_search",
    "services.*.env_file",
    "services.*.label_file",
    "services.*.tmpfs",
];

/// Brings a document into long form. Doing so again changes nothing.
pub fn expand(document: &mut Value, reader: &Reader<'_>) -> Result<()> {
    tree::update(document, "services.*.build", build);
    for pattern in LISTS {
        tree::update(document, pattern, |value| {
            if value.is_string() {
                *value = Value::Array(vec![value.take()]);
            }
        });
    }
    tree::update(document, "services.*.dns", |servers| {
        if let Value::Array(servers) = servers {
            servers.retain(|server| server != "");
        }
    });
    tree::update(document, "services.*.depends_on", dependencies);
    tree::update(document, "services.*.depends_on.*", |dependency| {
        tree::set_default(dependency, "condition", "service_started");
        tree::set_default(dependency, "required", true);
    });
    tree::update(document, "services.*.env_file.*", |file| wrap(file, "path"));
    tree::update(document, "services.*.networks", names);
    tree::update(document, "services.*.models", names);
    for pattern in ["services.*.configs.*", "services.*.secrets.*", "services.*.build.secrets.*"] {
        tree::update(document, pattern, |mount| wrap(mount, "source"));
    }
    tree::update(document, "services.*.gpus", |gpus| {
        if *gpus == "all" {
            *gpus = json!([{"count": "all"}]);
        }
    });
    tree::visit(document, "services.*.build.additional_contexts", assignments)?;
    tree::visit(document, "services.*.build.ssh", assignments)?;
    tree::visit(document, "services.*.volumes.*", |mount| parse(mount, short_syntax::mount))?;
    tree::visit(document, "services.*.devices.*", |device| parse(device, short_syntax::device))?;
    tree::visit(document, "services.*.ports", |list| ports(list, reader))?;
    for pattern in ["networks.*", "volumes.*", "secrets.*", "configs.*"] {
        tree::visit(document, pattern, external)?;
    }
    Ok(())
}

/// `build: DIR`.
pub fn build(value: &mut Value) {
    wrap(value, "context");
}

/// `depends_on: [NAME]`.
pub fn dependencies(value: &mut Value) {
    to_mapping(value, &json!({"condition": "service_started", "required": true}));
}

/// `networks: [NAME]` and `models: [NAME]`.
pub fn names(value: &mut Value) {
    to_mapping(value, &Value::Null);
}

fn to_mapping(value: &mut Value, entry: &Value) {
    if value.as_array().is_some_and(|names| names.iter().all(Value::is_string)) {
        *value = tree::texts(value).map(|name| (name, entry.clone())).collect();
    }
}

/// Turns a string into a mapping with that string under `key`.
fn wrap(value: &mut Value, key: &str) {
    if value.is_string() {
        *value = json!({key: value.take()});
    }
}

fn parse(value: &mut Value, parser: fn(&str) -> Result<Value>) -> Result<()> {
    if let Value::String(text) = value {
        *value = parser(text)?;
    }
    Ok(())
}

/// Turns `[NAME=value]` into a mapping. Only `default`, the SSH agent, goes without a value.
fn assignments(value: &mut Value) -> Result<()> {
    let Value::Array(items) = value else {
        return Ok(());
    };
    let mut fields = Map::new();
    for item in items {
        match tree::text(item).split_once('=') {
            Some((name, value)) => fields.insert(name.to_owned(), value.into()),
            None if *item == "default" => fields.insert("default".to_owned(), Value::Null),
            None => bail!("expected a list of NAME=value"),
        };
    }
    *value = Value::Object(fields);
    Ok(())
}

fn ports(list: &mut Value, reader: &Reader<'_>) -> Result<()> {
    let Value::Array(entries) = list else {
        return Ok(());
    };
    for entry in std::mem::take(entries) {
        if entry.is_string() || entry.is_number() {
            let text = scalar::to_text(&entry);
            let ports =
                short_syntax::ports(&text).with_context(|| format!("invalid port {text:?}"))?;
            reader.spend(ports.iter().map(|port| tree::fields(port).count()).sum(), 0)?;
            entries.extend(ports);
        } else {
            entries.push(entry);
        }
    }
    Ok(())
}

/// `external: {name: NAME}`, the older way to write `external: true` and `name: NAME`.
fn external(resource: &mut Value) -> Result<()> {
    let Some(external) = resource.get_mut("external").filter(|it| it.is_object()) else {
        return Ok(());
    };
    let mut old = std::mem::replace(external, true.into());
    if let Some(name) = tree::take(&mut old, "name") {
        tree::set_default(resource, "name", name.clone());
        ensure!(resource["name"] == name, "name and external.name differ. Keep only name.");
    }
    match tree::fields(&old).find(|(key, _)| !key.starts_with("x-")) {
        Some((key, _)) => bail!("external: unknown key {key:?}"),
        None => Ok(()),
    }
}
