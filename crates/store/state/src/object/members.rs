//! The members of a stored JSON object, each as text. A write usually changes only a few of them;
//! the others are copied to the next revision as they are, without decoding and encoding them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde::de::Error as _;
use serde_json::{Error, Map, Result, Value};

/// Room for the quotes, the colon and the comma around a member's name.
const PUNCTUATION_BYTES: usize = 4;

/// The members of a compact JSON object, sorted by name as in canonical JSON.
#[derive(Debug, Default)]
pub struct JsonMembers<'a>(BTreeMap<Cow<'a, str>, Member<'a>>);

#[derive(Debug)]
enum Member<'a> {
    Text(Cow<'a, [u8]>),
    Object(JsonMembers<'a>),
    List(Vec<JsonMembers<'a>>),
}

impl<'a> JsonMembers<'a> {
    /// Splits a JSON object into its members, without decoding or checking their values.
    pub fn parse(text: &'a [u8]) -> Result<Self> {
        Self::parse_nested(text, &[])
    }

    /// Like [`Self::parse`], but in the same pass also splits nested objects and lists of objects,
    /// if their name is in `names` and their parent is split.
    pub fn parse_nested(text: &'a [u8], names: &[&str]) -> Result<Self> {
        let mut scanner = Scanner { rest: text };
        match scanner.object(names) {
            Some(members) if scanner.rest.is_empty() => Ok(members),
            _ => Err(Error::custom("expected a compact JSON object")),
        }
    }

    /// Decodes a member; null if it is missing.
    pub fn value(&self, name: &str) -> Result<Value> {
        self.0.get(name).map_or(Ok(Value::Null), Member::value)
    }

    /// Decodes all members.
    pub fn to_value(&self) -> Result<Value> {
        self.value_of(|_| true)
    }

    /// Decodes all members except one.
    pub fn value_without(&self, name: &str) -> Result<Value> {
        self.value_of(|other| other != name)
    }

    fn value_of(&self, is_wanted: impl Fn(&str) -> bool) -> Result<Value> {
        let mut fields = Map::new();
        for (name, member) in self.0.iter().filter(|(name, _)| is_wanted(name)) {
            fields.insert(name.as_ref().to_owned(), member.value()?);
        }
        Ok(Value::Object(fields))
    }

    /// The JSON of a member that has not been split.
    pub fn text(&self, name: &str) -> Option<&[u8]> {
        match self.0.get(name)? {
            Member::Text(text) => Some(text),
            Member::Object(_) | Member::List(_) => None,
        }
    }

    /// A member that has been split as an object.
    pub fn object_mut(&mut self, name: &str) -> Option<&mut Self> {
        match self.0.get_mut(name)? {
            Member::Object(members) => Some(members),
            Member::Text(_) | Member::List(_) => None,
        }
    }

    /// A member that has been split as a list. An empty list is never split.
    pub fn list_mut(&mut self, name: &str) -> Option<&mut Vec<Self>> {
        match self.0.get_mut(name)? {
            Member::List(items) => Some(items),
            Member::Text(_) | Member::Object(_) => None,
        }
    }

    /// Sets or adds a member.
    pub fn set<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<()> {
        self.set_text(name.to_owned(), serde_json::to_vec(value)?);
        Ok(())
    }

    /// Sets or adds a member whose value is canonical JSON already.
    pub fn set_text(&mut self, name: impl Into<Cow<'a, str>>, json: Vec<u8>) {
        self.0.insert(name.into(), Member::Text(json.into()));
    }

    pub fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Edits a member that is itself an object. A missing one starts out empty.
    pub fn edit(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut JsonMembers<'_>) -> Result<()>,
    ) -> Result<()> {
        let mut members = match self.0.get_mut(name) {
            Some(Member::Object(members)) => return change(members),
            Some(Member::Text(text)) => JsonMembers::parse(text)?,
            Some(Member::List(_)) => return Err(Error::custom("expected an object, not a list")),
            None => JsonMembers::default(),
        };
        change(&mut members)?;
        let json = members.to_vec()?;
        self.set_text(name.to_owned(), json);
        Ok(())
    }

    /// The JSON of the whole object. These are exactly the bytes that decoding and encoding
    /// everything would produce.
    pub fn bytes(&self) -> Result<Bytes> {
        self.to_vec().map(Bytes::from)
    }

    fn to_vec(&self) -> Result<Vec<u8>> {
        let mut json = Vec::with_capacity(self.size_hint());
        self.write(&mut json)?;
        Ok(json)
    }

    /// The length of the JSON, unless names need escapes.
    fn size_hint(&self) -> usize {
        let size = |member: &Member<'_>| match member {
            Member::Text(text) => text.len(),
            Member::Object(members) => members.size_hint(),
            Member::List(items) => 1 + items.iter().map(|it| it.size_hint() + 1).sum::<usize>(),
        };
        let members = self.0.iter();
        let sizes = members.map(|(name, member)| name.len() + PUNCTUATION_BYTES + size(member));
        1 + sizes.sum::<usize>().max(1)
    }

    fn write(&self, json: &mut Vec<u8>) -> Result<()> {
        json.push(b'{');
        for (idx, (name, member)) in self.0.iter().enumerate() {
            if idx > 0 {
                json.push(b',');
            }
            serde_json::to_writer(&mut *json, name)?;
            json.push(b':');
            member.write(json)?;
        }
        json.push(b'}');
        Ok(())
    }
}

impl Member<'_> {
    fn value(&self) -> Result<Value> {
        match self {
            // Validating the whole text as UTF-8 once is faster than validating each string.
            Self::Text(text) => serde_json::from_str(str::from_utf8(text).map_err(Error::custom)?),
            Self::Object(members) => members.to_value(),
            Self::List(items) => items.iter().map(JsonMembers::to_value).collect(),
        }
    }

    fn write(&self, json: &mut Vec<u8>) -> Result<()> {
        match self {
            Self::Text(text) => json.extend_from_slice(text),
            Self::Object(members) => members.write(json)?,
            Self::List(items) => {
                json.push(b'[');
                for (idx, item) in items.iter().enumerate() {
                    if idx > 0 {
                        json.push(b',');
                    }
                    item.write(json)?;
                }
                json.push(b']');
            }
        }
        Ok(())
    }
}

