//! Finds out from an object's managed fields whether another controller maintains its status.

use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_state::Object;

/// The field managers that own a field below `status`, or that have written the status at all if
/// `path` is empty.
pub(crate) fn status_managers(object: &Object, path: &[&str]) -> Vec<String> {
    let value = object.value();
    let pointer: String = ["status"].iter().chain(path).flat_map(|name| ["/f:", *name]).collect();
    items(&value["metadata"]["managedFields"])
        .iter()
        .filter(|entry| entry["subresource"] == "status")
        .filter(|entry| entry["fieldsV1"].pointer(&pointer).is_some())
        .map(|entry| text(&entry["manager"]).to_owned())
        .collect()
}

/// A field manager other than `own` that owns a field below `status`.
pub(crate) fn other_status_manager(object: &Object, own: &str, path: &[&str]) -> Option<String> {
    status_managers(object, path).into_iter().find(|manager| manager != own)
}
