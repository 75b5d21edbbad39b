//! Fields that no manager can own: system metadata, and those that a subresource resets (upstream's `GetResetFields`). All sets
//! are computed once.

use std::sync::LazyLock;

use super::fieldset::FieldSet;
use crate::kind::{Kind, Subresource};

static NOTHING: LazyLock<FieldSet> = LazyLock::new(FieldSet::default);
static STATUS: LazyLock<FieldSet> = LazyLock::new(|| FieldSet::of_fields(&[&["status"]]));
/// System fields of a new object. Its metadata already exists, so nobody owns that as a whole.
static NEW: LazyLock<FieldSet> = LazyLock::new(|| {
    FieldSet::of_fields(&[
        &["apiVersion"],
        &["kind"],
        &["metadata", "name"],
        &["metadata", "namespace"],
        &["metadata", "creationTimestamp"],
        &["metadata", "selfLink"],
        &["metadata", "uid"],
        &["metadata", "clusterName"],
        &["metadata", "generation"],
        &["metadata", "managedFields"],
        &["metadata", "resourceVersion"],
    ])
});
static NEW_WITH_STATUS: LazyLock<FieldSet> = LazyLock::new(|| NEW.union(&STATUS));
static SYSTEM_METADATA: LazyLock<FieldSet> =
    LazyLock::new(|| NEW.union(&FieldSet::of_fields(&[&["metadata"]])));

/// The empty set.
pub(crate) fn nothing() -> &'static FieldSet {
    &NOTHING
}

/// What no manager ever owns.
pub(crate) fn system_metadata() -> &'static FieldSet {
    &SYSTEM_METADATA
}

/// What a create leaves without an owner: the system's metadata, and the status where there is one.
pub(crate) fn fields_of_new(kind: &Kind) -> &'static FieldSet {
    if kind.has_status() {
        &NEW_WITH_STATUS
    } else {
        &NEW
    }
}

/// The fields that a write of an object or subresource resets, and which therefore get no owner.
pub(crate) fn fields_of(kind: &Kind, subresource: Option<Subresource>) -> &FieldSet {
    match subresource {
        Some(Subresource::Status | Subresource::Approval) => kind.reset_by_status(),
        None | Some(Subresource::Finalize) if kind.has_status() => &STATUS,
        _ => &NOTHING,
    }
}
