//! The type checker: names must be declared, functions need a matching overload, fields must exist, conditions must be boolean.
//! It reports all errors of an expression, and resolves functions with dotted names.
//!
//! A value can still have the wrong type at run time, because `dyn` passes every check.

use std::sync::Arc;

use kontiki_base::limits::NESTING_DEPTH;

use super::ast::{Call, Comprehension, Expr, Index, Literal, Macro, Node, Select, with_stack};
use super::environment::Environment;
use super::functions::{self, Overload};
use super::types::{ObjectType, Type};

pub(super) struct Checker<'e> {
    environment: &'e Environment,
    locals: Vec<(Arc<str>, Type)>,
    /// Whether this is an argument of `format`, whose list may contain values of different types.
    is_mixed: bool,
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
];

impl<'e> Checker<'e> {
    pub(super) fn new(environment: &'e Environment) -> Self {
        Self {
            environment,
            locals: Vec::new(),
            is_mixed: false,
            issues: Vec::new(),
        }
    }

    fn issue(&mut self, offset: u32, message: String) -> Type {
        self.issues.push((offset, message));
        Type::Dyn
    }

    fn undeclared(&mut self, offset: u32, name: &str) -> Type {
        self.issue(
            offset,
            format!("undeclared reference to '{name}' (in container '')"),
        )
    }

    /// Infers the type of a node, and records it in the node.
    pub(super) fn check(&mut self, node: &mut Node) -> Type {
        let mut ty = with_stack(|| self.type_of(node));
        // Walks over types are recursive too. The evaluator checks whether the value is really this deep.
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
                None if TYPE_NAMES.contains(&&**name) => Type::Type,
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
                let (a, b) = (self.check(then), self.check(otherwise));
                self.unify_branches(offset, a, b, "_?_:_")
            }
            Expr::List(elements) => {
                let mut ty: Option<Type> = None;
                for element in elements {
                    let actual = self.check(&mut element.value);
                    let actual =
                        self.unwrap_optional(&actual, element.is_optional, element.value.offset);
                    ty = Some(self.unify_element(element.value.offset, ty, actual));
                }
                Type::list(ty.unwrap_or(Type::Dyn))
            }
            Expr::Map(entries) => {
                let (mut keys, mut values): (Option<Type>, Option<Type>) = (None, None);
                for entry in entries {
                    let key = match self.check(&mut entry.key) {
                        // These fail as keys at run time, and their type would grow with each enclosing map.
                        Type::List(_) | Type::Map(_) | Type::Optional(_) => Type::Dyn,
                        key => key,
                    };
                    keys = Some(self.unify_element(entry.key.offset, keys, key));
                    let value = self.check(&mut entry.value);
                    let value = self.unwrap_optional(&value, entry.is_optional, entry.value.offset);
                    values = Some(self.unify_element(entry.value.offset, values, value));
                }
                Type::map(keys.unwrap_or(Type::Dyn), values.unwrap_or(Type::Dyn))
            }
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

