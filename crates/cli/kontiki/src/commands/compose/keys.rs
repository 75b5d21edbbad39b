//! Mappings from which keys are removed as they are handled. The remaining keys are not supported, and are reported to the
//! user.

use std::cell::RefCell;

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value};

/// What people should know of a conversion.
#[derive(Debug, Default)]
pub struct Notes(RefCell<Vec<String>>);

impl Notes {
    /// Adds one.
    pub fn say(&self, note: impl Into<String>) {
        self.0.borrow_mut().push(note.into());
    }

    /// All of them.
    pub fn into_vec(self) -> Vec<String> {
        self.0.into_inner()
    }
}

/// A mapping at a path of the file.
#[derive(Clone)]
pub struct Keys<'a> {
    /// Where it stands, such as `services.web`.
    pub at: String,
    fields: Map<String, Value>,
    /// Where notes go.
    pub notes: &'a Notes,
}

impl<'a> Keys<'a> {
    /// The mapping that a value is; nothing is an empty one.
    pub fn new(at: impl Into<String>, value: Value, notes: &'a Notes) -> Result<Self> {
        let at = at.into();
        match value {
            Value::Object(fields) => Ok(Self { at, fields, notes }),
            Value::Null => Ok(Self {
                at,
                fields: Map::new(),
                notes,
            }),
            other => bail!("{at}: a mapping is expected, not {other}"),
        }
    }

    /// Takes a key; `null` is none.
    pub fn take(&mut self, key: &str) -> Option<Value> {
        self.fields.remove(key).filter(|value| !value.is_null())
    }

    /// Whether a key is there.
    pub fn has(&self, key: &str) -> bool {
        self.fields.contains_key(key)
    }

    /// Takes a scalar as text.
    pub fn text(&mut self, key: &str) -> Result<Option<String>> {
        let value = self.take(key).map(|value| scalar(&value));
        value.transpose().with_context(|| self.path(key))
    }

    /// Takes a number.
    pub fn number(&mut self, key: &str) -> Result<Option<i64>> {
        let number = self.text(key)?.map(|text| text.parse());
        number
            .transpose()
            .with_context(|| format!("{}: a whole number is expected", self.path(key)))
    }

    /// Takes a yes or no.
    pub fn flag(&mut self, key: &str) -> Result<Option<bool>> {
        let flag = self.text(key)?.map(|text| text.parse());
        flag.transpose()
            .with_context(|| format!("{}: true or false is expected", self.path(key)))
    }

    /// Takes a list; one scalar is a list of it.
    pub fn list(&mut self, key: &str) -> Vec<Value> {
        match self.take(key) {
            Some(Value::Array(items)) => items,
            other => other.into_iter().collect(),
        }
    }

    /// Takes a list of scalars as text.
    pub fn texts(&mut self, key: &str) -> Result<Vec<String>> {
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
                .map(|(name, value)| {
                    Ok((
                        name,
                        (!value.is_null()).then(|| scalar(&value)).transpose()?,
                    ))
                })
                .collect::<Result<Vec<_>>>(),
            Some(Value::Array(items)) => {
                items.iter().map(|item| Ok(pair(&scalar(item)?))).collect()
            }
            None => Ok(Vec::new()),
            Some(other) => Err(anyhow::anyhow!(
                "a mapping or a list is expected, not {other}"
            )),
        };
        pairs.with_context(|| self.path(key))
    }

    /// Takes a mapping within this one.
    pub fn within(&mut self, key: &str) -> Result<Keys<'a>> {
        let value = self.take(key).unwrap_or_default();
        Keys::new(self.path(key), value, self.notes)
    }

    /// Takes a mapping of names to mappings.
    pub fn entries(&mut self, key: &str) -> Result<Vec<(String, Keys<'a>)>> {
        let within = self.within(key)?;
        let entry = |(name, value)| {
            let keys = Keys::new(format!("{}.{name}", within.at), value, self.notes)?;
            Ok((name, keys))
        };
        within.fields.into_iter().map(entry).collect()
    }

    /// Takes a key that changes nothing on a cluster.
    pub fn skip(&mut self, keys: &[&str]) {
        for key in keys {
            self.fields.remove(*key);
        }
    }

    /// Names what was not taken; keys that begin with `x-` are the user's own.
    pub fn finish(self) {
        for key in self.fields.keys().filter(|key| !key.starts_with("x-")) {
            self.notes.say(format!("{} is ignored", self.path(key)));
        }
    }

    /// The path of a key, for messages.
    pub fn path(&self, key: &str) -> String {
        match self.at.as_str() {
            "" => key.to_owned(),
            at => format!("{at}.{key}"),
        }
    }
}

/// A scalar as text.
pub fn scalar(value: &Value) -> Result<String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Number(_) | Value::Bool(_) => Ok(value.to_string()),
        other => bail!("a single value is expected, not {other}"),
    }
}

/// `A=b`, or `A` alone.
pub fn pair(text: &str) -> (String, Option<String>) {
    match text.split_once('=') {
        Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
        None => (text.to_owned(), None),
    }
}
