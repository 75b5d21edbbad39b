//! JSON patch (RFC 6902), as lenient as upstream's library: `replace` adds a missing field, a
//! missing field reads as null, and a negative index counts from the end of its list. Scripts,
//! webhooks and kube-rs rely on that.
//!
//! Small operations can have large effects: copies make a document grow exponentially, moves nest
//! it without end, and each insertion at the front of a list shifts all of its items. So every
//! operation is checked before it is applied.

use kontiki_apimachinery::field_error::{MAX_ERRORS, MAX_PATH_BYTES, truncated};
use kontiki_apimachinery::size::{Budget, MAX_OBJECTS, Size, TooLarge};
use kontiki_base::limits;
use kontiki_base::status::{Reason, Status};
use serde_json::{Map, Value};

/// Maximum number of list items that one patch may shift. It allows the maximum number of
/// operations, each at the front of a list with that many items.
const MAX_SHIFTED_ITEMS: usize = 2 * limits::PATCH_OPS * limits::PATCH_OPS;

/// The fields of an operation that hold strings. The only other field is `value`.
const TEXT_FIELDS: [&str; 3] = ["op", "path", "from"];

/// Why an operation was not applied.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("op must be add, remove, replace, move, copy or test")]
    UnknownOperation,
    #[error("{0} is missing")]
    MissingField(&'static str),
    #[error("{0:?} does not exist")]
    NotFound(String),
    #[error("the object or list that should contain {0:?} does not exist")]
    NoParent(String),
    #[error("the test of {0:?} found another value")]
    TestFailed(String),
    #[error("{}", .0.message)]
    Limit(Status),
}

impl From<TooLarge> for Error {
    fn from(error: TooLarge) -> Self {
        Self::Limit(error.into())
    }
}

fn shown(path: &str) -> String {
    truncated(path.to_owned(), MAX_PATH_BYTES)
}

/// Applies `patch` to `document`. After an error the document may be partly patched, so the caller
/// must drop it.
pub(crate) fn apply(document: &mut Value, patch: &Value) -> Result<(), Status> {
    let mut patcher = Patcher::new(document);
    for (idx, op) in decode(patch)?.iter().enumerate() {
        patcher.apply(op).map_err(|error| rejection(idx, error))?;
    }
    Ok(())
}

/// A patched copy of `document`, or `None` if a `test` operation does not hold.
pub(crate) fn apply_if_tests_hold(
    document: &Value,
    patch: &Value,
) -> Result<Option<Value>, Status> {
    let mut patched = document.clone();
    let mut patcher = Patcher::new(&mut patched);
    for (idx, op) in decode(patch)?.iter().enumerate() {
        match patcher.apply(op) {
            Ok(()) => {}
            Err(Error::TestFailed(_)) => return Ok(None),
            Err(error) => return Err(rejection(idx, error)),
        }
    }
    Ok(Some(patched))
}

fn rejection(idx: usize, error: Error) -> Status {
    match error {
        Error::Limit(status) => status,
        cause => {
            let message = format!(
                "the server rejected our request due to an error in our request: operation {idx} of the JSON patch: {cause}"
            );
            Status::new(Reason::Invalid, message)
        }
    }
}

/// The errors of strict decoding for fields that operations do not have.
pub(crate) fn unknown_fields(patch: &Value) -> Vec<String> {
    let ops = patch.as_array().into_iter().flatten().enumerate();
    let names = ops.flat_map(|(idx, op)| {
        op.as_object().into_iter().flat_map(Map::keys).map(move |name| (idx, name.as_str()))
    });
    names
        .filter(|(_, name)| *name != "value" && !TEXT_FIELDS.contains(name))
        .take(MAX_ERRORS)
        .map(|(idx, name)| format!("json patch unknown field \"[{idx}].{}\"", shown(name)))
        .collect()
}

fn decode(patch: &Value) -> Result<&[Value], Status> {
    let malformed = |cause: &str| Status::bad_request(format!("error decoding patch: {cause}"));
    let ops = match patch {
        Value::Array(ops) => ops.as_slice(),
        Value::Null => &[],
        _ => return Err(malformed("a JSON patch must be a list of operations")),
    };
    if ops.len() > limits::PATCH_OPS {
        let message = format!(
            "Request entity too large: The allowed maximum operations in a JSON patch is {}, got {}",
            limits::PATCH_OPS,
            ops.len()
        );
        return Err(Status::new(Reason::RequestEntityTooLarge, message));
    }
    for (idx, op) in ops.iter().enumerate() {
        if !op.is_object() && !op.is_null() {
            return Err(malformed(&format!("operation {idx} must be an object")));
        }
        let is_mistyped = |field: &&str| !op[*field].is_string() && !op[*field].is_null();
        if let Some(field) = TEXT_FIELDS.into_iter().find(is_mistyped) {
            return Err(malformed(&format!("{field} of operation {idx} must be a string")));
        }
    }
    Ok(ops)
}