/// Reads compact JSON from the front. Each method returns `None` if the text is something else.
struct Scanner<'a> {
    rest: &'a [u8],
}

impl<'a> Scanner<'a> {
    fn object(&mut self, nested: &[&str]) -> Option<JsonMembers<'a>> {
        self.rest = self.rest.strip_prefix(b"{")?;
        let mut members = JsonMembers::default();
        while !self.consume(b'}') {
            if !members.0.is_empty() {
                self.rest = self.rest.strip_prefix(b",")?;
            }
            let name = self.name()?;
            let member = match self.rest {
                [b'{', ..] if nested.contains(&&*name) => Member::Object(self.object(nested)?),
                [b'[', b'{', ..] if nested.contains(&&*name) => Member::List(self.list(nested)?),
                _ => Member::Text(self.value()?.into()),
            };
            members.0.insert(name, member);
        }
        Some(members)
    }

    fn list(&mut self, nested: &[&str]) -> Option<Vec<JsonMembers<'a>>> {
        self.rest = self.rest.strip_prefix(b"[")?;
        let mut items = vec![self.object(nested)?];
        while self.consume(b',') {
            items.push(self.object(nested)?);
        }
        self.consume(b']').then_some(items)
    }

    /// Reads a name and its colon.
    fn name(&mut self) -> Option<Cow<'a, str>> {
        let after_quote = self.rest.strip_prefix(b"\"")?;
        let len = string_len(after_quote)?;
        let (quoted, rest) = self.rest.split_at(len + 2);
        self.rest = rest.strip_prefix(b":")?;
        let name = &after_quote[..len];
        if name.contains(&b'\\') {
            serde_json::from_slice(quoted).ok().map(Cow::Owned)
        } else {
            str::from_utf8(name).ok().map(Cow::Borrowed)
        }
    }

    /// Reads a member's value, up to the comma or the brace after it.
    fn value(&mut self) -> Option<&'a [u8]> {
        let mut depth = 0usize;
        let mut pos = 0;
        loop {
            match self.rest.get(pos)? {
                b'"' => pos += string_len(&self.rest[pos + 1..])? + 1,
                b',' | b'}' if depth == 0 => break,
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth = depth.checked_sub(1)?,
                _ => {}
            }
            pos += 1;
        }
        let (value, rest) = self.rest.split_at(pos);
        self.rest = rest;
        (!value.is_empty()).then_some(value)
    }

    fn consume(&mut self, byte: u8) -> bool {
        let is_next = self.rest.first() == Some(&byte);
        self.rest = &self.rest[usize::from(is_next)..];
        is_next
    }
}

/// The number of bytes before the quote that closes a string. `text` begins after the opening one.
pub(super) fn string_len(text: &[u8]) -> Option<usize> {
    let mut pos = 0;
    loop {
        pos += memchr::memchr2(b'"', b'\\', text.get(pos..)?)?;
        if text[pos] == b'"' {
            return Some(pos);
        }
        pos += 2;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchanged_members_are_preserved_byte_for_byte() {
        let stored = br#"{"kind":"Pod","metadata":{"name":"a"},"spec":{"x":[1.50,"\u0041"]}}"#;
        let mut members = JsonMembers::parse(stored).unwrap();
        assert_eq!(members.bytes().unwrap(), &stored[..]);
        let others = serde_json::json!({"kind": "Pod", "metadata": {"name": "a"}});
        assert_eq!(members.value_without("spec").unwrap(), others);
        assert_eq!(members.value("status").unwrap(), Value::Null);

        members.edit("spec", |spec| spec.set("a", "b")).unwrap();
        members.edit("status", |status| status.set("n", &1)).unwrap();
        let changed = r#"{"kind":"Pod","metadata":{"name":"a"},"spec":{"a":"b","x":[1.50,"\u0041"]},"status":{"n":1}}"#;
        assert_eq!(members.bytes().unwrap(), changed);
        assert!(JsonMembers::parse(b"[]").is_err());
    }

    #[test]
    fn nested_members_are_split_and_written_like_a_tree() {
        let tree = serde_json::json!({"a\"": "\\", "a#": "},\"", "list": [], "other": [{"b": [1]}],
            "object": {"list": [{"b": {"c": 1}}, {}], "object": null}});
        let json = tree.to_string();
        let mut members = JsonMembers::parse_nested(json.as_bytes(), &["list", "object"]).unwrap();
        assert_eq!(members.to_value().unwrap(), tree);
        assert_eq!(members.bytes().unwrap(), json);
        assert_eq!(members.size_hint(), json.len() - 1);
        assert!(members.list_mut("list").is_none() && members.list_mut("other").is_none());
        let object = members.object_mut("object").unwrap();
        let items = object.list_mut("list").unwrap();
        assert_eq!(items[0].text("b").unwrap(), br#"{"c":1}"#);
        for len in 0..json.len() {
            let truncated = &json.as_bytes()[..len];
            assert!(JsonMembers::parse_nested(truncated, &["list", "object"]).is_err());
        }
    }
}
