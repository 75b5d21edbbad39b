//! Describes the differences of two objects field by field: `spec.containers[web].image: v1 → v2`.

use std::collections::HashMap;
use std::fmt;

use serde_json::{Map, Value, json};

/// Longer values are truncated to this many characters.
const MAX_VALUE_CHARS: usize = 120;
/// Longer paths are truncated, because the path of each field repeats the names of all its parents.
const MAX_PATH_BYTES: usize = 1024;

/// A field that was changed, added or removed.
#[derive(Debug, Clone, PartialEq)]
pub struct Difference {
    /// The field's path, such as `spec.replicas`.
    pub path: String,
    pub old: Option<Value>,
    pub new: Option<Value>,
}

impl Difference {
    pub fn to_json(&self) -> Value {
        json!({"path": self.path, "old": self.old, "new": self.new})
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, old, new } = self;
        match (old, new) {
            (None, Some(new)) => write!(f, "+ {path}: {}", format_value(new)),
            (Some(old), None) => write!(f, "- {path}: {}", format_value(old)),
            (Some(old), Some(new)) => {
                write!(f, "~ {path}: {} → {}", format_value(old), format_value(new))
            }
            (None, None) => write!(f, "  {path}"),
        }
    }
}

fn format_value(value: &Value) -> String {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    // Escape control characters, to keep the value on one line.
    let one_line = |c: char| match c {
        c if c.is_control() => c.escape_debug().to_string(),
        c => c.to_string(),
    };
    let text: String = text.chars().map(one_line).collect();
    match text.char_indices().nth(MAX_VALUE_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// All differences, in the order of the fields.
pub fn between(old: &Value, new: &Value) -> Vec<Difference> {
    let mut found = Vec::new();
    compare("", Some(old), Some(new), &mut found);
    found
}

fn compare(path: &str, old: Option<&Value>, new: Option<&Value>, found: &mut Vec<Difference>) {
    if old == new {
        return;
    }
    let empty = Map::new();
    if let (Some(Value::Object(old)), Some(Value::Object(new))) = (old, new) {
        return by_name(path, old, new, found);
    }
    if let (Some(before), Some(after)) = (old.and_then(items_by_name), new.and_then(items_by_name))
    {
        found.extend(reordering(path, names(old), names(new)));
        return by_name(path, &before, &after, found);
    }
    // Objects that were added or removed as a whole are described field by field.
    match (old, new) {
        (None, Some(Value::Object(new))) if !new.is_empty() => by_name(path, &empty, new, found),
        (Some(Value::Object(old)), None) if !old.is_empty() => by_name(path, old, &empty, found),
        _ => found.push(Difference { path: path.to_owned(), old: old.cloned(), new: new.cloned() }),
    }
}

fn by_name(
    path: &str,
    old: &Map<String, Value>,
    new: &Map<String, Value>,
    found: &mut Vec<Difference>,
) {
    let added = new.keys().filter(|name| !old.contains_key(*name));
    for name in old.keys().chain(added) {
        let mut path = match name.starts_with('[') {
            _ if path.is_empty() => name.clone(),
            true => format!("{path}{name}"),
            false if name.contains('.') => format!("{path}[{name}]"),
            false => format!("{path}.{name}"),
        };
        if path.len() > MAX_PATH_BYTES {
            path = format!("{}…", &path[..path.floor_char_boundary(MAX_PATH_BYTES)]);
        }
        compare(&path, old.get(name), new.get(name), found);
    }
}

/// The names of a list's items, in their order.
fn names(list: Option<&Value>) -> Vec<&str> {
    let items = list.and_then(Value::as_array).into_iter().flatten();
    items.filter_map(|item| item["name"].as_str()).collect()
}

/// A difference with the old and the new names, if the items that both lists contain are in a
/// different order. The order matters in `initContainers` and `env`.
fn reordering(path: &str, old: Vec<&str>, new: Vec<&str>) -> Option<Difference> {
    let positions: HashMap<&str, usize> = new.iter().copied().zip(0..).collect();
    let is_in_order = old.iter().filter_map(|name| positions.get(name)).is_sorted();
    (!is_in_order).then(|| Difference {
        path: path.to_owned(),
        old: Some(json!(old)),
        new: Some(json!(new)),
    })
}

/// The items of a list by their names, if they have any.
fn items_by_name(list: &Value) -> Option<Map<String, Value>> {
    let items = list.as_array()?;
    let mut by_name = Map::new();
    for item in items {
        let name = item.get("name")?.as_str()?;
        if by_name.insert(format!("[{name}]"), item.clone()).is_some() {
            return None;
        }
    }
    (!by_name.is_empty()).then_some(by_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_name_the_field_and_both_values() {
        let old = json!({"metadata": {"labels": {"app.kubernetes.io/name": "a"}}, "spec": {
            "replicas": 2, "containers": [{"name": "web", "image": "v1"}, {"name": "log", "image": "l"}],
            "args": ["a"], "text": "one",
        }});
        let new = json!({"metadata": {"labels": {"app.kubernetes.io/name": "b"}}, "spec": {
            "replicas": 2, "containers": [{"name": "web", "image": "v2", "tty": true}], "args": ["a", "b"],
            "text": "\"one\"\ntwo", "selector": {"app": "x"},
        }});
        let lines: Vec<String> = between(&old, &new).iter().map(ToString::to_string).collect();
        assert_eq!(
            lines,
            [
                "~ metadata.labels[app.kubernetes.io/name]: a → b",
                "~ spec.args: [\"a\"] → [\"a\",\"b\"]",
                "- spec.containers[log].image: l",
                "- spec.containers[log].name: log",
                "~ spec.containers[web].image: v1 → v2",
                "+ spec.containers[web].tty: true",
                "~ spec.text: one → \"one\"\\ntwo",
                "+ spec.selector.app: x",
            ]
        );
        assert!(between(&new, &new).is_empty());
    }

    #[test]
    fn long_name_is_not_repeated_for_each_field_below_it() {
        let new = json!({"é".repeat(100_000): {"a": 1, "b": {"c": 2}}});
        let found = between(&json!({}), &new);
        assert_eq!(found.len(), 2);
        assert!(found.iter().all(|it| it.path.len() < 2 * MAX_PATH_BYTES));
    }

    #[test]
    fn reordered_items_are_a_difference() {
        let old = json!({"env": [{"name": "a"}, {"name": "b"}]});
        let found = between(&old, &json!({"env": [{"name": "b"}, {"name": "a"}]}));
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].to_string(), r#"~ env: ["a","b"] → ["b","a"]"#);
        let longer = json!({"env": [{"name": "a"}, {"name": "c"}, {"name": "b"}]});
        assert_eq!(between(&old, &longer).len(), 1, "only the added item");
    }
}
