//! The estimated cost of function calls, following cel-go's `functionCost` and Kubernetes'
//! `library/cost.go`.

use super::size_bounds::SchemaPosition;
use super::{Contents, Estimate, Estimator, LIST_COST, Size, total};
use crate::ast::{Call, Expr, Literal, Node};
use crate::types::Type;

/// The cost of an authorization check. At most two fit into one expression.
const CHECK_COST: u64 = 350_000;
/// Upstream's assumed number of states in a named format's regular expression.
const FORMAT_PATTERN_STATES: u64 = 32;
/// The cost of comparing two named formats.
const FORMAT_COMPARISON_COST: u64 = 7;
/// The costs of comparing a network with an address, and with another network.
const CONTAINS_IP_COST: u64 = 4;
const CONTAINS_CIDR_COST: u64 = 7;

/// The cost of a call, not counting the operands. The second field is the size of the result, if
/// more is known about it than its type says.
type CallCost = (u64, Option<Size>);

/// The operands of a call. The receiver of a member call is the first.
struct Operands<'c, 'e> {
    nodes: Vec<&'c Node>,
    estimates: Vec<Estimate<'e>>,
}

impl Operands<'_, '_> {
    fn size(&self, i: usize) -> Size {
        self.estimates.get(i).map_or(Size::UNKNOWN, Estimate::size)
    }

    fn ty(&self, i: usize) -> &Type {
        self.nodes.get(i).map_or(&Type::Dyn, |node| &node.ty)
    }

    /// Whether each operand's type satisfies `matches` or is `dyn`, so that the overload for such
    /// types may be called.
    fn may_all_be(&self, matches: fn(&Type) -> bool) -> bool {
        (self.nodes.iter()).all(|node| matches(&node.ty) || node.ty.is_dyn())
    }

    /// The minimum cost of the call: 1 if all operands are `dyn`, so that any overload may be
    /// called, and otherwise 0.
    fn min_cost(&self) -> u64 {
        self.may_all_be(|_| false).into()
    }

    fn integer(&self, i: usize) -> Option<i64> {
        match self.nodes.get(i)?.expr {
            Expr::Literal(Literal::Int(value)) => Some(value),
            _ => None,
        }
    }

    /// Operand `i` as a count if it is an integer literal, and otherwise `default`.
    fn count(&self, i: usize, default: u64) -> u64 {
        (self.integer(i)).map_or(default, |value| value.max(0).unsigned_abs())
    }

    /// The size of the receiver's elements, which upstream only knows from a schema.
    fn element_size(&self) -> Size {
        let bounds = match self.estimates.first().map(|list| list.position) {
            Some(SchemaPosition::At(bounds)) => bounds.child(),
            _ => None,
        };
        bounds.map_or(Size::UNKNOWN, |bounds| Size::up_to(bounds.max))
    }
}

fn is_string_or_bytes(ty: &Type) -> bool {
    matches!(ty, Type::String | Type::Bytes)
}

impl<'e> Estimator<'e> {
    pub(super) fn call(&mut self, call: &Call, ty: &Type) -> Estimate<'e> {
        let target = call.target.as_deref();
        let nodes: Vec<&Node> = target.into_iter().chain(&call.arguments).collect();
        let (estimates, operands_cost) = self.nodes(nodes.iter().copied());
        let contents = match (&*call.function, estimates.as_slice()) {
            ("dyn", [value]) => return value.passed_through(operands_cost.saturating_add(1)),
            ("_+_", [a, b]) => Contents::union(a.contents, b.contents),
            _ => None,
        };
        let operands = Operands { nodes, estimates };
        let (own, size) = string_cost(call, &operands)
            .or_else(|| list_cost(&call.function, &operands))
            .unwrap_or_else(|| other_cost(call, &operands));
        Estimate::computed(operands_cost.saturating_add(own), ty)
            .with_size(size)
            .with_contents(contents)
    }
}

fn string_cost(call: &Call, operands: &Operands<'_, '_>) -> Option<CallCost> {
    let text = operands.size(0);
    let second = operands.size(1);
    let is_member = call.target.is_some();
    let read = text.traversal_cost();
    // The length of the text times the number of states, which is estimated as a quarter of the
    // pattern's length.
    let match_cost = || {
        let text = text.plus(Size::exactly(1)).traversal_cost();
        text.saturating_mul(second.cost(0.25))
    };
    Some(match &*call.function {
        "lowerAscii" | "upperAscii" | "substring" | "trim" | "url" | "jsonpatch.escapeKey" => {
            (read, Some(text))
        }
        "replace" => (text.cost(0.2), Some(replaced_size(text, second, operands.size(2)))),
        "split" => {
            let n_parts = operands.integer(2).map_or(text.max, i64::cast_unsigned);
            (text.cost(0.2), Some(Size::up_to(n_parts)))
        }
        // Upstream has no estimate for the global form of `matches`, nor for `isURL`, so they cost
        // 1 for any length.
        "matches" if is_member => (match_cost(), None),
        "find" | "findAll" => (match_cost(), Some(Size::up_to(text.max))),
        "contains" => (read.saturating_mul(second.traversal_cost()), None),
        "startsWith" | "endsWith" => (second.traversal_cost(), None),
        "format" | "cidr" | "isIP" | "isCIDR" | "quantity" | "isQuantity" | "semver"
        | "isSemver" => (read, None),
        "ip" if !is_member => (read, None),
        "ip.isCanonical" => (text.cost(0.2), None),
        "validate" => ((second.traversal_cost()).saturating_mul(FORMAT_PATTERN_STATES), None),
        "strings.quote" => (read, Some(text.plus(Size::up_to(text.max)).plus(Size::exactly(2)))),
        "bytes" if operands.may_all_be(|ty| *ty == Type::String) => {
            let max = text.max.saturating_mul(4);
            (read.max(operands.min_cost()), Some(Size { max, ..text }))
        }
        "string" if operands.may_all_be(|ty| *ty == Type::Bytes) => {
            let min = text.min / 4;
            (read.max(operands.min_cost()), Some(Size { min, ..text }))
        }
        _ => return None,
    })
}

