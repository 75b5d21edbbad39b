//! JSONPath in printer columns (upstream's `client-go/util/jsonpath`): `.spec.replicas`,
//! `.status.conditions[?(@.type=="Ready")].status`, `.spec.ports[*].name`, `..image`.

use std::cmp::Ordering;

use kontiki_apimachinery::size::Size;
use serde_json::{Map, Value};

/// Maximum number of steps in a path, and of alternatives in a union.
const MAX_STEPS: usize = 256;

/// Maximum nesting of filters, whose parsing and evaluation are recursive.
const MAX_FILTER_DEPTH: usize = 16;

#[derive(Debug, Clone, PartialEq)]
pub struct JsonPath(Vec<Step>);

#[derive(Debug, Clone, PartialEq)]
enum Step {
    Field(String),
    /// Start, end and step.
    Slice(Option<i64>, Option<i64>, Option<i64>),
    Item(i64),
    Wildcard,
    Recursive,
    Union(Vec<Step>),
    Filter(Operand, Option<(Operator, Operand)>),
}

#[derive(Debug, Clone, PartialEq)]
enum Operand {
    Literal(Value),
    /// A path relative to the current item (`@`).
    Path(Vec<Step>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl JsonPath {
    /// Parses an expression without its surrounding braces.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let mut parser = Parser { rest: text.trim(), depth: 0 };
        let steps = parser.steps()?;
        match parser.rest {
            "" => Ok(Self(steps)),
            rest => Err(Error(format!("unrecognized character in action: {rest}"))),
        }
    }

    /// The names of the fields with which the path begins. It reads nothing outside of that field.
    pub(crate) fn leading_fields(&self) -> Vec<&str> {
        let names = self.0.iter().map_while(|step| match step {
            Step::Field(name) => Some(name.as_str()),
            _ => None,
        });
        names.collect()
    }

    /// All matching values, or none if finding them exceeds the budget. Each `..` or union
    /// multiplies the matches.
    pub(crate) fn find<'a>(&'a self, value: &'a Value, budget: &mut Budget) -> Vec<&'a Value> {
        walk(&self.0, value, budget).unwrap_or_default()
    }
}

/// The remaining work on one object, in values visited and bytes compared or printed.
pub(crate) struct Budget(pub(crate) usize);

impl Budget {
    /// `None` if the budget is exhausted.
    pub(crate) fn charge(&mut self, units: usize) -> Option<()> {
        let left = self.0.checked_sub(units);
        self.0 = left.unwrap_or(0);
        left.map(drop)
    }
}

fn walk<'a>(steps: &'a [Step], from: &'a Value, budget: &mut Budget) -> Option<Vec<&'a Value>> {
    let mut found = vec![from];
    for step in steps {
        if found.is_empty() {
            break;
        }
        for value in std::mem::take(&mut found) {
            take(step, value, &mut found, budget)?;
        }
    }
    Some(found)
}

fn take<'a>(
    step: &'a Step,
    value: &'a Value,
    out: &mut Vec<&'a Value>,
    budget: &mut Budget,
) -> Option<()> {
    let n_before = out.len();
    match (step, value) {
        (Step::Field(name), value) => out.extend(value.get(name)),
        (Step::Item(position), Value::Array(items)) => {
            out.extend(index(*position, items.len()).and_then(|position| items.get(position)));
        }
        (Step::Slice(from, to, stride), Value::Array(items)) => {
            let len = items.len() as i64;
            let bound = |position: i64| {
                if position < 0 { position + len } else { position }.clamp(0, len) as usize
            };
            let from = bound(from.unwrap_or(0));
            let to = bound(to.unwrap_or(len));
            let stride = stride.unwrap_or(1).max(1) as usize;
            out.extend(items.get(from..to).into_iter().flatten().step_by(stride));
        }
        (Step::Wildcard, Value::Array(items)) => out.extend(items),
        (Step::Wildcard, Value::Object(fields)) => out.extend(fields.values()),
        (Step::Recursive, value) => {
            out.push(value);
            let items = value.as_array().into_iter().flatten();
            let fields = value.as_object().into_iter().flat_map(Map::values);
            for child in items.chain(fields) {
                take(step, child, out, budget)?;
            }
            // The children have been charged already.
            return budget.charge(1);
        }
        (Step::Union(steps), value) => {
            for step in steps {
                take(step, value, out, budget)?;
            }
        }
        (Step::Filter(left, comparison), Value::Array(items)) => {
            for item in items {
                if passes_filter(left, comparison, item, budget)? {
                    out.push(item);
                }
            }
        }
        _ => {}
    }
    budget.charge(1 + out.len() - n_before)
}

fn index(position: i64, len: usize) -> Option<usize> {
    let position = if position < 0 { position + len as i64 } else { position };
    usize::try_from(position).ok()
}

