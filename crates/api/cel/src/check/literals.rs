//! Checks literals: lists, maps and structs, and the patterns, templates, durations and timestamps
//! that functions get as literal strings.

use std::sync::Arc;

use chrono::DateTime;
use kontiki_apimachinery::pattern;

use super::Checker;
use crate::ast::{Call, Element, Entry, Expr, Literal, Node, Struct};
use crate::time::parse_duration;
use crate::types::Type;
use crate::{functions, mutation};

impl Checker<'_> {
    pub(super) fn list(&mut self, elements: &mut [Element]) -> Type {
        let mut ty = Type::Unbound;
        for element in elements {
            let actual = self.element(&mut element.value, element.is_optional);
            ty = self.unify_element(element.value.offset, &ty, &actual);
        }
        Type::list(ty)
    }

    pub(super) fn map(&mut self, entries: &mut [Entry]) -> Type {
        let mut keys = Type::Unbound;
        let mut values = Type::Unbound;
        for entry in entries {
            let key = match self.check(&mut entry.key) {
                // Keys of these types fail at run time. Keeping the type would let it grow with
                // each enclosing map.
                Type::List(_) | Type::Map(_) | Type::Optional(_) => Type::Dyn,
                key => key,
            };
            keys = self.unify_element(entry.key.offset, &keys, &key);
            let value = self.element(&mut entry.value, entry.is_optional);
            values = self.unify_element(entry.value.offset, &values, &value);
        }
        Type::map(keys, values)
    }

    pub(super) fn structure(&mut self, offset: u32, literal: &mut Struct) -> Type {
        if !self.environment.has_patch_types || !mutation::is_struct(&literal.name) {
            return self.undeclared(offset, &literal.name);
        }
        for field in &mut literal.fields {
            let actual = self.element(&mut field.value, field.is_optional);
            let name = string_literal(&field.key).unwrap_or_default();
            let message = match mutation::field_type(&literal.name, name) {
                None => format!("undefined field '{name}'"),
                Some(expected) if self.unify(&expected, &actual).is_none() => format!(
                    "expected type of field '{name}' is '{expected}' but provided type is '{actual}'"
                ),
                Some(_) => continue,
            };
            self.issue(field.key.offset, message);
        }
        Type::Struct(Arc::clone(&literal.name))
    }

    /// The type that an element adds to its literal. An optional one (`?x`) is unwrapped.
    fn element(&mut self, value: &mut Node, is_optional: bool) -> Type {
        match self.check(value) {
            Type::Optional(inner) if is_optional => (*inner).clone(),
            other if is_optional && !other.is_dyn() => {
                self.mismatch(value.offset, &Type::optional(Type::Dyn), &other)
            }
            other => other,
        }
    }

    /// Unifies the element types of a list or map literal, which Kubernetes requires to be
    /// homogeneous.
    fn unify_element(&mut self, offset: u32, existing: &Type, actual: &Type) -> Type {
        // Upstream also rejects a mix of `dyn` and another type. That check is skipped after an
        // earlier error, because an expression with an error has the type `dyn` too.
        let is_exact =
            self.environment.is_strict && !self.allows_mixed_types && self.issues.is_empty();
        let mixes_dyn = |a: &Type, b: &Type| *a == Type::Dyn && !b.is_dyn();
        let is_refused = is_exact && (mixes_dyn(existing, actual) || mixes_dyn(actual, existing));
        match self.unify(existing, actual) {
            Some(unified) if !is_refused => unified,
            None if self.allows_mixed_types => Type::Dyn,
            _ => self.mismatch(offset, existing, actual),
        }
    }

    /// Reports a literal argument that would fail at run time, and compiles it if it is a regular
    /// expression.
    pub(super) fn check_literal_argument(&mut self, call: &mut Call) {
        let function = &*call.function;
        let index = usize::from(function == "matches" && call.target.is_none());
        let Some(argument) = call.arguments.get(index) else {
            return;
        };
        if let ("format", Expr::List(elements), true) =
            (function, &argument.expr, self.environment.is_strict)
            && let Some(template) = call.target.as_deref().and_then(string_literal)
        {
            let types: Vec<&Type> = elements.iter().map(|element| &element.value.ty).collect();
            if let Err(error) = functions::check_template(template, &types) {
                self.issue(argument.offset, error.to_string());
            }
        }
        let Some(text) = string_literal(argument) else {
            return;
        };
        let is_strict = self.environment.is_strict;
        let reason = match function {
            "matches" | "find" | "findAll" => {
                let compiled = if is_strict {
                    pattern::compile(text, pattern::MAX_PROGRAM_BYTES).0
                } else {
                    pattern::compile_stored(text)
                };
                match compiled {
                    Ok(compiled) => {
                        call.pattern = Some(Arc::new(compiled));
                        return;
                    }
                    Err(error) => format!(": {error}"),
                }
            }
            "duration" if is_strict && parse_duration(text).is_none() => String::new(),
            "timestamp" if is_strict && DateTime::parse_from_rfc3339(text).is_err() => {
                String::new()
            }
            _ => return,
        };
        let message = format!("invalid {function} argument{reason}");
        self.issue(argument.offset, message);
    }
}

fn string_literal(node: &Node) -> Option<&str> {
    match &node.expr {
        Expr::Literal(Literal::String(text)) => Some(text),
        _ => None,
    }
}
