//! Sets of field paths, in memory as they are in `managedFields[].fieldsV1`: a trie of `f:name`,
//! `k:{"key":..}`, `v:value`, `i:index` elements, where `.` says that the path itself belongs to
//! the set.
//!
//! The operations are those of structured-merge-diff's `fieldpath.Set`. They work on single paths,
//! except for `subtract_below`, which removes whole subtrees.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;

use kontiki_apimachinery::field_error::{MAX_PATH_BYTES, truncated};
use serde::{Serialize, Serializer as _};
use serde_json::{Map, Value};

/// Initial capacity that fits most keys, such as `k:{"containerPort":8080,"protocol":"TCP"}`.
const KEY_BYTES: usize = 48;

/// One element of a path, in the notation of fieldsV1.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Element(String);

impl Element {
    /// A field of a struct or an entry of a map.
    pub(crate) fn field(name: &str) -> Self {
        let mut text = String::with_capacity(name.len() + 2);
        text.push_str("f:");
        text.push_str(name);
        Self(text)
    }

    /// An item of a keyed list. `fields` must be sorted by name.
    pub(crate) fn key<K: Serialize, V: Serialize>(
        fields: impl IntoIterator<Item = (K, V)>,
    ) -> Self {
        let mut text = Vec::with_capacity(KEY_BYTES);
        text.extend_from_slice(b"k:");
        let written = serde_json::Serializer::new(&mut text).collect_map(fields);
        written.expect("JSON names and values always serialize");
        Self(String::from_utf8(text).expect("JSON is UTF-8"))
    }

    /// An item of a set.
    pub(crate) fn value(value: &Value) -> Self {
        Self(format!("v:{value}"))
    }

    /// The field's name, for `f:` elements.
    pub(crate) fn field_name(&self) -> Option<&str> {
        self.0.strip_prefix("f:")
    }

    /// Whether this names an item of a keyed list.
    pub(crate) fn is_key(&self) -> bool {
        self.0.starts_with("k:")
    }

    fn parse(text: String) -> Option<Self> {
        match text.get(..2)? {
            "f:" | "i:" => Some(Self(text)),
            "k:" => {
                let fields: BTreeMap<String, Value> = serde_json::from_str(&text[2..]).ok()?;
                Some(Self::key(fields))
            }
            "v:" => Some(Self::value(&serde_json::from_str(&text[2..]).ok()?)),
            _ => None,
        }
    }
}

impl From<Element> for String {
    fn from(element: Element) -> Self {
        element.0
    }
}

impl Borrow<str> for Element {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rest = &self.0[2..];
        match &self.0[..2] {
            "f:" => write!(f, ".{rest}"),
            "k:" => {
                let fields: BTreeMap<String, Value> =
                    serde_json::from_str(rest).unwrap_or_default();
                let parts: Vec<String> =
                    fields.iter().map(|(name, value)| format!("{name}={value}")).collect();
                write!(f, "[{}]", parts.join(","))
            }
            "v:" => write!(f, "[={rest}]"),
            _ => write!(f, "[{rest}]"),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FieldSet {
    children: BTreeMap<Element, Node>,
}

/// A node of the trie: one path and the paths below it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Node {
    /// The path itself belongs to the set.
    pub(crate) member: bool,
    /// The paths below this one.
    pub(crate) below: FieldSet,
}

impl Node {
    /// The path itself and nothing below it.
    pub(crate) fn leaf() -> Self {
        let below = FieldSet::default();
        Self { member: true, below }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.member && self.below.is_empty()
    }

    fn remove_all(&mut self, other: &Self) {
        self.member &= !other.member;
        self.below.remove_all(&other.below);
    }
}

impl FieldSet {
    /// Builds a set from paths that consist of field names.
    pub(crate) fn from_paths(paths: &[&[&str]]) -> Self {
        let mut set = Self::default();
        for path in paths {
            let mut level = &mut set;
            for (idx, name) in path.iter().enumerate() {
                let node = level.children.entry(Element::field(name)).or_default();
                node.member |= idx + 1 == path.len();
                level = &mut node.below;
            }
        }
        set
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.children.is_empty()
    }

    /// Adds a child that the set does not have yet.
    pub(crate) fn put(&mut self, element: Element, node: Node) {
        debug_assert!(!self.children.contains_key(&element), "{element} twice");
        if !node.is_empty() {
            self.children.insert(element, node);
        }
    }

    /// Removes and returns a child with everything below it.
    pub(crate) fn take(&mut self, element: &Element) -> Node {
        self.children.remove(element).unwrap_or_default()
    }

    #[cfg(test)]
    pub(crate) fn contains(&self, path: &[Element]) -> bool {
        let Some((first, rest)) = path.split_first() else {
            return false;
        };
        match self.children.get(first) {
            Some(node) if rest.is_empty() => node.member,
            Some(node) => node.below.contains(rest),
            None => false,
        }
    }

    pub(crate) fn get(&self, element: &Element) -> Option<&Node> {
        self.children.get(element)
    }

