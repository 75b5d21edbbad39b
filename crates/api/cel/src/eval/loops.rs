//! The macros that iterate (`all`, `exists`, `map`, `filter`): they evaluate their body once for
//! each element.

use super::{Evaluator, LIST_UNITS, format_key};
use crate::ast::{Bind, Comprehension, Macro};
use crate::error::EvalError;
use crate::functions::sorted_by_keys;
use crate::value::{EvalResult, Value};

impl<'p, 'a> Evaluator<'p, 'a> {
    pub(super) fn comprehension(&mut self, comprehension: &'p Comprehension) -> EvalResult<'a> {
        let range = self.evaluate(&comprehension.range)?;
        let n_locals = self.locals.len();
        let result = match comprehension.kind {
            Macro::OptMap | Macro::OptFlatMap => self.optional(comprehension, range),
            _ => self.iterate(comprehension, &range),
        };
        self.locals.truncate(n_locals);
        result
    }

    /// Upstream evaluates the bound value at its first use, so an error in an unused value is
    /// ignored.
    pub(super) fn bind_variable(&mut self, bind: &'p Bind) -> EvalResult<'a> {
        self.budget.charge(LIST_UNITS)?;
        let value = self.evaluate(&bind.value);
        if matches!(value, Err(EvalError::CostExceeded)) {
            return value;
        }
        self.locals.push((&bind.name, value));
        let body = self.evaluate(&bind.body);
        self.locals.pop();
        body
    }

    fn optional(&mut self, comprehension: &'p Comprehension, range: Value<'a>) -> EvalResult<'a> {
        let Value::Optional(value) = range else {
            return Err(EvalError::no_such_overload());
        };
        let Some(value) = value else {
            return Ok(Value::Optional(None));
        };
        self.locals.push((&comprehension.name, Ok((*value).clone())));
        let body = self.evaluate(&comprehension.body)?;
        Ok(match comprehension.kind {
            Macro::OptMap => Value::some(body),
            _ => body,
        })
    }

    fn iterate(&mut self, comprehension: &'p Comprehension, range: &Value<'a>) -> EvalResult<'a> {
        let mut result = Accumulator::default();
        match (range, &comprehension.second) {
            (Value::List(list), None) => {
                for value in list.iter() {
                    if self.step(comprehension, (value, None), &mut result)? {
                        break;
                    }
                }
            }
            (Value::List(list), Some(_)) => {
                for (i, value) in list.iter().enumerate() {
                    if self.step(comprehension, (Value::Int(i as i64), Some(value)), &mut result)? {
                        break;
                    }
                }
            }
            (Value::Map(map), second) => {
                self.budget.charge_tenths(map.len() as u64)?;
                for (key, value) in map.entries() {
                    let value = second.is_some().then_some(value);
                    if self.step(comprehension, (key, value), &mut result)? {
                        break;
                    }
                }
            }
            _ => return Err(EvalError::no_such_overload()),
        }
        if comprehension.kind == Macro::SortBy {
            return sorted_by_keys(result.map, self.budget);
        }
        result.finish(comprehension.kind)
    }

    /// Processes one element, and returns whether the loop can stop.
    fn step(
        &mut self,
        comprehension: &'p Comprehension,
        (first, second): (Value<'a>, Option<Value<'a>>),
        result: &mut Accumulator<'a>,
    ) -> Result<bool, EvalError> {
        self.budget.charge(1)?;
        let n_locals = self.locals.len();
        self.locals.push((&comprehension.name, Ok(first.clone())));
        if let (Some(name), Some(value)) = (&comprehension.second, second) {
            self.locals.push((name, Ok(value)));
        }
        let done = self.accumulate(comprehension, first, result);
        self.locals.truncate(n_locals);
        done
    }

    fn accumulate(
        &mut self,
        comprehension: &'p Comprehension,
        first: Value<'a>,
        result: &mut Accumulator<'a>,
    ) -> Result<bool, EvalError> {
        if let Some(filter) = &comprehension.filter {
            match self.evaluate(filter)? {
                Value::Bool(true) => {}
                Value::Bool(false) => return Ok(false),
                _ => return Err(EvalError::no_such_overload()),
            }
        }
        let body = self.evaluate(&comprehension.body);
        match comprehension.kind {
            Macro::All | Macro::Exists => {
                let short_circuit = comprehension.kind == Macro::Exists;
                match body {
                    Ok(Value::Bool(value)) if value == short_circuit => {
                        result.is_decided = true;
                        return Ok(true);
                    }
                    Ok(Value::Bool(_)) => {}
                    Ok(_) => {
                        result.failed.get_or_insert_with(EvalError::no_such_overload);
                    }
                    Err(EvalError::CostExceeded) => return Err(EvalError::CostExceeded),
                    Err(error) => {
                        result.failed.get_or_insert(error);
                    }
                }
            }
            Macro::ExistsOne => result.n_true += usize::from(boolean(body?)?),
            Macro::Filter => {
                if boolean(body?)? {
                    result.list.push(first);
                }
            }
            Macro::SortBy => result.map.push((body?, first)),
            Macro::TransformMap => result.map.push((first, body?)),
            Macro::TransformMapEntry => match body? {
                Value::Map(map) => {
                    for (key, value) in map.entries() {
                        if self.find_entry(&result.map, &key)?.is_some() {
                            let key = format_key(&key);
                            return Err(EvalError::failed(format!(
                                "insert failed: key {key} already exists"
                            )));
                        }
                        result.map.push((key, value));
                    }
                }
                _ => return Err(EvalError::no_such_overload()),
            },
            Macro::Map | Macro::OptMap | Macro::OptFlatMap => result.list.push(body?),
        }
        Ok(false)
    }
}

/// The intermediate result of a comprehension.
#[derive(Default)]
struct Accumulator<'a> {
    is_decided: bool,
    failed: Option<EvalError>,
    n_true: usize,
    list: Vec<Value<'a>>,
    /// The entries of a map, or the (key, element) pairs that `sortBy` sorts.
    map: Vec<(Value<'a>, Value<'a>)>,
}

impl<'a> Accumulator<'a> {
    fn finish(self, kind: Macro) -> EvalResult<'a> {
        Ok(match kind {
            Macro::All | Macro::Exists => match (self.is_decided, self.failed) {
                (true, _) => Value::Bool(kind == Macro::Exists),
                (false, Some(error)) => return Err(error),
                (false, None) => Value::Bool(kind == Macro::All),
            },
            Macro::ExistsOne => Value::Bool(self.n_true == 1),
            Macro::TransformMap | Macro::TransformMapEntry => Value::map(self.map),
            Macro::Filter | Macro::Map | Macro::SortBy | Macro::OptMap | Macro::OptFlatMap => {
                Value::list(self.list)
            }
        })
    }
}

fn boolean(value: Value<'_>) -> Result<bool, EvalError> {
    match value {
        Value::Bool(value) => Ok(value),
        _ => Err(EvalError::no_such_overload()),
    }
}
