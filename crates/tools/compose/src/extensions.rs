//! Finds misspelled and misplaced forms of Kontiki's own `x-` keys. Compose ignores every key that
//! begins with `x-`, so the loader accepts them all, and such a mistake would go unnoticed.

use serde_json::Value;

use crate::mapping::Warnings;

/// Where in the file a key has its effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Level {
    Top,
    Service,
    Volume,
}

const KEYS: [(&str, Level); 7] = [
    ("x-clusters", Level::Top),
    (crate::domains::KEY, Level::Service),
    (crate::domains::maintenance::KEY, Level::Service),
    (crate::schedule::KEY, Level::Service),
    ("x-promotion", Level::Volume),
    ("x-size", Level::Volume),
    ("x-storage-class", Level::Volume),
];
/// The mappings whose keys users choose freely, such as the names of variables.
const FREE_MAPPINGS: [&str; 8] = [
    "additional_contexts",
    "annotations",
    "args",
    "depends_on",
    "driver_opts",
    "environment",
    "labels",
    "options",
];
/// A shorter name that differs in one letter is more likely another word, as `site` is for `size`.
const MIN_FUZZY_LETTERS: usize = 6;

impl Level {
    fn of(path: &[&str]) -> Option<Self> {
        match path {
            [] => Some(Self::Top),
            ["services", _] => Some(Self::Service),
            ["volumes", _] => Some(Self::Volume),
            _ => None,
        }
    }

    fn place(self) -> &'static str {
        match self {
            Self::Top => "at the top level of the file",
            Self::Service => "directly below a service",
            Self::Volume => "below an entry of the top-level `volumes`",
        }
    }
}

/// Adds a note for each key of a loaded document that was probably meant as one of Kontiki's.
pub fn check(document: &Value, warnings: &Warnings) {
    visit(document, &mut Vec::new(), document, warnings);
}

/// Returns Kontiki's key that `key` is a form of, with or without the `x-`.
pub fn meant(key: &str) -> Option<&'static str> {
    find(key).map(|(right, _)| right)
}

/// The loader limits the depth of a document, and with it this recursion.
fn visit<'a>(value: &'a Value, path: &mut Vec<&'a str>, document: &Value, warnings: &Warnings) {
    for item in value.as_array().into_iter().flatten() {
        visit(item, path, document, warnings);
    }
    // The keys of a top-level section are the names of its entries.
    let has_names = path.len() == 1;
    for (key, value) in value.as_object().into_iter().flatten() {
        if !has_names && key.starts_with("x-") {
            if let Some(advice) = advice(key, Level::of(path))
                && !(path.is_empty() && is_repeated(value, document))
            {
                let place = [&path[..], &[key.as_str()]].concat().join(".");
                warnings.push(format!("{place} is ignored: {advice}"));
            }
        } else if has_names || !FREE_MAPPINGS.contains(&key.as_str()) {
            path.push(key);
            visit(value, path, document, warnings);
            path.pop();
        }
    }
}

fn advice(key: &str, level: Option<Level>) -> Option<String> {
    let (right, own_level) = find(key)?;
    let place = own_level.place();
    match (key == right, level == Some(own_level)) {
        (true, true) => None,
        (true, false) => Some(format!("this key belongs {place}")),
        (false, true) => Some(format!("did you mean `{right}`?")),
        (false, false) => Some(format!("did you mean `{right}`? That key belongs {place}.")),
    }
}

fn find(key: &str) -> Option<(&'static str, Level)> {
    let typed = letters(key);
    KEYS.into_iter().find(|(right, _)| {
        let right = letters(right);
        typed == right
            || typed == b"maintainance" && right == b"maintenance"
            || typed.strip_suffix(b"s") == Some(&right[..])
            || right.len() >= MIN_FUZZY_LETTERS && is_one_typo_apart(&typed, &right)
    })
}

