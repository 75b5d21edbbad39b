//! JSON patch (RFC 6902).
//!
//! Small operations can have large effects: copies make a document grow exponentially, moves nest it without end, and each
//! insertion at the front of a list shifts all of its items. So every operation is checked before it is applied.

use json_patch::{Patch, PatchOperation};
use kontiki_apimachinery::size::{Budget, MAX_OBJECTS, Size, TooLarge};
use kontiki_base::limits;
use kontiki_base::status::{Reason, Status};
use serde::Deserialize as _;
use serde_json::Value;

/// Maximum number of list items that one patch may shift. It allows the maximum number of operations, each at the front of a
/// list with that many items.
const MAX_SHIFTED_ITEMS: usize = 2 * limits::PATCH_OPS * limits::PATCH_OPS;

/// Applies `patch` to `document`. After an error the document may be partly patched, so the caller must drop it.
pub(crate) fn apply(document: &mut Value, patch: &Value) -> Result<(), Status> {
    let n_ops = patch.as_array().map_or(0, Vec::len);
    if n_ops > limits::PATCH_OPS {
        let message = format!(
            "Request entity too large: The allowed maximum operations in a JSON patch is {}, got {n_ops}",
            limits::PATCH_OPS
        );
        return Err(Status::new(Reason::RequestEntityTooLarge, message));
    }
    let decoding = |error| Status::bad_request(format!("error decoding patch: {error}"));
    let Value::Array(ops) = patch else {
        return Patch::deserialize(patch).map(drop).map_err(decoding);
    };
    // A malformed operation is reported before any other error. Decoding copies values, so only one is kept at a time.
    for op in ops {
        PatchOperation::deserialize(op).map_err(decoding)?;
    }
    let mut costs = Costs::new();
    for op in ops {
        let op = &PatchOperation::deserialize(op).map_err(decoding)?;
        costs.charge(document, op)?;
        if let PatchOperation::Test(test) = op
            && test.value.is_null()
            && is_absent(document, test.path.as_str())
        {
            continue;
        }
        json_patch::patch_unsafe(document, std::slice::from_ref(op)).map_err(|_| {
            let message = "the server rejected our request due to an error in our request";
            Status::new(Reason::Invalid, message)
        })?;
    }
    Ok(())
}

/// Whether `path` names a missing field of an existing object. Upstream's patch library lets a test of such a field against
/// null pass, and kube-rs relies on that to add its finalizer.
fn is_absent(document: &Value, path: &str) -> bool {
    let Some((parent, _)) = path.rsplit_once('/') else {
        return false;
    };
    let parent = document.pointer(parent);
    parent.is_some_and(Value::is_object) && document.pointer(path).is_none()
}

/// What the operations of a patch have cost so far.
struct Costs {
    copied: Budget,
    /// Values that were moved to a greater depth, which requires measuring them.
    moved: Budget,
    n_shifted_items: usize,
}

impl Costs {
    const fn new() -> Self {
        let bytes = limits::REQUEST_BYTES;
        Self {
            copied: Budget::new("the copies of the JSON patch", bytes, MAX_OBJECTS / 2),
            moved: Budget::new("the moves of the JSON patch", 2 * bytes, 2 * MAX_OBJECTS),
            n_shifted_items: 0,
        }
    }

    /// Rejects an operation that would exceed a limit. Invalid paths pass, because applying the operation reports them.
    fn charge(&mut self, document: &Value, op: &PatchOperation) -> Result<(), Status> {
        let path = op.path().as_str();
        let size_at = |from: &str| {
            document
                .pointer(from)
                .map(Size::measure)
                .unwrap_or_default()
        };
        match op {
            PatchOperation::Add(add) => check_depth(path, Size::measure(&add.value))?,
            PatchOperation::Replace(replace) => {
                return check_depth(path, Size::measure(&replace.value));
            }
            PatchOperation::Copy(copy) => {
                let size = size_at(copy.from.as_str());
                self.copied.charge(size)?;
                check_depth(path, size)?;
            }
            PatchOperation::Move(moved) => {
                let from = moved.from.as_str();
                if depth_of(path) > depth_of(from) {
                    let size = size_at(from);
                    self.moved.charge(size)?;
                    check_depth(path, size)?;
                }
                self.shift(document, from)?;
            }
            PatchOperation::Remove(_) => {}
            PatchOperation::Test(_) => return Ok(()),
        }
        self.shift(document, path)
    }

    /// Counts the list items that an insertion or a removal at `path` shifts.
    fn shift(&mut self, document: &Value, path: &str) -> Result<(), Status> {
        let n_items = path.rsplit_once('/').and_then(|(parent, idx)| {
            let idx: usize = idx.parse().ok()?;
            document.pointer(parent)?.as_array()?.len().checked_sub(idx)
        });
        self.n_shifted_items += n_items.unwrap_or(0);
        if self.n_shifted_items > MAX_SHIFTED_ITEMS {
            let message = format!(
                "the JSON patch would shift more than {MAX_SHIFTED_ITEMS} list items: replace long lists as a whole"
            );
            return Err(TooLarge(message).into());
        }
        Ok(())
    }
}

/// The number of steps of a JSON pointer.
fn depth_of(path: &str) -> usize {
    path.matches('/').count()
}