/// Whether an item passes a filter. `None` if the budget is exhausted.
fn passes_filter<'a>(
    left: &'a Operand,
    comparison: &'a Option<(Operator, Operand)>,
    item: &'a Value,
    budget: &mut Budget,
) -> Option<bool> {
    budget.charge(1)?;
    let mut value = |operand: &'a Operand| match operand {
        Operand::Literal(value) => Some(Some(value)),
        Operand::Path(steps) => walk(steps, item, budget).map(|found| found.first().copied()),
    };
    let Some((operator, right)) = comparison else {
        return Some(value(left)?.is_some());
    };
    let (Some(left), Some(right)) = (value(left)?, value(right)?) else {
        return Some(false);
    };
    budget.charge(Size::measure(left).bytes)?;
    let order = match (left, right) {
        (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
        (Value::Number(a), Value::Number(b)) => a.as_f64().partial_cmp(&b.as_f64()),
        (a, b) => (a == b).then_some(Ordering::Equal),
    };
    Some(match operator {
        Operator::Equal => order == Some(Ordering::Equal),
        Operator::NotEqual => order != Some(Ordering::Equal),
        Operator::Less => order == Some(Ordering::Less),
        Operator::Greater => order == Some(Ordering::Greater),
        Operator::LessOrEqual => order.is_some_and(Ordering::is_le),
        Operator::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
    })
}

struct Parser<'a> {
    rest: &'a str,
    /// The number of filters that enclose the current position.
    depth: usize,
}

impl<'a> Parser<'a> {
    fn take(&mut self, token: &str) -> bool {
        match self.rest.strip_prefix(token) {
            Some(rest) => {
                self.rest = rest;
                true
            }
            None => false,
        }
    }

    fn steps(&mut self) -> Result<Vec<Step>, Error> {
        let mut steps = Vec::new();
        loop {
            if steps.len() > MAX_STEPS {
                return Err(Error("too many steps".into()));
            }
            if self.take("..") {
                steps.push(Step::Recursive);
                if !self.rest.starts_with('[') {
                    steps.push(self.field());
                }
            } else if self.take(".") {
                if !self.rest.starts_with('[') && !self.rest.is_empty() {
                    steps.push(self.field());
                }
            } else if self.take("[") {
                steps.push(self.bracket()?);
            } else if steps.is_empty() && self.rest.starts_with(is_name_char) {
                steps.push(self.field());
            } else {
                return Ok(steps);
            }
        }
    }

    /// Parses a field name after a dot. A backslash escapes the next character.
    fn field(&mut self) -> Step {
        let mut name = String::new();
        let mut chars = self.rest.char_indices();
        let mut end = self.rest.len();
        while let Some((position, c)) = chars.next() {
            match c {
                '\\' => name.extend(chars.next().map(|(_, c)| c)),
                c if is_name_char(c) => name.push(c),
                _ => {
                    end = position;
                    break;
                }
            }
        }
        self.rest = &self.rest[end..];
        match name.as_str() {
            "*" => Step::Wildcard,
            _ => Step::Field(name),
        }
    }

    fn bracket(&mut self) -> Result<Step, Error> {
        if self.take("?(") {
            if self.depth == MAX_FILTER_DEPTH {
                return Err(Error(format!("filters are nested deeper than {MAX_FILTER_DEPTH}")));
            }
            self.depth += 1;
            let filter = self.filter();
            self.depth -= 1;
            return filter;
        }
        let mut steps = Vec::new();
        loop {
            let text = self.rest.trim_start();
            self.rest = text;
            let step = if self.take("*") {
                Step::Wildcard
            } else if text.starts_with(['\'', '"']) {
                Step::Field(self.quoted()?)
            } else {
                let end =
                    text.find([']', ',']).ok_or_else(|| Error("unterminated array".into()))?;
                self.rest = &text[end..];
                slice(&text[..end])?
            };
            steps.push(step);
            self.rest = self.rest.trim_start();
            if self.take("]") {
                break;
            }
            if !self.take(",") || steps.len() > MAX_STEPS {
                return Err(Error("unterminated array".into()));
            }
        }
        Ok(match steps.len() {
            1 => steps.remove(0),
            _ => Step::Union(steps),
        })
    }

    fn quoted(&mut self) -> Result<String, Error> {
        let quote = self.rest.chars().next().unwrap_or_default();
        let mut text = String::new();
        let mut chars = self.rest.char_indices().skip(1);
        while let Some((position, c)) = chars.next() {
            match c {
                '\\' => text.extend(chars.next().map(|(_, c)| c)),
                c if c == quote => {
                    self.rest = &self.rest[position + c.len_utf8()..];
                    return Ok(text);
                }
                c => text.push(c),
            }
        }
        Err(Error("unterminated quoted string".into()))
    }

