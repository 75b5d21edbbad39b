//! Names of objects: prefixed with the project's name, except for external ones.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// Label of the project that an object is part of.
pub const PART_OF: &str = "app.kubernetes.io/part-of";
/// The label with the tool that has created an object. Charts and operators also set the label above, so an object only belongs
/// to a project if it has both.
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// The value of that label.
pub const MANAGER: &str = "kontiki-compose";

/// Converts text to a DNS label: at most 63 lower-case letters, digits and dashes.
pub fn name(text: &str) -> String {
    let lower = text.to_ascii_lowercase();
    let dashed: String = lower
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .collect();
    let cut: String = dashed.trim_matches('-').chars().take(63).collect();
    cut.trim_end_matches('-').to_owned()
}

/// The project-wide context for resolving object names and relative paths.
#[derive(Debug, Default)]
pub struct ProjectContext {
    pub project: String,
    /// The folder that paths are relative to.
    pub folder: PathBuf,
    /// Explicit names from the file, by `SECTION.KEY`.
    pub explicit: BTreeMap<String, String>,
}

impl ProjectContext {
    /// The object name for a key of a top-level section, such as `data` in `volumes`.
    pub fn object_name(&self, section: &str, key: &str) -> String {
        let explicit = self.explicit.get(&format!("{section}.{key}"));
        explicit
            .cloned()
            .unwrap_or_else(|| name(&format!("{}-{key}", self.project)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_valid_dns_labels() {
        assert_eq!(name("My_App.web-"), "my-app-web");
        let names = ProjectContext {
            project: "shop".into(),
            explicit: [("volumes.old".to_owned(), "kept".to_owned())].into(),
            ..ProjectContext::default()
        };
        assert_eq!(names.object_name("volumes", "old"), "kept");
        assert_eq!(names.object_name("volumes", "db_data"), "shop-db-data");
    }
}
