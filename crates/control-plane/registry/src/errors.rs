//! Errors of writes, in upstream's words.

use kontiki_base::status::{Details, Reason, Status, qualified};
use kontiki_scheme::kind::Kind;

/// The reason for a conflict after a concurrent write.
pub const MODIFIED: &str =
    "the object has been modified; please apply your changes to the latest version and try again";

pub fn conflict(kind: &Kind, name: &str, reason: &str) -> Status {
    Status::conflict(kind.group(), kind.plural(), name, reason)
}

/// A 403 about an object, about a collection if `name` is empty, or about no resource if `plural`
/// is empty.
pub fn forbidden(group: &str, plural: &str, name: &str, reason: &str) -> Status {
    let message = match (plural, name) {
        ("", _) => format!("forbidden: {reason}"),
        (_, "") => format!("{} is forbidden: {reason}", qualified(group, plural)),
        _ => format!("{} {name:?} is forbidden: {reason}", qualified(group, plural)),
    };
    Status::new(Reason::Forbidden, message).with_details(Details {
        name: name.to_owned(),
        group: group.into(),
        kind: plural.into(),
        ..Details::default()
    })
}

pub(crate) fn malformed(error: serde_json::Error) -> Status {
    Status::internal(format!("failed to decode the stored object: {error}"))
}