/// A document, and what the operations on it have cost so far.
struct Patcher<'a> {
    document: &'a mut Value,
    copied: Budget,
    /// The budget for values that are moved to a greater depth, because each has to be measured.
    moved: Budget,
    n_shifted_items: usize,
}

impl<'a> Patcher<'a> {
    fn new(document: &'a mut Value) -> Self {
        let bytes = limits::REQUEST_BYTES;
        Self {
            document,
            copied: Budget::new("the copies of the JSON patch", bytes, MAX_OBJECTS / 2),
            moved: Budget::new("the moves of the JSON patch", 2 * bytes, 2 * MAX_OBJECTS),
            n_shifted_items: 0,
        }
    }

    fn apply(&mut self, op: &Value) -> Result<(), Error> {
        let text = |field: &'static str| op[field].as_str().ok_or(Error::MissingField(field));
        let name = text("op")?;
        let path = text("path")?;
        let value = &op["value"];
        match name {
            "add" => {
                check_depth(path, Size::measure(value))?;
                self.add(path, value.clone())
            }
            "remove" => self.remove(path).map(drop),
            "replace" => {
                check_depth(path, Size::measure(value))?;
                replace(self.document, path, value.clone())
            }
            "move" => {
                let from = text("from")?;
                let value = self.remove(from)?;
                if depth_of(path) > depth_of(from) {
                    let size = Size::measure(&value);
                    self.moved.charge(size)?;
                    check_depth(path, size)?;
                }
                self.add(path, value)
            }
            "copy" => {
                let value = get(self.document, text("from")?)?;
                let size = Size::measure(value);
                self.copied.charge(size)?;
                check_depth(path, size)?;
                let value = value.clone();
                self.add(path, value)
            }
            "test" => {
                let actual = match path {
                    "" => &*self.document,
                    path => get(self.document, path)?,
                };
                let is_equal = actual == value;
                is_equal.then_some(()).ok_or_else(|| Error::TestFailed(shown(path)))
            }
            _ => Err(Error::UnknownOperation),
        }
    }

    fn add(&mut self, path: &str, value: Value) -> Result<(), Error> {
        match parent(self.document, path)? {
            (Parent::Object(fields), key) => _ = fields.insert(key, value),
            (Parent::List(items), key) if key == "-" => items.push(value),
            (Parent::List(items), key) => {
                let idx = index(&key, items.len() + 1, path)?;
                charge_shift(&mut self.n_shifted_items, items.len() - idx)?;
                items.insert(idx, value);
            }
        }
        Ok(())
    }

    fn remove(&mut self, path: &str) -> Result<Value, Error> {
        match parent(self.document, path)? {
            (Parent::Object(fields), key) => {
                fields.remove(&key).ok_or_else(|| Error::NotFound(shown(path)))
            }
            (Parent::List(items), key) => {
                let idx = index(&key, items.len(), path)?;
                charge_shift(&mut self.n_shifted_items, items.len() - idx)?;
                Ok(items.remove(idx))
            }
        }
    }
}

fn replace(document: &mut Value, path: &str, value: Value) -> Result<(), Error> {
    if path.is_empty() && (value.is_object() || value.is_array()) {
        *document = value;
        return Ok(());
    }
    match parent(document, path)? {
        (Parent::Object(fields), key) => _ = fields.insert(key, value),
        (Parent::List(items), key) => {
            let idx = index(&key, items.len(), path)?;
            items[idx] = value;
        }
    }
    Ok(())
}

fn get<'a>(document: &'a mut Value, path: &str) -> Result<&'a Value, Error> {
    Ok(match parent(document, path)? {
        (Parent::Object(fields), key) => fields.get(&key).unwrap_or(&Value::Null),
        (Parent::List(items), key) => &items[index(&key, items.len(), path)?],
    })
}

enum Parent<'a> {
    Object(&'a mut Map<String, Value>),
    List(&'a mut Vec<Value>),
}

/// The object or list that the last step of a path selects from, and that step.
fn parent<'a>(document: &'a mut Value, path: &str) -> Result<(Parent<'a>, String), Error> {
    let missing = || Error::NoParent(shown(path));
    let unescape = |step: &str| step.replace("~1", "/").replace("~0", "~");
    let (steps, last) = path.rsplit_once('/').ok_or_else(missing)?;
    let mut current = document;
    for step in steps.split('/').skip(1) {
        current = match current {
            Value::Object(fields) => fields.get_mut(&unescape(step)).ok_or_else(missing)?,
            Value::Array(items) => {
                let idx = index(step, items.len(), path)?;
                &mut items[idx]
            }
            _ => return Err(missing()),
        };
    }
    match current {
        Value::Object(fields) => Ok((Parent::Object(fields), unescape(last))),
        Value::Array(items) => Ok((Parent::List(items), last.to_owned())),
        _ => Err(missing()),
    }
}

