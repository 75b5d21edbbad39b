//! A candidate is one match of a rule. This module ranks candidates, and checks whether a request
//! satisfies one.
//!
//! Rules are ranked as the Gateway API specifies, which also satisfies Ingress: exact path, longest
//! prefix, method, most headers, most query parameters, oldest object, object name, and position in
//! the object. An Ingress's regular expression ranks like a prefix of its length, as in
//! ingress-nginx. An HTTPRoute's regular expression ranks just above its literal prefix.
//!
//! Rules with a policy are compared with the normalized path, as nginx does, and all others with
//! the path as it was sent.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::sync::Arc;

use http::header::{CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use percent_encoding::percent_decode_str;
use regex::bytes::Regex;

use super::Source;
use crate::ingress::is_acme_challenge;
use crate::path::{self, Case, Pattern};
use crate::policy::Policy;
use crate::{Header, Match, PathMatch, Routes, Rule};

#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) rule: Arc<Rule>,
    pub(super) source: Arc<Source>,
    pub(super) policy: Option<Arc<Policy>>,
    pub(super) rank: Rank,
    /// Index into `rule.matches`. `None` if that is empty.
    match_idx: Option<usize>,
    /// The compiled path of the match at `match_idx`.
    pattern: Option<Pattern>,
    header_regexes: Vec<NamedRegex>,
    query_regexes: Vec<NamedRegex>,
}

/// The name of a header or a query parameter, and the expression for its value. An invalid
/// expression is `None`, and matches nothing.
type NamedRegex = (String, Option<Regex>);

/// The precedence of a candidate among those of its host. The lowest wins.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    is_default: bool,
    path: Reverse<PathRank>,
    is_grpc: Reverse<bool>,
    method: Reverse<bool>,
    n_headers: Reverse<usize>,
    n_query: Reverse<usize>,
    created: Arc<str>,
    name: Arc<str>,
    order: (usize, usize),
}

/// How specific a path is. The default is the rank of a rule that matches all paths.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct PathRank {
    is_exact: bool,
    prefix_bytes: usize,
    is_full_regex: bool,
}

impl PathRank {
    fn new(path: &PathMatch) -> Self {
        let is_exact = matches!(path, PathMatch::Exact(_));
        let is_full_regex = matches!(path, PathMatch::FullRegex(_));
        let prefix = match path {
            PathMatch::FullRegex(text) => path::literal_prefix(text.trim_start_matches('^')),
            other => other.text(),
        };
        // The root ranks like the empty `Prefix`, which matches the same paths.
        let prefix_bytes = if prefix == "/" { 0 } else { prefix.len() };
        Self { is_exact, prefix_bytes, is_full_regex }
    }
}

/// The candidates of each rule of an object.
pub(super) fn compile(
    name: &str,
    routes: &Routes,
    source: &Arc<Source>,
    policy: Option<&Arc<Policy>>,
) -> Vec<Vec<Arc<Candidate>>> {
    let name = Arc::<str>::from(name);
    let created = Arc::<str>::from(routes.created.as_str());
    let candidate = |rule: &Arc<Rule>, rule_idx: usize, idx: usize| {
        let condition = rule.matches.get(idx);
        let rank = Rank {
            is_default: rule.is_default,
            path: Reverse(condition.map(|it| PathRank::new(&it.path)).unwrap_or_default()),
            is_grpc: Reverse(rule.is_grpc),
            method: Reverse(condition.is_some_and(|it| it.method.is_some())),
            n_headers: Reverse(
                condition.map_or(0, |it| it.headers.len() + it.header_regexes.len()),
            ),
            n_query: Reverse(condition.map_or(0, |it| it.query.len() + it.query_regexes.len())),
            created: Arc::clone(&created),
            name: Arc::clone(&name),
            order: (rule_idx, idx),
        };
        Arc::new(Candidate {
            rule: Arc::clone(rule),
            source: Arc::clone(source),
            policy: policy.cloned(),
            rank,
            match_idx: condition.map(|_| idx),
            pattern: condition.map(|it| Pattern::new(&it.path)),
            header_regexes: condition.map_or_else(Vec::new, |it| regexes(&it.header_regexes)),
            query_regexes: condition.map_or_else(Vec::new, |it| regexes(&it.query_regexes)),
        })
    };
    let of_rule = |(rule_idx, rule): (usize, &Rule)| -> Vec<Arc<Candidate>> {
        let rule = Arc::new(rule.clone());
        (0..rule.matches.len().max(1)).map(|idx| candidate(&rule, rule_idx, idx)).collect()
    };
    routes.effective_rules().iter().enumerate().map(of_rule).collect()
}

fn regexes(conditions: &[Header]) -> Vec<NamedRegex> {
    conditions.iter().map(|it| (it.name.clone(), path::compile_full(&it.value).ok())).collect()
}

