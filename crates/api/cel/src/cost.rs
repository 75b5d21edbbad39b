//! Estimates the maximum cost of an expression before it is evaluated, from the maximum sizes of the values in its schema.
//!
//! This follows cel-go's `checker/cost.go` and uses the units of `budget`, so that the same rules are rejected as upstream. Only
//! the upper bound is tracked. Arithmetic saturates, and an unknown bound is `u64::MAX`.

mod calls;
mod size_bounds;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use size_bounds::SchemaPosition;
pub use size_bounds::{ChildBounds, SizeBounds};

use super::ast::{Comprehension, Expr, Literal, Macro, Node, with_stack};
use super::program::Program;
use super::types::Type;

/// The cost of creating a list, without its elements.
const LIST_COST: u64 = 10;
/// The cost of creating a map, without its entries.
const MAP_COST: u64 = 30;

impl Program {
    /// The worst-case cost of an evaluation, given the maximum sizes of the variables.
    pub fn max_cost(&self, variables: &[(&str, &SizeBounds)]) -> u64 {
        let mut estimator = Estimator {
            variables,
            root: variables.first().map(|(_, extent)| *extent),
            locals: Vec::new(),
        };
        estimator.node(self.root()).cost
    }
}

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

    /// The cost of reading a string of this size.
    fn traversal_cost(self) -> u64 {
        self.max.div_ceil(10)
    }
}

/// The estimated cost and result size of an expression.
#[derive(Debug, Clone, Copy)]
struct Estimate<'e> {
    cost: u64,
    size: Size,
    /// The size of the result's elements, if no schema specifies it.
    element: Size,
    /// The position of the value in the schema.
    position: SchemaPosition<'e>,
}

impl<'e> Estimate<'e> {
    /// The estimate for a value that the expression computes.
    fn computed(cost: u64, ty: &Type) -> Self {
        Self {
            cost,
            size: size_of(ty),
            element: Size::UNKNOWN,
            position: SchemaPosition::Computed,
        }
    }

    /// The estimate for a value at a position in the schema.
    fn at(cost: u64, position: SchemaPosition<'e>, ty: &Type) -> Self {
        let computed = Self::computed(cost, ty);
        let size = match position {
            SchemaPosition::At(extent) => Size::up_to(extent.max),
            SchemaPosition::Computed | SchemaPosition::Unknown => computed.size,
        };
        Self {
            size,
            position,
            ..computed
        }
    }

    fn with_size(self, size: Size) -> Self {
        Self { size, ..self }
    }

    fn with_cost(self, cost: u64) -> Self {
        Self { cost, ..self }
    }

    /// The estimate for an element of this list, or a value of this map.
    fn child(&self, root: Option<&'e SizeBounds>, ty: &Type) -> Self {
        let found = Self::at(1, self.position.step(root, SizeBounds::child), ty);
        match self.element {
            Size::UNKNOWN => found,
            element => found.with_size(element),
        }
    }
}

