//! The keys of a TOML config as a flat map, in which layers can be merged and compared.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow};
use serde::Serialize;
use serde::de::DeserializeOwned;
use toml::{Table, Value};

/// The names of the enclosing tables, followed by the key's own name. Never empty.
pub type Key = Vec<String>;
/// All values but tables. An array is one value.
pub type Keys = BTreeMap<Key, Value>;

pub fn of(config: &impl Serialize) -> Result<Keys> {
    Ok(flatten(Table::try_from(config)?))
}

pub fn flatten(table: Table) -> Keys {
    let mut keys = Keys::new();
    let mut tables = vec![(Key::new(), table)];
    while let Some((prefix, table)) = tables.pop() {
        for (name, value) in table {
            let mut key = prefix.clone();
            match &mut key[..] {
                // Without quotes, TOML splits a signal such as `nodefs.available` at its dot.
                [table, signal] if table == "eviction-hard" => *signal = format!("{signal}.{name}"),
                _ => key.push(name),
            }
            match value {
                Value::Table(inner) => tables.push((key, inner)),
                value => {
                    keys.insert(key, value);
                }
            }
        }
    }
    keys
}

pub fn decode<T: DeserializeOwned>(keys: &Keys) -> Result<T> {
    let mut root = Table::new();
    for (key, value) in keys {
        insert(&mut root, key, value);
    }
    Value::Table(root).try_into().map_err(|error: toml::de::Error| {
        let message = error.to_string();
        // The list of all known keys would bury the unknown one.
        let message = message.split(", expected one of").next().unwrap_or(&message);
        anyhow!(message.split_whitespace().collect::<Vec<_>>().join(" "))
    })
}

/// A plain value in the place of a table stays, so that decoding reports its type.
fn insert(table: &mut Table, key: &[String], value: &Value) {
    match key {
        [] => {}
        [name] => {
            table.insert(name.clone(), value.clone());
        }
        [name, rest @ ..] => {
            let entry = table.entry(name.clone()).or_insert_with(|| Table::new().into());
            if let Value::Table(inner) = entry {
                insert(inner, rest, value);
            }
        }
    }
}
