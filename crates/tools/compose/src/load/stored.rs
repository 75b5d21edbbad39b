//! The values that a cluster of servers keeps for a project. They are stored as JSON in a Secret,
//! so later versions have to read this format.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Variables;

/// The key of the project's own env file in [`Stored::files`], where it is if a service names it in
/// `env_file`.
pub const DEFAULT_ENV_FILE: &str = ".env";

/// Where a value came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Source {
    /// Only from the environment of an `up`.
    Shell,
    /// From an env file, although the environment may have overridden it since.
    File,
    /// From `compose secret set`.
    Set,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub value: String,
    pub source: Source,
    /// The text in the env file, if it refers to other variables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template: Option<String>,
}

pub type Entries = BTreeMap<String, Entry>;

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Stored {
    /// The variables that the Compose files refer to.
    pub variables: Entries,
    /// The lines of each `env_file`, by its [`file_key`].
    pub files: BTreeMap<String, Entries>,
    /// The variables that are used in a place that only `up` can change, such as an image's tag.
    pub needs_up: BTreeSet<String>,
    /// The commands with variables that the Compose files write as one string. Such a command is
    /// split into words after its variables are replaced, so not every value fits into it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub commands: BTreeSet<String>,
}

pub fn values(entries: &Entries) -> Variables {
    entries.iter().map(|(name, entry)| (name.clone(), entry.value.clone())).collect()
}

/// The entries that `compose secret set` has written.
pub fn set_entries(entries: &Entries) -> impl Iterator<Item = (&String, &Entry)> {
    entries.iter().filter(|(_, entry)| entry.source == Source::Set)
}

/// A name for an env file that is the same in every checkout: its path from the project's
/// directory, or its absolute path if the two only have the root in common.
pub fn file_key(folder: &Path, path: &Path) -> String {
    let mut key = PathBuf::new();
    for ancestor in folder.ancestors() {
        if ancestor.parent().is_none() && ancestor != folder {
            break;
        }
        if let Ok(rest) = path.strip_prefix(ancestor) {
            return key.join(rest).to_string_lossy().into_owned();
        }
        key.push(Component::ParentDir);
    }
    path.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_the_same_key_in_every_checkout() {
        for folder in ["/home/ann/shop/deploy", "/builds/7/deploy"] {
            let folder = Path::new(folder);
            assert_eq!(file_key(folder, &folder.join("env/db.env")), "env/db.env");
            assert_eq!(file_key(folder, &folder.with_file_name(".env")), "../.env");
            assert_eq!(file_key(folder, Path::new("/etc/shop.env")), "/etc/shop.env");
        }
    }

    #[test]
    fn stored_format_stays_readable() {
        let text = r#"{"variables":{"A":{"value":"1","source":"shell"},"B":{"value":"2","source":"set"}},"files":{"db.env":{"C":{"value":"x1","source":"file","template":"x$A"}}},"needsUp":["A"]}"#;
        let stored: Stored = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&stored).unwrap(), text);
    }
}