/// The size of a value if only its type is known.
fn size_of(ty: &Type) -> Size {
    match ty {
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

struct Estimator<'e> {
    variables: &'e [(&'e str, &'e SizeBounds)],
    /// The size bounds of the first variable.
    root: Option<&'e SizeBounds>,
    locals: Vec<(Arc<str>, Estimate<'e>)>,
}

impl<'e> Estimator<'e> {
    fn node(&mut self, node: &Node) -> Estimate<'e> {
        with_stack(|| self.estimate(node))
    }

    fn estimate(&mut self, node: &Node) -> Estimate<'e> {
        let ty = &node.ty;
        match &node.expr {
            Expr::Literal(literal) => Estimate::computed(0, ty).with_size(literal_size(literal)),
            Expr::Name(name) => self.name(name, ty),
            Expr::Select(select) => {
                let operand = self.node(&select.operand);
                if select.is_optional {
                    return Estimate::computed(operand.cost.saturating_add(1), ty);
                }
                // A presence test only costs as much as its operand.
                let selects = matches!(
                    select.operand.ty,
                    Type::Map(_) | Type::Object(_) | Type::Param(_)
                );
                let selection_cost = u64::from(selects && !select.is_test);
                let position = if select.is_test {
                    SchemaPosition::Computed
                } else {
                    operand
                        .position
                        .step(self.root, |bounds| bounds.field(&select.field))
                };
                Estimate::at(operand.cost.saturating_add(selection_cost), position, ty)
            }
            Expr::Index(index) => {
                let (operand, key) = (self.node(&index.operand), self.node(&index.key));
                let cost = operand.cost.saturating_add(key.cost).saturating_add(1);
                if index.is_optional {
                    return Estimate::computed(cost, ty);
                }
                operand.child(self.root, ty).with_cost(cost)
            }
            Expr::Call(call) => self.call(call, ty),
            Expr::And(terms) | Expr::Or(terms) => Estimate::computed(self.sum(terms), ty),
            Expr::If(parts) => {
                let [condition, then, otherwise] = &**parts;
                let condition = self.node(condition).cost;
                let (then, otherwise) = (self.node(then), self.node(otherwise));
                let cost = condition.saturating_add(then.cost.max(otherwise.cost));
                Estimate {
                    size: then.size.union(otherwise.size),
                    element: then.element.union(otherwise.element),
                    ..Estimate::computed(cost, ty)
                }
            }
            Expr::List(elements) => {
                let mut list = Estimate::computed(LIST_COST, ty)
                    .with_size(Size::exactly(elements.len() as u64));
                let mut element: Option<Size> = None;
                for item in elements {
                    let found = self.node(&item.value);
                    list.cost = list.cost.saturating_add(found.cost);
                    element = Some(element.map_or(found.size, |size| size.union(found.size)));
                }
                list.element = element.unwrap_or(Size::exactly(0));
                list
            }
            Expr::Map(entries) => {
                let parts = entries.iter().flat_map(|entry| [&entry.key, &entry.value]);
                let cost = self.sum(parts).saturating_add(MAP_COST);
                Estimate::computed(cost, ty).with_size(Size::exactly(entries.len() as u64))
            }
            Expr::Comprehension(comprehension) => self.comprehension(comprehension, ty),
            Expr::Bind(bind) => {
                let value = self.node(&bind.value);
                self.locals.push((bind.name.clone(), value));
                let body = self.node(&bind.body);
                self.locals.pop();
                // Upstream expands this to a loop over an empty list, and charges for that list.
                let cost = value.cost.saturating_add(body.cost);
                body.with_cost(cost.saturating_add(LIST_COST))
            }
        }
    }

    fn sum<'n>(&mut self, nodes: impl IntoIterator<Item = &'n Node>) -> u64 {
        let costs = nodes.into_iter().map(|node| self.node(node).cost);
        costs.fold(0, u64::saturating_add)
    }

    fn name(&self, name: &str, ty: &Type) -> Estimate<'e> {
        if let Some((_, estimate)) = self.locals.iter().rev().find(|(local, _)| **local == *name) {
            return estimate.with_cost(1);
        }
        let variable = self
            .variables
            .iter()
            .find(|(variable, _)| *variable == name);
        let position = variable.map_or(SchemaPosition::Unknown, |(_, extent)| {
            SchemaPosition::At(extent)
        });
        Estimate::at(1, position, ty)
    }

    /// Estimates a macro by the cost of the loop that upstream expands it to.
    fn comprehension(&mut self, comprehension: &Comprehension, ty: &Type) -> Estimate<'e> {
        let range = self.node(&comprehension.range);
        let n_locals = self.locals.len();
        self.bind(comprehension, &range);
        let filter = comprehension
            .filter
            .as_ref()
            .map(|filter| self.node(filter).cost);
        let body = self.node(&comprehension.body);
        self.locals.truncate(n_locals);
        if matches!(comprehension.kind, Macro::OptMap | Macro::OptFlatMap) {
            let bound = range.cost.saturating_add(LIST_COST + 3);
            let cost = range.cost.saturating_add(bound).saturating_add(body.cost);
            return Estimate::computed(cost, ty);
        }
        let body_cost = body.cost.saturating_add(filter.unwrap_or(0));
        // The overhead of one iteration excludes its body.
        let (setup, per_iteration, finish) = match comprehension.kind {
            Macro::All => (0, 3, 1),
            Macro::Exists => (0, 4, 1),
            Macro::ExistsOne => (0, 2, 2),
            Macro::Filter => (LIST_COST, LIST_COST + 3, 1),
            Macro::Map => (LIST_COST, LIST_COST + 2, 1),
            _ => (MAP_COST, 3, 1),
        };
        let iterations = range
            .size
            .max
            .saturating_mul(body_cost.saturating_add(per_iteration));
        let cost = range
            .cost
            .saturating_add(iterations)
            .saturating_add(setup + finish);
        let computed = Estimate::computed(cost, ty);
        match comprehension.kind {
            Macro::All | Macro::Exists | Macro::ExistsOne => computed,
            Macro::Filter => Estimate {
                size: Size::up_to(range.size.max),
                element: range.child(self.root, ty).size,
                ..computed
            },
            _ => Estimate {
                size: Size::up_to(range.size.max),
                element: body.size,
                ..computed
            },
        }
    }

    fn bind(&mut self, comprehension: &Comprehension, range: &Estimate<'e>) {
        let ty = &comprehension.range.ty;
        let is_map = matches!(ty, Type::Map(_) | Type::Object(_));
        let inner = match ty {
            Type::List(list) => &list.element,
            Type::Map(map) => &map.1,
            Type::Optional(value) => value,
            _ => &Type::Dyn,
        };
        let value = range.child(self.root, inner);
        // Upstream has no separate bound for the keys of a map.
        let key = match (is_map, range.position) {
            (true, SchemaPosition::At(_)) => {
                Estimate::computed(1, &Type::String).with_size(Size::up_to(0))
            }
            (true, _) => Estimate::computed(1, &Type::String),
            (false, _) => Estimate::computed(1, &Type::Int),
        };
        let bound = match (&comprehension.second, is_map) {
            (Some(second), _) => vec![(comprehension.name.clone(), key), (second.clone(), value)],
            (None, true) => vec![(comprehension.name.clone(), key)],
            (None, false) => vec![(comprehension.name.clone(), value)],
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