fn replaced_size(text: Size, pattern: Size, replacement: Size) -> Size {
    let max_size = if pattern.min == 0 {
        // An empty string matches around every character.
        let times = text.max.saturating_add(1);
        times.saturating_mul(replacement.max).saturating_add(text.max)
    } else if replacement.max <= pattern.min {
        text.max
    } else {
        text.max.div_ceil(pattern.min).saturating_mul(replacement.max)
    };
    Size::up_to(max_size)
}

fn list_cost(function: &str, operands: &Operands<'_, '_>) -> Option<CallCost> {
    let list = operands.size(0);
    let element_type = match operands.ty(0) {
        Type::List(list) => Some(&list.element),
        _ => None,
    };
    let pairs = || Size::up_to(list.max.saturating_mul(operands.size(1).max));
    let (cost, size) = match function {
        "isSorted" | "sum" | "max" | "min" | "indexOf" | "lastIndexOf" => {
            let per_element = match element_type {
                None => return Some((list.traversal_cost(), None)),
                Some(ty) if is_string_or_bytes(ty) => operands.element_size().traversal_cost() + 1,
                Some(_) => 1,
            };
            return Some((list.max.saturating_mul(per_element), None));
        }
        "sets.contains" | "sets.intersects" => return Some((total([pairs().max, 1]), None)),
        "sets.equivalent" => return Some((total([pairs().cost(2.0), 1]), None)),
        "join" => {
            let element = element_type.map_or(0, |_| operands.element_size().max);
            let separator = operands.estimates.get(1).map_or(0, |text| text.size().max);
            let size = Size::up_to(total([
                list.max.saturating_mul(element),
                list.max.saturating_sub(1).saturating_mul(separator),
            ]));
            (size.traversal_cost(), size)
        }
        "slice" => {
            let length = (operands.count(2, list.max)).wrapping_sub(operands.count(1, 0));
            new_list_cost(Size::exactly(length), 1.0)
        }
        "flatten" if operands.nodes.len() > 1 => {
            new_list_cost(list, operands.count(1, u64::MAX) as f64)
        }
        "flatten" | "reverse" => new_list_cost(list, 1.0),
        "lists.range" => new_list_cost(Size::exactly(operands.count(0, u64::MAX)), 1.0),
        "distinct" => sort_cost(list, &Type::Int),
        "sort" => sort_cost(list, element_type.unwrap_or(&Type::Dyn)),
        _ => return None,
    };
    Some((cost, Some(size)))
}

fn new_list_cost(size: Size, per_element: f64) -> (u64, Size) {
    (total([size.cost(per_element), LIST_COST, 1]), size)
}

/// Upstream assumes that each key is compared with every other key, and also uses the number of
/// pairs as the result's size.
pub(super) fn sort_cost(list: Size, key: &Type) -> (u64, Size) {
    let may_be_text = is_string_or_bytes(key) || key.is_dyn();
    let pairs = Size::up_to(list.max.saturating_mul(list.max));
    new_list_cost(pairs, if may_be_text { 2.1 } else { 2.0 })
}

fn other_cost(call: &Call, operands: &Operands<'_, '_>) -> CallCost {
    let first = operands.size(0);
    let second = operands.size(1);
    // A comparison reads at most the smaller operand.
    let comparison = Size::up_to(first.max.min(second.max)).traversal_cost();
    let parsing = match operands.ty(1) {
        Type::Opaque(_) => 0,
        _ => second.traversal_cost(),
    };
    let cost = match (&*call.function, operands.ty(0), operands.ty(1)) {
        ("_+_", ..) if operands.may_all_be(is_string_or_bytes) => {
            let size = first.plus(second);
            return (size.traversal_cost().max(operands.min_cost()), Some(size));
        }
        ("_+_", ..) if operands.may_all_be(|ty| matches!(ty, Type::List(_))) => {
            return (1, Some(first.plus(second)));
        }
        ("check", ..) => CHECK_COST,
        ("containsIP", ..) => CONTAINS_IP_COST + parsing,
        ("containsCIDR", ..) => CONTAINS_CIDR_COST + parsing,
        ("@in", _, Type::List(_)) => second.max,
        ("@in", _, Type::Dyn) => second.max.max(1),
        // Upstream has special estimates for its library types only with `==`. With `!=`, the size
        // of such values is unknown.
        ("_==_", Type::Opaque(a), Type::Opaque(b)) if a == b => match *a {
            "kubernetes.URL" => operands.estimates[1].known_size.map_or(1, Size::traversal_cost),
            "kubernetes.NamedFormat" => FORMAT_COMPARISON_COST,
            _ => 1,
        },
        ("_==_" | "_!=_", ..) => comparison,
        ("_<_" | "_<=_" | "_>_" | "_>=_", ..) if operands.may_all_be(is_string_or_bytes) => {
            comparison.max(operands.min_cost())
        }
        _ => 1,
    };
    (cost, None)
}
