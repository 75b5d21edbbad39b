//! Paths that name a field of a schema, such as `.spec.labels['a.b']`: a rule's `fieldPath`, and
//! selectable fields.

use super::structural::Structural;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("does not refer to a valid field")]
    UnknownField,
    #[error("array notation is not allowed")]
    Brackets,
    #[error("unexpected end of JSON path")]
    End,
    #[error("expected [ or . but got: {0}")]
    Separator(String),
    #[error("expected a single quoted string and ]")]
    Quoted,
}

/// The field that a path names.
#[derive(Debug, PartialEq, Eq)]
pub struct Field<'s> {
    /// The path as errors show it: `spec.labels[a.b]`.
    pub path: String,
    /// The field's `type`.
    pub kind: &'s str,
}

/// Follows a path through a schema. `has_brackets` allows the notation `['name']`.
pub fn resolve<'s>(
    mut schema: &'s Structural,
    mut rest: &str,
    has_brackets: bool,
) -> Result<Field<'s>, Error> {
    let mut path = String::new();
    while !rest.is_empty() {
        let name;
        (name, rest) = match rest.split_at_checked(1) {
            Some((".", "")) => return Err(Error::End),
            Some((".", after)) => {
                let (name, rest) = first_word(after);
                (name.to_owned(), rest)
            }
            Some(("[", after)) if has_brackets => quoted(after).ok_or(Error::Quoted)?,
            Some(("[", _)) => return Err(Error::Brackets),
            _ => return Err(Error::Separator(first_word(rest).0.to_owned())),
        };
        let child = if schema.properties.is_empty() {
            path.push_str(&format!("[{name}]"));
            schema.additional_schema()
        } else {
            path.push_str(if path.is_empty() { "" } else { "." });
            path.push_str(&name);
            schema.properties.get(name.as_str())
        };
        schema = child.ok_or(Error::UnknownField)?;
    }
    let kind = &schema.kind;
    Ok(Field { path, kind })
}

fn first_word(text: &str) -> (&str, &str) {
    text.split_at(text.find(['.', '[', ']']).unwrap_or(text.len()))
}

/// Reads `'name']`, and returns the name and the text after the bracket.
fn quoted(text: &str) -> Option<(String, &str)> {
    let mut chars = text.strip_prefix('\'')?.chars();
    let mut name = String::new();
    loop {
        name.push(match chars.next()? {
            '\'' => return Some((name, chars.as_str().strip_prefix(']')?)),
            '\\' => match chars.next()? {
                c @ ('\'' | '\\') => c,
                // The control characters from 7 to 13.
                c => char::from(7 + u8::try_from("abtnvfr".find(c)?).ok()?),
            },
            c => c,
        });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn paths_name_properties_and_entries_of_maps() {
        let schema = Structural::from_json(&json!({"type": "object", "properties": {
            "labels": {"type": "object", "additionalProperties": {"type": "string"}},
            "a.b": {"type": "object", "properties": {"c": {"type": "integer"}}},
            "list": {"type": "array", "items": {"type": "string"}},
        }}));
        for (path, expected) in [
            (".labels.app", Ok("labels[app]")),
            (r".labels['it\'s']", Ok("labels[it's]")),
            ("['a.b'].c", Ok("a.b.c")),
            (".nowhere", Err(Error::UnknownField)),
            (".list[0]", Err(Error::Quoted)),
            (".labels.", Err(Error::End)),
            ("labels.app", Err(Error::Separator("labels".into()))),
        ] {
            let resolved = resolve(&schema, path, true).map(|field| field.path);
            assert_eq!(resolved, expected.map(str::to_owned), "{path}");
        }
        assert_eq!(resolve(&schema, "['a.b']", false), Err(Error::Brackets));
    }
}
