//! Interpolation of `${VARIABLE}` in Compose files, with all forms of default values.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use super::keys::Notes;

/// Nested defaults, as in `${A:-${B:-c}}`.
const DEPTH: usize = 16;

/// Replaces variables in all strings of a file, in place.
pub fn file(value: &mut Value, variables: &BTreeMap<String, String>, notes: &Notes) -> Result<()> {
    match value {
        Value::String(text) if text.contains('$') => *text = replace(text, variables, notes, 0)?,
        Value::Array(items) => items
            .iter_mut()
            .try_for_each(|it| file(it, variables, notes))?,
        Value::Object(fields) => {
            // Errors name the key and never quote the text, which may be a password.
            for (key, value) in fields {
                file(value, variables, notes).with_context(|| key.clone())?;
            }
        }
        _ => {}
    }
    Ok(())
}

fn replace(
    text: &str,
    variables: &BTreeMap<String, String>,
    notes: &Notes,
    depth: usize,
) -> Result<String> {
    if depth > DEPTH {
        bail!("defaults are nested too deeply");
    }
    let (mut out, mut rest) = (String::new(), text);
    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('$') {
            out.push('$');
            rest = after;
        } else if let Some(after) = rest.strip_prefix('{') {
            let Some(end) = closing(after) else {
                bail!("a }} is missing")
            };
            out.push_str(&braced(&after[..end], variables, notes, depth)?);
            rest = &after[end + 1..];
        } else {
            let end = name_end(rest);
            if end == 0 {
                bail!("a dollar that is meant is written $$");
            }
            out.push_str(&known(&rest[..end], variables, notes));
            rest = &rest[end..];
        }
    }
    out.push_str(rest);
    Ok(out)
}

fn closing(text: &str) -> Option<usize> {
    let mut open = 1;
    text.char_indices().find_map(|(at, c)| {
        match c {
            '{' => open += 1,
            '}' => open -= 1,
            _ => {}
        }
        (open == 0).then_some(at)
    })
}

fn name_end(text: &str) -> usize {
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    text.find(|c| !is_name(c)).unwrap_or(text.len())
}

fn known(name: &str, variables: &BTreeMap<String, String>, notes: &Notes) -> String {
    variables.get(name).cloned().unwrap_or_else(|| {
        notes.say(format!(
            "the variable {name} is not set: it is taken as empty"
        ));
        String::new()
    })
}

/// What stands between the braces: a name, and what happens when it is unset or, with a colon, empty.
fn braced(
    text: &str,
    variables: &BTreeMap<String, String>,
    notes: &Notes,
    depth: usize,
) -> Result<String> {
    let (name, rule) = text.split_at(name_end(text));
    let value = variables.get(name);
    let (rule, value) = match rule.strip_prefix(':') {
        Some(rule) => (rule, value.filter(|value| !value.is_empty())),
        None => (rule, value),
    };
    let other = |text: &str| replace(text, variables, notes, depth + 1);
    let mut chars = rule.chars();
    match (chars.next(), value) {
        (None, _) => Ok(known(name, variables, notes)),
        (Some('-' | '?'), Some(value)) => Ok(value.clone()),
        (Some('-'), None) => other(chars.as_str()),
        (Some('?'), None) => bail!("the variable {name} is needed: {}", other(chars.as_str())?),
        (Some('+'), Some(_)) => other(chars.as_str()),
        (Some('+'), None) => Ok(String::new()),
        _ => bail!("invalid variable between ${{ and }}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_and_their_defaults() {
        let variables = [("A", "a"), ("EMPTY", "")];
        let variables = variables
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        let notes = Notes::default();
        let replaced = |text: &str| replace(text, &variables, &notes, 0);
        for (text, wanted) in [
            ("$A-${A}", "a-a"),
            ("$$A", "$A"),
            ("${EMPTY-x}${EMPTY:-x}", "x"),
            ("${NO:-${A}b}", "ab"),
            ("${A:+yes}${NO+no}", "yes"),
            ("${A?why}", "a"),
            ("[${NO}]", "[]"),
        ] {
            assert_eq!(replaced(text).unwrap(), wanted, "{text}");
        }
        assert!(
            replaced("${NO:?give one}")
                .unwrap_err()
                .to_string()
                .contains("give one")
        );
        assert!(replaced("${A").is_err());
        assert_eq!(notes.into_vec().len(), 1);
    }
}
