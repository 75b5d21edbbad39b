//! The syntax tree, which the parser builds, the checker annotates and the evaluator walks.
//!
//! Operators are calls of functions with cel-go's names (`_+_`), so that one table holds them all.
//! Comprehension macros have their own node instead of being expanded, so they are typed and
//! charged directly.

use std::sync::Arc;

use regex::Regex;

use super::types::Type;

/// Maximum depth of a tree. Every walk over a tree is recursive.
pub(super) const MAX_DEPTH: u16 = 200;

/// Stack that one level of a recursion may need, including the compilation of a regular expression.
const LEVEL_STACK_BYTES: usize = 256 * 1024;
/// Stack that is added when less than that is left.
const ADDED_STACK_BYTES: usize = 2 * 1024 * 1024;

/// Runs one level of a recursion over an expression, on a new stack if the thread's own is nearly
/// used up. The limits of depth alone are not enough: without optimisation, a hundred levels of the
/// parser take more than 2 MiB.
pub(super) fn with_stack<T>(level: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(LEVEL_STACK_BYTES, ADDED_STACK_BYTES, level)
}

#[derive(Debug)]
pub(super) struct Node {
    /// Byte offset in the source that errors point to.
    pub(super) offset: u32,
    /// The height of the subtree, including this node.
    pub(super) depth: u16,
    pub(super) expr: Expr,
    /// The type that the checker has inferred.
    pub(super) ty: Type,
}

#[derive(Debug)]
pub(super) enum Expr {
    Literal(Literal),
    Name(Arc<str>),
    Select(Box<Select>),
    Index(Box<Index>),
    Call(Call),
    /// A chain of `&&` is flattened into one node, so that it does not make the tree deep. The same
    /// goes for `Or`.
    And(Vec<Node>),
    Or(Vec<Node>),
    /// Condition, then, else.
    If(Box<[Node; 3]>),
    List(Vec<Element>),
    Map(Vec<Entry>),
    Struct(Struct),
    Comprehension(Box<Comprehension>),
    Bind(Box<Bind>),
}

#[derive(Debug, Clone)]
pub(super) enum Literal {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Arc<str>),
    Bytes(Arc<[u8]>),
}

/// `operand.field`, `operand.?field`, `has(operand.field)`.
#[derive(Debug)]
pub(super) struct Select {
    pub(super) operand: Node,
    pub(super) field: Arc<str>,
    pub(super) is_optional: bool,
    pub(super) is_test: bool,
}

/// `operand[key]`, `operand[?key]`.
#[derive(Debug)]
pub(super) struct Index {
    pub(super) operand: Node,
    pub(super) key: Node,
    pub(super) is_optional: bool,
}

/// A function call. `target` is the receiver of a member call.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) function: Arc<str>,
    pub(super) target: Option<Box<Node>>,
    pub(super) arguments: Vec<Node>,
    /// The regular expression argument, precompiled if it is a literal.
    pub(super) pattern: Option<Arc<Regex>>,
}

/// An element of a list literal. An optional element (`?x`) is omitted if it has no value.
#[derive(Debug)]
pub(super) struct Element {
    pub(super) value: Node,
    pub(super) is_optional: bool,
}

/// An entry of a map literal. An optional entry (`?k: v`) is omitted if it has no value.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) key: Node,
    pub(super) value: Node,
    pub(super) is_optional: bool,
}

/// `Name{field: value}`. The keys of the entries are string literals.
#[derive(Debug)]
pub(super) struct Struct {
    pub(super) name: Arc<str>,
    pub(super) fields: Vec<Entry>,
}

/// A macro that evaluates its body for each element of `range`.
#[derive(Debug)]
pub(super) struct Comprehension {
    pub(super) kind: Macro,
    pub(super) range: Node,
    pub(super) name: Arc<str>,
    /// The second variable. If present, `name` is the index or key, and this is the value.
    pub(super) second: Option<Arc<str>>,
    /// The filter of a transformation.
    pub(super) filter: Option<Node>,
    pub(super) body: Node,
}

/// `cel.bind(name, value, body)`: evaluates `body` with `name` bound to `value`.
#[derive(Debug)]
pub(super) struct Bind {
    pub(super) name: Arc<str>,
    pub(super) value: Node,
    pub(super) body: Node,
}

/// The macros that bind names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Macro {
    All,
    Exists,
    ExistsOne,
    Filter,
    Map,
    SortBy,
    TransformMap,
    TransformMapEntry,
    OptMap,
    OptFlatMap,
}

impl Macro {
    /// The macro for a member call with this name and number of arguments, and whether it binds two
    /// variables.
    pub(super) fn from_call(name: &str, n_arguments: usize) -> Option<(Self, bool)> {
        Some(match (name, n_arguments) {
            ("all", 2 | 3) => (Self::All, n_arguments == 3),
            ("exists", 2 | 3) => (Self::Exists, n_arguments == 3),
            ("exists_one" | "existsOne", 2) => (Self::ExistsOne, false),
            ("exists_one" | "existsOne", 3) => (Self::ExistsOne, true),
            ("filter", 2) => (Self::Filter, false),
            ("map", 2 | 3) => (Self::Map, false),
            ("sortBy", 2) => (Self::SortBy, false),
            ("transformList", 3 | 4) => (Self::Map, true),
            ("transformMap", 3 | 4) => (Self::TransformMap, true),
            ("transformMapEntry", 3 | 4) => (Self::TransformMapEntry, true),
            ("optMap", 2) => (Self::OptMap, false),
            ("optFlatMap", 2) => (Self::OptFlatMap, false),
            _ => return None,
        })
    }
}

impl Node {
    /// A node whose deepest child has the depth `below`.
    pub(super) fn new(offset: u32, child_depth: u16, expr: Expr) -> Self {
        let depth = child_depth.saturating_add(1);
        let ty = Type::Dyn;
        Self { offset, depth, expr, ty }
    }
}

impl Select {
    /// The dotted name that a chain of plain selections forms, such as `a.b.c`.
    pub(super) fn qualified(node: &Node) -> Option<String> {
        match &node.expr {
            Expr::Name(name) => Some(name.to_string()),
            Expr::Select(select) if !select.is_test && !select.is_optional => {
                let root = Self::qualified(&select.operand)?;
                Some(format!("{root}.{}", select.field))
            }
            _ => None,
        }
    }
}