/// The index that a step of `path` selects in a list of `len` items.
fn index(step: &str, len: usize, path: &str) -> Result<usize, Error> {
    let idx = step.parse::<isize>().ok().and_then(|idx| match idx {
        ..0 => len.checked_add_signed(idx),
        _ => Some(idx.unsigned_abs()),
    });
    idx.filter(|idx| *idx < len).ok_or_else(|| Error::NotFound(shown(path)))
}

/// Counts the list items that an insertion or a removal shifts.
fn charge_shift(n_shifted: &mut usize, n_items: usize) -> Result<(), TooLarge> {
    *n_shifted += n_items;
    if *n_shifted > MAX_SHIFTED_ITEMS {
        return Err(TooLarge(format!(
            "the JSON patch would shift more than {MAX_SHIFTED_ITEMS} list items. Replace long \
             lists as a whole."
        )));
    }
    Ok(())
}

/// The number of steps of a JSON pointer.
fn depth_of(path: &str) -> usize {
    path.matches('/').count()
}

/// Rejects a value that would exceed the nesting limit at `path`.
fn check_depth(path: &str, value: Size) -> Result<(), Error> {
    if depth_of(path) + value.depth > limits::NESTING_DEPTH {
        return Err(Error::Limit(Status::bad_request(format!(
            "the result of the JSON patch would be nested deeper than {}",
            limits::NESTING_DEPTH
        ))));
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
            (json!([{"op": "add", "path": "/a/-", "value": 3}]), json!({"a": [1, 2, 3], "b": "x"})),
            (json!([{"op": "remove", "path": "/a/0"}]), json!({"a": [2], "b": "x"})),
            (
                json!([{"op": "replace", "path": "/b", "value": "y"}]),
                json!({"a": [1, 2], "b": "y"}),
            ),
            (json!([{"op": "move", "from": "/b", "path": "/c"}]), json!({"a": [1, 2], "c": "x"})),
            (
                json!([{"op": "copy", "from": "/b", "path": "/c"}]),
                json!({"a": [1, 2], "b": "x", "c": "x"}),
            ),
            (json!([{"op": "test", "path": "/b", "value": "x"}]), json!({"a": [1, 2], "b": "x"})),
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
            (json!([{"op": "test", "path": "/b", "value": 2}]), Reason::Invalid),
            (json!([{"op": "remove", "path": "/none"}]), Reason::Invalid),
            (json!([{"op": "test", "path": "/none/deeper", "value": null}]), Reason::Invalid),
            (json!({"op": "add"}), Reason::BadRequest),
            (json!([{"op": "frobnicate", "path": "/b"}]), Reason::Invalid),
            (json!([{"op": "remove"}]), Reason::Invalid),
            (json!([{"op": "remove", "path": 1}]), Reason::BadRequest),
            (json!([{"op": "add", "path": "/b/c", "value": 1}]), Reason::Invalid),
        ];
        for (patch, reason) in cases {
            let status = apply(&mut json!({"b": 1}), &patch).unwrap_err();
            assert_eq!(status.reason, reason, "{patch}");
        }
    }

    #[test]
    fn operations_are_as_lenient_as_upstreams() {
        for (op, expected) in [
            (
                json!({"op": "replace", "path": "/b", "value": 3}),
                Some(json!({"a": [1, 2], "b": 3})),
            ),
            (json!({"op": "add", "path": "/b~1~01"}), Some(json!({"a": [1, 2], "b/~1": null}))),
            (
                json!({"op": "copy", "from": "/c", "path": "/b"}),
                Some(json!({"a": [1, 2], "b": null})),
            ),
            (json!({"op": "remove", "path": "/a/-1"}), Some(json!({"a": [1]}))),
            (json!({"op": "remove", "path": "/a/01"}), Some(json!({"a": [1]}))),
            (json!({"op": "replace", "path": "/a/-2", "value": 3}), Some(json!({"a": [3, 2]}))),
            (json!({"op": "add", "path": "/a/-1", "value": 3}), Some(json!({"a": [1, 2, 3]}))),
            (json!({"op": "add", "path": "/a/-3", "value": 3}), Some(json!({"a": [3, 1, 2]}))),
            (json!({"op": "replace", "path": "", "value": {}}), Some(json!({}))),
            (json!({"op": "remove", "path": "/a/-3"}), None),
            (json!({"op": "remove", "path": "/a/-"}), None),
            (json!({"op": "replace", "path": "/a/2", "value": 3}), None),
            (json!({"op": "move", "from": "/c", "path": "/b"}), None),
            (json!({"op": "move", "from": "/a", "path": "/a/0"}), None),
        ] {
            let mut document = json!({"a": [1, 2]});
            let result = apply(&mut document, &json!([op]));
            assert_eq!(result.ok().map(|()| document), expected, "{op}");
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
        let doubling: Vec<Value> =
            (0..40).map(|_| json!({"op": "copy", "from": "/a", "path": "/a/-"})).collect();
        let status = apply(&mut json!({"a": ["x"]}), &Value::Array(doubling)).unwrap_err();
        assert_eq!(status.reason, Reason::RequestEntityTooLarge);
    }
}
