//! Derives the rules for agents that only know HTTP on port 80 and HTTPS on port 443.
//!
//! Such an agent ignores the fields that it does not know, and drops an object with an unknown
//! variant. It therefore gets only the part of each rule that it serves correctly, and the complete
//! rules are in a field that it does not read.

use crate::{Filter, Routes, Rule};

impl Routes {
    /// The routes of an object without annotations. `created` is its creation time.
    pub fn new(created: String, rules: Vec<Rule>) -> Self {
        let reduced: Vec<Rule> = rules.iter().filter_map(reduce).collect();
        let extended = (reduced != rules).then_some(rules);
        Self { created, rules: reduced, extended, ..Self::default() }
    }
}

/// The part of a rule that an old agent may serve. A rule whose CORS or TLS settings it would
/// ignore keeps its requests and fails them. Mirrors, names and separate time-outs stay, because
/// ignoring them does no harm.
fn reduce(rule: &Rule) -> Option<Rule> {
    let is_known = rule.listeners.iter().any(|listener| listener.frontend.is_none());
    if !is_known || rule.is_grpc || rule.response.is_some() {
        return None;
    }
    let mut reduced = rule.clone();
    reduced.listeners.retain(|listener| listener.frontend.is_none());
    reduced.matches.retain(|it| it.expressions().next().is_none());
    if reduced.matches.is_empty() && !rule.matches.is_empty() {
        return None;
    }
    let has_cors = |filters: &[Filter]| filters.iter().any(|filter| filter.cors.is_some());
    if has_cors(&rule.filters) {
        reduced.filters.clear();
        reduced.backends.clear();
    }
    for backend in &mut reduced.backends {
        if backend.tls.is_some() || has_cors(&backend.filters) {
            backend.service.clear();
        }
    }
    Some(reduced)
}
