//! Estimates the maximum cost of an expression before it is evaluated, from the maximum sizes of the values in its schema.
//!
//! After cel-go's `checker/cost.go`, in its units (those of `budget`), so that a rule is refused here where it is refused
//! upstream. Only the upper bound is kept; nothing overflows, a bound that is not known is the largest number.

mod calls;
mod extent;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use extent::Place;
pub use extent::{Below, Extent};

use super::ast::{Expr, Literal, Loop, Macro, Node, with_stack};
use super::program::Program;
use super::types::Type;

/// The cost of creating a list, without its elements.
const LIST_COST: u64 = 10;
/// The cost of creating a map, without its entries.
const MAP_COST: u64 = 30;

impl Program {
    /// The most that an evaluation costs, by the extents of the variables.
    pub fn max_cost(&self, variables: &[(&str, &Extent)]) -> u64 {
        let mut coster = Coster {
            variables,
            root: variables.first().map(|(_, extent)| *extent),
            locals: Vec::new(),
        };
        coster.node(self.root()).cost
    }
}

/// Bounds of a size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Size {
    min: u64,
    max: u64,
}

impl Size {
    const UNKNOWN: Self = Self {
        min: 0,
        max: u64::MAX,
    };

    const fn exactly(size: u64) -> Self {
        Self {
            min: size,
            max: size,
        }
    }

    const fn up_to(max: u64) -> Self {
        Self { min: 0, max }
    }

    fn union(self, other: Self) -> Self {
        Self {
            min: self.min.min(other.min),
            max: self.max.max(other.max),
        }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            min: self.min.saturating_add(other.min),
            max: self.max.saturating_add(other.max),
        }
    }

    /// What reading so much text costs.
    fn traversal(self) -> u64 {
        self.max.div_ceil(10)
    }
}

/// What is known of an expression.
#[derive(Debug, Clone, Copy)]
struct Known<'e> {
    cost: u64,
    size: Size,
    /// Size of its elements, where no schema tells it.
    element: Size,
    /// The position of the value in the schema.
    place: Place<'e>,
}

impl<'e> Known<'e> {
    /// A value of a type that comes from nowhere in the schema.
    fn made(cost: u64, of: &Type) -> Self {
        Self {
            cost,
            size: size_of(of),
            element: Size::UNKNOWN,
            place: Place::Nowhere,
        }
    }

    /// A value at a place of the schema.
    fn at(cost: u64, place: Place<'e>, of: &Type) -> Self {
        let made = Self::made(cost, of);
        let size = match place {
            Place::At(extent) => Size::up_to(extent.max),
            Place::Nowhere | Place::Lost => made.size,
        };
        Self {
            size,
            place,
            ..made
        }
    }

    fn sized(self, size: Size) -> Self {
        Self { size, ..self }
    }

    fn costing(self, cost: u64) -> Self {
        Self { cost, ..self }
    }

    /// An element of the list, or the value of an entry.
    fn inside(&self, root: Option<&'e Extent>, of: &Type) -> Self {
        let found = Self::at(1, self.place.step(root, Extent::inside), of);
        match self.element {
            Size::UNKNOWN => found,
            element => found.sized(element),
        }
    }
}

/// The size of a value of which nothing but its type is known.
fn size_of(of: &Type) -> Size {
    match of {
        Type::Bool
        | Type::Int
        | Type::Uint
        | Type::Double
        | Type::Timestamp
        | Type::Duration
        | Type::Null => Size::exactly(1),
        _ => Size::UNKNOWN,
    }
}

struct Coster<'e> {
    variables: &'e [(&'e str, &'e Extent)],
    /// Of the first variable.
    root: Option<&'e Extent>,
    locals: Vec<(Arc<str>, Known<'e>)>,
}

