//! Reads the annotations of ingress-nginx, and reports those that are still unread at the end of
//! the translation.

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::Ingress;

use super::foreign;
use super::syntax::Syntax;
use crate::Problem;
use crate::problem::quote;

pub const PREFIX: &str = "nginx.ingress.kubernetes.io/";

pub struct Annotations<'a> {
    /// Trimmed values, by the names without the prefix.
    unread: BTreeMap<&'a str, &'a str>,
    pub problems: Vec<Problem>,
}

impl<'a> Annotations<'a> {
    pub fn new(ingress: &'a Ingress) -> Self {
        let all = ingress.metadata.annotations.iter().flatten();
        let own = all.filter_map(|(key, value)| Some((key.strip_prefix(PREFIX)?, value.trim())));
        Self { unread: own.collect(), problems: Vec::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.unread.is_empty()
    }

    /// Whether an annotation exists and has not been read yet.
    pub fn has(&self, name: &str) -> bool {
        self.unread.contains_key(name)
    }

    /// Reads an annotation that turns on a restriction. An invalid value closes the Ingress, and so
    /// does an empty one, which is what a manifest's template produces for an unset variable.
    pub fn restriction<T>(&mut self, name: &str, syntax: Syntax<T>) -> Option<T> {
        let value = self.unread.remove(name)?;
        let parsed = if value.is_empty() { None } else { (syntax.parse)(value) };
        if parsed.is_none() {
            let cause = invalid(name, value, syntax.expected);
            self.problems.push(Problem::closed(cause));
        }
        parsed
    }

    /// Reads an annotation without which the Ingress might expose more than it should. An invalid
    /// value closes the Ingress, but an empty one counts as absent.
    pub fn essential<T>(&mut self, name: &str, syntax: Syntax<T>) -> Option<T> {
        self.remove_if_empty(name);
        self.restriction(name, syntax)
    }

    /// Reads an annotation whose default is safe. An invalid value is reported and ignored.
    pub fn setting<T>(&mut self, name: &str, syntax: Syntax<T>) -> Option<T> {
        self.remove_if_empty(name);
        let value = self.unread.remove(name)?;
        let parsed = (syntax.parse)(value);
        if parsed.is_none() {
            let message = invalid(name, value, syntax.expected) + ". The annotation is ignored.";
            self.problems.push(Problem::ignored(message));
        }
        parsed
    }

    fn remove_if_empty(&mut self, name: &str) {
        self.accept(name, str::is_empty);
    }

    /// Marks an annotation as read if its value matches the proxies' built-in behaviour.
    pub fn accept(&mut self, name: &str, is_fulfilled: impl FnOnce(&str) -> bool) {
        if self.unread.get(name).is_some_and(|it| is_fulfilled(it)) {
            self.unread.remove(name);
        }
    }

    /// Reports the annotations that start with `prefix` and only work together with the one named
    /// `required`.
    pub fn ignore_without(&mut self, prefix: &str, required: &str) {
        let unused = self.unread.extract_if(.., |name, _| name.starts_with(prefix));
        self.problems.extend(unused.map(|(name, _)| {
            Problem::ignored(format!("annotation {PREFIX}{name} has no effect without {required}"))
        }));
    }

    /// Closes the Ingress because of an annotation.
    pub fn close(&mut self, name: &str, cause: impl std::fmt::Display) {
        self.unread.remove(name);
        let cause = format!("annotation {PREFIX}{name} {cause}");
        self.problems.push(Problem::closed(cause));
    }

    /// Returns all problems, including one for each annotation that was not read.
    pub fn finish(mut self) -> Vec<Problem> {
        for (name, value) in self.unread {
            let problem = foreign::unsupported(&format!("{PREFIX}{name}"), value);
            self.problems.extend(problem);
        }
        self.problems
    }
}

fn invalid(name: &str, value: &str, expected: &str) -> String {
    let value = quote(value);
    format!("annotation {PREFIX}{name} has the invalid value {value}: expected {expected}")
}
