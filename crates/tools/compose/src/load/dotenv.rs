//! Parses `.env`, `env_file` and `label_file`: quotes, escapes, values of several lines, and
//! variables in values.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail};

use super::reader::{Reader, show};
use super::tracker::Place;
use super::{Variables, interpolate};

/// How the lines of a file are understood.
#[derive(Clone, Copy, PartialEq)]
pub enum Format {
    Compose,
    /// As by `docker run --env-file`: everything after `=` is the value.
    Raw,
}

/// The names that a file sets, each with its text in the file if that refers to other variables.
pub type Templates = BTreeMap<String, Option<String>>;

/// The value in a line of a file.
enum Text {
    /// The line has only a name, which passes on the variable of that name.
    Absent,
    Literal(String),
    Template(String),
}

/// Like [`read`], for a file of which a cluster of servers keeps a copy.
pub fn read_env_file(
    path: &Path,
    format: Format,
    is_required: bool,
    outer: &[&Variables],
    into: &mut Variables,
    reader: &Reader<'_>,
) -> Result<()> {
    match reader.tracker {
        Some(tracker) => tracker.read_file(path, format, is_required, outer, into, reader),
        None if is_required || path.exists() => read(path, format, outer, into, reader).map(drop),
        None => Ok(()),
    }
}

/// Adds the variables of a file to `into`. Variables in its values are looked up in `outer` first,
/// and then in `into`.
pub fn read(
    path: &Path,
    format: Format,
    outer: &[&Variables],
    into: &mut Variables,
    reader: &Reader<'_>,
) -> Result<Templates> {
    reader.enter(Place::EnvFile);
    let mut templates = Templates::new();
    let text = decode(&reader.bytes(path)?);
    let mut rest = text.as_str();
    loop {
        rest = rest.trim_start();
        if rest.is_empty() {
            return Ok(templates);
        }
        if rest.starts_with('#') {
            rest = split_line(rest).1;
            continue;
        }
        let start = text.len() - rest.len();
        let place = || format!("{}: line {}", show(path), text[..start].matches('\n').count() + 1);
        let (name, value) = match format {
            Format::Raw => raw_statement(&mut rest),
            Format::Compose => statement(&mut rest),
        }
        .with_context(place)?;
        let (value, template) = match value {
            Text::Absent => match reader.variable(outer, name, false)? {
                Some(value) => (value.to_owned(), None),
                None => continue,
            },
            Text::Template(template) if template.contains('$') => {
                let value = interpolate::text(&template, &[outer, &[&*into]].concat(), reader);
                (value.with_context(place)?, Some(template))
            }
            Text::Literal(value) | Text::Template(value) => (value, None),
        };
        if value.contains(char::REPLACEMENT_CHARACTER) {
            let path = show(path);
            reader.warn(format!(
                "{path}: {name:?} has bytes that are not UTF-8, which are replaced. Save the file \
                 as UTF-8."
            ));
        }
        reader.spend(1, value.len())?;
        into.insert(name.to_owned(), value);
        templates.insert(name.to_owned(), template);
    }
}

/// Replaces each byte that is not UTF-8, as Compose does. Usually such bytes are in comments, where
/// they do no harm.
fn decode(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    text
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\r' | '\u{b}' | '\u{c}' | '\u{85}' | '\u{a0}')
}

fn raw_statement<'a>(rest: &mut &'a str) -> Result<(&'a str, Text)> {
    let line;
    (line, *rest) = split_line(rest);
    let line = line.strip_suffix('\r').unwrap_or(line);
    let (name, value) =
        line.split_once('=').map_or((line, None), |(name, value)| (name, Some(value)));
    if name.is_empty() || name.contains([' ', '\t']) {
        bail!("expected NAME=value, without spaces in the name");
    }
    Ok((name, value.map_or(Text::Absent, |it| Text::Literal(it.to_owned()))))
}

/// Takes `NAME=value`, `NAME: value` or `NAME` from the start of `rest`.
fn statement<'a>(rest: &mut &'a str) -> Result<(&'a str, Text)> {
    let exported = rest.strip_prefix("export").filter(|it| it.starts_with([' ', '\t']));
    let text = exported.unwrap_or(rest).trim_start_matches(is_blank);
    let (name, text) = text.split_at(text.find(['=', ':', '\n']).unwrap_or(text.len()));
    let name = name.trim_end();
    if !name
        .chars()
        .all(|c| c.is_alphanumeric() || "_.-[]".contains(c) || (is_blank(c) && c != ' '))
    {
        bail!("expected NAME=value, with only letters, digits and _.-[] in the name");
    }
    let Some(text) = text.strip_prefix(['=', ':']) else {
        *rest = text;
        return Ok((name, Text::Absent));
    };
    let text = text.trim_start_matches(is_blank);
    let value;
    let value = if let Some(text) = text.strip_prefix('\'') {
        (value, *rest) = quoted(text, '\'')?;
        Text::Literal(value)
    } else if let Some(text) = text.strip_prefix('"') {
        (value, *rest) = quoted(text, '"')?;
        Text::Template(unescape(&value))
    } else {
        let line;
        (line, *rest) = split_line(text);
        let line = line.split_once(" #").map_or(line, |(before, _)| before);
        Text::Template(line.trim_end().to_owned())
    };
    Ok((name, value))
}

/// Splits a text at its closing quote. Only escaped quotes lose their backslash.
fn quoted(text: &str, quote: char) -> Result<(String, &str)> {
    let mut value = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some(c) if c == quote => value.push(c),
                other => value.extend(['\\'].into_iter().chain(other)),
            },
            c if c == quote => return Ok((value, chars.as_str())),
            c => value.push(c),
        }
    }
    bail!("the closing {quote} is missing")
}

/// Resolves the escapes of a value in double quotes. Unknown ones stay as they are.
fn unescape(mut rest: &str) -> String {
    let mut out = String::new();
    while let Some((before, after)) = rest.split_once('\\') {
        out.push_str(before);
        let (letter, after_letter) = after.split_at_checked(1).unwrap_or(("", after));
        rest = after_letter;
        match letter {
            "a" => out.push('\u{7}'),
            "b" => out.push('\u{8}'),
            "f" => out.push('\u{c}'),
            "n" => out.push('\n'),
            "r" => out.push('\r'),
            "t" => out.push('\t'),
            "v" => out.push('\u{b}'),
            "\"" | "\\" => out.push_str(letter),
            // Interpolation comes next, and makes one dollar sign of two.
            "$" => out.push_str("$$"),
            "0" => {
                let digits;
                (digits, rest) =
                    rest.split_at(rest.bytes().take(3).take_while(u8::is_ascii_digit).count());
                match u8::from_str_radix(digits, 8) {
                    Ok(code) if digits.len() == 3 => out.push(code.into()),
                    _ => out.extend(["\\", digits]),
                }
            }
            _ => out.extend(["\\", letter]),
        }
    }
    out + rest
}
