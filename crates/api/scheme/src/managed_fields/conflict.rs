//! The error of an apply that conflicts with other managers: 409, with one cause for each field.

use std::collections::BTreeMap;

use kontiki_apimachinery::field_error::MAX_ERRORS;
use kontiki_base::status::{Cause, Details, Reason, Status};

use super::fieldset::FieldSet;
use super::managed::ManagerKey;

/// The conflicting paths of each manager.
pub(crate) type Conflicts = BTreeMap<ManagerKey, FieldSet>;

pub(crate) fn all_paths(conflicts: &Conflicts) -> FieldSet {
    let mut all = FieldSet::default();
    for set in conflicts.values() {
        all.add_all(set.clone());
    }
    all
}

/// The error that a client gets. It counts all conflicts, and lists the first `MAX_ERRORS`.
pub(crate) fn to_status(conflicts: &Conflicts) -> Status {
    let mut causes = Vec::new();
    let mut lines = Vec::new();
    for (manager, set) in conflicts {
        let paths = set.paths(MAX_ERRORS - causes.len());
        if !paths.is_empty() {
            lines.push(format!("conflicts with {manager}:"));
        }
        lines.extend(paths.iter().map(|path| format!("- {path}")));
        causes.extend(paths.into_iter().map(|field| Cause {
            reason: "FieldManagerConflict".into(),
            message: format!("conflict with {manager}"),
            field,
        }));
    }
    let message = match &causes[..] {
        [only] => format!("Apply failed with 1 conflict: {}: {}", only.message, only.field),
        _ => format!(
            "Apply failed with {} conflicts: {}",
            conflicts.values().map(FieldSet::path_count).sum::<usize>(),
            lines.join("\n")
        ),
    };
    Status::new(Reason::Conflict, message).with_details(Details { causes, ..Details::default() })
}
