//! Interpolation of `${VARIABLE}` in Compose files, with all forms of default values.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use super::mapping::Warnings;

/// Maximum nesting of defaults, as in `${A:-${B:-c}}`.
const MAX_DEPTH: usize = 16;

/// Replaces variables in all strings of a file, in place.
pub fn file(
    value: &mut Value,
    variables: &BTreeMap<String, String>,
    warnings: &Warnings,
) -> Result<()> {
    match value {
        Value::String(text) if text.contains('$') => *text = replace(text, variables, warnings, 0)?,
        Value::Array(items) => items
            .iter_mut()
            .try_for_each(|it| file(it, variables, warnings))?,
        Value::Object(fields) => {
            // Errors name the key and never quote the text, which may be a password.
            for (key, value) in fields {
                file(value, variables, warnings).with_context(|| key.clone())?;
            }
        }
        _ => {}
    }
    Ok(())
}

fn replace(
    text: &str,
    variables: &BTreeMap<String, String>,
    warnings: &Warnings,
    depth: usize,
) -> Result<String> {
    if depth > MAX_DEPTH {
        bail!("defaults are nested too deeply");
    }
    let (mut out, mut rest) = (String::new(), text);
    while let Some(idx) = rest.find('$') {
        out.push_str(&rest[..idx]);
        rest = &rest[idx + 1..];
        if let Some(after) = rest.strip_prefix('$') {
            out.push('$');
            rest = after;
        } else if let Some(after) = rest.strip_prefix('{') {
            let Some(end) = closing_brace(after) else {
                bail!("missing }} after ${{")
            };
            out.push_str(&expand_braced(&after[..end], variables, warnings, depth)?);
            rest = &after[end + 1..];
        } else {
            let end = name_end(rest);
            if end == 0 {
                bail!("a literal dollar sign must be written as $$");
            }
            out.push_str(&lookup(&rest[..end], variables, warnings));
            rest = &rest[end..];
        }
    }
    out.push_str(rest);
    Ok(out)
}

fn closing_brace(text: &str) -> Option<usize> {
    let mut open = 1;
    text.char_indices().find_map(|(idx, c)| {
        match c {
            '{' => open += 1,
            '}' => open -= 1,
            _ => {}
        }
        (open == 0).then_some(idx)
    })
}

fn name_end(text: &str) -> usize {
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    text.find(|c| !is_name(c)).unwrap_or(text.len())
}

fn lookup(name: &str, variables: &BTreeMap<String, String>, warnings: &Warnings) -> String {
    variables.get(name).cloned().unwrap_or_else(|| {
        warnings.push(format!(
            "the variable {name} is not set; using an empty string"
        ));
        String::new()
    })
}

/// Expands the text between the braces: a name, and an optional rule for when it is unset or, with a colon, empty.
fn expand_braced(
    text: &str,
    variables: &BTreeMap<String, String>,
    warnings: &Warnings,
    depth: usize,
) -> Result<String> {
    let (name, rule) = text.split_at(name_end(text));
    let value = variables.get(name);
    let (rule, value) = match rule.strip_prefix(':') {
        Some(rule) => (rule, value.filter(|value| !value.is_empty())),
        None => (rule, value),
    };
    let expand = |text: &str| replace(text, variables, warnings, depth + 1);
    let mut chars = rule.chars();
    match (chars.next(), value) {
        (None, _) => Ok(lookup(name, variables, warnings)),
        (Some('-' | '?'), Some(value)) => Ok(value.clone()),
        (Some('-'), None) => expand(chars.as_str()),
        (Some('?'), None) => bail!(
            "the variable {name} is required: {}",
            expand(chars.as_str())?
        ),
        (Some('+'), Some(_)) => expand(chars.as_str()),
        (Some('+'), None) => Ok(String::new()),
        _ => bail!("invalid variable between ${{ and }}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_variables_and_defaults() {
        let variables = [("A", "a"), ("EMPTY", "")];
        let variables = variables
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        let warnings = Warnings::default();
        let replaced = |text: &str| replace(text, &variables, &warnings, 0);
        for (text, expected) in [
            ("$A-${A}", "a-a"),
            ("$$A", "$A"),
            ("${EMPTY-x}${EMPTY:-x}", "x"),
            ("${NO:-${A}b}", "ab"),
            ("${A:+yes}${NO+no}", "yes"),
            ("${A?why}", "a"),
            ("[${NO}]", "[]"),
        ] {
            assert_eq!(replaced(text).unwrap(), expected, "{text}");
        }
        let error = replaced("${NO:?give one}").unwrap_err();
        assert!(error.to_string().contains("give one"));
        assert!(replaced("${A").is_err());
        assert_eq!(warnings.into_vec().len(), 1);
    }
}