    /// Resolves a dotted name that is a single identifier: `google.protobuf.Timestamp`, `authorizer.requestResource`.
    fn qualified_name(&self, node: &Node) -> Option<(String, Type)> {
        if !matches!(node.expr, Expr::Select(_)) {
            return None;
        }
        let name = Select::qualified(node)?;
        let root = name.split('.').next().unwrap_or_default();
        if self.locals.iter().any(|(local, _)| **local == *root) {
            return None;
        }
        if ["google.protobuf.Timestamp", "google.protobuf.Duration"].contains(&name.as_str()) {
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

    /// Unifies the element types of a list or map literal, which Kubernetes requires to be homogeneous.
    fn unify_element(&mut self, offset: u32, existing: Option<Type>, actual: Type) -> Type {
        match existing {
            None => actual,
            Some(existing) if existing.is_compatible(&actual) => {
                if existing.is_dyn() || existing == Type::Null {
                    actual
                } else {
                    existing
                }
            }
            Some(_) if self.is_mixed => Type::Dyn,
            Some(existing) => self.issue(
                offset,
                format!("expected type '{existing}' but found '{actual}'"),
            ),
        }
    }

    fn unwrap_optional(&mut self, actual: &Type, is_optional: bool, offset: u32) -> Type {
        match (is_optional, actual) {
            (false, actual) => actual.clone(),
            (true, Type::Optional(value)) => (**value).clone(),
            (true, Type::Dyn) => Type::Dyn,
            (true, other) => {
                let message = format!("expected type 'optional_type(dyn)' but found '{other}'");
                self.issue(offset, message)
            }
        }
    }

    fn expect(&mut self, node: &mut Node, expected: &Type) {
        let actual = self.check(node);
        if !expected.is_compatible(&actual) {
            self.issue(
                node.offset,
                format!("expected type '{expected}' but found '{actual}'"),
            );
        }
    }

    fn unify_branches(&mut self, offset: u32, a: Type, b: Type, function: &str) -> Type {
        if a == b {
            return a;
        }
        if !a.is_compatible(&b) {
            let message = format!(
                "found no matching overload for '{function}' applied to '(bool, {a}, {b})'"
            );
            return self.issue(offset, message);
        }
        match (a, b) {
            (Type::Null, other) | (other, Type::Null) => other,
            _ => Type::Dyn,
        }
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
            Type::Map(map) => map.1.clone(),
            Type::Dyn | Type::Param(_) => Type::Dyn,
            other => self.issue(
                offset,
                format!("type '{other}' does not support field selection"),
            ),
        }
    }

    fn index(&mut self, offset: u32, index: &mut Index) -> Type {
        let (ty, key) = (self.check(&mut index.operand), self.check(&mut index.key));
        let (inner, was_optional) = match &ty {
            Type::Optional(value) => ((**value).clone(), true),
            other => (other.clone(), false),
        };
        let actual = match &inner {
            Type::List(list) if Type::Int.is_compatible(&key) => list.element.clone(),
            Type::Map(map) if map.0.is_compatible(&key) => map.1.clone(),
            Type::Dyn | Type::Param(_) => Type::Dyn,
            _ => {
                let name = if index.is_optional { "_[?_]" } else { "_[_]" };
                let message =
                    format!("found no matching overload for '{name}' applied to '({ty}, {key})'");
                self.issue(offset, message)
            }
        };
        if index.is_optional || was_optional {
            Type::optional(actual)
        } else {
            actual
        }
    }

    fn call(&mut self, offset: u32, call: &mut Call) -> Type {
        self.resolve(call);
        let mut types = Vec::new();
        if let Some(target) = &mut call.target {
            types.push(self.check(target));
        }
        let was_mixed = self.is_mixed;
        self.is_mixed |= &*call.function == "format";
        for argument in &mut call.arguments {
            types.push(self.check(argument));
        }
        self.is_mixed = was_mixed;
        let is_member = call.target.is_some();
        let overloads = functions::overloads(&call.function);
        if overloads.is_empty() {
            return self.undeclared(offset, &call.function.clone());
        }
        let mut results: Vec<Type> = Vec::new();
        for overload in overloads {
            if let Some(result) = result_type(overload, is_member, &types)
                && !results.contains(&result)
            {
                results.push(result);
            }
        }
        self.compile_pattern(offset, call);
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

    /// Compiles a literal regular expression argument, and reports an invalid one.
    fn compile_pattern(&mut self, offset: u32, call: &mut Call) {
        let index = match &*call.function {
            "matches" => usize::from(call.target.is_none()),
            "find" | "findAll" => 0,
            _ => return,
        };
        let Some(Expr::Literal(Literal::String(pattern))) =
            call.arguments.get(index).map(|argument| &argument.expr)
        else {
            return;
        };
        match functions::regex::compile(pattern) {
            Ok(pattern) => call.pattern = Some(Arc::new(pattern)),
            Err(error) => {
                self.issue(offset, format!("invalid matches argument: {error}"));
            }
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
        self.locals
            .push((comprehension.name.clone(), first.clone()));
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
            Type::Dyn | Type::Param(_) => Ok((Type::Dyn, Type::Dyn)),
            Type::Optional(value) if is_optional => Ok(((**value).clone(), Type::Dyn)),
            Type::List(list) if comprehension.second.is_some() => {
                Ok((Type::Int, list.element.clone()))
            }
            Type::List(list) => Ok((list.element.clone(), Type::Dyn)),
            Type::Map(map) => Ok((map.0.clone(), map.1.clone())),
            Type::Object(_) => Ok((Type::String, Type::Dyn)),
            other if is_optional => Err(format!(
                "found no matching overload for 'optMap' applied to '{other}'"
            )),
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
        if needs_bool && !Type::Bool.is_compatible(&body) {
            let message = format!("expected type 'bool' but found '{body}'");
            return self.issue(comprehension.body.offset, message);
        }
        match (comprehension.kind, range) {
            (Macro::All | Macro::Exists | Macro::ExistsOne, _) => Type::Bool,
            (Macro::Filter, Type::List(list)) => Type::list(list.element.clone()),
            (Macro::Filter, Type::Map(map)) => Type::list(map.0.clone()),
            (Macro::Filter, _) => Type::list(Type::Dyn),
            (Macro::Map, _) => Type::list(body),
            (Macro::TransformMap, Type::Map(map)) => Type::map(map.0.clone(), body),
            (Macro::TransformMap, Type::List(_)) => Type::map(Type::Int, body),
            (Macro::TransformMap, _) => Type::map(Type::Dyn, body),
            (Macro::TransformMapEntry, _) => match body {
                Type::Map(_) | Type::Dyn => body,
                other => self.issue(
                    offset,
                    format!("expected type 'map(dyn, dyn)' but found '{other}'"),
                ),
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

/// The result type of an overload for these argument types, if it accepts them. The receiver comes first.
fn result_type(overload: &Overload, is_member: bool, types: &[Type]) -> Option<Type> {
    if overload.is_member != is_member || overload.parameters.len() != types.len() {
        return None;
    }
    let mut bound = [None, None];
    overload
        .parameters
        .iter()
        .zip(types)
        .all(|(parameter, actual)| parameter.accepts(actual, &mut bound))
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
