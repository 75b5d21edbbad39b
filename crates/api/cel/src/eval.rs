//! The evaluator: walks the syntax tree and charges every step.

use std::sync::Arc;

use kontiki_base::limits::NESTING_DEPTH;

use super::ast::{Call, Entry, Expr, Index, Literal, Node, Select, with_stack};
use super::budget::Budget;
use super::check::is_type_name;
use super::error::EvalError;
use super::functions;
use super::program::Variables;
use super::value::{EvalResult, Value};

mod loops;

/// The cost of creating a list, without its elements.
const LIST_UNITS: u64 = 10;
/// The cost of creating a map, without its entries.
const MAP_UNITS: u64 = 30;
/// The cost of creating a struct, without its fields.
const STRUCT_UNITS: u64 = 40;

/// Elements of a list, or terms of `&&` and `||`, that cost one unit together. Literals are free,
/// so a long row of them would be unlimited work inside of a loop.
const TERMS_PER_UNIT: usize = 16;
/// Bytes of a field with the format `byte` that cost one unit. The field is decoded each time that
/// it is selected.
const DECODED_BYTES_PER_UNIT: usize = 256;

pub(super) struct Evaluator<'p, 'a> {
    variables: &'p Variables<'a>,
    budget: &'p mut Budget,
    /// Variables bound by macros, innermost last. An error in a bound value only surfaces where the
    /// variable is used.
    locals: Vec<(&'p str, EvalResult<'a>)>,
}

impl<'p, 'a> Evaluator<'p, 'a> {
    pub(super) fn new(variables: &'p Variables<'a>, budget: &'p mut Budget) -> Self {
        Self { variables, budget, locals: Vec::new() }
    }

    pub(super) fn evaluate(&mut self, node: &'p Node) -> EvalResult<'a> {
        with_stack(|| self.value_of(node))
    }

    fn value_of(&mut self, node: &'p Node) -> EvalResult<'a> {
        let value = match &node.expr {
            Expr::Literal(literal) => Ok(literal_value(literal)),
            Expr::Name(name) => self.name(name),
            Expr::Select(select) => self.select(select),
            Expr::Index(index) => self.index(index),
            Expr::Call(call) => self.call(call),
            Expr::And(terms) => self.logical(terms, false),
            Expr::Or(terms) => self.logical(terms, true),
            Expr::If(parts) => {
                let [condition, then, otherwise] = &**parts;
                match self.evaluate(condition)? {
                    Value::Bool(true) => self.evaluate(then),
                    Value::Bool(false) => self.evaluate(otherwise),
                    _ => Err(EvalError::no_such_overload()),
                }
            }
            Expr::List(elements) => {
                self.budget.charge(LIST_UNITS + (elements.len() / TERMS_PER_UNIT) as u64)?;
                let mut items = Vec::with_capacity(elements.len());
                for element in elements {
                    let value = self.evaluate(&element.value)?;
                    items.extend(unwrap_element(value, element.is_optional)?);
                }
                Ok(Value::list(items))
            }
            Expr::Map(entries) => {
                self.budget.charge(MAP_UNITS)?;
                self.entries(entries).map(Value::map)
            }
            Expr::Struct(literal) => {
                self.budget.charge(STRUCT_UNITS)?;
                let fields = self.entries(&literal.fields)?;
                Ok(Value::structure(Arc::clone(&literal.name), fields))
            }
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
            Expr::Bind(bind) => self.bind_variable(bind),
        }?;
        // Comparing, converting and dropping a value are recursive.
        if value.depth() > NESTING_DEPTH {
            return Err(EvalError::failed(format!("value nested deeper than {NESTING_DEPTH}")));
        }
        Ok(value)
    }

    fn entries(&mut self, entries: &'p [Entry]) -> Result<Vec<(Value<'a>, Value<'a>)>, EvalError> {
        let mut items = Vec::with_capacity(entries.len());
        for entry in entries {
            let key = self.evaluate(&entry.key)?;
            let value = self.evaluate(&entry.value)?;
            if let Some(value) = unwrap_element(value, entry.is_optional)? {
                // In a literal, a later entry replaces one with the same key.
                match self.find_entry(&items, &key)? {
                    Some(i) => items[i].1 = value,
                    None => items.push((key, value)),
                }
            }
        }
        Ok(items)
    }

    /// The index of the entry with this key.
    fn find_entry(
        &mut self,
        entries: &[(Value<'a>, Value<'a>)],
        key: &Value<'a>,
    ) -> Result<Option<usize>, EvalError> {
        if !matches!(key, Value::Bool(_) | Value::Int(_) | Value::Uint(_) | Value::String(_)) {
            return Err(EvalError::failed(format!("unsupported key type: {}", key.type_name())));
        }
        for (i, (existing, _)) in entries.iter().enumerate() {
            if existing.equals(key, self.budget)? {
                return Ok(Some(i));
            }
        }
        Ok(None)
    }

    fn name(&mut self, name: &str) -> EvalResult<'a> {
        self.budget.charge(1)?;
        if let Some((_, value)) = self.locals.iter().rev().find(|(local, _)| *local == name) {
            return value.clone();
        }
        if let Some(value) = self.variables.get(name) {
            return Ok(value);
        }
        if is_type_name(name) {
            return Ok(Value::Type(name.into()));
        }
        Err(EvalError::failed(format!("no such attribute(s): {name}")))
    }

    fn select(&mut self, select: &'p Select) -> EvalResult<'a> {
        self.budget.charge(1)?;
        if let Expr::Name(name) = &select.operand.expr
            && !self.locals.iter().any(|(local, _)| *local == &**name)
        {
            if select.is_test
                && let Some(has) = self.variables.has_lazy(name, &select.field)
            {
                return Ok(Value::Bool(has));
            }
            if let Some(value) = self.variables.lazy(name, &select.field, self.budget) {
                return if select.is_optional { value.map(Value::some) } else { value };
            }
        }
        let operand = self.evaluate(&select.operand)?;
        let key = Value::String(Arc::clone(&select.field).into());
        if select.is_test {
            return self.lookup(&operand, &key).map(|found| Value::Bool(found.is_some()));
        }
        self.access(&operand, &key, select.is_optional)
    }

    /// Evaluates `operand[key]` and field selection. The result is optional if the operand or the
    /// operator is.
    fn access(
        &mut self,
        operand: &Value<'a>,
        key: &Value<'a>,
        is_optional: bool,
    ) -> EvalResult<'a> {
        let found = self.lookup(operand, key)?;
        if is_optional || matches!(operand, Value::Optional(_)) {
            return Ok(match found {
                Some(inner @ Value::Optional(_)) => inner,
                found => Value::optional(found),
            });
        }
        found.ok_or_else(|| match operand {
            Value::List(_) => {
                EvalError::failed(format!("index out of bounds: {}", format_key(key)))
            }
            _ => EvalError::no_such_key(&format_key(key)),
        })
    }

    fn lookup(
        &mut self,
        operand: &Value<'a>,
        key: &Value<'a>,
    ) -> Result<Option<Value<'a>>, EvalError> {
        let found = match operand {
            Value::Optional(None) => None,
            Value::Optional(Some(operand)) => return self.lookup(operand, key),
            Value::Map(map) => map.get(key, self.budget)?,
            Value::List(list) => {
                let i = list_index(key).ok_or_else(EvalError::no_such_overload)?;
                usize::try_from(i).ok().and_then(|i| list.get(i))
            }
            _ => return Err(EvalError::no_such_overload()),
        };
        if let Some(Value::Bytes(bytes)) = &found {
            self.budget.charge((bytes.len() / DECODED_BYTES_PER_UNIT) as u64)?;
        }
        Ok(found)
    }