impl<'e> Coster<'e> {
    fn node(&mut self, node: &Node) -> Known<'e> {
        with_stack(|| self.estimate(node))
    }

    fn estimate(&mut self, node: &Node) -> Known<'e> {
        let of = &node.of;
        match &node.expr {
            Expr::Literal(literal) => Known::made(0, of).sized(literal_size(literal)),
            Expr::Name(name) => self.name(name, of),
            Expr::Select(select) => {
                let operand = self.node(&select.of);
                if select.is_optional {
                    return Known::made(operand.cost.saturating_add(1), of);
                }
                // A test of presence only costs as much as its operand.
                let selects = matches!(
                    select.of.of,
                    Type::Map(_) | Type::Object(_) | Type::Param(_)
                );
                let own = u64::from(selects && !select.is_test);
                let place = if select.is_test {
                    Place::Nowhere
                } else {
                    operand.place.step(self.root, |it| it.field(&select.field))
                };
                Known::at(operand.cost.saturating_add(own), place, of)
            }
            Expr::Index(index) => {
                let (operand, key) = (self.node(&index.of), self.node(&index.key));
                let cost = operand.cost.saturating_add(key.cost).saturating_add(1);
                if index.is_optional {
                    return Known::made(cost, of);
                }
                operand.inside(self.root, of).costing(cost)
            }
            Expr::Call(call) => self.call(call, of),
            Expr::And(terms) | Expr::Or(terms) => Known::made(self.sum(terms), of),
            Expr::If(parts) => {
                let [condition, then, otherwise] = &**parts;
                let condition = self.node(condition).cost;
                let (then, otherwise) = (self.node(then), self.node(otherwise));
                let cost = condition.saturating_add(then.cost.max(otherwise.cost));
                Known {
                    size: then.size.union(otherwise.size),
                    element: then.element.union(otherwise.element),
                    ..Known::made(cost, of)
                }
            }
            Expr::List(elements) => {
                let mut list =
                    Known::made(LIST_COST, of).sized(Size::exactly(elements.len() as u64));
                let mut element: Option<Size> = None;
                for found in elements {
                    let found = self.node(&found.value);
                    list.cost = list.cost.saturating_add(found.cost);
                    element = Some(element.map_or(found.size, |size| size.union(found.size)));
                }
                list.element = element.unwrap_or(Size::exactly(0));
                list
            }
            Expr::Map(entries) => {
                let parts = entries.iter().flat_map(|entry| [&entry.key, &entry.value]);
                let cost = self.sum(parts).saturating_add(MAP_COST);
                Known::made(cost, of).sized(Size::exactly(entries.len() as u64))
            }
            Expr::Loop(found) => self.looped(found, of),
            Expr::Bind(bind) => {
                let value = self.node(&bind.value);
                self.locals.push((bind.name.clone(), value));
                let body = self.node(&bind.body);
                self.locals.pop();
                // Upstream it is a loop over an empty list, which is paid for.
                let cost = value.cost.saturating_add(body.cost);
                body.costing(cost.saturating_add(LIST_COST))
            }
        }
    }

    fn sum<'n>(&mut self, nodes: impl IntoIterator<Item = &'n Node>) -> u64 {
        let costs = nodes.into_iter().map(|node| self.node(node).cost);
        costs.fold(0, u64::saturating_add)
    }

    fn name(&self, name: &str, of: &Type) -> Known<'e> {
        let mut locals = self.locals.iter().rev();
        if let Some((_, known)) = locals.find(|(local, _)| **local == *name) {
            return known.costing(1);
        }
        let known = self.variables.iter().find(|(known, _)| *known == name);
        let place = known.map_or(Place::Lost, |(_, extent)| Place::At(extent));
        Known::at(1, place, of)
    }

    /// A macro, which upstream expands to a loop: the cost of each iteration without its arguments.
    fn looped(&mut self, found: &Loop, of: &Type) -> Known<'e> {
        let range = self.node(&found.range);
        let n_locals = self.locals.len();
        self.bind(found, &range);
        let filter = found.filter.as_ref().map(|filter| self.node(filter).cost);
        let body = self.node(&found.body);
        self.locals.truncate(n_locals);
        if matches!(found.what, Macro::OptMap | Macro::OptFlatMap) {
            let bound = range.cost.saturating_add(LIST_COST + 3);
            let cost = range.cost.saturating_add(bound).saturating_add(body.cost);
            return Known::made(cost, of);
        }
        let body_cost = body.cost.saturating_add(filter.unwrap_or(0));
        // The costs (before the loop, of an iteration without its body, after the loop).
        let (begins, round, ends) = match found.what {
            Macro::All => (0, 3, 1),
            Macro::Exists => (0, 4, 1),
            Macro::ExistsOne => (0, 2, 2),
            Macro::Filter => (LIST_COST, LIST_COST + 3, 1),
            Macro::Map => (LIST_COST, LIST_COST + 2, 1),
            _ => (MAP_COST, 3, 1),
        };
        let rounds = range
            .size
            .max
            .saturating_mul(body_cost.saturating_add(round));
        let cost = range
            .cost
            .saturating_add(rounds)
            .saturating_add(begins + ends);
        let made = Known::made(cost, of);
        match found.what {
            Macro::All | Macro::Exists | Macro::ExistsOne => made,
            Macro::Filter => Known {
                size: Size::up_to(range.size.max),
                element: range.inside(self.root, of).size,
                ..made
            },
            _ => Known {
                size: Size::up_to(range.size.max),
                element: body.size,
                ..made
            },
        }
    }

    fn bind(&mut self, found: &Loop, range: &Known<'e>) {
        let of = &found.range.of;
        let is_map = matches!(of, Type::Map(_) | Type::Object(_));
        let inner = match of {
            Type::List(list) => &list.element,
            Type::Map(map) => &map.1,
            Type::Optional(value) => value,
            _ => &Type::Dyn,
        };
        let value = range.inside(self.root, inner);
        // The keys of a map have no bound of their own upstream.
        let key = match (is_map, range.place) {
            (true, Place::At(_)) => Known::made(1, &Type::String).sized(Size::up_to(0)),
            (true, _) => Known::made(1, &Type::String),
            (false, _) => Known::made(1, &Type::Int),
        };
        let bound = match (&found.second, is_map) {
            (Some(second), _) => vec![(found.name.clone(), key), (second.clone(), value)],
            (None, true) => vec![(found.name.clone(), key)],
            (None, false) => vec![(found.name.clone(), value)],
        };
        self.locals.extend(bound);
    }
}

fn literal_size(literal: &Literal) -> Size {
    Size::exactly(match literal {
        Literal::String(text) => text.chars().count() as u64,
        Literal::Bytes(bytes) => bytes.len() as u64,
        _ => 1,
    })
}
