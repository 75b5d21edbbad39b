//! Decodes chosen members of a stored object, and skips the others without allocating.
//!
//! The input must be compact JSON, as `serde_json` writes it. Skipped members are not validated.

use std::ops::Range;

use serde_json::{Map, Value};

use super::scanner::{Declined, Scanner, Text};

/// The members of an object that are decoded. The selection of a list applies to each of its items.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    named: Vec<(Box<str>, Member)>,
    /// Whether members that are not in `named` are decoded.
    includes_others: bool,
}

#[derive(Debug, Clone)]
enum Member {
    Whole,
    Skipped,
    Part(Selection),
}

/// The result of [`Selection::decode`].
#[derive(Debug)]
pub struct PartialObject<'a> {
    /// The selected members.
    pub tree: Value,
    /// The JSON of the whole `metadata`, whichever part of it is selected.
    pub metadata: Option<&'a str>,
}

impl Selection {
    /// Selects everything except `metadata.managedFields`.
    pub fn without_managed_fields() -> Self {
        let all_except =
            |name: &str, member| Self { named: vec![(name.into(), member)], includes_others: true };
        all_except("metadata", Member::Part(all_except("managedFields", Member::Skipped)))
    }

    /// Also selects the value at a path of member names, with everything in it. The empty path
    /// selects the whole object.
    pub fn include(&mut self, path: &[&str]) {
        let Some((name, rest)) = path.split_first() else {
            *self = Self { named: Vec::new(), includes_others: true };
            return;
        };
        let index = match self.named.iter().position(|(other, _)| **other == **name) {
            Some(index) => index,
            None if self.includes_others => return,
            None => {
                self.named.push(((*name).into(), Member::Skipped));
                self.named.len() - 1
            }
        };
        let member = &mut self.named[index].1;
        match member {
            Member::Whole => {}
            _ if rest.is_empty() => *member = Member::Whole,
            Member::Part(part) => part.include(rest),
            Member::Skipped => {
                let mut part = Self::default();
                part.include(rest);
                *member = Member::Part(part);
            }
        }
    }

    /// Decodes the selected members. Returns `None` if the text is not a compact JSON object.
    pub fn decode<'a>(&self, json: &'a str) -> Option<PartialObject<'a>> {
        let mut decoder = Decoder { scanner: Scanner::new(json), metadata: None };
        let tree = decoder.object(self).ok()?;
        let metadata = decoder.metadata.map(|range| &json[range]);
        decoder.scanner.is_at_end().then_some(PartialObject { tree, metadata })
    }

    fn member(&self, name: &str) -> &Member {
        match self.named.iter().find(|(other, _)| **other == *name) {
            Some((_, member)) => member,
            None if self.includes_others => &Member::Whole,
            None => &Member::Skipped,
        }
    }
}

/// The JSON of an object's `metadata`. The members after it are not read. Returns `None` if there
/// is no metadata, or if the text is not a compact JSON object.
pub fn metadata(json: &str) -> Option<&str> {
    let mut scanner = Scanner::new(json);
    let mut has_more = scanner.open(b'{', b'}').ok()?;
    while has_more {
        let name = scanner.key().ok()?;
        let text = scanner.unchecked().ok()?;
        if name.raw == "metadata" {
            return Some(text);
        }
        has_more = scanner.advance(b'}').ok()?;
    }
    None
}

/// Its recursion is bounded by the scanner's limit of nesting.
struct Decoder<'a> {
    scanner: Scanner<'a>,
    /// The position of the outermost object's `metadata`.
    metadata: Option<Range<usize>>,
}

