//! Orders a merged list: the patch's items follow the patch's order, and the others keep their
//! position relative to them.

use std::collections::HashMap;

use serde_json::Value;

/// Orders `merged`: items in `patch_order` come in that order, and the others keep their order from
/// `before`.
pub(crate) fn normalize(
    merged: Vec<Value>,
    patch_order: &[Value],
    before: &[Value],
    merge_key: Option<&str>,
) -> Vec<Value> {
    let patch_order = Positions::new(patch_order, merge_key);
    let before = Positions::new(before, merge_key);
    let mut from_patch = Vec::new();
    let mut server = Vec::new();
    for item in merged {
        let old = before.find(&item);
        match patch_order.find(&item) {
            Some(position) => from_patch.push((position, old, item)),
            None => server.push((old, item)),
        }
    }
    from_patch.sort_by_key(|(position, ..)| *position);
    server.sort_by_key(|(old, _)| *old);
    let mut out = Vec::with_capacity(from_patch.len() + server.len());
    let mut from_patch = from_patch.into_iter().peekable();
    let mut server = server.into_iter().peekable();
    loop {
        let takes_server = match (server.peek(), from_patch.peek()) {
            (Some((Some(left), _)), Some((_, Some(right), _))) => left < right,
            (Some(_), Some(_)) | (None, Some(_)) => false,
            (Some(_), None) => true,
            (None, None) => return out,
        };
        out.extend(if takes_server {
            server.next().map(|(_, item)| item)
        } else {
            from_patch.next().map(|(.., item)| item)
        });
    }
}

/// The positions of a list's items by identity. It is a hash map because a patch may contain
/// 100,000 items.
pub(crate) struct Positions<'a> {
    positions: HashMap<Identity<'a>, usize>,
    merge_key: Option<&'a str>,
}

/// The identity by which list items are compared.
#[derive(PartialEq, Eq, Hash)]
enum Identity<'a> {
    /// The value of the merge key.
    Key(&'a Value),
    /// The whole item.
    Whole(&'a Value),
}

impl<'a> Positions<'a> {
    /// Records the first position of each item.
    pub(crate) fn new(list: &'a [Value], merge_key: Option<&'a str>) -> Self {
        let mut positions = HashMap::with_capacity(list.len());
        for (position, item) in list.iter().enumerate() {
            if let Some(identity) = identity(item, merge_key) {
                positions.entry(identity).or_insert(position);
            }
        }
        Self { positions, merge_key }
    }

    pub(crate) fn find(&self, item: &Value) -> Option<usize> {
        let identity = identity(item, self.merge_key)?;
        self.positions.get(&identity).copied()
    }
}

/// `None` for an object without the merge key, which equals no other item.
fn identity<'a>(item: &'a Value, merge_key: Option<&str>) -> Option<Identity<'a>> {
    match merge_key {
        Some(key) if item.is_object() => item.get(key).map(Identity::Key),
        _ => Some(Identity::Whole(item)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unpatched_items_keep_relative_order() {
        let list = |value: Value| value.as_array().unwrap().clone();
        let cases = [
            (json!([1, 2, 3]), json!([3, 1]), json!([1, 2, 3]), json!([2, 3, 1])),
            (json!([1, 2, 9]), json!([9, 1]), json!([1, 2]), json!([9, 1, 2])),
            (json!([5, 1]), json!([1]), json!([5]), json!([1, 5])),
        ];
        for (merged, patch_order, before, expected) in cases {
            let out = normalize(list(merged), &list(patch_order), &list(before), None);
            assert_eq!(Value::Array(out), expected);
        }
    }
}