    /// The child for a field. This searches instead of allocating an element, so it is only for the
    /// small sets of ignored fields.
    pub(crate) fn field(&self, name: &str) -> Option<&Node> {
        self.children
            .iter()
            .find_map(|(element, node)| (element.field_name() == Some(name)).then_some(node))
    }

    /// Whether the element itself is a member here.
    pub(crate) fn has(&self, element: &Element) -> bool {
        self.get(element).is_some_and(|node| node.member)
    }

    /// Paths below an element, relative to it.
    pub(crate) fn below(&self, element: &Element) -> Option<&FieldSet> {
        self.get(element).map(|node| &node.below).filter(|set| !set.is_empty())
    }

    pub(crate) fn add_all(&mut self, mut other: Self) {
        // This and the other operations walk the smaller set, because an object can have thousands
        // of managers.
        if other.children.len() > self.children.len() {
            std::mem::swap(self, &mut other);
        }
        for (element, node) in other.children {
            match self.children.entry(element) {
                Entry::Vacant(slot) => drop(slot.insert(node)),
                Entry::Occupied(slot) => {
                    let own_node = slot.into_mut();
                    own_node.member |= node.member;
                    own_node.below.add_all(node.below);
                }
            }
        }
    }

    pub(crate) fn remove_all(&mut self, other: &Self) {
        if self.children.len() < other.children.len() {
            return self.children.retain(|element, own_node| {
                if let Some(other_node) = other.children.get(element) {
                    own_node.remove_all(other_node);
                }
                !own_node.is_empty()
            });
        }
        for (element, other_node) in &other.children {
            if let Some(own_node) = self.children.get_mut(element) {
                own_node.remove_all(other_node);
                if own_node.is_empty() {
                    self.children.remove(element);
                }
            }
        }
    }

    pub(crate) fn union(&self, other: &Self) -> Self {
        let mut out = self.clone();
        out.add_all(other.clone());
        out
    }

    pub(crate) fn difference(&self, other: &Self) -> Self {
        let mut out = self.clone();
        out.remove_all(other);
        out
    }

    pub(crate) fn intersection(&self, other: &Self) -> Self {
        if self.children.len() > other.children.len() {
            return other.intersection(self);
        }
        let mut out = Self::default();
        for (element, node) in &self.children {
            if let Some(other_node) = other.children.get(element) {
                let both = Node {
                    member: node.member && other_node.member,
                    below: node.below.intersection(&other_node.below),
                };
                out.put(element.clone(), both);
            }
        }
        out
    }

    /// The members that have nothing below them.
    pub(crate) fn leaves(&self) -> Self {
        let mut out = Self::default();
        for (element, node) in &self.children {
            let leaves =
                Node { member: node.member && node.below.is_empty(), below: node.below.leaves() };
            out.put(element.clone(), leaves);
        }
        out
    }

    /// Like `difference`, but a member of `other` also removes everything below it.
    pub(crate) fn subtract_below(mut self, other: &Self) -> Self {
        for (element, other_node) in &other.children {
            if let Some((element, node)) = self.children.remove_entry(element)
                && !other_node.member
            {
                let below = node.below.subtract_below(&other_node.below);
                self.put(element, Node { member: node.member, below });
            }
        }
        self
    }

    /// Whether `other` has all paths of this set.
    pub(crate) fn is_subset(&self, other: &Self) -> bool {
        self.children.iter().all(|(element, node)| {
            other.children.get(element).is_some_and(|other_node| {
                (!node.member || other_node.member) && node.below.is_subset(&other_node.below)
            })
        })
    }

    /// The first elements of the paths, each with its node.
    pub(crate) fn children(&self) -> impl Iterator<Item = (&Element, &Node)> {
        self.children.iter()
    }

    /// Whether any path of this set is in a `fieldsV1` tree, without decoding the tree.
    pub(crate) fn intersects(&self, tree: &Value) -> bool {
        let Some(tree) = tree.as_object() else {
            return false;
        };
        let overlap = |node: &Node, other_node: &Value| {
            (node.member && is_member(other_node)) || node.below.intersects(other_node)
        };
        if self.children.len() <= tree.len() {
            (self.children.iter()).any(|(element, node)| {
                tree.get(&element.0).is_some_and(|subtree| overlap(node, subtree))
            })
        } else {
            tree.iter().any(|(name, other_node)| {
                (self.children.get(name.as_str())).is_some_and(|node| overlap(node, other_node))
            })
        }
    }

    /// Whether all paths of this set are in a `fieldsV1` tree, without decoding the tree.
    pub(crate) fn is_within(&self, tree: &Value) -> bool {
        self.children.iter().all(|(element, node)| {
            tree.get(element.0.as_str()).is_some_and(|subtree| {
                (!node.member || is_member(subtree)) && node.below.is_within(subtree)
            })
        })
    }

    /// Returns this set with additional members: the inner nodes for which `is_named` is true. `at`
    /// is the caller's position, such as in a schema, and `descend` advances it by one element.
    pub(crate) fn with_named_members<T: Copy>(
        &self,
        at: T,
        is_named: fn(T, &Element) -> bool,
        descend: fn(T, &Element) -> T,
    ) -> Self {
        let node = |(element, node): (&Element, &Node)| {
            let member = node.member || (!node.below.is_empty() && is_named(at, element));
            let below = node.below.with_named_members(descend(at, element), is_named, descend);
            (element.clone(), Node { member, below })
        };
        Self { children: self.children.iter().map(node).collect() }
    }

