//! Compose's rules for merging a later file, or an extending service, into an earlier one.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use super::{long_form, scalar, tree};

/// The lists of `NAME=value` or of plain words, in which each name counts once.
const NAMED_LISTS: [&str; 20] = [
    "networks.*.labels",
    "services.*.annotations",
    "services.*.build.args",
    "services.*.build.labels",
    "services.*.build.tags",
    "services.*.cap_add",
    "services.*.cap_drop",
    "services.*.deploy.labels",
    "services.*.dns",
    "services.*.dns_opt",
    "services.*.dns_search",
    "services.*.environment",
    "services.*.labels",
    "services.*.links",
    "services.*.networks.*.aliases",
    "services.*.networks.*.link_local_ips",
    "services.*.profiles",
    "services.*.sysctls",
    "services.*.tmpfs",
    "volumes.*.labels",
];

enum Rule {
    /// Mappings are merged key by key, lists get the entries that they lack, and scalars are
    /// replaced.
    ByType,
    Replace,
    /// Both sides become lists of `NAME=value` first.
    Pairs,
    /// Both sides are brought into their long form first.
    Expanded(fn(&mut Value)),
    /// The options of one driver mean nothing to another.
    Logging,
    /// Entries with the same subnet are merged.
    Subnets,
}

fn rule(path: &[&str]) -> Rule {
    match path {
        ["networks" | "volumes", _, "labels"] => Rule::Pairs,
        ["networks", _, "ipam", "config"] => Rule::Subnets,
        ["services", _, key @ ..] => match key {
            ["command" | "entrypoint"] | ["healthcheck", "test"] | ["ulimits", _] => Rule::Replace,
            ["annotations" | "environment" | "labels" | "sysctls"]
            | ["dns" | "dns_opt" | "dns_search" | "env_file" | "label_file" | "tmpfs"]
            | ["build", "additional_contexts" | "args" | "labels"]
            | ["deploy", "labels"] => Rule::Pairs,
            ["extra_hosts"] | ["build", "extra_hosts"] => Rule::Pairs,
            ["build"] => Rule::Expanded(long_form::build),
            ["depends_on"] => Rule::Expanded(long_form::dependencies),
            ["models" | "networks"] => Rule::Expanded(long_form::names),
            ["logging"] => Rule::Logging,
            _ => Rule::ByType,
        },
        _ => Rule::ByType,
    }
}

/// Merges `overlay` into the value that stands at `path` in a document.
pub fn merge(base: &mut Value, mut overlay: Value, path: &[&str]) -> Result<()> {
    let place = || path.iter().fold(String::new(), |place, key| tree::join(&place, key));
    match rule(path) {
        Rule::ByType => {}
        Rule::Replace => *base = Value::Null,
        Rule::Pairs => {
            *base = pairs(base.take()).with_context(place)?.into();
            overlay = pairs(overlay).with_context(place)?.into();
        }
        Rule::Expanded(expand) => {
            expand(base);
            expand(&mut overlay);
        }
        Rule::Logging => {
            if base.get("driver").zip(overlay.get("driver")).is_some_and(|(old, new)| old != new) {
                *base = Value::Null;
            }
        }
        Rule::Subnets => {
            if let (Value::Array(pools), Value::Array(overlays)) = (&mut *base, &mut overlay) {
                *pools = merge_subnets(pools, std::mem::take(overlays), path)?;
            }
        }
    }
    match (base, overlay) {
        (_, Value::Null) => {}
        (Value::Object(fields), Value::Object(overlay)) => {
            for (key, value) in overlay {
                match fields.get_mut(&key) {
                    Some(base) => merge(base, value, &[path, &[key.as_str()]].concat())?,
                    None => drop(fields.insert(key, value)),
                }
            }
        }
        (Value::Array(items), Value::Array(overlay)) => {
            let mut known: HashSet<Value> = items.iter().cloned().collect();
            items.extend(overlay.into_iter().filter(|item| known.insert(item.clone())));
        }
        (Value::Object(_), _) => {
            bail!("{}: expected a mapping, like the value that it overrides", place())
        }
        (Value::Array(_), _) => {
            bail!("{}: expected a list, like the value that it overrides", place())
        }
        (base, overlay) => *base = overlay,
    }
    Ok(())
}

