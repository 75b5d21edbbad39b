//! The keys of a TOML config as a flat map, in which layers can be merged and compared.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow};
use serde::Serialize;
use serde::de::{self, DeserializeOwned, Deserializer, Visitor};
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
        anyhow!(error.to_string().split_whitespace().collect::<Vec<_>>().join(" "))
    })
}

/// The top-level keys of a config struct, including those without a default value.
pub fn names<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut names: &[&str] = &[];
    // The struct passes its keys to the deserializer, which then always fails.
    let _ = T::deserialize(FieldNames(&mut names));
    names
}

struct FieldNames<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for FieldNames<'_> {
    type Error = de::value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("there are no values"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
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
