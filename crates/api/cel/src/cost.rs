//! Estimates the maximum cost of an expression before it is evaluated, from the maximum sizes of
//! the values in its schema.
//!
//! This follows cel-go's `checker/cost.go` and uses the units of `budget`, so that the same rules
//! are rejected as upstream. Only the upper bound is tracked. Arithmetic saturates, and an unknown
//! bound is `u64::MAX`.

mod calls;
mod size_bounds;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use size_bounds::SchemaPosition;
pub use size_bounds::{ChildBounds, SizeBounds};

use super::ast::{Comprehension, Entry, Expr, Index, Literal, Macro, Node, with_stack};
use super::program::Program;
use super::types::Type;

/// The cost of creating a list, without its elements.
const LIST_COST: u64 = 10;
/// The cost of creating a map, without its entries.
const MAP_COST: u64 = 30;
/// The cost of creating a struct, without its fields.
const STRUCT_COST: u64 = 40;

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
    const UNKNOWN: Self = Self { min: 0, max: u64::MAX };

    const fn exactly(size: u64) -> Self {
        Self { min: size, max: size }
    }

    const fn up_to(max: u64) -> Self {
        Self { min: 0, max }
    }

    fn union(self, other: Self) -> Self {
        Self { min: self.min.min(other.min), max: self.max.max(other.max) }
    }

    fn plus(self, other: Self) -> Self {
        Self { min: self.min.saturating_add(other.min), max: self.max.saturating_add(other.max) }
    }

    /// The maximum size times `factor`, rounded up. Upstream computes with floats, in which a tenth
    /// of 30 is more than 3.
    fn cost(self, factor: f64) -> u64 {
        (self.max as f64 * factor).ceil() as u64
    }

    /// The cost of reading a string of this size.
    fn traversal_cost(self) -> u64 {
        self.cost(0.1)
    }
}

/// The sizes of the keys and values in a list or map that the expression has built.
#[derive(Debug, Clone, Copy)]
struct Contents {
    is_list: bool,
    key: Size,
    value: Size,
}

impl Contents {
    const fn list(value: Size) -> Self {
        Self { is_list: true, key: Size::exactly(1), value }
    }

    fn union(a: Option<Self>, b: Option<Self>) -> Option<Self> {
        a.zip(b).map(|(a, b)| Self { key: a.key.union(b.key), value: a.value.union(b.value), ..a })
    }
}

/// The estimated cost and result size of an expression.
#[derive(Debug, Clone, Copy)]
struct Estimate<'e> {
    cost: u64,
    known_size: Option<Size>,
    contents: Option<Contents>,
    /// The position of the value in the schema.
    position: SchemaPosition<'e>,
}

impl<'e> Estimate<'e> {
    /// The estimate for a value that the expression computes.
    fn computed(cost: u64, ty: &Type) -> Self {
        Self::at(cost, SchemaPosition::Computed, ty)
    }

    /// The estimate for a value at a position in the schema.
    fn at(cost: u64, position: SchemaPosition<'e>, ty: &Type) -> Self {
        let known_size = match position {
            SchemaPosition::At(bounds) => Some(Size::up_to(bounds.max)),
            _ => is_scalar(ty).then_some(Size::exactly(1)),
        };
        Self { cost, known_size, contents: None, position }
    }

    fn size(&self) -> Size {
        self.known_size.unwrap_or(Size::UNKNOWN)
    }

    /// Overrides the size, unless `size` is `None`.
    fn with_size(self, size: impl Into<Option<Size>>) -> Self {
        let known_size = size.into().or(self.known_size);
        Self { known_size, ..self }
    }

    /// Sets the size, unless it is known already.
    fn or_size(self, size: Option<Size>) -> Self {
        let known_size = self.known_size.or(size);
        Self { known_size, ..self }
    }

    fn with_contents(self, contents: Option<Contents>) -> Self {
        Self { contents, ..self }
    }

    /// The estimate for an expression that returns this value unchanged. The result has no position
    /// in the schema.
    fn passed_through(self, cost: u64) -> Self {
        Self { cost, position: SchemaPosition::Computed, ..self }
    }
}

fn is_scalar(ty: &Type) -> bool {
    match ty {
        Type::Bool | Type::Int | Type::Uint | Type::Double | Type::Timestamp | Type::Duration => {
            true
        }
        Type::Optional(value) => is_scalar(value),
        _ => false,
    }
}

fn total(costs: impl IntoIterator<Item = u64>) -> u64 {
    costs.into_iter().fold(0, u64::saturating_add)
}