    fn filter(&mut self) -> Result<Step, Error> {
        let left = self.operand()?;
        self.rest = self.rest.trim_start();
        let operators = [
            ("==", Operator::Equal),
            ("!=", Operator::NotEqual),
            ("<=", Operator::LessOrEqual),
            (">=", Operator::GreaterOrEqual),
            ("<", Operator::Less),
            (">", Operator::Greater),
        ];
        let operator = operators.into_iter().find(|(text, _)| self.take(text));
        let comparison = match operator {
            Some((_, operator)) => Some((operator, self.operand()?)),
            None => None,
        };
        self.rest = self.rest.trim_start();
        if !self.take(")") || !self.take("]") {
            return Err(Error("unterminated filter".into()));
        }
        Ok(Step::Filter(left, comparison))
    }

    fn operand(&mut self) -> Result<Operand, Error> {
        self.rest = self.rest.trim_start();
        if self.rest.starts_with(['\'', '"']) {
            return Ok(Operand::Literal(self.quoted()?.into()));
        }
        if self.take("@") {
            return Ok(Operand::Path(self.steps()?));
        }
        let end = self.rest.find([')', '=', '!', '<', '>', ' ']).unwrap_or(self.rest.len());
        let (text, rest) = self.rest.split_at(end);
        self.rest = rest;
        let value = serde_json::from_str::<Value>(text)
            .ok()
            .filter(|value| !value.is_object() && !value.is_array());
        let unrecognized = || Error(format!("unrecognized character in action: {text}"));
        value.map(Operand::Literal).ok_or_else(unrecognized)
    }
}

fn is_name_char(c: char) -> bool {
    !matches!(
        c,
        '.' | '[' | ']' | '(' | ')' | ' ' | '=' | '!' | '<' | '>' | ',' | '{' | '}' | '@' | '?'
    )
}

/// `1`, `-1`, `0:2`, `::2`.
fn slice(text: &str) -> Result<Step, Error> {
    let malformed = || Error(format!("invalid array index {text}"));
    let number = |text: &str| match text.trim() {
        "" => Ok(None),
        text => text.parse::<i64>().map(Some).map_err(|_| malformed()),
    };
    let parts: Vec<Option<i64>> = text.split(':').map(number).collect::<Result<_, _>>()?;
    match parts[..] {
        [Some(position)] => Ok(Step::Item(position)),
        [from, to] => Ok(Step::Slice(from, to, None)),
        [from, to, stride] => Ok(Step::Slice(from, to, stride)),
        _ => Err(malformed()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn deeply_nested_filters_are_rejected() {
        let error = JsonPath::parse(&format!(".a{}", "[?(@".repeat(100_000))).unwrap_err();
        assert_eq!(error.0, "filters are nested deeper than 16");
    }

    #[test]
    fn exponential_paths_stop_at_the_budget() {
        let object = (0..60).fold(json!(1), |value, _| json!([value]));
        for text in ["[0,0]".repeat(60), "..*".repeat(30)] {
            let path = JsonPath::parse(&text).unwrap();
            let mut budget = Budget(10_000);
            assert!(path.find(&object, &mut budget).is_empty(), "{text}");
            assert_eq!(budget.0, 0);
        }
    }

    #[test]
    fn results_match_upstream() {
        let object = json!({
            "metadata": {"labels": {"a.b/c": "dotted"}},
            "spec": {"replicas": 3, "ports": [{"name": "a", "n": 1}, {"name": "b", "n": 2}]},
            "status": {"conditions": [
                {"type": "Ready", "status": "True"}, {"type": "Up", "status": "False"}]},
        });
        for (path, expected) in [
            (".spec.replicas", json!([3])),
            ("spec.replicas", json!([3])),
            (".spec['replicas']", json!([3])),
            (r".metadata.labels.a\.b/c", json!(["dotted"])),
            (".metadata.labels['a.b/c']", json!(["dotted"])),
            (".spec.ports[*].name", json!(["a", "b"])),
            (".spec.ports[0].name", json!(["a"])),
            (".spec.ports[-1].name", json!(["b"])),
            (".spec.ports[0:1].name", json!(["a"])),
            (".spec.ports[0,1].n", json!([1, 2])),
            ("..name", json!(["a", "b"])),
            (r#".status.conditions[?(@.type=="Ready")].status"#, json!(["True"])),
            (".status.conditions[?(@.type != 'Ready')].status", json!(["False"])),
            (".spec.ports[?(@.n>1)].name", json!(["b"])),
            (".spec.ports[?(@.absent)].name", json!([])),
            (".absent.deeper", json!([])),
        ] {
            let found = JsonPath::parse(path).unwrap();
            assert_eq!(json!(found.find(&object, &mut Budget(1000))), expected, "{path}");
        }
        for malformed in [".a[", ".a[x]", ".a[?(@.b==", ".a]", ".a['b"] {
            assert!(JsonPath::parse(malformed).is_err(), "{malformed}");
        }
    }
}