/// The letters and digits of a key in lower case, without the prefix `x-`.
fn letters(key: &str) -> Vec<u8> {
    let key = key.to_ascii_lowercase();
    let name = key.strip_prefix("x-").or(key.strip_prefix("x_")).unwrap_or(&key);
    name.bytes().filter(u8::is_ascii_alphanumeric).collect()
}

/// Whether one letter was added, dropped, replaced, or swapped with the next.
fn is_one_typo_apart(left: &[u8], right: &[u8]) -> bool {
    let n_same = left.iter().zip(right).take_while(|(a, b)| a == b).count();
    let left = &left[n_same..];
    let right = &right[n_same..];
    let is_swapped = matches!((left, right), ([a, b, rest @ ..], [c, d, other @ ..]) if a == d && b == c && rest == other);
    let left_rest = left.get(1..);
    let right_rest = right.get(1..);
    is_swapped || left_rest == right_rest || left_rest == Some(right) || right_rest == Some(left)
}

/// Whether the services or volumes use the value of a top-level key. Such a key is the usual place
/// for a YAML anchor, as in `x-domain: &domain shop.example.com`. An anchored mapping may be a
/// template for whole services, which the loader has rewritten, so one common key is enough.
fn is_repeated(wanted: &Value, document: &Value) -> bool {
    let mut pending = vec![&document["services"], &document["volumes"]];
    while let Some(value) = pending.pop() {
        let mut keys = wanted.as_object().into_iter().flat_map(|it| it.keys());
        if value == wanted || keys.any(|key| value.get(key).is_some()) {
            return true;
        }
        pending.extend(value.as_array().into_iter().flatten());
        pending.extend(value.as_object().into_iter().flat_map(|it| it.values()));
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::converted;

    #[test]
    fn forms_of_our_keys_are_recognized_and_other_words_are_not() {
        for (key, expected) in [
            ("x-storageclass", Some("x-storage-class")),
            ("x-Storage_Class", Some("x-storage-class")),
            ("storage_class", Some("x-storage-class")),
            ("x-sizes", Some("x-size")),
            ("x-domian", Some("x-domain")),
            ("x-shedule", Some("x-schedule")),
            ("x-maintainance", Some("x-maintenance")),
            ("x-maintenence", Some("x-maintenance")),
            ("x-site", None),
            ("x-main", None),
            ("x-", None),
            ("x-ü", None),
        ] {
            assert_eq!(meant(key), expected, "{key}");
        }
    }

    #[test]
    fn mistakes_are_named_at_every_level() {
        let (_, notes) = converted(
            "x-domains: [a.io]
services:
  web:
    image: a
    x-schedules: '@daily'
    deploy: {x-schedule: '@daily', update_config: {failure_action: rollback}}
    volumes: [{type: volume, source: data, target: /data, x-size: 5g}]
volumes: {data: {x-storageclass: standby}}",
        );
        for expected in [
            "x-domains is ignored: did you mean `x-domain`? That key belongs directly below a",
            "services.web.x-schedules is ignored: did you mean `x-schedule`?",
            "services.web.deploy.x-schedule is ignored: this key belongs directly below a service",
            "services.web.volumes.x-size is ignored: this key belongs below an entry of",
            "volumes.data.x-storageclass is ignored: did you mean `x-storage-class`?",
        ] {
            assert!(notes.iter().any(|it| it.starts_with(expected)), "{expected}: {notes:#?}");
        }
        let action = notes.iter().find(|it| it.contains("failure_action is ignored"));
        assert!(action.unwrap().contains("--rollback-on-failure"));
    }

    #[test]
    fn keys_of_users_cause_no_note() {
        let (_, notes) = converted(
            "x-domains: &names [a.io]
x-scheduler: &scheduler {image: a, restart: always, x-team: {x-size: 3}}
services:
  x-size: {<<: *scheduler, x-domain: *names, environment: {x-domains: a}, volumes: ['data:/d:ro']}
volumes: {data: {x-size: 5g, x-site: b}}",
        );
        assert_eq!(notes, [""; 0]);
    }
}