/// A mapping, a list or a single string as a list.
fn pairs(value: Value) -> Result<Vec<Value>> {
    let fields = match value {
        Value::Object(fields) => fields,
        Value::Array(items) => return Ok(items),
        Value::Null => return Ok(Vec::new()),
        single => return Ok(vec![single]),
    };
    let mut pairs = Vec::new();
    for (name, value) in fields {
        let pair = |value: &Value| format!("{name}={}", scalar::to_text(value));
        match &value {
            Value::Null => pairs.push(name),
            Value::Array(values) => pairs.extend(values.iter().map(pair)),
            Value::Object(_) => bail!("the value of {name:?} is a mapping. Put it in quotes."),
            value => pairs.push(pair(value)),
        }
    }
    pairs.sort();
    Ok(pairs.into_iter().map(Value::from).collect())
}

/// The pools of the overlay, each merged over the earlier pool of its subnet.
fn merge_subnets(pools: &[Value], overlays: Vec<Value>, path: &[&str]) -> Result<Vec<Value>> {
    let mut earlier: HashMap<&Value, &Value> =
        pools.iter().map(|pool| (&pool["subnet"], pool)).collect();
    let mut merged = Vec::new();
    for overlay in overlays {
        let key = earlier.get(&overlay["subnet"]).map(|pool| &pool["subnet"]);
        let mut pool = key.and_then(|key| earlier.remove(key)).cloned().unwrap_or_default();
        merge(&mut pool, overlay, &[path, &["pool"]].concat())?;
        merged.push(pool);
    }
    Ok(merged)
}

/// In lists whose entries have an identity, such as the target of a mount, lets the last entry
/// replace the first.
pub fn deduplicate(document: &mut Value) {
    for pattern in NAMED_LISTS {
        keep_last(document, pattern, |entry| Some(entry.as_str()?.split('=').next()?.to_owned()));
    }
    let field = |entry: &Value, key: &str| entry[key].as_str().map(str::to_owned);
    keep_last(document, "services.*.expose", |port| Some(scalar::to_text(port)));
    keep_last(document, "services.*.env_file", |file| field(file, "path"));
    keep_last(document, "services.*.volumes", |mount| field(mount, "target"));
    keep_last(document, "services.*.devices", |device| field(device, "target"));
    for (pattern, folder) in [("services.*.configs", ""), ("services.*.secrets", "/run/secrets")] {
        keep_last(document, pattern, |mount| {
            field(mount, "target").or_else(|| Some(format!("{folder}/{}", field(mount, "source")?)))
        });
    }
    keep_last(document, "services.*.ports", |port| {
        let host = port["host_ip"].as_str().unwrap_or("0.0.0.0");
        let protocol = port["protocol"].as_str().unwrap_or("tcp");
        let target = scalar::to_text(port.get("target")?);
        Some(format!("{host} {} {target} {protocol}", port["published"]))
    });
}

/// Entries without an identity are malformed. They stay, so that the schema refuses them.
fn keep_last(document: &mut Value, pattern: &str, identity: impl Fn(&Value) -> Option<String>) {
    tree::update(document, pattern, |list| {
        let Value::Array(items) = list else { return };
        let mut positions = HashMap::new();
        for item in std::mem::take(items) {
            match identity(&item).map(|identity| positions.entry(identity)) {
                Some(Entry::Occupied(position)) => items[*position.get()] = item,
                Some(Entry::Vacant(position)) => {
                    position.insert(items.len());
                    items.push(item);
                }
                None => items.push(item),
            }
        }
    });
}
