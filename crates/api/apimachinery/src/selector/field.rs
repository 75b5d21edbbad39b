//! Field selectors: `status.phase!=Running,spec.nodeName=n1` (upstream `pkg/fields/selector.go`).

use std::fmt;

use super::{Error, Lookup};
use crate::names;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldTerm {
    /// Field path, such as `status.phase`.
    pub field: String,
    /// Value, unescaped.
    pub value: String,
    /// Whether it must be equal, or must differ.
    pub equal: bool,
}

/// A conjunction of terms. The default selector matches everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FieldSelector {
    /// Terms in the order given.
    pub terms: Vec<FieldTerm>,
}

impl FieldSelector {
    /// Parses a query parameter. An empty string matches everything.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let mut terms = Vec::new();
        for part in split(text) {
            if part.is_empty() {
                continue;
            }
            let invalid =
                || Error(format!("invalid selector: '{text}'; can't understand '{part}'"));
            let (field, equal, value) = comparison(part).ok_or_else(invalid)?;
            let value = unescape(value)?;
            terms.push(FieldTerm { field: field.to_owned(), value, equal });
        }
        Ok(Self { terms })
    }

    /// Whether the fields meet all terms; an absent field reads as empty.
    pub fn matches(&self, fields: &(impl Lookup + ?Sized)) -> bool {
        self.terms.iter().all(|term| {
            let value = fields.lookup(&term.field).unwrap_or_default();
            (value == term.value) == term.equal
        })
    }

    /// The value that the selector requires for `field`, if any.
    pub fn requires(&self, field: &str) -> Option<&str> {
        self.terms
            .iter()
            .find(|term| term.equal && term.field == field)
            .map(|term| term.value.as_str())
    }

    /// The name of the only object that the selector can match. Such a list or watch only needs
    /// permission for that object.
    pub fn name(&self) -> Option<&str> {
        let name = self.requires("metadata.name")?;
        names::path_segment(name, false).is_empty().then_some(name)
    }

    pub fn is_everything(&self) -> bool {
        self.terms.is_empty()
    }
}

impl fmt::Display for FieldSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (idx, term) in self.terms.iter().enumerate() {
            let FieldTerm { field, value, equal } = term;
            let comma = if idx == 0 { "" } else { "," };
            let operator = if *equal { "=" } else { "!=" };
            let value = value.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
            write!(f, "{comma}{field}{operator}{value}")?;
        }
        Ok(())
    }
}

/// Splits at unescaped commas.
fn split(text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut escaped = false;
    for (idx, c) in text.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            ',' => {
                parts.push(&text[start..idx]);
                start = idx + 1;
            }
            _ => {}
        }
    }
    parts.push(&text[start..]);
    parts
}

/// Splits a term into its field, whether it tests for equality, and its still escaped value.
fn comparison(part: &str) -> Option<(&str, bool, &str)> {
    let idx = part.find(['=', '!'])?;
    let (field, rest) = part.split_at(idx);
    let (equal, value) = match rest {
        rest if rest.starts_with("!=") => (false, &rest[2..]),
        rest if rest.starts_with("==") => (true, &rest[2..]),
        rest if rest.starts_with('=') => (true, &rest[1..]),
        _ => return None,
    };
    Some((field, equal, value))
}

fn unescape(value: &str) -> Result<String, Error> {
    let mut unescaped = String::with_capacity(value.len());
    let mut chars = value.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some(escaped @ ('\\' | ',' | '=')) => unescaped.push(escaped),
                _ => {
                    return Err(Error(format!(
                        "invalid field selector: invalid escape sequence in {value}"
                    )));
                }
            },
            ',' | '=' => {
                return Err(Error(format!(
                    "invalid field selector: unescaped character {c} in {value}"
                )));
            }
            c => unescaped.push(c),
        }
    }
    Ok(unescaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_match_and_absent_fields_are_empty() {
        let fields = [("status.phase", "Running"), ("spec.nodeName", "n1")];
        for (text, matches) in [
            ("", true),
            ("status.phase=Running", true),
            ("status.phase==Running,spec.nodeName!=n2", true),
            ("status.phase!=Running", false),
            ("absent=", true),
            ("absent!=x", true),
        ] {
            assert_eq!(FieldSelector::parse(text).unwrap().matches(&fields[..]), matches, "{text}");
        }
    }

    #[test]
    fn escapes_round_trip() {
        let selector = FieldSelector::parse(r"a=x\,y\=z\\").unwrap();
        assert_eq!(selector.requires("a"), Some(r"x,y=z\"));
        assert_eq!(selector.to_string(), r"a=x\,y\=z\\");
        for malformed in ["a", r"a=\x", "a=b=c", "a!b"] {
            assert!(FieldSelector::parse(malformed).is_err(), "{malformed}");
        }
    }
}
