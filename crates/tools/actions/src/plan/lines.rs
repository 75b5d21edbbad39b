//! Compares values that do not fit on one line, such as a config file in a ConfigMap or a list of
//! containers, line by line.

use std::time::Duration;

use kontiki_client::diff::Difference;
use serde_json::Value;
use similar::{ChangeTag, TextDiff};

/// A value with more characters gets lines of its own.
const MAX_INLINE_CHARS: usize = 80;
/// Unchanged lines that are shown around a change.
const CONTEXT_LINES: usize = 3;
/// After this time, the diff is still correct but may not be the shortest.
const TIMEOUT: Duration = Duration::from_millis(200);

/// The lines of a difference, each beginning with `+`, `-` or a space; `None` if its values are
/// short.
pub fn line_diff(difference: &Difference) -> Option<Vec<String>> {
    let values = [&difference.old, &difference.new];
    if !values.into_iter().flatten().any(is_long) {
        return None;
    }
    let [old, new] = values.map(|value| value.as_ref().map(to_text).unwrap_or_default());
    let shows_last_line_feed =
        values.iter().all(|it| it.is_some()) && old.ends_with('\n') != new.ends_with('\n');
    let diff = TextDiff::configure().timeout(TIMEOUT).diff_lines(old.as_str(), new.as_str());
    let mut lines = Vec::new();
    for hunk in diff.grouped_ops(CONTEXT_LINES) {
        let n_before = hunk.first().map_or(0, |op| op.new_range().start);
        if n_before > 0 {
            lines.push(format!("  … line {}", n_before + 1));
        }
        for change in hunk.iter().flat_map(|op| diff.iter_changes(op)) {
            let mark = match change.tag() {
                ChangeTag::Equal => ' ',
                ChangeTag::Delete => '-',
                ChangeTag::Insert => '+',
            };
            let line: &str = change.value();
            let text = line.strip_suffix('\n').unwrap_or(line).replace('\r', "\\r");
            let is_unended = shows_last_line_feed && !line.ends_with('\n');
            let note = if is_unended { "  (no line feed at the end)" } else { "" };
            lines.push(format!("{mark} {text}{note}"));
        }
    }
    Some(lines)
}

fn is_long(value: &Value) -> bool {
    match value {
        Value::String(text) => text.contains('\n') || text.chars().count() > MAX_INLINE_CHARS,
        other => other.to_string().chars().count() > MAX_INLINE_CHARS,
    }
}

/// A string as it is, and anything else in the layout of YAML.
fn to_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => layout(other).into_iter().map(|line| line + "\n").collect(),
    }
}

fn layout(value: &Value) -> Vec<String> {
    let indented = |lines: Vec<String>| lines.into_iter().map(|line| format!("  {line}"));
    let mut lines = Vec::new();
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (name, field) in fields {
                let mut below = layout(field);
                match field {
                    Value::String(_) => lines.push(format!("{name}: {}", below.remove(0))),
                    _ if below == [field.to_string()] => {
                        lines.push(format!("{name}: {}", below.remove(0)))
                    }
                    _ => lines.push(format!("{name}:")),
                }
                lines.extend(indented(below));
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for mut below in items.iter().map(layout) {
                lines.push(format!("- {}", below.remove(0)));
                lines.extend(indented(below));
            }
        }
        Value::String(text) if text.contains('\n') => {
            lines.push(if text.ends_with('\n') { "|" } else { "|-" }.to_owned());
            lines.extend(text.split_terminator('\n').map(str::to_owned));
        }
        // Quotes tell a string from the number or boolean that it looks like.
        Value::String(text) if !text.is_empty() && serde_json::from_str::<Value>(text).is_err() => {
            lines.push(text.clone());
        }
        other => lines.push(other.to_string()),
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn lines(old: Option<Value>, new: Value) -> Option<Vec<String>> {
        let path = String::new();
        let new = Some(new);
        line_diff(&Difference { path, old, new })
    }

    #[test]
    fn text_shows_the_changed_lines_with_their_context() {
        let old = "a\nb\nc\nd\ne\nf\ng\n";
        assert_eq!(
            lines(Some(json!(old)), json!(old.replace('f', "F"))).unwrap(),
            ["  … line 3", "  c", "  d", "  e", "- f", "+ F", "  g"]
        );
        assert_eq!(
            lines(Some(json!("a\r\n")), json!("a")).unwrap(),
            ["- a\\r", "+ a  (no line feed at the end)"]
        );
        assert_eq!(lines(Some(json!("a")), json!(["b"])), None);
    }

    #[test]
    fn long_list_is_laid_out_whole() {
        let long = "x".repeat(200);
        let list = json!([{"args": ["a\nb\n"], "env": [{"value": "1"}], "image": long, "ports": [], "tty": true}]);
        let image = format!("+   image: {long}");
        assert_eq!(
            lines(None, list).unwrap(),
            [
                "+ - args:",
                "+     - |",
                "+       a",
                "+       b",
                "+   env:",
                "+     - value: \"1\"",
                &image,
                "+   ports: []",
                "+   tty: true"
            ]
        );
    }
}
