//! The estimated cost of function calls, following cel-go's `functionCost` and Kubernetes' `library/cost.go`.

use super::{Estimate, Estimator, Size};
use crate::ast::{Call, Expr, Literal};
use crate::types::Type;

/// The cost of an authorization check. At most two fit into one expression.
const CHECK_COST: u64 = 350_000;
/// Upstream's assumed length of a named format's regular expression.
const FORMAT_PATTERN_BYTES: u64 = 128;

/// The receiver and the arguments of a call.
struct Operands<'e> {
    target: Option<Estimate<'e>>,
    target_type: Type,
    arguments: Vec<Estimate<'e>>,
    types: Vec<Type>,
}

impl Operands<'_> {
    fn size(&self, idx: usize) -> Size {
        self.arguments
            .get(idx)
            .map_or(Size::UNKNOWN, |argument| argument.size)
    }

    fn target(&self) -> Size {
        self.target
            .map_or_else(|| self.size(0), |target| target.size)
    }

    fn may_have_argument(&self, matches: fn(&Type) -> bool) -> bool {
        self.types.iter().any(|ty| matches(ty) || ty.is_dyn())
    }
}

fn is_string_or_bytes(ty: &Type) -> bool {
    matches!(ty, Type::String | Type::Bytes)
}

/// The cost of a regex match: the length of the text times the number of states, estimated as a quarter of the pattern length.
fn match_cost(text: Size, pattern: Size) -> u64 {
    let text = text.plus(Size::exactly(1)).traversal_cost();
    text.saturating_mul(pattern.max.div_ceil(4))
}

impl<'e> Estimator<'e> {
    pub(super) fn call(&mut self, call: &Call, ty: &Type) -> Estimate<'e> {
        let target = call.target.as_ref().map(|target| self.node(target));
        let arguments: Vec<Estimate<'e>> = call
            .arguments
            .iter()
            .map(|argument| self.node(argument))
            .collect();
        let arguments_cost = target
            .iter()
            .chain(&arguments)
            .fold(0u64, |sum, estimate| sum.saturating_add(estimate.cost));
        let operands = Operands {
            target,
            target_type: call
                .target
                .as_ref()
                .map_or(Type::Dyn, |target| target.ty.clone()),
            types: call
                .arguments
                .iter()
                .map(|argument| argument.ty.clone())
                .collect(),
            arguments,
        };
        let (own, size) = call_cost(call, &operands);
        let computed = Estimate::computed(arguments_cost.saturating_add(own), ty);
        match size {
            Some(size) => computed.with_size(size),
            None => computed,
        }
    }
}

