//! Defines the shapes that values in a Compose file can have. Each value is checked after every
//! file, and converted after the last file.
//!
//! Checking and converting are separate steps, because a later file may replace a value that cannot
//! be converted, such as an unset variable.

use std::collections::HashSet;

use anyhow::{Context, Result, anyhow, bail};
use serde_json::{Map, Value};

use super::reader::Reader;
use super::{scalar, tree, values};

/// A key of a mapping and the shape of its value.
pub type Field = (&'static str, Shape);

/// What a value in long form may be. Because of interpolation, flags and numbers may also be
/// strings.
pub enum Shape {
    Text,
    /// A string or a number, which becomes a string.
    TextOrNumber,
    /// Any scalar, which becomes a string.
    Scalar,
    /// A string that passes a test, and a description of such strings.
    Matching(fn(&str) -> bool, &'static str),
    Choice(&'static [&'static str]),
    Flag,
    /// A flag that is on unless it is turned off.
    OptOut,
    Integer,
    /// An integer between two bounds, inclusive.
    Bounded(i64, i64),
    Float,
    /// A number of devices, or `all`, which becomes -1.
    Count,
    Bytes,
    Duration,
    /// File permissions, which become octal text.
    Mode,
    Command,
    /// The command of a health check.
    Test,
    Hosts,
    /// A mapping of scalars or a list of `NAME=value`. A name alone has the empty value.
    Pairs,
    /// Like `Pairs`, but a name alone has no value.
    Variables,
    List(&'static Shape),
    /// A list without duplicates.
    Set(&'static Shape),
    /// A list, or a single entry without the list.
    Several(&'static Shape),
    /// A mapping with any keys.
    Map(&'static Shape),
    /// A mapping from the names of services, volumes and the like.
    Named(&'static Shape),
    /// A mapping with these keys, and extensions.
    Object(&'static [Field]),
    /// The first shape for a mapping, and the second for anything else.
    Either(&'static Shape, &'static Shape),
    Nullable(&'static Shape),
    /// A field that must be there.
    Required(&'static Shape),
    /// A field whose zero value differs from its absence. Other fields are left out if they are
    /// zero.
    Kept(&'static Shape),
    /// A field that is in the result even if it is absent.
    Always(&'static Shape),
}

/// An error about the value at a path, which is empty for the root.
fn at(path: &str, message: String) -> anyhow::Error {
    if path.is_empty() { anyhow!(message) } else { anyhow!("{path}: {message}") }
}

fn is_scalar(value: &Value) -> bool {
    !value.is_array() && !value.is_object()
}

impl Shape {
    /// Refuses unknown keys and values of the wrong type.
    pub fn check(&self, value: &Value, path: &str) -> Result<()> {
        use Shape::*;
        let expect = |is_right: bool, expected: &str| {
            let found = match value {
                _ if is_right => return Ok(()),
                Value::Null => "but it is empty",
                Value::Bool(_) | Value::Number(_) if expected == "a string" => {
                    "so put it in quotes"
                }
                Value::Bool(_) => "not true or false",
                Value::Number(_) => "not a number",
                Value::String(_) => "not a string",
                Value::Array(_) => "not a list",
                Value::Object(_) => "not a mapping",
            };
            Err(at(path, format!("expected {expected}, {found}")))
        };
        let check_fields = |shape: &Shape| {
            tree::fields(value).try_for_each(|(key, it)| shape.check(it, &tree::join(path, key)))
        };
        let is_text = value.is_string();
        match self {
            Text => expect(is_text, "a string"),
            Duration => expect(is_text, "a duration such as 1m30s"),
            TextOrNumber => expect(is_text || value.is_number(), "a string"),
            Scalar => expect(is_scalar(value), "a string"),
            Flag | OptOut => expect(is_text || value.is_boolean(), "true or false"),
            Integer | Bounded(..) | Float | Count | Bytes | Mode => {
                expect(is_text || value.is_number(), "a number")
            }
            Matching(test, expected) => match value.as_str() {
                Some(text) if !test(text) => Err(at(path, format!("expected {expected}"))),
                _ => Text.check(value, path),
            },
            Choice(choices) => match value.as_str() {
                Some(text) if choices.contains(&text) => Ok(()),
                _ => Err(at(path, format!("expected one of {}", choices.join(", ")))),
            },
            Command if value.is_null() => Ok(()),
            Command | Test => Several(&Text).check(value, path),
            Hosts if value.is_object() => check_fields(&Several(&Text)),
            Pairs | Variables if value.is_object() => check_fields(&Scalar),
            Hosts | Pairs | Variables => {
                expect(value.is_array(), "a mapping or a list")?;
                Set(&Text).check(value, path)
            }
            Several(shape) if !value.is_array() => shape.check(value, path),
            List(shape) | Set(shape) | Several(shape) => {
                expect(value.is_array(), "a list")?;
                let mut seen = HashSet::new();
                for (idx, item) in tree::items(value).iter().enumerate() {
                    shape.check(item, &format!("{path}[{idx}]"))?;
                    if matches!(self, Set(_)) && !seen.insert(item) {
                        bail!("{path}[{idx}]: the list has this entry twice");
                    }
                }
                Ok(())
            }
            Map(shape) => expect(value.is_object(), "a mapping").and_then(|()| check_fields(shape)),
            Named(shape) => {
                let is_name = |name: &str| {
                    !name.is_empty()
                        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
                };
                if let Some((name, _)) = tree::fields(value).find(|(name, _)| !is_name(name)) {
                    bail!("{path}: invalid name {name:?}: use letters, digits, '.', '_' and '-'");
                }
                Map(shape).check(value, path)
            }
            Object(fields) => expect(value.is_object(), "a mapping")
                .and_then(|()| check_object(fields, value, path)),
            Either(mapping, other) => {
                if value.is_object() { mapping } else { other }.check(value, path)
            }
            Nullable(_) if value.is_null() => Ok(()),
            Nullable(shape) | Required(shape) | Kept(shape) | Always(shape) => {
                shape.check(value, path)
            }
        }
    }

    /// Converts a checked value into the one form that this shape has in the result.
    pub fn convert(&self, value: Value, path: &str, reader: &Reader<'_>) -> Result<Value> {
        use Shape::*;
        match (self, value) {
            (Always(Object(fields)), Value::Null) => {
                convert_object(fields, serde_json::Map::new(), path, reader)
            }
            (Nullable(_), Value::Null) => Ok(Value::Null),
            (Nullable(shape) | Required(shape) | Kept(shape) | Always(shape), value) => {
                shape.convert(value, path, reader)
            }
            (Either(mapping, other), value) => {
                if value.is_object() { mapping } else { other }.convert(value, path, reader)
            }
            (Object(fields), value) => {
                convert_object(fields, tree::into_fields(value), path, reader)
            }
            (List(shape) | Set(shape) | Several(shape), Value::Array(items)) => items
                .into_iter()
                .enumerate()
                .map(|(idx, item)| shape.convert(item, &format!("{path}[{idx}]"), reader))
                .collect(),
            (Several(shape), single) => Ok(vec![shape.convert(single, path, reader)?].into()),
            (Map(shape) | Named(shape), value) => {
                let convert = |(key, value): (String, Value)| {
                    let value = shape.convert(value, &tree::join(path, &key), reader)?;
                    Ok((key, value))
                };
                tree::into_fields(value).into_iter().map(convert).collect()
            }
            (Command, Value::String(command)) => {
                let (words, operator) = values::words(&command).with_context(|| path.to_owned())?;
                if let Some(operator) = operator {
                    reader.warn(format!(
                        "{path}: as in Compose, everything from the unquoted {operator} on is \
                         dropped. To run the whole command, use sh -c '...'."
                    ));
                }
                Ok(words.into())
            }
            (Bytes, value) if value.is_f64() => {
                reader.warn(format!(
                    "{path}: as in Compose, a size with a fraction and no unit is ignored"
                ));
                Ok("0".into())
            }
            (_, value) => self.convert_leaf(value).with_context(|| path.to_owned()),
        }
    }

    fn convert_leaf(&self, value: Value) -> Result<Value> {
        use Shape::*;
        let text = || scalar::to_text(&value);
        let integer = || {
            let number = value.as_i64().or(value.as_f64().map(|it| it as i64));
            number.or_else(|| text().parse().ok()).context("expected an integer")
        };
        Ok(match self {
            TextOrNumber | Scalar => text().into(),
            Flag | OptOut => values::flag(&value).context("expected true or false")?.into(),
            Count if text().eq_ignore_ascii_case("all") => (-1).into(),
            Integer | Count => integer()?.into(),
            Bounded(min, max) => {
                let number = Some(integer()?).filter(|it| (min..=max).contains(&it));
                number.with_context(|| format!("expected an integer from {min} to {max}"))?.into()
            }
            Float => {
                // Compose keeps 32 bits.
                let number = text().parse::<f32>().ok().filter(|it| it.is_finite());
                serde_json::from_str(&number.context("expected a number")?.to_string())?
            }
            Bytes => values::bytes(&text())
                .context("expected a size such as 512m or 1.5g")?
                .to_string()
                .into(),
            Duration => {
                values::duration(&text()).context("expected a duration such as 1m30s")?.into()
            }
            Mode => {
                let mode = value.as_u64().or_else(|| u64::from_str_radix(value.as_str()?, 8).ok());
                format!("0{:o}", mode.context("expected permissions such as 0440")?).into()
            }
            Test if value.is_string() => vec!["CMD-SHELL".into(), value].into(),
            Hosts => values::hosts(&value)?.into(),
            Pairs => pairs(&value).map(|(name, value)| (name, value.unwrap_or_default())).collect(),
            Variables => {
                let is_padded =
                    |name: &&str| value.is_array() && name.ends_with(char::is_whitespace);
                if let Some(name) = pairs(&value).map(|(name, _)| name).find(is_padded) {
                    bail!("the name {name:?} ends with a space. Write NAME=value.");
                }
                pairs(&value).collect()
            }
            _ => value,
        })
    }

    /// Whether a converted value is equivalent to an absent one.
    fn is_zero(&self, value: &Value) -> bool {
        use Shape::*;
        match (self, value) {
            (Always(_), _) => false,
            (_, Value::Null) => true,
            (Kept(_) | Object(_), _) => false,
            (Nullable(shape) | Required(shape), _) => shape.is_zero(value),
            (OptOut, _) => *value == true,
            (Bytes, _) => *value == "0",
            (Duration, _) => *value == "0s",
            (_, Value::Bool(flag)) => !flag,
            (_, Value::Number(number)) => number.as_f64() == Some(0.0),
            (_, Value::String(text)) => text.is_empty(),
            (_, Value::Array(items)) => items.is_empty(),
            (_, Value::Object(fields)) => fields.is_empty(),
        }
    }
}

/// The names and values of a mapping, or of a list of `NAME=value`.
fn pairs(value: &Value) -> impl Iterator<Item = (&str, Option<String>)> {
    let fields = tree::fields(value)
        .map(|(name, value)| (name.as_str(), (!value.is_null()).then(|| scalar::to_text(value))));
    fields.chain(tree::texts(value).map(|entry| match entry.split_once('=') {
        Some((name, value)) => (name, Some(value.to_owned())),
        None => (entry, None),
    }))
}

fn check_object(fields: &[Field], value: &Value, path: &str) -> Result<()> {
    for (key, value) in tree::fields(value).filter(|(key, _)| !key.starts_with("x-")) {
        let Some((_, shape)) = fields.iter().find(|(name, _)| name == key) else {
            let similar = fields.iter().find(|(name, _)| is_similar(name, key));
            let similar = similar.map(|(name, _)| *name).or_else(|| crate::extensions::meant(key));
            let hint = similar.map(|name| format!(". Did you mean {name}?")).unwrap_or_default();
            return Err(at(path, format!("unknown key {key:?}{hint}")));
        };
        shape.check(value, &tree::join(path, key))?;
    }
    let is_missing =
        |(name, shape): &&Field| matches!(shape, Shape::Required(_)) && value.get(name).is_none();
    match fields.iter().find(is_missing) {
        Some((name, _)) => Err(at(path, format!("{name} is missing"))),
        None => Ok(()),
    }
}

/// Whether a key differs from a known one in at most two adjacent letters.
fn is_similar(known: &str, key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    let known = known.as_bytes();
    let key = key.as_bytes();
    let start = known.iter().zip(key).take_while(|(a, b)| a == b).count();
    let end = known[start..]
        .iter()
        .rev()
        .zip(key[start..].iter().rev())
        .take_while(|(a, b)| a == b)
        .count();
    start + end >= 3 && known.len().max(key.len()) - start - end <= 2
}

fn convert_object(
    fields: &[Field],
    mut object: Map<String, Value>,
    path: &str,
    reader: &Reader<'_>,
) -> Result<Value> {
    for (name, shape) in fields {
        let absent = matches!(shape, Shape::Always(_)).then_some(Value::Null);
        if let Some(value) = object.remove(*name).or(absent) {
            let value = shape.convert(value, &tree::join(path, name), reader)?;
            if !shape.is_zero(&value) {
                object.insert((*name).to_owned(), value);
            }
        }
    }
    Ok(Value::Object(object))
}
