//! Replaces `$NAME` and `${NAME}`, with all forms of default values, in Compose files and env
//! files.

use anyhow::{Context, Result, bail};
use serde_json::Value;

use super::reader::Reader;
use super::tracker::Place;
use super::{Variables, marks, tree};

/// Maximum nesting of defaults, as in `${A:-${B:-c}}`.
const MAX_DEPTH: usize = 64;

/// Replaces variables in all strings of a document. Keys stay as they are.
pub fn document(
    value: &mut Value,
    path: &str,
    variables: &Variables,
    reader: &Reader<'_>,
) -> Result<()> {
    descend(value, path, &[], variables, reader)
}

/// `keys` lead to the value, like `path`, but without the indexes of lists.
fn descend(
    value: &mut Value,
    path: &str,
    keys: &[&str],
    variables: &Variables,
    reader: &Reader<'_>,
) -> Result<()> {
    match value {
        Value::String(template) if template.contains('$') => {
            let place = marks::place(keys, template);
            let marks = reader.marks && matches!(place, Place::Key { can_hide: true, .. });
            reader.enter(place);
            let is_command = matches!(
                keys,
                ["services", _, "command" | "entrypoint"]
                    | ["services", _, "post_start" | "pre_stop", "command"]
            );
            if let Some(tracker) = reader.tracker
                && is_command
                && !path.ends_with(']')
                && marks::variables(template).next().is_some()
            {
                tracker.usage.borrow_mut().commands.insert(template.clone());
            }
            let sources = &[variables];
            let mut expansion = Expansion { sources, reader, marks, out: String::new() };
            expansion.template(template, 0).with_context(|| path.to_owned())?;
            *template = expansion.out;
        }
        Value::Array(items) => {
            for (idx, item) in items.iter_mut().enumerate() {
                descend(item, &format!("{path}[{idx}]"), keys, variables, reader)?;
            }
        }
        Value::Object(fields) => {
            for (key, value) in fields {
                let path = tree::join(path, key);
                reader.spend(0, path.len())?;
                descend(value, &path, &[keys, &[key.as_str()]].concat(), variables, reader)?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// Replaces the variables in a text, each from the first of the `sources` that has it.
pub fn text(template: &str, sources: &[&Variables], reader: &Reader<'_>) -> Result<String> {
    let mut expansion = Expansion { sources, reader, marks: false, out: String::new() };
    expansion.template(template, 0)?;
    Ok(expansion.out)
}

struct Expansion<'a> {
    sources: &'a [&'a Variables],
    reader: &'a Reader<'a>,
    /// Whether expressions leave a [mark](marks) instead of their value.
    marks: bool,
    out: String,
}

impl Expansion<'_> {
    fn template(&mut self, mut rest: &str, depth: usize) -> Result<()> {
        if depth > MAX_DEPTH {
            bail!("defaults are nested more than {MAX_DEPTH} deep");
        }
        while let Some((before, after)) = rest.split_once('$') {
            self.out.push_str(before);
            let start = self.out.len();
            let from_dollar = &rest[before.len()..];
            rest = match (split_name(after), after.strip_prefix('{')) {
                (_, Some(braced)) => self.braced(braced, depth)?,
                (("", _), _) => {
                    self.out.push('$');
                    rest = after.strip_prefix('$').unwrap_or(after);
                    continue;
                }
                ((name, after), _) => {
                    self.variable(name, false)?;
                    after
                }
            };
            if self.marks && depth == 0 {
                self.out.truncate(start);
                self.out.push_str(&marks::mark(&from_dollar[..from_dollar.len() - rest.len()]));
            }
        }
        self.out.push_str(rest);
        Ok(())
    }

    fn variable(&mut self, name: &str, has_default: bool) -> Result<()> {
        match self.reader.variable(self.sources, name, has_default)? {
            Some(value) => {
                self.reader.spend(0, value.len())?;
                self.out.push_str(value);
            }
            None => self
                .reader
                .warn(format!("the variable {name} is not set, so an empty string is used")),
        }
        Ok(())
    }

    /// Expands what follows `${`, and returns the text after its closing brace.
    fn braced<'t>(&mut self, text: &'t str, depth: usize) -> Result<&'t str> {
        const INVALID: &str = "expected ${NAME} or a form such as ${NAME:-default}. Write a \
            literal dollar sign as $$.";
        let (name, rule) = split_name(text);
        if name.is_empty() {
            bail!(INVALID);
        }
        if let Some(rest) = rule.strip_prefix('}') {
            self.variable(name, false)?;
            return Ok(rest);
        }
        let after_colon = rule.strip_prefix(':');
        let (operator, rest) = after_colon.unwrap_or(rule).split_at_checked(1).context(INVALID)?;
        let end = closing_brace(rest).context(INVALID)?;
        let has_default = operator == "+" || operator == "-" && end > 0;
        let value = self.reader.variable(self.sources, name, has_default)?;
        // With a colon, an empty variable counts as unset.
        let is_set = value.is_some_and(|value| after_colon.is_none() || !value.is_empty());
        match (operator, is_set) {
            ("-" | "?", true) => self.variable(name, has_default)?,
            ("-", false) | ("+", true) => self.template(&rest[..end], depth + 1)?,
            ("+", false) => {}
            ("?", false) => {
                self.out.clear();
                self.template(&rest[..end], depth + 1)?;
                let separator = if self.out.is_empty() { "" } else { ": " };
                let reason = self.out.replace(char::is_control, " ");
                bail!("the variable {name} is required{separator}{reason}");
            }
            _ => bail!(INVALID),
        }
        Ok(&rest[end + 1..])
    }
}

/// Splits a text after the name of a variable at its start, which may be empty.
fn split_name(text: &str) -> (&str, &str) {
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return ("", text);
    }
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    text.split_at(end.unwrap_or(text.len()))
}

/// The brace that ends a default value: the matching one, or else the last of the line. Like
/// Compose, this does not count a brace that directly follows an opening one.
fn closing_brace(text: &str) -> Option<usize> {
    let mut open = 1;
    let mut last = None;
    let mut is_counted = true;
    for (idx, byte) in text.bytes().enumerate().take_while(|(_, byte)| *byte != b'\n') {
        if byte == b'}' {
            last = Some(idx);
            open -= usize::from(is_counted);
        }
        if open == 0 {
            break;
        }
        let opens = is_counted && byte == b'{';
        open += usize::from(opens);
        is_counted = !opens;
    }
    last
}