    fn index(&mut self, index: &'p Index) -> EvalResult<'a> {
        self.budget.charge(1)?;
        let operand = self.evaluate(&index.operand)?;
        let key = self.evaluate(&index.key)?;
        self.access(&operand, &key, index.is_optional)
    }

    fn call(&mut self, call: &'p Call) -> EvalResult<'a> {
        self.budget.charge(1)?;
        let mut arguments = Vec::with_capacity(call.arguments.len() + 1);
        if let Some(target) = &call.target {
            arguments.push(self.evaluate(target)?);
        }
        // The alternative to an optional is only evaluated if it is needed.
        match (&*call.function, arguments.as_slice()) {
            ("or", [found @ Value::Optional(Some(_))]) => return Ok(found.clone()),
            ("orValue", [Value::Optional(Some(found))]) => return Ok((**found).clone()),
            _ => {}
        }
        for argument in &call.arguments {
            arguments.push(self.evaluate(argument)?);
        }
        functions::run(call, &arguments, self.budget)
    }

    /// Evaluates `&&` and `||`. A term that equals `short_circuit` determines the result, even if
    /// an earlier term has failed.
    fn logical(&mut self, terms: &'p [Node], short_circuit: bool) -> EvalResult<'a> {
        self.budget.charge(1 + (terms.len() / TERMS_PER_UNIT) as u64)?;
        let mut failed = None;
        for term in terms {
            match self.evaluate(term) {
                Ok(Value::Bool(value)) if value == short_circuit => {
                    return Ok(Value::Bool(short_circuit));
                }
                Ok(Value::Bool(_)) => {}
                Ok(_) => {
                    failed.get_or_insert_with(EvalError::no_such_overload);
                }
                Err(EvalError::CostExceeded) => return Err(EvalError::CostExceeded),
                Err(error) => {
                    failed.get_or_insert(error);
                }
            }
        }
        failed.map_or(Ok(Value::Bool(!short_circuit)), Err)
    }
}

fn literal_value<'a>(literal: &Literal) -> Value<'a> {
    match literal {
        Literal::Null => Value::Null,
        Literal::Bool(value) => Value::Bool(*value),
        Literal::Int(value) => Value::Int(*value),
        Literal::Uint(value) => Value::Uint(*value),
        Literal::Double(value) => Value::Double(*value),
        Literal::String(text) => Value::String(Arc::clone(text).into()),
        Literal::Bytes(bytes) => Value::Bytes(Arc::clone(bytes)),
    }
}

/// The value of an element or entry in a literal. An optional one (`?x`) is unwrapped.
fn unwrap_element(value: Value<'_>, is_optional: bool) -> Result<Option<Value<'_>>, EvalError> {
    match (is_optional, value) {
        (false, value) => Ok(Some(value)),
        (true, Value::Optional(value)) => Ok(value.map(|value| (*value).clone())),
        (true, _) => Err(EvalError::no_such_overload()),
    }
}

/// Converts a number to a list index.
fn list_index(key: &Value<'_>) -> Option<i64> {
    match key {
        Value::Int(value) => Some(*value),
        Value::Uint(value) => i64::try_from(*value).ok(),
        Value::Double(value) if value.fract() == 0.0 => Some(*value as i64),
        _ => None,
    }
}

pub(super) fn format_key(key: &Value<'_>) -> String {
    match key {
        Value::String(text) => text.to_string(),
        Value::Int(value) => value.to_string(),
        Value::Uint(value) => value.to_string(),
        Value::Bool(value) => value.to_string(),
        Value::Double(value) => value.to_string(),
        other => other.type_name().to_owned(),
    }
}