impl Decoder<'_> {
    fn object(&mut self, selection: &Selection) -> Result<Value, Declined> {
        let mut members = Map::new();
        let mut has_more = self.scanner.open(b'{', b'}')?;
        while has_more {
            let key = self.scanner.key()?;
            let unescaped;
            let name = match key.plain() {
                Ok(name) => name,
                Err(Declined) => {
                    unescaped = unescape(key)?;
                    &unescaped
                }
            };
            let start = self.scanner.position();
            match selection.member(name) {
                Member::Skipped => _ = self.scanner.unchecked()?,
                Member::Whole => _ = members.insert(name.to_owned(), self.whole()?),
                Member::Part(part) => _ = members.insert(name.to_owned(), self.part(part)?),
            }
            if self.scanner.depth() == 1 && name == "metadata" {
                self.metadata = Some(start..self.scanner.position());
            }
            has_more = self.scanner.advance(b'}')?;
        }
        Ok(Value::Object(members))
    }

    fn part(&mut self, selection: &Selection) -> Result<Value, Declined> {
        match self.scanner.peek()? {
            b'{' => self.object(selection),
            b'[' => {
                let mut items = Vec::new();
                let mut has_more = self.scanner.open(b'[', b']')?;
                while has_more {
                    items.push(self.part(selection)?);
                    has_more = self.scanner.advance(b']')?;
                }
                Ok(Value::Array(items))
            }
            _ => self.whole(),
        }
    }

    fn whole(&mut self) -> Result<Value, Declined> {
        serde_json::from_str(self.scanner.unchecked()?).map_err(|_| Declined)
    }
}

fn unescape(text: Text<'_>) -> Result<String, Declined> {
    let mut bytes = Vec::new();
    text.write_unescaped(&mut bytes);
    String::from_utf8(bytes).map_err(|_| Declined)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object() -> Value {
        json!({
            "data": {"metadata": "\"metadata\":{", "a\"b": "}\\", "c": [[{"d": "]", "e": 1}], 2]},
            "metadata": {"name": "é", "managedFields": [{"k:{\"a\":\"[\"}": {}}], "uid": "u"},
            "spec": {"items": [{"a": 1.5, "b": null}, {"b": true}, {}, "text"], "metadata": {}},
        })
    }

    fn decode(paths: &[&[&str]]) -> Value {
        let mut selection = Selection::default();
        for path in paths {
            selection.include(path);
        }
        let json = object().to_string();
        let decoded = selection.decode(&json).unwrap();
        assert_eq!(decoded.metadata.unwrap(), object()["metadata"].to_string());
        decoded.tree
    }

    #[test]
    fn only_selected_members_are_decoded() {
        assert_eq!(decode(&[]), json!({}));
        assert_eq!(decode(&[&["absent", "a"]]), json!({}));
        assert_eq!(decode(&[&["data", "a\"b"]]), json!({"data": {"a\"b": "}\\"}}));
        assert_eq!(decode(&[&["data", "c", "d"]]), json!({"data": {"c": [[{"d": "]"}], 2]}}));
        assert_eq!(
            decode(&[&["spec", "items", "a"], &["metadata", "name"]]),
            json!({"metadata": {"name": "é"}, "spec": {"items": [{"a": 1.5}, {}, {}, "text"]}})
        );
    }

    #[test]
    fn shorter_path_includes_longer_ones_in_any_order() {
        let spec = json!({"spec": object()["spec"]});
        assert_eq!(decode(&[&["spec"], &["spec", "items"]]), spec);
        assert_eq!(decode(&[&["spec", "items"], &["spec"]]), spec);
        assert_eq!(decode(&[&[], &["spec", "items"]]), object());
        assert_eq!(decode(&[&["spec", "items"], &[]]), object());
    }

    #[test]
    fn managed_fields_can_be_left_out() {
        let mut expected = object();
        expected["metadata"].as_object_mut().unwrap().remove("managedFields");
        let json = object().to_string();
        assert_eq!(Selection::without_managed_fields().decode(&json).unwrap().tree, expected);
    }

    #[test]
    fn metadata_is_that_of_the_outermost_object() {
        let json = object().to_string();
        assert_eq!(metadata(&json).unwrap(), object()["metadata"].to_string());
        assert_eq!(metadata(r#"{"spec":{"metadata":{}}}"#), None);
    }

    #[test]
    fn truncated_and_deeply_nested_json_is_declined() {
        let selection = Selection::without_managed_fields();
        let json = object().to_string();
        for (length, _) in json.char_indices() {
            assert!(selection.decode(&json[..length]).is_none(), "{length}");
        }
        let nested = format!(r#"{{"metadata":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
        assert!(selection.decode(&nested).is_none());
    }
}
