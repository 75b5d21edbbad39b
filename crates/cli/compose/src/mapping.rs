//! Mappings from which keys are removed as they are handled. The remaining keys are not supported, and are reported to the
//! user.

use std::cell::RefCell;

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value};

/// Warnings for the user that are collected during a conversion.
#[derive(Debug, Default)]
pub struct Warnings(RefCell<Vec<String>>);

impl Warnings {
    pub fn push(&self, note: impl Into<String>) {
        self.0.borrow_mut().push(note.into());
    }

    pub fn into_vec(self) -> Vec<String> {
        self.0.into_inner()
    }
}

/// A mapping at a path of the file.
#[derive(Clone)]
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
        Ok(Self {
            path_in_file,
            fields,
            warnings,
        })
    }

    /// Takes a key. `null` counts as absent.
    pub fn take(&mut self, key: &str) -> Option<Value> {
        self.fields.remove(key).filter(|value| !value.is_null())
    }

    pub fn has(&self, key: &str) -> bool {
        self.fields.contains_key(key)
    }

    /// Takes a scalar as text.
    pub fn text(&mut self, key: &str) -> Result<Option<String>> {
        let value = self.take(key).map(|value| scalar(&value));
        value.transpose().with_context(|| self.path(key))
    }

    pub fn number(&mut self, key: &str) -> Result<Option<i64>> {
        let number = self.text(key)?.map(|text| text.parse());
        number
            .transpose()
            .with_context(|| format!("{}: expected an integer", self.path(key)))
    }

    pub fn flag(&mut self, key: &str) -> Result<Option<bool>> {
        let flag = self.text(key)?.map(|text| text.parse());
        flag.transpose()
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
        let items = items.iter().map(scalar).collect::<Result<_>>();
        items.with_context(|| self.path(key))
    }

    /// Takes `{A: b}` or `["A=b"]`; a name alone has no value.
    pub fn pairs(&mut self, key: &str) -> Result<Vec<(String, Option<String>)>> {
        let value = self.take(key);
        let pairs = match value {
            Some(Value::Object(fields)) => fields
                .into_iter()
                .map(|(name, value)| match value {
                    Value::Null => Ok((name, None)),
                    value => Ok((name, Some(scalar(&value)?))),
                })
                .collect::<Result<Vec<_>>>(),
            Some(Value::Array(items)) => {
                items.iter().map(|item| Ok(pair(&scalar(item)?))).collect()
            }
            None => Ok(Vec::new()),
            Some(other) => Err(anyhow::anyhow!("expected a mapping or a list, got {other}")),
        };
        pairs.with_context(|| self.path(key))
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

    /// Discards keys that have no effect on a cluster.
    pub fn skip(&mut self, keys: &[&str]) {
        for key in keys {
            self.fields.remove(*key);
        }
    }

    /// Reports a value of a key that a cluster cannot honour.
    pub fn warn_ignored(&self, key: &str, value: &str) {
        let path = self.path(key);
        self.warnings.push(format!("{path}: {value} is ignored"));
    }

    /// Reports the keys that were not taken, except for extensions (`x-`).
    pub fn finish(self) {
        for key in self.fields.keys().filter(|key| !key.starts_with("x-")) {
            self.warnings.push(format!("{} is ignored", self.path(key)));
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

/// `A=b`, or `A` alone.
pub fn pair(text: &str) -> (String, Option<String>) {
    match text.split_once('=') {
        Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
        None => (text.to_owned(), None),
    }
}
