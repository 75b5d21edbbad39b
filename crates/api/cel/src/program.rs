//! Compiled expressions, and the variables to evaluate them with.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use super::ast::Node;
use super::budget::Budget;
use super::check::Checker;
use super::environment::Environment;
use super::error::{CompileError, EvalError};
use super::eval::Evaluator;
use super::parser::parse;
use super::types::Type;
use super::value::Value;

/// cel-go's limit on the length of an expression.
const MAX_SOURCE_CHARS: usize = 100_000;
/// Maximum total depth of lazy fields that evaluate one another recursively. cel-go needs no such
/// limit, because Go's stacks grow.
const MAX_LAZY_DEPTH: usize = 500;

#[derive(Debug)]
pub struct Program {
    root: Node,
    result: Type,
}

impl Program {
    /// Parses and type-checks an expression.
    pub fn compile(source: &str, environment: &Environment) -> Result<Self, CompileError> {
        let n_chars = source.chars().count();
        if n_chars > MAX_SOURCE_CHARS {
            return Err(CompileError::without_position(format!(
                "expression code point size exceeds limit: size: {n_chars}, limit {MAX_SOURCE_CHARS}"
            )));
        }
        let mut root = parse(source, environment.has_bind)
            .map_err(|issue| CompileError::new(source, vec![issue]))?;
        let mut checker = Checker::new(environment);
        let result = checker.check(&mut root).resolved();
        if checker.issues.is_empty() {
            Ok(Self { root, result })
        } else {
            Err(CompileError::new(source, checker.issues))
        }
    }

    /// Like [`Self::compile`], but requires the result to have one of these types.
    pub fn compile_expecting(
        source: &str,
        environment: &Environment,
        results: &[Type],
    ) -> Result<Self, CompileError> {
        let program = Self::compile(source, environment)?;
        let result = &program.result;
        if results.contains(result) || result.is_dyn() && !environment.is_strict {
            return Ok(program);
        }
        let names: Vec<String> = results.iter().map(type_name).collect();
        Err(CompileError::result(match names.as_slice() {
            [one] => format!("must evaluate to {one} but got {}", type_name(result)),
            several => format!(
                "must evaluate to one of [{}] but got {}",
                several.join(" "),
                type_name(result)
            ),
        }))
    }

    pub(super) fn root(&self) -> &Node {
        &self.root
    }

    /// The inferred result type, which may be `dyn`.
    pub fn result_type(&self) -> &Type {
        &self.result
    }

    pub fn evaluate<'a>(
        &'a self,
        variables: &Variables<'a>,
        budget: &mut Budget,
    ) -> Result<Value<'a>, EvalError> {
        Evaluator::new(variables, budget).evaluate(&self.root)
    }

    /// Evaluates an expression that must return a boolean.
    pub fn evaluate_bool<'a>(
        &'a self,
        variables: &Variables<'a>,
        budget: &mut Budget,
    ) -> Result<bool, EvalError> {
        match self.evaluate(variables, budget)? {
            Value::Bool(value) => Ok(value),
            _ => Err(EvalError::failed("expression did not evaluate to a bool")),
        }
    }
}

#[derive(Debug, Default)]
pub struct Variables<'a> {
    values: Vec<(&'a str, Value<'a>)>,
    lazy: Option<Lazy<'a>>,
}

/// An object whose fields are expressions. Each one is evaluated once, at its first use.
#[derive(Debug)]
struct Lazy<'a> {
    name: &'a str,
    fields: &'a [(String, Program)],
    cached: RefCell<BTreeMap<usize, Result<Value<'a>, EvalError>>>,
    /// The nesting depth of the current evaluation.
    depth: Cell<usize>,
}

impl<'a> Variables<'a> {
    pub fn new() -> Self {
        Self::default()
    }

    #[must_use]
    pub fn with(mut self, name: &'a str, value: Value<'a>) -> Self {
        self.values.push((name, value));
        self
    }

    /// Adds an object whose fields are expressions. Each may only use the fields before it.
    #[must_use]
    pub fn with_lazy(mut self, name: &'a str, fields: &'a [(String, Program)]) -> Self {
        self.lazy = Some(Lazy { name, fields, cached: RefCell::default(), depth: Cell::default() });
        self
    }

    pub(super) fn get(&self, name: &str) -> Option<Value<'a>> {
        self.values
            .iter()
            .rev()
            .find(|(variable, _)| *variable == name)
            .map(|(_, value)| value.clone())
    }

    /// Evaluates a field of the lazy object. Returns `None` if `name` is not that object.
    pub(super) fn lazy(
        &self,
        name: &str,
        field: &str,
        budget: &mut Budget,
    ) -> Option<Result<Value<'a>, EvalError>> {
        let lazy = self.lazy.as_ref().filter(|lazy| lazy.name == name)?;
        let Some(i) = lazy.fields.iter().position(|(name, _)| name == field) else {
            return Some(Err(EvalError::no_such_key(field)));
        };
        if let Some(cached) = lazy.cached.borrow().get(&i) {
            return Some(cached.clone());
        }
        // The recursion ends, because a field can only use earlier ones.
        let program = &lazy.fields[i].1;
        let outer_depth = lazy.depth.get();
        let depth = outer_depth + usize::from(program.root.depth);
        let value = if depth > MAX_LAZY_DEPTH {
            let message = format!("expressions of {name} nested deeper than {MAX_LAZY_DEPTH}");
            Err(EvalError::failed(message))
        } else {
            lazy.depth.set(depth);
            let value = program.evaluate(self, budget);
            lazy.depth.set(outer_depth);
            value
        };
        lazy.cached.borrow_mut().insert(i, value.clone());
        Some(value)
    }

    pub(super) fn has_lazy(&self, name: &str, field: &str) -> Option<bool> {
        let lazy = self.lazy.as_ref().filter(|lazy| lazy.name == name)?;
        Some(lazy.fields.iter().any(|(name, _)| name == field))
    }
}

/// The name of a type in errors about the result type.
fn type_name(ty: &Type) -> String {
    match ty {
        Type::Null => "null_type".to_owned(),
        other => other.to_string(),
    }
}
