//! The type checker: names must be declared, functions need a matching overload, fields must exist,
//! conditions must be boolean. It reports all errors of an expression, and resolves functions with
//! dotted names.
//!
//! A value can still have the wrong type at run time, because `dyn` passes every check.

use std::sync::Arc;

use kontiki_base::limits::NESTING_DEPTH;

use super::ast::{Call, Comprehension, Expr, Index, Literal, Macro, Node, Select, with_stack};
use super::environment::Environment;
use super::functions::{self, Overload};
use super::mutation;
use super::types::{ObjectType, Type};

mod literals;

pub(super) struct Checker<'e> {
    environment: &'e Environment,
    locals: Vec<(Arc<str>, Type)>,
    /// Whether the checker is inside an argument of `format`, whose list may contain values of
    /// different types.
    allows_mixed_types: bool,
    pub(super) issues: Vec<(u32, String)>,
}

const TYPE_NAMES: &[&str] = &[
    "bool",
    "int",
    "uint",
    "double",
    "string",
    "bytes",
    "list",
    "map",
    "null_type",
    "type",
    "optional_type",
    "google.protobuf.Timestamp",
    "google.protobuf.Duration",
    "net.IP",
    "net.CIDR",
];

pub(super) fn is_type_name(name: &str) -> bool {
    TYPE_NAMES.contains(&name)
}

impl<'e> Checker<'e> {
    pub(super) fn new(environment: &'e Environment) -> Self {
        Self { environment, locals: Vec::new(), allows_mixed_types: false, issues: Vec::new() }
    }

    fn issue(&mut self, offset: u32, message: String) -> Type {
        self.issues.push((offset, message));
        Type::Dyn
    }

    fn undeclared(&mut self, offset: u32, name: &str) -> Type {
        self.issue(offset, format!("undeclared reference to '{name}' (in container '')"))
    }

    fn unify(&self, a: &Type, b: &Type) -> Option<Type> {
        a.unify(b, self.environment.is_strict)
    }

    /// Infers the type of a node, and records it in the node.
    pub(super) fn check(&mut self, node: &mut Node) -> Type {
        let mut ty = with_stack(|| self.type_of(node));
        // Walks over types are recursive too. The evaluator checks whether the value is really this
        // deep.
        if ty.depth() > NESTING_DEPTH {
            ty = Type::Dyn;
        }
        node.ty = ty.clone();
        ty
    }

    fn type_of(&mut self, node: &mut Node) -> Type {
        let offset = node.offset;
        if let Some((name, ty)) = self.qualified_name(node) {
            node.expr = Expr::Name(name.into());
            return ty;
        }
        match &mut node.expr {
            Expr::Literal(literal) => literal_type(literal),
            Expr::Name(name) => match self.lookup(name) {
                Some(existing) => existing,
                None if is_type_name(name) => Type::Type,
                None => {
                    let name = name.clone();
                    self.undeclared(offset, &name)
                }
            },
            Expr::Select(select) => self.select(offset, select),
            Expr::Index(index) => self.index(offset, index),
            Expr::Call(call) => self.call(offset, call),
            Expr::And(terms) | Expr::Or(terms) => {
                for term in terms {
                    self.expect(term, &Type::Bool);
                }
                Type::Bool
            }
            Expr::If(parts) => {
                let [condition, then, otherwise] = &mut **parts;
                self.expect(condition, &Type::Bool);
                let a = self.check(then);
                let b = self.check(otherwise);
                self.unify(&a, &b).unwrap_or_else(|| {
                    self.issue(offset, no_overload("_?_:_", false, &[Type::Bool, a, b]))
                })
            }
            Expr::List(elements) => self.list(elements),
            Expr::Map(entries) => self.map(entries),
            Expr::Struct(literal) => self.structure(offset, literal),
            Expr::Comprehension(comprehension) => self.comprehension(offset, comprehension),
            Expr::Bind(bind) => {
                let value = self.check(&mut bind.value);
                self.locals.push((bind.name.clone(), value));
                let body = self.check(&mut bind.body);
                self.locals.pop();
                body
            }
        }
    }

    /// Resolves a dotted name that is a single identifier: `google.protobuf.Timestamp`,
    /// `authorizer.requestResource`.
    fn qualified_name(&self, node: &Node) -> Option<(String, Type)> {
        if !matches!(node.expr, Expr::Select(_)) {
            return None;
        }
        let name = Select::qualified(node)?;
        let root = name.split('.').next().unwrap_or_default();
        if self.locals.iter().any(|(local, _)| **local == *root) {
            return None;
        }
        if is_type_name(&name) {
            return Some((name, Type::Type));
        }
        let existing = self.environment.variables.get(&name)?.clone();
        Some((name, existing))
    }

    fn lookup(&self, name: &str) -> Option<Type> {
        if let Some((_, ty)) = self.locals.iter().rev().find(|(local, _)| &**local == name) {
            return Some(ty.clone());
        }
        self.environment.variables.get(name).cloned()
    }