/// The range that covers the sizes of all these values.
fn union_of_sizes(estimates: &[Estimate<'_>]) -> Size {
    estimates.iter().map(Estimate::size).reduce(Size::union).unwrap_or(Size::exactly(0))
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

    fn nodes<'n>(&mut self, nodes: impl IntoIterator<Item = &'n Node>) -> (Vec<Estimate<'e>>, u64) {
        let estimates: Vec<_> = nodes.into_iter().map(|node| self.node(node)).collect();
        let cost = total(estimates.iter().map(|estimate| estimate.cost));
        (estimates, cost)
    }

    fn estimate(&mut self, node: &Node) -> Estimate<'e> {
        let ty = &node.ty;
        match &node.expr {
            Expr::Literal(literal) => Estimate::computed(0, ty).with_size(literal_size(literal)),
            Expr::Name(name) => self.name(name, ty),
            Expr::Select(select) => {
                let operand = self.node(&select.operand);
                if select.is_test {
                    return Estimate::computed(operand.cost, ty);
                }
                if select.is_optional {
                    return Estimate::computed(operand.cost.saturating_add(1), ty);
                }
                let has_fields =
                    matches!(select.operand.ty, Type::Map(_) | Type::Object(_) | Type::Struct(_));
                let position = (operand.position).step(self.root, |at| at.field(&select.field));
                Estimate::at(operand.cost.saturating_add(has_fields.into()), position, ty)
            }
            Expr::Index(index) => self.index(index, ty),
            Expr::Call(call) => self.call(call, ty),
            Expr::And(terms) | Expr::Or(terms) => Estimate::computed(self.nodes(terms).1, ty),
            Expr::If(parts) => {
                let [condition, then, otherwise] = (**parts).each_ref().map(|part| self.node(part));
                let cost = condition.cost.saturating_add(then.cost.max(otherwise.cost));
                Estimate::computed(cost, ty)
                    .with_size(then.size().union(otherwise.size()))
                    .with_contents(Contents::union(then.contents, otherwise.contents))
            }
            Expr::List(elements) => {
                let (elements, cost) = self.nodes(elements.iter().map(|element| &element.value));
                Estimate::computed(cost.saturating_add(LIST_COST), ty)
                    .with_size(Size::exactly(elements.len() as u64))
                    .with_contents(Some(Contents::list(union_of_sizes(&elements))))
            }
            Expr::Map(entries) => self.map(entries, ty),
            Expr::Struct(literal) => {
                let (_, cost) = self.nodes(literal.fields.iter().map(|field| &field.value));
                Estimate::computed(cost.saturating_add(STRUCT_COST), ty)
            }
            Expr::Comprehension(comprehension) => match comprehension.kind {
                Macro::OptMap | Macro::OptFlatMap => self.optional(comprehension, ty),
                _ => self.comprehension(comprehension, ty),
            },
            Expr::Bind(bind) => {
                let value = self.node(&bind.value);
                self.locals.push((bind.name.clone(), value));
                let body = self.node(&bind.body);
                self.locals.pop();
                // Upstream expands this to a loop over an empty list, and charges for that list.
                body.passed_through(total([LIST_COST, value.cost, body.cost]))
            }
        }
    }

    fn name(&self, name: &str, ty: &Type) -> Estimate<'e> {
        if let Some((_, local)) = self.locals.iter().rev().find(|(local, _)| **local == *name) {
            return Estimate::at(1, local.position, ty)
                .or_size(local.known_size)
                .with_contents(local.contents);
        }
        // Upstream gives any other name, even a type name, the bounds of `self`. Otherwise
        // `type(self) == int` would exceed the cost limit.
        let mut variables = self.variables.iter();
        let bounds =
            variables.find_map(|(variable, bounds)| (*variable == name).then_some(*bounds));
        let position = (bounds.or(self.root)).map_or(SchemaPosition::Unknown, SchemaPosition::At);
        Estimate::at(1, position, ty)
    }

    fn index(&mut self, index: &Index, ty: &Type) -> Estimate<'e> {
        let operand = self.node(&index.operand);
        let key = self.node(&index.key);
        let cost = total([operand.cost, key.cost, 1]);
        if index.is_optional || matches!(index.operand.ty, Type::Optional(_)) {
            return Estimate::computed(cost, ty);
        }
        let position = operand.position.step(self.root, SizeBounds::child);
        Estimate::at(cost, position, ty).with_size(operand.contents.map(|contents| contents.value))
    }

    fn map(&mut self, entries: &[Entry], ty: &Type) -> Estimate<'e> {
        let (keys, keys_cost) = self.nodes(entries.iter().map(|entry| &entry.key));
        let (values, values_cost) = self.nodes(entries.iter().map(|entry| &entry.value));
        let contents =
            Contents { is_list: false, key: union_of_sizes(&keys), value: union_of_sizes(&values) };
        Estimate::computed(total([MAP_COST, keys_cost, values_cost]), ty)
            .with_size(Size::exactly(entries.len() as u64))
            .with_contents(Some(contents))
    }

    /// Upstream expands `optMap` to a conditional that evaluates the optional twice.
    fn optional(&mut self, comprehension: &Comprehension, ty: &Type) -> Estimate<'e> {
        let optional = self.node(&comprehension.range).cost;
        let value = Estimate::computed(1, &Type::Dyn);
        self.locals.push((comprehension.name.clone(), value));
        let body = self.node(&comprehension.body).cost;
        self.locals.pop();
        let calls = 2 + u64::from(comprehension.kind == Macro::OptMap);
        Estimate::computed(total([optional, optional, LIST_COST, calls, body]), ty)
    }

    /// Estimates a macro by the cost of the loop that upstream expands it to.
    fn comprehension(&mut self, comprehension: &Comprehension, ty: &Type) -> Estimate<'e> {
        let range = self.node(&comprehension.range);
        let n_locals = self.locals.len();
        let variable = self.bind(comprehension, &range);
        let (_, filter) = self.nodes(&comprehension.filter);
        let body = self.node(&comprehension.body);
        self.locals.truncate(n_locals);
        // The overhead of one iteration excludes its body.
        let (once, per_iteration) = match comprehension.kind {
            Macro::All => (1, 3),
            Macro::Exists => (1, 4),
            Macro::ExistsOne => (2, 2),
            Macro::Filter => (LIST_COST + 1, LIST_COST + 3),
            Macro::TransformMap => (MAP_COST + 1, 3),
            Macro::TransformMapEntry => (MAP_COST + 1, 2),
            _ => (LIST_COST + 1, LIST_COST + 2),
        };
        let iteration = total([filter, body.cost, per_iteration]);
        let cost = total([range.cost, range.size().max.saturating_mul(iteration), once]);
        let result = Estimate::computed(cost, ty);
        let list_of = |element: Size| {
            let contents = Contents::list(Size::up_to(element.max));
            result.with_size(range.size()).with_contents(Some(contents))
        };
        match comprehension.kind {
            Macro::All | Macro::Exists | Macro::ExistsOne => result,
            Macro::Filter => list_of(variable.size()),
            Macro::Map => list_of(body.size()),
            Macro::SortBy => {
                // Upstream's expansion binds the list to a variable, reads that variable twice, and
                // sorts the list by the list of its keys.
                let (sorting, size) = calls::sort_cost(range.size(), &comprehension.body.ty);
                Estimate::computed(total([cost, LIST_COST + 2, sorting]), ty).with_size(size)
            }
            _ => result.with_size(range.size()),
        }
    }

    /// Binds the variables of a loop, and returns the first.
    fn bind(&mut self, comprehension: &Comprehension, range: &Estimate<'e>) -> Estimate<'e> {
        let (is_list, key_type, value_type) = match &comprehension.range.ty {
            Type::List(list) => (true, &Type::Int, &list.element),
            Type::Map(map) => (false, &map.0, &map.1),
            _ => (false, &Type::Dyn, &Type::Dyn),
        };
        let contents = range.contents;
        let key = Estimate::at(1, range.position.step(self.root, SizeBounds::key), key_type)
            .or_size(contents.map(|contents| contents.key));
        let value = Estimate::at(1, range.position.step(self.root, SizeBounds::child), value_type)
            .or_size(contents.map(|contents| contents.value));
        let is_list = contents.map_or(is_list, |contents| contents.is_list);
        let first = if is_list && comprehension.second.is_none() { value } else { key };
        self.locals.push((comprehension.name.clone(), first));
        let second = comprehension.second.clone();
        self.locals.extend(second.map(|name| (name, value)));
        first
    }
}

fn literal_size(literal: &Literal) -> Size {
    Size::exactly(match literal {
        Literal::String(text) => text.chars().count() as u64,
        Literal::Bytes(bytes) => bytes.len() as u64,
        _ => 1,
    })
}
