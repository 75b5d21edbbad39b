//! The members of a stored JSON object, each as text. A write usually changes only a few of them; the others are copied to the
//! next revision as they are, without decoding and encoding them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Result, Value};

/// The members of a JSON object, sorted by name as in canonical JSON.
#[derive(Debug, Default, Serialize)]
pub struct JsonMembers<'a>(BTreeMap<String, Cow<'a, RawValue>>);

impl<'a> JsonMembers<'a> {
    /// Splits a JSON object into its members, without decoding their values.
    pub fn parse(text: &'a [u8]) -> Result<Self> {
        let members: BTreeMap<String, &'a RawValue> = serde_json::from_slice(text)?;
        Ok(Self(
            members
                .into_iter()
                .map(|(name, text)| (name, Cow::Borrowed(text)))
                .collect(),
        ))
    }

    /// Decodes a member; null if it is missing.
    pub fn value(&self, name: &str) -> Result<Value> {
        match self.0.get(name) {
            Some(text) => serde_json::from_str(text.get()),
            None => Ok(Value::Null),
        }
    }

    /// Decodes all members except one.
    pub fn value_without(&self, name: &str) -> Result<Value> {
        let mut others = Map::new();
        for (other, text) in self.0.iter().filter(|(other, _)| *other != name) {
            others.insert(other.clone(), serde_json::from_str(text.get())?);
        }
        Ok(Value::Object(others))
    }

    /// Sets or adds a member.
    pub fn set<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<()> {
        let text = Cow::Owned(to_raw_value(value)?);
        self.0.insert(name.to_owned(), text);
        Ok(())
    }

    /// Edits a member that is itself an object. A missing one starts out empty.
    pub fn edit(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut JsonMembers<'_>) -> Result<()>,
    ) -> Result<()> {
        let text = self.0.remove(name);
        let mut members = match &text {
            Some(text) => JsonMembers::parse(text.get().as_bytes())?,
            None => JsonMembers::default(),
        };
        change(&mut members)?;
        self.set(name, &members)
    }

    /// The JSON of the whole object. These are exactly the bytes that decoding and encoding everything would produce.
    pub fn bytes(&self) -> Result<Bytes> {
        serde_json::to_vec(self).map(Bytes::from)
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
        members
            .edit("status", |status| status.set("n", &1))
            .unwrap();
        let changed = r#"{"kind":"Pod","metadata":{"name":"a"},"spec":{"a":"b","x":[1.50,"\u0041"]},"status":{"n":1}}"#;
        assert_eq!(members.bytes().unwrap(), changed);
        assert!(JsonMembers::parse(b"[]").is_err());
    }
}