    fn expect(&mut self, node: &mut Node, expected: &Type) {
        let actual = self.check(node);
        if self.unify(expected, &actual).is_none() {
            self.mismatch(node.offset, expected, &actual);
        }
    }

    fn mismatch(&mut self, offset: u32, expected: &Type, actual: &Type) -> Type {
        let message = format!("expected type '{expected}' but found '{actual}'");
        self.issue(offset, message)
    }

    fn lazy(&self, operand: &Node) -> Option<&'e Arc<ObjectType>> {
        let (name, object) = self.environment.lazy.as_ref()?;
        let Expr::Name(actual) = &operand.expr else {
            return None;
        };
        let is_shadowed = self.locals.iter().any(|(local, _)| local == actual);
        (!is_shadowed && **actual == **name).then_some(object)
    }

    fn select(&mut self, offset: u32, select: &mut Select) -> Type {
        let ty = match self.lazy(&select.operand) {
            Some(object) => Type::Object(Arc::clone(object)),
            None => self.check(&mut select.operand),
        };
        if let Some(escaped) = ty.escaped_field(&select.field) {
            select.field = escaped.into();
        }
        let actual = self.field(offset, &ty, &select.field);
        if select.is_test {
            return Type::Bool;
        }
        let is_optional = select.is_optional || matches!(ty, Type::Optional(_));
        match actual {
            Type::Optional(_) if is_optional => actual,
            actual if is_optional => Type::optional(actual),
            actual => actual,
        }
    }

    fn field(&mut self, offset: u32, ty: &Type, field: &str) -> Type {
        match ty {
            Type::Optional(value) => self.field(offset, value, field),
            Type::Object(object) => match object.fields.get(field) {
                Some(field) => field.value.clone(),
                None => self.issue(offset, format!("undefined field '{field}'")),
            },
            Type::Struct(name) => mutation::field_type(name, field)
                .unwrap_or_else(|| self.issue(offset, format!("undefined field '{field}'"))),
            Type::Map(map) => map.1.clone(),
            Type::Dyn | Type::Unbound => Type::Dyn,
            other => self.issue(offset, format!("type '{other}' does not support field selection")),
        }
    }

    fn index(&mut self, offset: u32, index: &mut Index) -> Type {
        let ty = self.check(&mut index.operand);
        let key = self.check(&mut index.key);
        let (inner, was_optional) = match &ty {
            Type::Optional(value) => ((**value).clone(), true),
            other => (other.clone(), false),
        };
        let actual = match &inner {
            Type::List(list) if self.unify(&Type::Int, &key).is_some() => list.element.clone(),
            Type::Map(map) if self.unify(&map.0, &key).is_some() => map.1.clone(),
            Type::Dyn | Type::Unbound => Type::Dyn,
            _ => {
                let name = if index.is_optional { "_[?_]" } else { "_[_]" };
                let message =
                    format!("found no matching overload for '{name}' applied to '({ty}, {key})'");
                self.issue(offset, message)
            }
        };
        if index.is_optional || was_optional { Type::optional(actual) } else { actual }
    }

    fn call(&mut self, offset: u32, call: &mut Call) -> Type {
        self.resolve(call);
        let mut types = Vec::new();
        if let Some(target) = &mut call.target {
            types.push(self.check(target));
        }
        let allowed_mixed_types = self.allows_mixed_types;
        self.allows_mixed_types |= &*call.function == "format";
        for argument in &mut call.arguments {
            types.push(self.check(argument));
        }
        self.allows_mixed_types = allowed_mixed_types;
        let is_member = call.target.is_some();
        let overloads = functions::overloads(&call.function);
        let is_hidden =
            &*call.function == mutation::ESCAPE_KEY && !self.environment.has_patch_types;
        if overloads.is_empty() || is_hidden {
            return self.undeclared(offset, &call.function.clone());
        }
        let mut results: Vec<Type> = Vec::new();
        let is_strict = self.environment.is_strict;
        for overload in overloads {
            if let Some(result) = result_type(overload, is_member, &types, is_strict)
                && !results.contains(&result)
            {
                results.push(result);
            }
        }
        self.check_literal_argument(call);
        match results.len() {
            0 => {
                let message = no_overload(&call.function, is_member, &types);
                self.issue(offset, message)
            }
            1 => results.remove(0),
            _ => Type::Dyn,
        }
    }

    /// `sets.contains(a, b)` is a function with a dotted name, unless `sets` is a variable.
    fn resolve(&self, call: &mut Call) {
        let Some(target) = &call.target else { return };
        let Some(namespace) = Select::qualified(target) else {
            return;
        };
        let root = namespace.split('.').next().unwrap_or_default();
        let name = format!("{namespace}.{}", call.function);
        if self.lookup(root).is_none() && !functions::overloads(&name).is_empty() {
            call.function = name.into();
            call.target = None;
        }
    }

    fn comprehension(&mut self, offset: u32, comprehension: &mut Comprehension) -> Type {
        let range = self.check(&mut comprehension.range);
        let (first, second) = match self.bindings(comprehension, &range) {
            Ok(types) => types,
            Err(message) => {
                self.issue(comprehension.range.offset, message);
                (Type::Dyn, Type::Dyn)
            }
        };
        let n_locals = self.locals.len();
        self.locals.push((comprehension.name.clone(), first.clone()));
        if let Some(name) = &comprehension.second {
            self.locals.push((name.clone(), second));
        }
        if let Some(filter) = &mut comprehension.filter {
            self.expect(filter, &Type::Bool);
        }
        let body = self.check(&mut comprehension.body);
        self.locals.truncate(n_locals);
        self.loop_result(offset, comprehension, &range, body)
    }

    fn bindings(
        &self,
        comprehension: &Comprehension,
        range: &Type,
    ) -> Result<(Type, Type), String> {
        let is_optional = matches!(comprehension.kind, Macro::OptMap | Macro::OptFlatMap);
        match range {
            Type::Dyn | Type::Unbound => Ok((Type::Dyn, Type::Dyn)),
            Type::Optional(value) if is_optional => Ok(((**value).clone(), Type::Dyn)),
            Type::List(list) if comprehension.second.is_some() => {
                Ok((Type::Int, list.element.clone()))
            }
            Type::List(list) => Ok((list.element.clone(), Type::Dyn)),
            Type::Map(map) => Ok((map.0.clone(), map.1.clone())),
            Type::Object(_) if !self.environment.is_strict => Ok((Type::String, Type::Dyn)),
            other if is_optional => {
                Err(format!("found no matching overload for 'optMap' applied to '{other}'"))
            }
            other => Err(format!(
                "expression of type '{other}' cannot be range of a comprehension (must be list, map, or dynamic)"
            )),
        }
    }

    fn loop_result(
        &mut self,
        offset: u32,
        comprehension: &Comprehension,
        range: &Type,
        body: Type,
    ) -> Type {
        let needs_bool = matches!(
            comprehension.kind,
            Macro::All | Macro::Exists | Macro::ExistsOne | Macro::Filter
        );
        if needs_bool && self.unify(&Type::Bool, &body).is_none() {
            return self.mismatch(comprehension.body.offset, &Type::Bool, &body);
        }
        match (comprehension.kind, range) {
            (Macro::All | Macro::Exists | Macro::ExistsOne, _) => Type::Bool,
            (Macro::Filter, Type::List(list)) => Type::list(list.element.clone()),
            (Macro::Filter, Type::Map(map)) => Type::list(map.0.clone()),
            (Macro::Filter, _) => Type::list(Type::Dyn),
            (Macro::Map, _) => Type::list(body),
            (Macro::SortBy, Type::List(_) | Type::Dyn) if is_ordered(&body) => range.clone(),
            (Macro::SortBy, _) => {
                let types = [range.clone(), Type::list(body)];
                self.issue(offset, no_overload("@sortByAssociatedKeys", true, &types))
            }
            (Macro::TransformMap, Type::Map(map)) => Type::map(map.0.clone(), body),
            (Macro::TransformMap, Type::List(_)) => Type::map(Type::Int, body),
            (Macro::TransformMap, _) => Type::map(Type::Dyn, body),
            (Macro::TransformMapEntry, _) => match body {
                Type::Map(_) | Type::Dyn => body,
                other => {
                    self.issue(offset, format!("expected type 'map(dyn, dyn)' but found '{other}'"))
                }
            },
            (Macro::OptMap, _) => Type::optional(body),
            (Macro::OptFlatMap, _) => body,
        }
    }
}

