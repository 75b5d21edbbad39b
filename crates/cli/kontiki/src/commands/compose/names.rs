//! Names of objects: prefixed with the project's name, except for external ones.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// Label of the project that an object is part of.
pub const PART_OF: &str = "app.kubernetes.io/part-of";
/// The label with the tool that has created an object. Charts and operators also set the label above, so an object only belongs
/// to a project if it has both.
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// What stands there.
pub const MANAGER: &str = "kontiki-compose";

/// A name that Kubernetes takes: lower case letters, digits and dashes.
pub fn name(text: &str) -> String {
    let lower = text.to_ascii_lowercase();
    let dashed: String = lower
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .collect();
    let cut: String = dashed.trim_matches('-').chars().take(63).collect();
    cut.trim_end_matches('-').to_owned()
}

/// What the parts of a project need to know of it.
#[derive(Debug, Default)]
pub struct Names {
    /// The project's name.
    pub project: String,
    /// The folder that paths are relative to.
    pub folder: PathBuf,
    /// Names that the file gives itself, by `SECTION.KEY`.
    pub given: BTreeMap<String, String>,
}

impl Names {
    /// The object behind a key of a section, such as `volumes` and `data`.
    pub fn of(&self, section: &str, key: &str) -> String {
        let given = self.given.get(&format!("{section}.{key}"));
        given
            .cloned()
            .unwrap_or_else(|| name(&format!("{}-{key}", self.project)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_kubernetes() {
        assert_eq!(name("My_App.web-"), "my-app-web");
        let names = Names {
            project: "shop".into(),
            given: [("volumes.old".to_owned(), "kept".to_owned())].into(),
            ..Names::default()
        };
        assert_eq!(names.of("volumes", "old"), "kept");
        assert_eq!(names.of("volumes", "db_data"), "shop-db-data");
    }
}
