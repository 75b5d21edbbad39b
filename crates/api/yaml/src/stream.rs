//! Splits a file into documents as kubectl does: before any parsing, at each line that begins with
//! `---`.

use std::borrow::Cow;

use serde_json::Value;

use crate::scalar::json_number;
use crate::text::count_line_feeds;
use crate::{Document, Error, Limits, Problem, tree};

pub(crate) fn read(text: &str, limits: &mut Limits) -> Result<Vec<Document>, Error> {
    let mut documents = Vec::new();
    let (n_bytes, mut n_lines) = read_json(text, &mut documents)?;
    let text = &text[n_bytes..];
    let mut start = 0;
    let mut end = 0;
    let mut n_lines_before = n_lines;
    for line in text.split_inclusive('\n') {
        n_lines += 1;
        if let Some(rest) = line.strip_prefix("---").map(str::trim) {
            if !rest.is_empty() && !rest.starts_with('#') {
                return Err(Problem::Separator.at(n_lines));
            }
            read_yaml(&text[start..end], n_lines_before, limits, &mut documents)?;
            (start, n_lines_before) = (end + line.len(), n_lines);
        }
        end += line.len();
    }
    read_yaml(&text[start..], n_lines_before, limits, &mut documents)?;
    Ok(documents)
}

fn read_yaml(
    text: &str,
    n_lines_before: usize,
    limits: &mut Limits,
    documents: &mut Vec<Document>,
) -> Result<(), Error> {
    // Files that were joined with `cat` each keep their byte order mark.
    let mut text = Cow::Borrowed(text.strip_prefix('\u{feff}').unwrap_or(text));
    // kubectl adds a missing final line feed, which becomes part of a block scalar at the end.
    if !text.ends_with('\n') {
        text += "\n";
    }
    let document = tree::read(&text, n_lines_before, limits)?;
    if !document.value.is_null() || document.has_ignored_rest {
        documents.push(document);
    }
    Ok(())
}

/// Reads the JSON objects at the start of a text, and returns the number of bytes and line feeds
/// that they span. The rest is read as YAML, except after two or more objects: then the text is a
/// JSON stream, and anything else is an error.
fn read_json(text: &str, documents: &mut Vec<Document>) -> Result<(usize, usize), Error> {
    let mut end = 0;
    let mut n_lines = 0;
    if !text.trim_start().starts_with('{') {
        return Ok((end, n_lines));
    }
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<Value>();
    while let Some(value) = values.next() {
        let mut value = match value {
            Ok(value) => value,
            Err(_) if documents.len() < 2 => break,
            Err(error) => {
                let message = error.to_string();
                let cause = message.split(" at line ").next().unwrap_or_default();
                return Err(Problem::Syntax(format!("invalid JSON: {cause}")).at(error.line()));
            }
        };
        normalize_numbers(&mut value);
        let source = &text[end..values.byte_offset()];
        end = values.byte_offset();
        n_lines += count_line_feeds(source.as_bytes());
        documents.push(Document {
            value,
            line: n_lines + 1 - count_line_feeds(source.trim_start().as_bytes()),
            ..Document::default()
        });
    }
    Ok((end, n_lines))
}

/// The JSON parser limits the depth of this recursion.
fn normalize_numbers(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(normalize_numbers),
        Value::Object(fields) => fields.values_mut().for_each(normalize_numbers),
        Value::Number(number) if number.is_f64() => {
            *value = json_number(number.as_f64().unwrap_or_default());
        }
        _ => {}
    }
}
