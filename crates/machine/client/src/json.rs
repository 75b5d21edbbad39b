//! Reads optional fields of untyped objects, in which an absent field means the same as an empty
//! one.

pub use kontiki_apimachinery::json::lenient::{items, text};
use serde_json::Value;

/// The condition of this type in an object's status, if it is `True`.
pub fn true_condition<'a>(object: &'a Value, type_: &str) -> Option<&'a Value> {
    let mut conditions = items(&object["status"]["conditions"]).iter();
    conditions.find(|it| it["type"] == type_ && it["status"] == "True")
}