/// The cost of a call without its arguments, and the size of its result if that is known more precisely than from its type.
fn call_cost(call: &Call, operands: &Operands<'_>) -> (u64, Option<Size>) {
    let (target, first) = (operands.target(), operands.size(0));
    match &*call.function {
        "check" => (CHECK_COST, None),
        "isSorted" | "sum" | "max" | "min" | "indexOf" | "lastIndexOf" => {
            (list_scan_cost(operands), None)
        }
        "lowerAscii" | "upperAscii" | "substring" | "trim" => {
            (target.traversal_cost(), Some(target))
        }
        "replace" => (
            target.max.div_ceil(5),
            Some(replaced_size(target, first, operands.size(1))),
        ),
        "split" => (
            target.max.div_ceil(5),
            Some(Size::up_to(max_split_parts(call, target))),
        ),
        "join" => {
            let size = joined_size(operands);
            (size.traversal_cost(), Some(size))
        }
        "matches" => match operands.target {
            Some(text) => (match_cost(text.size, first), None),
            // Upstream only has an estimate for the member form.
            None => (1, None),
        },
        "find" | "findAll" => (match_cost(target, first), Some(Size::up_to(target.max))),
        "contains" => {
            let cost = target
                .traversal_cost()
                .saturating_mul(first.traversal_cost());
            (cost, None)
        }
        "startsWith" | "endsWith" => (first.traversal_cost(), None),
        // `isURL` is missing on purpose: upstream has no estimate for it, so it costs 1 for any length.
        "url" | "cidr" | "isIP" | "isCIDR" | "quantity" | "isQuantity" | "semver" | "isSemver" => {
            (first.traversal_cost(), None)
        }
        "ip" if operands.target.is_none() => (first.traversal_cost(), None),
        "ip.isCanonical" => (first.max.div_ceil(5), None),
        "validate" => {
            let pattern = Size::exactly(FORMAT_PATTERN_BYTES);
            (match_cost(first, pattern), None)
        }
        "format" => (target.traversal_cost(), None),
        "strings.quote" => {
            let quoted = Size {
                min: first.min.saturating_add(2),
                max: first.max.saturating_mul(2).saturating_add(2),
            };
            (first.traversal_cost(), Some(quoted))
        }
        "bytes" if operands.may_have_argument(|ty| *ty == Type::String) => {
            let max_size = first.max.saturating_mul(4);
            let size = Size {
                min: first.min,
                max: max_size,
            };
            (first.traversal_cost(), Some(size))
        }
        "string" if operands.may_have_argument(|ty| *ty == Type::Bytes) => {
            let size = Size {
                min: first.min / 4,
                max: first.max,
            };
            (first.traversal_cost(), Some(size))
        }
        "@in" if matches!(operands.types.get(1), Some(Type::Map(_) | Type::Object(_))) => (1, None),
        "@in" => (operands.size(1).max, None),
        "_+_" => addition_cost(operands),
        "_==_" | "_!=_" => (comparison_cost(operands), None),
        "_<_" | "_<=_" | "_>_" | "_>=_" if operands.may_have_argument(is_string_or_bytes) => {
            (comparison_cost(operands).max(1), None)
        }
        _ => (1, None),
    }
}

/// The cost of visiting each element of a list once, and of reading it if it is a string or bytes.
fn list_scan_cost(operands: &Operands<'_>) -> u64 {
    let Some(target) = &operands.target else {
        return 1;
    };
    let Type::List(list) = &operands.target_type else {
        return target.size.traversal_cost();
    };
    let element = if is_string_or_bytes(&list.element) {
        target
            .child(None, &list.element)
            .size
            .traversal_cost()
            .saturating_add(1)
    } else {
        1
    };
    target.size.max.saturating_mul(element)
}

fn replaced_size(text: Size, pattern: Size, replacement: Size) -> Size {
    let max_size = if pattern.min == 0 {
        // An empty string matches around every character.
        let times = text.max.saturating_add(1);
        times
            .saturating_mul(replacement.max)
            .saturating_add(text.max)
    } else if replacement.max <= pattern.min {
        text.max
    } else {
        text.max
            .div_ceil(pattern.min)
            .saturating_mul(replacement.max)
    };
    Size::up_to(max_size)
}

/// The maximum number of parts that `split` returns: its literal limit, or else the length of the string.
fn max_split_parts(call: &Call, text: Size) -> u64 {
    match call.arguments.get(1).map(|argument| &argument.expr) {
        Some(Expr::Literal(Literal::Int(max_size))) if *max_size >= 0 => max_size.unsigned_abs(),
        _ => text.max,
    }
}

fn joined_size(operands: &Operands<'_>) -> Size {
    let Some(list) = &operands.target else {
        return Size::UNKNOWN;
    };
    let texts = list
        .size
        .max
        .saturating_mul(list.child(None, &Type::String).size.max);
    let between = match operands.arguments.first() {
        Some(separator) => {
            let times = list.size.max.saturating_sub(1);
            times.saturating_mul(separator.size.max)
        }
        None => 0,
    };
    Size::up_to(texts.saturating_add(between))
}

fn addition_cost(operands: &Operands<'_>) -> (u64, Option<Size>) {
    let size = operands.size(0).plus(operands.size(1));
    if operands.may_have_argument(is_string_or_bytes) {
        (size.traversal_cost().max(1), Some(size))
    } else if operands.may_have_argument(|ty| matches!(ty, Type::List(_))) {
        (1, Some(size))
    } else {
        (1, None)
    }
}

/// A comparison reads at most the smaller operand.
fn comparison_cost(operands: &Operands<'_>) -> u64 {
    let smaller = operands.size(0).max.min(operands.size(1).max);
    Size::up_to(smaller).traversal_cost()
}