fn literal_type(literal: &Literal) -> Type {
    match literal {
        Literal::Null => Type::Null,
        Literal::Bool(_) => Type::Bool,
        Literal::Int(_) => Type::Int,
        Literal::Uint(_) => Type::Uint,
        Literal::Double(_) => Type::Double,
        Literal::String(_) => Type::String,
        Literal::Bytes(_) => Type::Bytes,
    }
}

fn is_ordered(ty: &Type) -> bool {
    ty.is_dyn() || functions::ORDERED_TYPES.iter().any(|(_, ordered)| ordered == ty)
}

/// The result type of an overload for these argument types, if it accepts them. The receiver comes
/// first.
fn result_type(
    overload: &Overload,
    is_member: bool,
    types: &[Type],
    is_strict: bool,
) -> Option<Type> {
    let is_offered = !(is_strict && overload.is_legacy);
    if !is_offered || overload.is_member != is_member || overload.parameters.len() != types.len() {
        return None;
    }
    let mut bound = [Type::Unbound, Type::Unbound];
    overload
        .parameters
        .iter()
        .zip(types)
        .all(|(parameter, actual)| parameter.accepts(actual, &mut bound, is_strict))
        .then(|| overload.result.substitute(&bound))
}

fn no_overload(function: &str, is_member: bool, types: &[Type]) -> String {
    let join_types = |types: &[Type]| {
        let names: Vec<String> = types.iter().map(Type::to_string).collect();
        names.join(", ")
    };
    let result_type = match types {
        [target, rest @ ..] if is_member => format!("{target}.({})", join_types(rest)),
        all => format!("({})", join_types(all)),
    };
    format!("found no matching overload for '{function}' applied to '{result_type}'")
}
