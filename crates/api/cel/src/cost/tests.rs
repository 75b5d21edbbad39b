//! Estimates for expressions from upstream's tests, with the results that upstream expects.

use super::*;
use crate::{Environment, ListSemantics};

const REQUEST_BYTES: u64 = 3 * 1024 * 1024;

fn string_bounds(max: u64) -> SizeBounds {
    SizeBounds { max, children: ChildBounds::Nothing }
}

fn list_bounds(max: u64, item: SizeBounds) -> SizeBounds {
    SizeBounds { max, children: ChildBounds::Items(Box::new(item)) }
}

fn object(fields: Vec<(&str, SizeBounds)>) -> SizeBounds {
    let fields = fields.into_iter().map(|(name, bounds)| (name.to_owned(), bounds));
    SizeBounds { max: 0, children: ChildBounds::Fields(fields.collect()) }
}

fn cost(ty: Type, extent: &SizeBounds, source: &str) -> u64 {
    let environment = Environment::new().with_variable("self", ty).with_bind();
    let program = Program::compile(source, &environment);
    program.expect(source).max_cost(&[("self", extent)])
}

#[test]
fn loop_cost_scales_with_iterations() {
    let numbers = Type::list_with_semantics(Type::Int, ListSemantics::Atomic);
    let extent = list_bounds(10, SizeBounds::default());
    let cost_of = |source: &str| cost(numbers.clone(), &extent, source);
    // `self`: 1; each iteration: 3 plus the body; the result: 1.
    assert_eq!(cost_of("self.all(x, true)"), 2 + 10 * 3);
    assert_eq!(cost_of("self.exists(x, x > 1)"), 2 + 10 * (4 + 2));
    assert_eq!(cost_of("self.all(x, self.all(y, x == y))"), 2 + 10 * (3 + 2 + 10 * (3 + 2)));
    let unbounded = list_bounds(REQUEST_BYTES, SizeBounds::default());
    let twice = cost(numbers, &unbounded, "self.all(x, self.all(y, x != y))");
    assert!(twice > 1_000_000_000_000);
}

#[test]
fn string_cost_scales_with_max_length() {
    let string_cost = |max, source: &str| cost(Type::String, &string_bounds(max), source);
    assert_eq!(string_cost(100, "self == 'abc'"), 1 + 1);
    assert_eq!(string_cost(100, "self == self"), 2 + 10);
    assert_eq!(string_cost(100, "self.startsWith('0123456789a')"), 1 + 2);
    assert_eq!(string_cost(99, "self.matches('12345678')"), 1 + 10 * 2);
    assert_eq!(string_cost(100, "self.contains('0123456789a')"), 1 + 10 * 2);
    assert_eq!(string_cost(100, "(self + self).size() > 3"), 2 + 20 + 1 + 1);
    assert_eq!(string_cost(100, "self.lowerAscii() == self"), 1 + 10 + 1 + 10);
}

#[test]
fn equality_of_library_types_is_cheap() {
    let string_cost = |source: &str| cost(Type::String, &string_bounds(100), source);
    assert_eq!(string_cost("cidr(self) == cidr(self).masked()"), 11 + 12 + 1);
    assert_eq!(string_cost("quantity(self) == quantity('1')"), 11 + 1 + 1);
    assert_eq!(string_cost("type(self) == string"), 2 + 1 + 10);
    assert!(string_cost("ip(self) != ip(self)") > 1 << 60);
}

#[test]
fn sorting_and_sets_cost_by_pairs() {
    let bounds = list_bounds(10, SizeBounds::default());
    let list_cost = |source: &str| cost(Type::list(Type::Int), &bounds, source);
    assert_eq!(list_cost("self.sort()"), 1 + 2 * 100 + 11);
    assert_eq!(list_cost("sets.contains(self, self)"), 2 + 100 + 1);
    assert_eq!(list_cost("self.slice(1, 4).reverse()"), 1 + 14 + 14);
}

#[test]
fn is_url_has_constant_cost() {
    let string_cost = |source: &str| cost(Type::String, &string_bounds(REQUEST_BYTES), source);
    // Traefik's CRDs call it on strings in lists, and a higher estimate would reject them.
    assert_eq!(string_cost("isURL(self)"), 1 + 1);
    assert_eq!(string_cost("isURL(self) && self.startsWith('https://')"), 2 + 2);
    assert!(string_cost("url(self).getHost() == 'a'") > 100_000);
}

#[test]
fn split_parts_are_bounded_by_the_string() {
    let string_cost = |source: &str| cost(Type::String, &string_bounds(99), source);
    // self: 1, split: 20, the index: 1; a match: 10 for the text, 1 for the pattern.
    assert_eq!(string_cost("self.split('@')[0].matches('a')"), 22 + 10);
    // Each of 16 iterations: 3, the element: 1, the match: 10; the result: 1.
    assert_eq!(string_cost("self.split('.', 16).all(f, f.matches('a'))"), 21 + 16 * 14 + 1);
    assert_eq!(string_cost("matches(url(self).getEscapedPath(), 'a')"), 1 + 10 + 1 + 1);
}

#[test]
fn a_bound_value_costs_once_and_keeps_its_size() {
    let string_cost = |source: &str| cost(Type::String, &string_bounds(100), source);
    // The binding: 10, the value, the body.
    assert_eq!(string_cost("cel.bind(s, self, s == s)"), 10 + 1 + 2 + 10);
    assert_eq!(string_cost("cel.bind(s, self + self, s.size() > 3)"), 10 + 2 + 20 + 3);
}

#[test]
fn sizes_of_fields_and_elements_come_from_the_schema() {
    let names = object(vec![("name", string_bounds(40))]);
    let extent = object(vec![("list", list_bounds(5, names.clone()))]);
    let item = Type::object("object", [("name".to_owned(), Type::String)]);
    let ty = Type::object("object", [("list".to_owned(), Type::list(item))]);
    // self.list: 2; an iteration: 3, each x.name: 2, the comparison of 40 bytes: 4; the result: 1.
    let source = "self.list.all(x, x.name == x.name)";
    assert_eq!(cost(ty.clone(), &extent, source), 2 + 5 * (3 + 4 + 4) + 1);
    assert_eq!(cost(ty.clone(), &extent, "self.list[0].name == 'a'"), 2 + 1 + 1 + 1);
    assert_eq!(cost(ty.clone(), &extent, "has(self.list)"), 1);
    assert_eq!(
        cost(ty, &extent, "self.list.map(x, x.name).exists(n, n == 'ab')"),
        2 + 5 * (12 + 2) + 11 + 5 * (4 + 1) + 1
    );
}

#[test]
fn conditional_costs_its_most_expensive_branch() {
    let string_cost = |source: &str| cost(Type::String, &string_bounds(100), source);
    assert_eq!(string_cost("true ? self == self : true"), 12);
    assert_eq!(string_cost("self == 'a' && self == 'b' || false"), 4);
    assert_eq!(string_cost("[1, 2, 3] == [1]"), 20 + 1);
    let extent = object(vec![("list", list_bounds(5, string_bounds(40)))]);
    let list = Type::list(Type::String);
    let ty = Type::object("object", [("list".to_owned(), list)]);
    let source = "(has(self.list) ? self.list : []).exists(k, k.contains('/'))";
    let estimate = cost(ty, &extent, source);
    assert!(estimate < 100, "the empty list must not make the size unknown: {estimate}");
}
