//! The routing table of a proxy.
//!
//! A request goes to the most specific listener for its host, and there to the most specific route hostname with a matching
//! rule. Rules are ranked as the Gateway API specifies, which also satisfies Ingress: exact path, longest prefix, method,
//! most headers, most query parameters, oldest object, object name, and position in the object. Default backends get the
//! requests that match no rule.

use std::cmp::Reverse;
use std::sync::Arc;

use http::request::Parts;
use percent_encoding::percent_decode_str;

use crate::{Header, HostMap, Match, PathMatch, Routes, Rule};

/// Rules by port and host.
#[derive(Debug, Default)]
pub struct Table {
    plain: Listeners,
    secure: Listeners,
}

type Listeners = HostMap<HostMap<Vec<Candidate>>>;

#[derive(Debug, Clone)]
struct Candidate {
    rule: Arc<Rule>,
    /// Index into `rule.matches`. `None` if that is empty.
    match_idx: Option<usize>,
    rank: Arc<Rank>,
}

/// The precedence of a candidate among those of its host. The lowest wins.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_default: bool,
    path: Reverse<(bool, usize)>,
    method: Reverse<bool>,
    n_headers: Reverse<usize>,
    n_query: Reverse<usize>,
    created: Arc<str>,
    name: Arc<str>,
    order: (usize, usize),
}

/// The rule that matches a request.
#[derive(Debug, Clone)]
pub struct MatchedRule {
    pub rule: Arc<Rule>,
    /// The length of the matched path prefix.
    pub prefix_bytes: usize,
}

impl Table {
    /// Builds a table from sets of routes, each with a unique name.
    pub fn new<'a>(all: impl IntoIterator<Item = (&'a str, &'a Routes)>) -> Self {
        let mut table = Self::default();
        for (name, routes) in all {
            let (name, created) = (Arc::from(name), Arc::from(routes.created.as_str()));
            for (rule_idx, rule) in routes.rules.iter().enumerate() {
                table.add(&name, &created, rule_idx, rule);
            }
        }
        for listeners in [&mut table.plain, &mut table.secure] {
            for candidates in listeners.values_mut().flat_map(HostMap::values_mut) {
                candidates.sort_by(|one, two| one.rank.cmp(&two.rank));
            }
        }
        table
    }

    fn add(&mut self, name: &Arc<str>, created: &Arc<str>, rule_idx: usize, rule: &Rule) {
        let shared = Arc::new(rule.clone());
        let indexes: Vec<Option<usize>> = match rule.matches.len() {
            0 => vec![None],
            n_matches => (0..n_matches).map(Some).collect(),
        };
        let candidates = indexes.into_iter().map(|match_idx| {
            let condition = match_idx.map(|idx| &rule.matches[idx]);
            let rank = Rank {
                is_default: rule.is_default,
                path: Reverse(condition.map_or((false, 0), |it| match &it.path {
                    PathMatch::Exact(path) => (true, path.len()),
                    PathMatch::Prefix(path) => (false, path.len()),
                })),
                method: Reverse(condition.is_some_and(|it| it.method.is_some())),
                n_headers: Reverse(condition.map_or(0, |it| it.headers.len())),
                n_query: Reverse(condition.map_or(0, |it| it.query.len())),
                created: Arc::clone(created),
                name: Arc::clone(name),
                order: (rule_idx, match_idx.unwrap_or(0)),
            };
            Candidate {
                rule: Arc::clone(&shared),
                match_idx,
                rank: Arc::new(rank),
            }
        });
        let candidates: Vec<Candidate> = candidates.collect();
        let any = [crate::Host::Any];
        let hosts = if rule.hosts.is_empty() {
            &any[..]
        } else {
            &rule.hosts
        };
        for listener in &rule.listeners {
            let port = if listener.secure {
                &mut self.secure
            } else {
                &mut self.plain
            };
            let by_host = port.entry(&listener.host, HostMap::default);
            for host in hosts {
                let list = by_host.entry(host, Vec::new);
                list.extend(candidates.iter().cloned());
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.plain.is_empty() && self.secure.is_empty()
    }

    /// Finds the rule for a request. `host` must be in lower case and have no port. `secure` selects port 443 instead of 80.
    pub fn find(&self, secure: bool, host: &str, request: &Parts) -> Option<MatchedRule> {
        let port = if secure { &self.secure } else { &self.plain };
        let matched = port
            .find(host)
            .next()
            .into_iter()
            .flat_map(|hosts| hosts.find(host).flatten())
            .find_map(|candidate| candidate.matched(request));
        let global_default = || {
            let hosts = port.find("").flat_map(|hosts| hosts.find(host).flatten());
            let mut defaults = hosts.filter(|candidate| candidate.rule.is_default);
            defaults.find_map(|candidate| candidate.matched(request))
        };
        matched.or_else(global_default)
    }
}

impl Candidate {
    fn matched(&self, request: &Parts) -> Option<MatchedRule> {
        let prefix_bytes = match self.match_idx {
            None => 0,
            Some(idx) => prefix_bytes(&self.rule.matches[idx], request)?,
        };
        Some(MatchedRule {
            rule: Arc::clone(&self.rule),
            prefix_bytes,
        })
    }
}

/// The length of the matched part of the path, or `None` if the request does not match.
fn prefix_bytes(expected: &Match, request: &Parts) -> Option<usize> {
    let path = request.uri.path();
    let n_bytes = match &expected.path {
        PathMatch::Exact(exact) => (exact == path).then_some(exact.len()),
        PathMatch::Prefix(prefix) => {
            let rest = path.strip_prefix(prefix.as_str());
            rest.filter(|rest| rest.is_empty() || rest.starts_with('/'))
                .map(|_| prefix.len())
        }
    }?;
    let method = expected.method.as_deref();
    let is_match = method.is_none_or(|method| method == request.method.as_str())
        && expected
            .headers
            .iter()
            .all(|header| header_matches(request, header))
        && expected
            .query
            .iter()
            .all(|expected| query_matches(request, expected));
    is_match.then_some(n_bytes)
}

fn header_matches(request: &Parts, expected: &Header) -> bool {
    let mut values = request.headers.get_all(&expected.name).iter();
    // Repeated headers are compared as one comma-separated list.
    match (values.next(), values.next()) {
        (Some(value), None) => value.as_bytes() == expected.value.as_bytes(),
        (Some(_), Some(_)) => {
            let all: Vec<&[u8]> = request
                .headers
                .get_all(&expected.name)
                .iter()
                .map(|value| value.as_bytes())
                .collect();
            all.join(&b","[..]) == expected.value.as_bytes()
        }
        _ => false,
    }
}

/// Only the first parameter with the name counts, as the Gateway API recommends.
fn query_matches(request: &Parts, expected: &Header) -> bool {
    let query = request.uri.query().unwrap_or_default();
    let pairs = query
        .split('&')
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let mut named = pairs.filter(|(name, _)| url_decode(name) == expected.name.as_bytes());
    named
        .next()
        .is_some_and(|(_, value)| url_decode(value) == expected.value.as_bytes())
}

/// Decodes percent-encoding and plus signs.
fn url_decode(text: &str) -> Vec<u8> {
    percent_decode_str(&text.replace('+', " ")).collect()
}

#[cfg(test)]
mod tests;
