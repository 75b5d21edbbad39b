//! [`Mapping`] wraps a mapping of the Compose file, and removes each key when the conversion
//! handles it. The keys that remain are not supported, and are reported to the user.

use std::cell::RefCell;
use std::fmt::Display;

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value};

use crate::{units, unsupported};

/// Warnings for the user that are collected during a conversion.
#[derive(Debug, Default)]
pub struct Warnings(RefCell<Vec<String>>);

impl Warnings {
    pub fn push(&self, note: impl Into<String>) {
        let note = note.into();
        let mut notes = self.0.borrow_mut();
        // The items of a list often cause the same note.
        if notes.last() != Some(&note) {
            notes.push(note);
        }
    }

    pub fn into_vec(self) -> Vec<String> {
        self.0.into_inner()
    }
}

/// A mapping at a path of the file.
pub struct Mapping<'a> {
    /// Its position in the file, such as `services.web`.
    pub path_in_file: String,
    fields: Map<String, Value>,
    pub warnings: &'a Warnings,
}

impl<'a> Mapping<'a> {
    /// Wraps a mapping. `null` counts as an empty one.
    pub fn new(
        path_in_file: impl Into<String>,
        value: Value,
        warnings: &'a Warnings,
    ) -> Result<Self> {
        let path_in_file = path_in_file.into();
        let fields = match value {
            Value::Object(fields) => fields,
            Value::Null => Map::new(),
            other => bail!("{path_in_file}: expected a mapping, got {other}"),
        };
        Ok(Self { path_in_file, fields, warnings })
    }

    /// Takes a key. `null` counts as absent.
    pub fn take(&mut self, key: &str) -> Option<Value> {
        self.fields.remove(key).filter(|value| !value.is_null())
    }

    pub fn has(&self, key: &str) -> bool {
        self.fields.get(key).is_some_and(|value| !value.is_null())
    }

    /// The keys that have not been taken.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.fields.keys().map(String::as_str)
    }

    /// Takes a scalar as text.
    pub fn text(&mut self, key: &str) -> Result<Option<String>> {
        self.take(key).map(|value| scalar(&value)).transpose().with_context(|| self.path(key))
    }

    pub fn number(&mut self, key: &str) -> Result<Option<i64>> {
        let number = self.text(key)?.map(|text| text.parse());
        number.transpose().with_context(|| format!("{}: expected an integer", self.path(key)))
    }

    /// Takes a boolean. An absent one is false.
    pub fn flag(&mut self, key: &str) -> Result<bool> {
        self.text(key)?
            .map_or(Ok(false), |text| text.parse::<bool>())
            .with_context(|| format!("{}: expected true or false", self.path(key)))
    }

    /// Takes a list. A single scalar counts as a list of one.
    pub fn list(&mut self, key: &str) -> Vec<Value> {
        match self.take(key) {
            Some(Value::Array(items)) => items,
            other => other.into_iter().collect(),
        }
    }

    /// Takes a list of scalars as text.
    pub fn strings(&mut self, key: &str) -> Result<Vec<String>> {
        let items = self.list(key);
        items.iter().map(scalar).collect::<Result<_>>().with_context(|| self.path(key))
    }

    /// Takes a mapping of names to scalars. Names without a value are left out.
    pub fn pairs(&mut self, key: &str) -> Result<Vec<(String, String)>> {
        let fields = self.nested(key)?.fields.into_iter().filter(|(_, value)| !value.is_null());
        let pairs = fields.map(|(name, value)| Ok((name, scalar(&value)?)));
        pairs.collect::<Result<_>>().with_context(|| self.path(key))
    }

    /// Takes a list of mappings.
    pub fn mappings(&mut self, key: &str) -> Result<Vec<Mapping<'a>>> {
        let items = self
            .list(key)
            .into_iter()
            .map(|item| Mapping::new(self.path(key), item, self.warnings));
        items.collect()
    }

    /// Takes a size in bytes. Zero and less mean no limit, and count as absent.
    pub fn size(&mut self, key: &str) -> Result<Option<i64>> {
        let size = self.text(key)?.map(|text| units::bytes(&text)).transpose();
        Ok(size.with_context(|| self.path(key))?.filter(|size| *size > 0))
    }

    /// Takes a duration in seconds, rounded up.
    pub fn seconds(&mut self, key: &str) -> Result<Option<i64>> {
        let seconds = self.text(key)?.map(|text| units::seconds(&text));
        seconds.transpose().with_context(|| self.path(key))
    }

    /// Takes a nested mapping.
    pub fn nested(&mut self, key: &str) -> Result<Mapping<'a>> {
        let value = self.take(key).unwrap_or_default();
        Mapping::new(self.path(key), value, self.warnings)
    }

    /// Takes a mapping of names to mappings.
    pub fn entries(&mut self, key: &str) -> Result<Vec<(String, Mapping<'a>)>> {
        let nested = self.nested(key)?;
        let entry = |(name, value)| {
            let path = format!("{}.{name}", nested.path_in_file);
            Ok((name, Mapping::new(path, value, self.warnings)?))
        };
        nested.fields.into_iter().map(entry).collect()
    }

    /// Fails for any other key than these. The loader does not check the values of `x-` keys.
    pub fn allow_only(&self, keys: &[&str]) -> Result<()> {
        if let Some(key) = self.keys().find(|it| !keys.contains(it))
            && let [others @ .., last] = keys
        {
            let others = others.join(", ");
            bail!("{}: unknown key {key:?}: expected {others} or {last}", self.path_in_file);
        }
        Ok(())
    }

    /// Discards keys that have no effect on a cluster.
    pub fn skip(&mut self, keys: &[&str]) {
        for key in keys {
            self.fields.remove(*key);
        }
    }

    /// Tells the user how a key is treated differently than by Compose.
    pub fn note(&self, key: &str, text: impl Display) {
        self.warnings.push(format!("{}: {text}", self.path(key)));
    }

    /// Reports the keys that were not taken, except for empty ones and extensions (`x-`).
    pub fn finish(self) {
        for (key, value) in &self.fields {
            if !key.starts_with("x-") && !is_empty(value) {
                let path = self.path(key);
                let consequence = unsupported::consequence(&path);
                self.warnings.push(format!("{path} is ignored: {consequence}"));
            }
        }
    }

    /// The path of a key, for messages.
    pub fn path(&self, key: &str) -> String {
        match self.path_in_file.as_str() {
            "" => key.to_owned(),
            path_in_file => format!("{path_in_file}.{key}"),
        }
    }
}

/// A scalar as text.
pub fn scalar(value: &Value) -> Result<String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Number(_) | Value::Bool(_) => Ok(value.to_string()),
        other => bail!("expected a scalar, got {other}"),
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        _ => false,
    }
}

/// Sets a field of an object, unless the value is null, an empty list or an empty mapping.
pub fn set(object: &mut Value, name: &str, value: impl Into<Value>) {
    let value = value.into();
    if !is_empty(&value) {
        object[name] = value;
    }
}

/// Appends to a list in an object, unless the list has the item already.
pub fn append(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) if items.contains(&item) => {}
        Value::Array(items) => items.push(item),
        _ => *list = vec![item].into(),
    }
}
