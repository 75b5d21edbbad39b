//! JSON merge patch (RFC 7386): null deletes, objects are merged, everything else replaces.

use kontiki_apimachinery::json::merge_patch;
use kontiki_base::status::Status;
use serde_json::Value;

/// Applies `patch` to `document`.
pub(crate) fn apply(document: &mut Value, patch: &Value) -> Result<(), Status> {
    if !patch.is_object() {
        return Err(Status::bad_request("Invalid JSON Patch"));
    }
    merge_patch(document, patch);
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn null_removes_objects_merge_and_lists_are_replaced() {
        let cases = [
            (json!({"a": 1}), json!({"a": null}), json!({})),
            (
                json!({"a": {"b": 1, "c": 2}}),
                json!({"a": {"b": 3}}),
                json!({"a": {"b": 3, "c": 2}}),
            ),
            (json!({"a": [1, 2]}), json!({"a": [3]}), json!({"a": [3]})),
            (json!({"a": 1}), json!({"a": {"b": {"c": null}}}), json!({"a": {"b": {}}})),
            (json!({}), json!({"a": null}), json!({})),
            (json!({}), json!({"a": [null, {"b": null}]}), json!({"a": [null, {}]})),
        ];
        for (mut document, patch, expected) in cases {
            apply(&mut document, &patch).unwrap();
            assert_eq!(document, expected, "{patch}");
        }
        assert!(apply(&mut json!({}), &json!([1])).is_err());
    }
}
