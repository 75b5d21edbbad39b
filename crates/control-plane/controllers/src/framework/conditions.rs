//! Status conditions of objects that are edited as JSON.

use serde_json::{Value, json};

use crate::framework::plan::{array_mut, to_value};
use crate::framework::view::View;

/// Sets a condition of an object. Its transition time only changes with its status.
pub(crate) fn set_condition(
    view: &View<'_>,
    object: &mut Value,
    type_: &str,
    status: &str,
    reason: &str,
    message: &str,
) {
    let conditions = array_mut(&mut object["status"]["conditions"]);
    let old = conditions.iter().position(|condition| condition["type"] == type_);
    let since = old
        .filter(|idx| conditions[*idx]["status"] == status)
        .map_or_else(|| to_value(&view.now()), |idx| conditions[idx]["lastTransitionTime"].clone());
    let condition = json!({
        "type": type_, "status": status, "reason": reason, "message": message,
        "lastTransitionTime": since,
    });
    match old {
        Some(idx) => conditions[idx] = condition,
        None => conditions.push(condition),
    }
}