    pub(crate) fn path_count(&self) -> usize {
        self.children.values().map(|node| usize::from(node.member) + node.below.path_count()).sum()
    }

    /// The first `limit` member paths, formatted for errors: `.spec.containers[name="app"].image`.
    /// Long ones are truncated.
    pub(crate) fn paths(&self, limit: usize) -> Vec<String> {
        let mut out = Vec::new();
        self.collect_paths("", limit, &mut out);
        out
    }

    fn collect_paths(&self, parent: &str, limit: usize, out: &mut Vec<String>) {
        for (element, node) in &self.children {
            if out.len() >= limit {
                return;
            }
            let path = truncated(format!("{parent}{element}"), MAX_PATH_BYTES);
            if node.member {
                out.push(path.clone());
            }
            node.below.collect_paths(&path, limit, out);
        }
    }

    pub(crate) fn into_json(self) -> Value {
        Value::Object(self.into_fields())
    }

    fn into_fields(self) -> Map<String, Value> {
        let field = |(element, node): (Element, Node)| {
            let mut fields = node.below.into_fields();
            if node.member && !fields.is_empty() {
                fields.insert(".".into(), Value::Object(Map::new()));
            }
            (element.0, Value::Object(fields))
        };
        self.children.into_iter().map(field).collect()
    }

    /// Decodes a fieldsV1 tree. Returns `None` if it is malformed.
    pub(crate) fn from_json(tree: Value) -> Option<Self> {
        let Value::Object(fields) = tree else {
            return None;
        };
        let mut children = BTreeMap::new();
        for (name, below) in fields.into_iter().filter(|(name, _)| name != ".") {
            let fields = below.as_object()?;
            let member = fields.is_empty() || fields.contains_key(".");
            let below = Self::from_json(below)?;
            children.insert(Element::parse(name)?, Node { member, below });
        }
        Some(Self { children })
    }
}

/// Whether the root of a `fieldsV1` subtree itself belongs to the set.
fn is_member(tree: &Value) -> bool {
    tree.as_object().is_some_and(|fields| fields.is_empty() || fields.contains_key("."))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn set(tree: Value) -> FieldSet {
        FieldSet::from_json(tree).unwrap()
    }

    #[test]
    fn fields_v1_round_trips_with_members_keys_and_values() {
        let tree = json!({
            "f:metadata": {"f:labels": {".": {}, "f:app": {}}, "f:finalizers": {".": {}, "v:\"x/y\"": {}}},
            "f:spec": {"f:ports": {"k:{\"port\":80,\"protocol\":\"TCP\"}": {".": {}, "f:port": {}}}},
        });
        assert_eq!(set(tree.clone()).into_json(), tree);
        let unordered = json!({"f:p": {"k:{\"protocol\":\"TCP\", \"port\":80}": {}}});
        let texts = set(unordered).paths(10);
        assert_eq!(texts, [".p[port=80,protocol=\"TCP\"]"]);
        for bad in [json!({"x:a": {}}), json!({"f:a": 1}), json!({"k:{": {}}), json!([])] {
            assert!(FieldSet::from_json(bad.clone()).is_none(), "{bad}");
        }
    }

    #[test]
    fn set_operations_work_on_single_paths() {
        let a = set(json!({"f:a": {".": {}, "f:b": {}, "f:c": {}}}));
        let b = set(json!({"f:a": {"f:b": {}}, "f:d": {}}));
        assert_eq!(a.union(&b), set(json!({"f:a": {".": {}, "f:b": {}, "f:c": {}}, "f:d": {}})));
        assert_eq!(a.intersection(&b), set(json!({"f:a": {"f:b": {}}})));
        assert_eq!(a.difference(&b), set(json!({"f:a": {".": {}, "f:c": {}}})));
        assert!(a.difference(&a).is_empty());
        let whole = set(json!({"f:a": {}}));
        assert_eq!(a.difference(&whole), set(json!({"f:a": {"f:b": {}, "f:c": {}}})));
        assert!(a.clone().subtract_below(&whole).is_empty());
        assert_eq!(a.clone().subtract_below(&b), a.difference(&b));
        assert!(whole.is_subset(&a) && !whole.is_subset(&b) && !a.is_subset(&whole));
        assert!(a.contains(&[Element::field("a"), Element::field("b")]));
        assert!(!b.contains(&[Element::field("a")]));
    }

    #[test]
    fn only_members_intersect_a_tree() {
        let tree = json!({"f:a": {"f:b": {}}, "f:c": {".": {}, "f:d": {}}});
        let intersects = |path: &[&str]| FieldSet::from_paths(&[path]).intersects(&tree);
        assert!(intersects(&["a", "b"]) && intersects(&["c"]) && intersects(&["c", "d"]));
        assert!(!intersects(&["a"]), "an inner node is not a member");
        assert!(!intersects(&["a", "b", "x"]) && !intersects(&["x"]));
    }
}