/// Rejects a value that would exceed the nesting limit at `path`.
fn check_depth(path: &str, value: Size) -> Result<(), Status> {
    if depth_of(path) + value.depth > limits::NESTING_DEPTH {
        return Err(Status::bad_request(format!(
            "the result of the JSON patch would be nested deeper than {}",
            limits::NESTING_DEPTH
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn operations_follow_rfc_6902() {
        let cases = [
            (
                json!([{"op": "add", "path": "/a/-", "value": 3}]),
                json!({"a": [1, 2, 3], "b": "x"}),
            ),
            (
                json!([{"op": "remove", "path": "/a/0"}]),
                json!({"a": [2], "b": "x"}),
            ),
            (
                json!([{"op": "replace", "path": "/b", "value": "y"}]),
                json!({"a": [1, 2], "b": "y"}),
            ),
            (
                json!([{"op": "move", "from": "/b", "path": "/c"}]),
                json!({"a": [1, 2], "c": "x"}),
            ),
            (
                json!([{"op": "copy", "from": "/b", "path": "/c"}]),
                json!({"a": [1, 2], "b": "x", "c": "x"}),
            ),
            (
                json!([{"op": "test", "path": "/b", "value": "x"}]),
                json!({"a": [1, 2], "b": "x"}),
            ),
            (
                json!([{"op": "test", "path": "/none", "value": null}]),
                json!({"a": [1, 2], "b": "x"}),
            ),
        ];
        for (patch, expected) in cases {
            let mut document = json!({"a": [1, 2], "b": "x"});
            apply(&mut document, &patch).unwrap();
            assert_eq!(document, expected, "{patch}");
        }
    }

    #[test]
    fn error_codes_match_upstream() {
        let cases = [
            (
                json!([{"op": "test", "path": "/b", "value": 2}]),
                Reason::Invalid,
            ),
            (json!([{"op": "remove", "path": "/none"}]), Reason::Invalid),
            (
                json!([{"op": "test", "path": "/none/deeper", "value": null}]),
                Reason::Invalid,
            ),
            (json!({"op": "add"}), Reason::BadRequest),
            (
                json!([{"op": "frobnicate", "path": "/b"}]),
                Reason::BadRequest,
            ),
        ];
        for (patch, reason) in cases {
            let status = apply(&mut json!({"b": 1}), &patch).unwrap_err();
            assert_eq!(status.reason, reason, "{patch}");
        }
    }

    fn nested(depth: usize) -> Value {
        (0..depth).fold(json!(1), |value, _| json!({"a": value}))
    }

    #[test]
    fn no_operation_nests_deeper_than_the_limit() {
        let half = limits::NESTING_DEPTH / 2;
        let path = format!("/x{}", "/a".repeat(half - 1));
        for (depth, fits) in [(half, true), (half + 1, false)] {
            for op in [
                json!({"op": "add", "path": path, "value": nested(depth)}),
                json!({"op": "replace", "path": path, "value": nested(depth)}),
                json!({"op": "copy", "path": path, "from": "/y"}),
                json!({"op": "move", "path": path, "from": "/y"}),
            ] {
                let mut document = json!({"x": nested(half), "y": nested(depth)});
                let result = apply(&mut document, &json!([op]));
                assert_eq!(result.is_ok(), fits, "{} at depth {depth}", op["op"]);
                assert!(Size::measure(&document).depth <= limits::NESTING_DEPTH);
            }
        }
    }

    #[test]
    fn overly_deep_document_can_still_be_patched() {
        let mut document = json!({"x": nested(120), "finalizers": ["a"]});
        let patch = json!([{"op": "remove", "path": "/finalizers/0"}]);
        apply(&mut document, &patch).unwrap();
        assert_eq!(document["finalizers"], json!([]));
    }

    #[test]
    fn repeated_work_on_a_large_value_is_bounded() {
        let there_and_back = |from: &str, path: &str| {
            [(from, path), (path, from)]
                .map(|(from, path)| json!({"op": "move", "from": from, "path": path}))
        };
        for (ops, cause) in [
            (there_and_back("/list", "/deep/list"), "the moves"),
            (there_and_back("/list/0", "/list/1"), "shift"),
        ] {
            let patch = ops.into_iter().cycle().take(limits::PATCH_OPS).collect();
            let mut document = json!({"list": vec![0; 100_000], "deep": {}});
            let status = apply(&mut document, &patch).unwrap_err();
            assert_eq!(status.reason, Reason::RequestEntityTooLarge);
            assert!(status.message.contains(cause), "{}", status.message);
        }
    }

    #[test]
    fn operations_and_growth_are_bounded() {
        let many: Vec<Value> = (0..=limits::PATCH_OPS)
            .map(|_| json!({"op": "test", "path": "", "value": {}}))
            .collect();
        let status = apply(&mut json!({}), &Value::Array(many)).unwrap_err();
        assert_eq!(status.reason, Reason::RequestEntityTooLarge);
        let doubling: Vec<Value> = (0..40)
            .map(|_| json!({"op": "copy", "from": "/a", "path": "/a/-"}))
            .collect();
        let status = apply(&mut json!({"a": ["x"]}), &Value::Array(doubling)).unwrap_err();
        assert_eq!(status.reason, Reason::RequestEntityTooLarge);
    }
}