impl Candidate {
    fn condition(&self) -> Option<&Match> {
        self.match_idx.map(|idx| &self.rule.matches[idx])
    }

    pub(super) fn path(&self) -> Option<&PathMatch> {
        self.condition().map(|condition| &condition.path)
    }

    /// Whether a request matches. `normalized` is its normalized path.
    pub(super) fn matches(&self, request: &Parts, normalized: &[u8]) -> bool {
        let is_path_match = if self.policy.is_some() {
            self.matches_decoded(normalized, Case::Sensitive)
        } else {
            self.matches_raw(request.uri.path())
        };
        is_path_match && self.matches_conditions(request)
    }

    pub(super) fn matches_decoded(&self, path: &[u8], case: Case) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| pattern.matches(path, case))
    }

    /// Whether a path matches as the client sent it, without normalization.
    fn matches_raw(&self, path: &str) -> bool {
        match self.path() {
            None => true,
            Some(PathMatch::Exact(exact)) => exact == path,
            Some(PathMatch::Prefix(prefix)) => {
                let rest = path.strip_prefix(prefix.as_str());
                rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
            Some(PathMatch::FullRegex(_)) => self.matches_decoded(path.as_bytes(), Case::Sensitive),
            Some(PathMatch::StartsWith(_) | PathMatch::Regex(_)) => false,
        }
    }

    /// Whether a request has the expected content type, method, headers and query.
    pub(super) fn matches_conditions(&self, request: &Parts) -> bool {
        if self.rule.is_grpc && !is_grpc(request) {
            return false;
        }
        let Some(expected) = self.condition() else {
            return true;
        };
        expected.method.as_deref().is_none_or(|method| method == request.method.as_str())
            && all_match(&expected.headers, &self.header_regexes, |name| header(request, name))
            && all_match(&expected.query, &self.query_regexes, |name| parameter(request, name))
    }

    pub(super) fn restrictive_policy(&self) -> Option<&Arc<Policy>> {
        self.policy.as_ref().filter(|it| it.is_restrictive())
    }

    pub(super) fn is_acme_challenge(&self) -> bool {
        self.path().is_some_and(|path| {
            !matches!(path, PathMatch::Regex(_) | PathMatch::FullRegex(_))
                && is_acme_challenge(path.text())
        })
    }

    /// Whether the paths of two candidates differ only in case. This shows that the application
    /// behind them is case-sensitive.
    pub(super) fn differs_in_case_from(&self, other: &Self) -> bool {
        self.path().zip(other.path()).is_some_and(|(one, two)| {
            one.text() != two.text() && one.text().eq_ignore_ascii_case(two.text())
        })
    }

    pub(super) fn captures(&self, path: &[u8]) -> Option<Vec<Vec<u8>>> {
        let policy = self.policy.as_ref()?;
        let text = self.path()?.text();
        let target = policy.rewrite_target.as_deref();
        if policy.redirect.is_none() && target.is_none_or(|target| target == text) {
            return None;
        }
        self.pattern.as_ref()?.captures(path)
    }
}

fn is_grpc(request: &Parts) -> bool {
    let content_type = request.headers.get(CONTENT_TYPE);
    content_type.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
}

/// Whether the values that `value_of` finds by their names satisfy all conditions.
fn all_match<'a>(
    exact: &[Header],
    regexes: &[NamedRegex],
    value_of: impl Fn(&str) -> Option<Cow<'a, [u8]>>,
) -> bool {
    exact.iter().all(|it| value_of(&it.name).as_deref() == Some(it.value.as_bytes()))
        && regexes.iter().all(|(name, regex)| {
            regex.as_ref().zip(value_of(name)).is_some_and(|(regex, value)| regex.is_match(&value))
        })
}

/// Repeated headers are compared as one comma-separated list.
fn header<'a>(request: &'a Parts, name: &str) -> Option<Cow<'a, [u8]>> {
    let mut values = request.headers.get_all(name).into_iter().map(HeaderValue::as_bytes);
    let mut joined = Cow::Borrowed(values.next()?);
    for value in values {
        let bytes = joined.to_mut();
        bytes.push(b',');
        bytes.extend_from_slice(value);
    }
    Some(joined)
}

/// Only the first parameter with the name counts, as the Gateway API recommends.
fn parameter<'a>(request: &'a Parts, name: &str) -> Option<Cow<'a, [u8]>> {
    let query = request.uri.query()?;
    let mut pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let (_, value) = pairs.find(|(key, _)| *url_decode(key) == *name.as_bytes())?;
    Some(url_decode(value))
}

/// Decodes percent-encoding and plus signs.
fn url_decode(text: &str) -> Cow<'_, [u8]> {
    if text.contains('+') {
        Cow::Owned(percent_decode_str(&text.replace('+', " ")).collect::<Vec<u8>>())
    } else {
        percent_decode_str(text).into()
    }
}
